//! Parses path, query, header and cookie parameters into JSON values.
//!
//! The formats follow OpenAPI's `style` and `explode`. For example, a list is `ids=1,2`, or
//! `ids=1&ids=2` if it is exploded. [`Shape::split`] says how `ids=1%2C2` is read, and [`Reading`]
//! how `ids=1%2C2,3` is.
//!
//! An encoded comma separates elements, as in `fields=id%2Cname`, unless their `enum`, `const` or
//! `pattern` has a comma. Beside plain commas, as in `name,a%2Cb`, both readings must be valid.

use std::{borrow::Cow, collections::hash_map::Keys};

use base::cookie;
use expression::Spelling;
use http::HeaderMap;
use serde_json::{Map, Value};

use crate::{
    Violation,
    budget::Meter,
    fields::{self, form_decode},
    shape::Shape,
    table::decode,
    validators::Values,
};

/// A parameter of an operation.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) name: String,
    pub(crate) location: Location,
    /// The path in violations, such as `query.limit`.
    pub(crate) label: String,
    /// The name of its schema.
    pub(crate) schema: String,
    /// The types that its schema allows. They decide whether `1` is a number or a string.
    pub(crate) shape: Shape,
    pub(crate) is_required: bool,
    /// True if an empty value counts as a missing parameter (`allowEmptyValue`).
    pub(crate) may_be_empty: bool,
    pub(crate) style: Style,
    /// True if each element of a list is a separate parameter.
    pub(crate) is_exploded: bool,
}

/// The part of a request that contains a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    /// The index of the path variable.
    Path(usize),
    Query,
    Header,
    Cookie,
}

/// How a list or an object is written as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// Elements are separated by this character.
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

/// How a target reads `%2C` in a list or an object.
///
/// A client that sends both `,` and `%2C` encodes its data, so only `,` separates. But a target may
/// decode first, and must not get an invalid value then. So such a value has two readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reading {
    /// The reading of a value with one kind of commas.
    Only,
    SplitFirst,
    DecodeFirst,
}

/// The raw parameter sources of a request: path variables, query and headers.
#[derive(Debug)]
pub(crate) struct Head<'h> {
    pub(crate) path: &'h [String],
    /// Decoded names, each with its percent-encoded value.
    pub(crate) query: Vec<(Cow<'h, str>, &'h str)>,
    /// The decoded names that follow a `;` in the query. Older servers read them as parameters.
    pub(crate) hidden_names: Vec<Cow<'h, str>>,
    pub(crate) headers: &'h HeaderMap,
}

impl<'h> Head<'h> {
    pub(crate) fn new(path: &'h [String], query: &'h str, headers: &'h HeaderMap) -> Self {
        let hidden = query
            .split(';')
            .skip(1)
            .filter_map(|rest| rest.split(['=', '&']).next());
        Self {
            path,
            query: pairs(query).collect(),
            hidden_names: hidden.map(form_decode).collect(),
            headers,
        }
    }
}

/// Splits a query or a form into decoded names, each with its percent-encoded value.
pub(crate) fn pairs(query: &str) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (form_decode(name), value))
}

impl Parameter {
    /// Adds the value of the parameter, if the request has it. If targets read the value in two
    /// ways, the second one goes to `second_readings`.
    pub(crate) fn add_to<'v>(
        &'v self,
        values: &mut Values<'v>,
        second_readings: &mut Values<'v>,
        head: &Head<'_>,
        meter: &Meter<'_>,
    ) -> Result<(), Violation> {
        // A JSON parameter that is missing or repeated is handled below, like any other.
        if self.style == Style::Json
            && let [json] = self.raw_values(head).as_slice()
        {
            let json = self.decode(json);
            return values.add_json(&self.schema, &self.label, json.as_bytes(), meter);
        }

        let reading = self.first_reading(head);
        match self.value(head, reading)? {
            Some(value) => values.add(&self.schema, &self.label, &value),
            None if self.is_required => return Err(Violation::new(&self.label, "is required")),
            None => {}
        }

        if reading == Reading::SplitFirst
            && !self.shape.needs_split_first()
            && let Some(value) = self.value(head, Reading::DecodeFirst)?
        {
            second_readings.add(&self.schema, &self.label, &value);
        }
        Ok(())
    }

    /// Returns the reading that the client means.
    fn first_reading(&self, head: &Head<'_>) -> Reading {
        let is_joined = matches!(
            self.style,
            Style::Separated(',') | Style::Label | Style::Matrix
        );
        if !is_joined || !self.shape.has_text_parts() {
            return Reading::Only;
        }

        // An exploded object with one member has no comma, but its `=` is not encoded either.
        let has_equals_signs = self.shape.is_object && self.is_exploded;
        for text in self.raw_values(head) {
            let has_raw_separator = text.contains(',') || (has_equals_signs && text.contains('='));
            if has_raw_separator && (text.contains("%2C") || text.contains("%2c")) {
                return Reading::SplitFirst;
            }
        }
        Reading::Only
    }

    /// Returns the query names that carry this parameter's value.
    pub(crate) fn query_names(&self) -> impl Iterator<Item = &str> {
        let uses_members = self.is_exploded_object();
        let uses_name =
            self.location == Location::Query && (!uses_members || self.shape.allows_scalar());

        let name = uses_name.then_some(&self.name);
        let members = if uses_members {
            self.shape.members.keys()
        } else {
            Keys::default()
        };
        name.into_iter().chain(members).map(String::as_str)
    }

    /// True if this parameter validates the query field with this name.
    pub(crate) fn checks(&self, sent_name: &str) -> bool {
        self.query_names().any(|name| name == sent_name) || self.is_bracketed_part(sent_name)
    }

    /// True if a target could confuse this query name with the parameter.
    pub(crate) fn resembles(&self, sent_name: &str) -> bool {
        self.query_names()
            .any(|name| Spelling::Parameter.matches(sent_name, name))
    }

    /// True if a name in a query is for an element or member, such as `ids[]` or `filter[min]`.
    fn is_bracketed_part(&self, sent_name: &str) -> bool {
        if self.location != Location::Query {
            return false;
        }
        let key = sent_name
            .strip_prefix(&*self.name)
            .and_then(|rest| rest.strip_prefix('[')?.strip_suffix(']'));
        let Some(key) = key else {
            return false;
        };

        match self.style {
            Style::DeepObject => true,
            Style::Json => false,
            _ => {
                self.shape.is_list
                    && !self.is_exploded_object()
                    && key.bytes().all(|byte| byte.is_ascii_digit())
            }
        }
    }

    /// True for an exploded object, whose members are separate query parameters.
    fn is_exploded_object(&self) -> bool {
        self.location == Location::Query
            && self.shape.is_object
            && self.is_exploded
            && !matches!(self.style, Style::Json | Style::DeepObject)
    }

    /// True if each element of a list is sent under the parameter's name.
    fn repeats_name(&self) -> bool {
        self.is_exploded && matches!(self.location, Location::Query | Location::Cookie)
    }

    /// Returns the value of the parameter, or `None` if the request lacks it.
    fn value(&self, head: &Head<'_>, reading: Reading) -> Result<Option<Value>, Violation> {
        let pairs = head.query.iter().map(|(name, text)| (&**name, *text));
        if self.location == Location::Query && self.style == Style::DeepObject {
            return fields::parameter(pairs, &self.name, &self.shape, &self.label);
        }

        if self.is_exploded_object() {
            let mut members = pairs
                .filter(|(name, _)| self.shape.members.contains_key(*name))
                .peekable();
            if members.peek().is_some() {
                return fields::object(members, &self.shape, &self.label).map(Some);
            }
            if !self.shape.allows_scalar() {
                // Clients send nothing for an empty object. Its schema says if that is enough.
                return Ok(self.is_required.then(|| Value::Object(Map::new())));
            }
        }

        self.read(head, reading)
            .map_err(|expected| Violation::new(&self.label, expected))
    }

    /// Parses the raw values sent under the parameter's name. The error is the unmet expectation.
    fn read(&self, head: &Head<'_>, reading: Reading) -> Result<Option<Value>, String> {
        let raw_values = self.raw_values(head);
        let Some(first) = raw_values.first() else {
            return Ok(None);
        };
        if self.may_be_empty && raw_values.len() == 1 && first.is_empty() {
            return Ok(None);
        }

        let parts = self.split(first, reading);
        let has_several_values = raw_values.len() > 1 || (parts.len() > 1 && !self.repeats_name());
        // If the schema allows a list or a scalar, a single value is a scalar.
        let is_list = self.shape.is_list && (has_several_values || !self.shape.allows_scalar());
        if is_list && self.style != Style::Json {
            return Ok(Some(self.parse_list(&raw_values, reading)));
        }

        if raw_values.len() > 1 {
            return Err("may occur only once".to_owned());
        }
        if self.shape.is_object && !self.shape.allows_scalar() {
            return self.parse_object(&parts, reading).map(Some);
        }
        let text = self.decode(self.strip_style_prefix(first));
        Ok(Some(self.shape.value(&text)))
    }

    /// Returns one list with the elements of all occurrences of the parameter.
    fn parse_list(&self, raw_values: &[Cow<'_, str>], reading: Reading) -> Value {
        let texts = raw_values.iter().map(|text| &**text);
        let elements: Vec<&str> = if self.repeats_name() {
            texts.collect()
        } else {
            texts.flat_map(|text| self.split(text, reading)).collect()
        };
        elements
            .into_iter()
            .map(|element| self.shape.element_value(&self.decode(element)))
            .collect()
    }

    /// Returns the values that a request has for the parameter, still encoded.
    fn raw_values<'h>(&self, head: &Head<'h>) -> Vec<Cow<'h, str>> {
        match self.location {
            Location::Path(index) => match head.path.get(index) {
                Some(variable) => vec![Cow::Borrowed(variable.as_str())],
                None => Vec::new(),
            },
            Location::Query => head
                .query
                .iter()
                .filter(|(name, _)| *name == self.name || self.is_bracketed_part(name))
                .map(|(_, value)| Cow::Borrowed(*value))
                .collect(),
            Location::Header => {
                let values = head.headers.get_all(&self.name).iter();
                values
                    .map(|value| String::from_utf8_lossy(value.as_bytes().trim_ascii()))
                    .collect()
            }
            Location::Cookie => {
                let values =
                    cookie::pairs(head.headers).filter_map(|pair| cookie::value(pair, &self.name));
                values
                    .map(|value| String::from_utf8_lossy(value.trim_ascii()))
                    .collect()
            }
        }
    }

    /// Strips the prefix that the parameter's style adds to a value.
    fn strip_style_prefix<'t>(&self, text: &'t str) -> &'t str {
        match self.style {
            Style::Label => text.strip_prefix('.').unwrap_or(text),
            Style::Matrix => {
                let value = text
                    .strip_prefix(';')
                    .and_then(|text| text.strip_prefix(&*self.name));
                value.map_or(text, |value| value.strip_prefix('=').unwrap_or(value))
            }
            _ => text,
        }
    }

    /// Splits a serialized list into its elements.
    fn split<'t>(&self, text: &'t str, reading: Reading) -> Vec<&'t str> {
        let unprefixed = self.strip_style_prefix(text);
        if unprefixed.is_empty() {
            return Vec::new();
        }

        match self.style {
            // A header has no escapes.
            Style::Separated(separator)
                if self.location == Location::Header || reading == Reading::SplitFirst =>
            {
                unprefixed.split(separator).map(str::trim).collect()
            }
            Style::Separated(separator) => self
                .shape
                .split(unprefixed, separator)
                .map(str::trim)
                .collect(),
            Style::Label if self.is_exploded => unprefixed.split('.').collect(),
            // Each element repeats the name: `;ids=1;ids=2`.
            Style::Matrix if self.is_exploded => unprefixed
                .split(';')
                .map(|part| {
                    part.strip_prefix(&*self.name)
                        .and_then(|part| part.strip_prefix('='))
                        .unwrap_or(part)
                })
                .collect(),
            Style::Label | Style::Matrix if reading == Reading::SplitFirst => {
                unprefixed.split(',').collect()
            }
            Style::Label | Style::Matrix => self.shape.split(unprefixed, ',').collect(),
            Style::DeepObject | Style::Json => vec![unprefixed],
        }
    }

    /// Returns an object from `a=1,b=2` or `a,1,b,2`.
    fn parse_object(&self, parts: &[&str], reading: Reading) -> Result<Value, String> {
        let pairs: Vec<(&str, Option<&str>)> = if self.is_exploded {
            parts
                .iter()
                .map(|part| match part.split_once('=') {
                    Some((name, value)) => (name, Some(value)),
                    None => (*part, None),
                })
                .collect()
        } else {
            parts
                .chunks(2)
                .map(|pair| (pair[0], pair.get(1).copied()))
                .collect()
        };

        let mut members = Map::new();
        for (name, value) in pairs {
            let name = self.decode(name).into_owned();
            // The `b` of `name,a%2Cb` has no value, so it can't add a member with any data.
            let is_stray = value.is_none() && !self.shape.members.contains_key(&name);
            if is_stray && reading == Reading::DecodeFirst {
                continue;
            }

            let text = self.decode(value.unwrap_or_default());
            let value = self.shape.member_value(&name, &text);
            if members.insert(name, value).is_some() {
                return Err("must not have a member twice".to_owned());
            }
        }
        Ok(Value::Object(members))
    }

    fn decode<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match self.location {
            Location::Query => form_decode(text),
            Location::Path(_) | Location::Cookie => decode(text),
            Location::Header => Cow::Borrowed(text),
        }
    }
}
