//! Parameters in paths, queries, headers and cookies: their texts become values.

use std::borrow::Cow;

use http::HeaderMap;
use serde_json::{Map, Value};

use crate::{Violation, fields, json, shape::Shape, table::decode};

/// A parameter of an operation.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) name: String,
    pub(crate) location: Location,
    /// The place in violations, such as `query.limit`.
    pub(crate) place: String,
    /// The name of its schema.
    pub(crate) schema: String,
    pub(crate) shape: Shape,
    pub(crate) is_required: bool,
    pub(crate) style: Style,
    /// True if each element of a list is a parameter of its own.
    pub(crate) is_exploded: bool,
}

/// The part of a request that has a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    /// The number of the variable in the path.
    Path(usize),
    Query,
    Header,
    Cookie,
}

/// How a list or an object is written as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// The elements have this character between them.
    Separated(char),
    /// `.a.b`
    Label,
    /// `;name=a,b`
    Matrix,
    /// `name[member]=a`
    DeepObject,
    /// The text is JSON.
    Json,
}

/// The texts of a request.
#[derive(Debug)]
pub(crate) struct Head<'h> {
    pub(crate) path: &'h [String],
    /// Decoded names with their values, which are not decoded.
    pub(crate) query: Vec<(Cow<'h, str>, &'h str)>,
    pub(crate) headers: &'h HeaderMap,
}

/// Splits a query or a form.
pub(crate) fn pairs(query: &str) -> Vec<(Cow<'_, str>, &str)> {
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (form_decode(name), value))
        .collect()
}

/// Decodes a name or a value of a query or a form.
pub(crate) fn form_decode(text: &str) -> Cow<'_, str> {
    if text.contains('+') { Cow::Owned(decode(&text.replace('+', " ")).into_owned()) } else { decode(text) }
}

impl Parameter {
    /// Returns the value of the parameter, or `None` if the request lacks it.
    pub(crate) fn value(&self, head: &Head<'_>) -> Result<Option<Value>, Violation> {
        let pairs = head.query.iter().map(|(name, text)| (&**name, *text));
        if self.location == Location::Query && self.style == Style::DeepObject {
            return fields::parameter(pairs, &self.name, &self.shape, &self.place);
        }
        if self.location == Location::Query
            && self.shape.is_object
            && self.is_exploded
            && self.style != Style::Json
        {
            // The members are parameters themselves.
            let mut members = pairs.filter(|(name, _)| self.shape.members.contains_key(*name)).peekable();
            if members.peek().is_some() {
                return fields::object(members, &self.shape, &self.place).map(Some);
            }
            if !self.shape.has_plain() {
                return Ok(None);
            }
        }
        self.read(head).map_err(|expected| Violation { place: self.place.clone(), expected })
    }

    /// Returns the value in the texts with the name of the parameter. The error describes the expectation.
    fn read(&self, head: &Head<'_>) -> Result<Option<Value>, String> {
        let texts = self.texts(head);
        let Some(first) = texts.first() else { return Ok(None) };
        if self.style == Style::Json && texts.len() == 1 {
            return json::parse(self.decode(first).as_bytes()).map(|json| Some(json.value));
        }
        let parts = self.split(first);
        let is_list = self.shape.is_list && (texts.len() > 1 || parts.len() > 1 || !self.shape.has_plain());
        if is_list && self.style != Style::Json {
            let parts: Vec<&str> = match self.location {
                Location::Query | Location::Cookie if self.is_exploded => texts,
                _ => texts.iter().flat_map(|text| self.split(text)).collect(),
            };
            let elements = parts.into_iter().map(|part| self.shape.element_value(&self.decode(part)));
            return Ok(Some(elements.collect()));
        }
        if texts.len() > 1 {
            return Err("may occur only once".to_owned());
        }
        if self.shape.is_object && !self.shape.has_plain() {
            return Ok(Some(self.object(&parts)));
        }
        Ok(Some(self.shape.value(&self.decode(self.bare(first)))))
    }

    fn texts<'h>(&self, head: &Head<'h>) -> Vec<&'h str> {
        match self.location {
            Location::Path(number) => head.path.get(number).map(String::as_str).into_iter().collect(),
            Location::Query => {
                head.query.iter().filter(|(name, _)| *name == self.name).map(|(_, value)| *value).collect()
            }
            Location::Header => {
                let values = head.headers.get_all(&self.name).iter();
                // Other bytes than ASCII have no meaning (RFC 9110, section 5.5).
                values.map(|value| value.to_str().unwrap_or("\u{fffd}").trim()).collect()
            }
            Location::Cookie => {
                // A cookie that is not text must not hide the others in its line.
                let lines = head.headers.get_all(http::header::COOKIE).iter();
                let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
                let values = cookies.filter_map(|cookie| {
                    let rest = cookie.trim_ascii().strip_prefix(self.name.as_bytes())?;
                    rest.trim_ascii().strip_prefix(b"=")
                });
                values.map(|value| std::str::from_utf8(value).unwrap_or("\u{fffd}").trim()).collect()
            }
        }
    }

    /// Returns a value without the text that its style puts before it.
    fn bare<'t>(&self, text: &'t str) -> &'t str {
        match self.style {
            Style::Label => text.strip_prefix('.').unwrap_or(text),
            Style::Matrix => {
                let value = text.strip_prefix(';').and_then(|text| text.strip_prefix(&*self.name));
                value.map_or(text, |value| value.strip_prefix('=').unwrap_or(value))
            }
            _ => text,
        }
    }

    /// Returns the elements in a text.
    fn split<'t>(&self, text: &'t str) -> Vec<&'t str> {
        let bare = self.bare(text);
        if bare.is_empty() {
            return Vec::new();
        }
        match self.style {
            Style::Separated(' ') => bare.split("%20").flat_map(|part| part.split(['+', ' '])).collect(),
            Style::Separated('|') => bare.split("%7C").flat_map(|part| part.split('|')).collect(),
            // Many clients encode the commas between elements. Only a text can have a comma itself.
            Style::Separated(',') if self.location == Location::Query && self.shape.has_no_texts() => {
                bare.split("%2C").flat_map(|part| part.split(',')).collect()
            }
            Style::Separated(character) => bare.split(character).map(str::trim).collect(),
            Style::Label if self.is_exploded => bare.split('.').collect(),
            Style::Matrix if self.is_exploded => bare
                .split(';')
                .map(|part| {
                    part.strip_prefix(&*self.name).and_then(|part| part.strip_prefix('=')).unwrap_or(part)
                })
                .collect(),
            Style::Label | Style::Matrix => bare.split(',').collect(),
            Style::DeepObject | Style::Json => vec![bare],
        }
    }

    /// Returns an object from `a=1,b=2` or `a,1,b,2`.
    fn object(&self, parts: &[&str]) -> Value {
        let mut members = Map::new();
        let mut add = |name: &str, value: &str| {
            let name = self.decode(name).into_owned();
            let value = self.shape.member_value(&name, &self.decode(value));
            members.insert(name, value);
        };
        if self.is_exploded {
            parts
                .iter()
                .map(|part| part.split_once('=').unwrap_or((part, "")))
                .for_each(|(name, value)| add(name, value));
        } else {
            parts.chunks(2).for_each(|pair| add(pair[0], pair.get(1).copied().unwrap_or_default()));
        }
        Value::Object(members)
    }

    fn decode<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match self.location {
            Location::Query => form_decode(text),
            Location::Path(_) | Location::Cookie => decode(text),
            Location::Header => Cow::Borrowed(text),
        }
    }
}
