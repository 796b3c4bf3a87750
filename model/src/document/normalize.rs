//! Rewrites values that have only one meaning, such as `30 s` or `get`, as their fields need them.
//!
//! The schema decides: the type of a field, and its mark `x-spelling`. A value whose meaning is
//! unclear stays, and the parser or a check reports it.
//!
//! Why not more lenient parsers: they also read stored objects, which must have one form that the
//! previous release can read too.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::{Number, Value};

use super::{canonical, size::object_bytes_max};
use crate::{
    Config, Kind, Name, ObjectSchema, PolicyCatalog, duration,
    object_schema::{FieldSchema, TextKind},
    schema, size,
    texts::parse_switch,
};

/// Normalizes the objects that users write for a config.
pub struct Normalizer<'a> {
    config: &'a Config,
    catalog: &'a dyn PolicyCatalog,
    /// The section `policies` of the document, if the objects are in one.
    pub(super) policies: Option<&'a Value>,
}

impl<'a> Normalizer<'a> {
    /// Creates a normalizer for the objects that will be put into `config`.
    pub fn new(config: &'a Config, catalog: &'a dyn PolicyCatalog) -> Self {
        Self {
            config,
            catalog,
            policies: None,
        }
    }

    /// Returns the object in its stored form.
    pub fn normalize<'v>(&self, kind: Kind, name: &Name, object: &'v Value) -> Cow<'v, Value> {
        // An export must apply without a change, whatever an earlier version has accepted. This
        // also saves following the schema, which is slow.
        let doc = canonical(object);
        let stored = self.config.get(kind, name);
        let is_stored = stored.is_some_and(|stored| stored.doc == doc || *stored.original() == doc);
        if is_stored || doc.len() > object_bytes_max(kind, object) {
            return Cow::Borrowed(object);
        }

        let schema = match kind {
            Kind::Policy => object["type"]
                .as_str()
                .and_then(|name| self.catalog.schema(name)),
            _ => Some(schema::for_kind(kind)),
        };
        let mut object = object.clone();
        normalize_object(schema, &mut object);

        if kind == Kind::Group
            && let Some(Value::Object(overrides)) = object.get_mut("policies")
        {
            for (policy, fields) in overrides {
                normalize_object(self.policy_schema(policy), fields);
            }
        }
        Cow::Owned(object)
    }

    /// Returns the schema of the policy with this name in the document, or else in the config.
    fn policy_schema(&self, name: &str) -> Option<&ObjectSchema> {
        let policy_type = match self.policies.and_then(|policies| policies.get(name)) {
            Some(policy) => policy["type"].as_str()?,
            None => self.config.policies.get(name)?.spec.kind.as_str(),
        };
        self.catalog.schema(policy_type)
    }
}

fn normalize_object(schema: Option<&ObjectSchema>, object: &mut Value) {
    if let Some(schema) = schema {
        normalize_value(&schema.root(object), Parent::Struct, object);
    }
}

/// What contains a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parent {
    Struct,
    Map,
    /// A list, with the spelling of its items.
    List(Option<Spelling>),
}

fn normalize_value(field: &FieldSchema<'_>, parent: Parent, value: &mut Value) {
    let mark = field.parts.iter().find_map(|part| part.get("x-spelling"));
    let spelling = match parent {
        Parent::List(Some(spelling)) => Some(spelling),
        _ => mark.and_then(|mark| Spelling::deserialize(mark).ok()),
    };

    match (value, spelling) {
        (Value::Object(members), _) => {
            let parent = if field.is_struct() {
                Parent::Struct
            } else {
                Parent::Map
            };
            for (name, member) in members {
                normalize_value(&field.member(name, member), parent, member);
            }
        }
        (Value::Array(items), _) => {
            for (index, item) in items.iter_mut().enumerate() {
                normalize_value(&field.item(index, item), Parent::List(spelling), item);
            }
        }
        (Value::String(text), Some(spelling)) => {
            if let Some(respelled) = spelling.apply(text) {
                *text = respelled;
            }
        }
        (scalar, _) => {
            if let Some(converted) = convert(field, parent, scalar)
                && field.accepts(&converted)
            {
                *scalar = converted;
            }
        }
    }
}

/// Returns the value of another type that a scalar stands for, if the field needs that type.
fn convert(field: &FieldSchema<'_>, parent: Parent, scalar: &Value) -> Option<Value> {
    match scalar {
        Value::String(text) => {
            // Most texts end here, before the slower look at the schema.
            let converted = match parse_switch(text) {
                Some(switch) => Value::Bool(switch),
                None => Value::Number(parse_number(text)?),
            };
            // `on` is no expression, but `true` is one.
            let is_no_expression = converted.is_boolean()
                && text.parse::<bool>().is_err()
                && matches!(field.text_kind(), TextKind::Expression);
            (is_no_expression || !field.accepts(scalar)).then_some(converted)
        }
        Value::Bool(_) | Value::Number(_) if !field.accepts(scalar) => {
            // The parser has lost the spelling of a number such as `1.10`. So only the words of an
            // enum need no quotes, and the values of maps as in `Texts`.
            let is_enum = !field.accepts(&Value::from(""));
            let is_text = is_enum || (parent == Parent::Map && !scalar.is_f64());
            is_text.then(|| scalar.to_string().into())
        }
        _ => None,
    }
}

/// Parses a number of JSON, or an integer such as `0x1F`, which the parser has left as a string.
fn parse_number(text: &str) -> Option<Number> {
    match yaml::parse_integer(text) {
        Some(integer) => Number::from_i128(integer),
        None => text.parse().ok(),
    }
}

/// The syntax of a text, which is the value of `x-spelling` in its schema.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Spelling {
    Duration,
    Size,
    Method,
    /// A host, which a port or a path may follow.
    Host,
}

impl Spelling {
    /// Returns the stored form of the text, or `None` if the text needs no change.
    fn apply(self, text: &str) -> Option<String> {
        match self {
            Self::Duration if duration::parse(text).is_err() => {
                duration::parse_loosely(text).ok().map(duration::format)
            }
            Self::Size if size::parse(text).is_err() => {
                let bytes = size::parse_loosely(text).ok();
                let bytes = bytes.or_else(|| yaml::parse_integer(text)?.try_into().ok());
                bytes.map(size::format)
            }
            Self::Duration | Self::Size => None,
            Self::Method => Some(text.to_ascii_uppercase()),
            Self::Host => {
                let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
                // IPv6 addresses and URIs have other colons, and are valid in upper case.
                let is_name = authority
                    .split_once(':')
                    .is_none_or(|(_, port)| port.parse::<u16>().is_ok());
                is_name.then(|| authority.to_ascii_lowercase() + path)
            }
        }
    }
}
