//! Walks a JSON value together with its JSON Schema, to find the schema of each nested value.
//!
//! A schema can *mark* a string with the keyword `x-text`, which decides how credentials in it are
//! hidden. Indexing a [`Value`] with a missing key gives `null`, so absent keywords need no checks.
//!
//! Viewers see these parts of a text:
//!
//! - `plain`: all but the user, password and query of a URL.
//! - `regex`: all.
//! - `url`: as for `plain`, without long words with digits in the path.
//! - `path`: all but query values, and long words with digits.
//! - `expression`: all but its literals and comments.
//! - `template`: only the expressions, without their literals.
//! - `credential`, or no mark: nothing.

use std::fmt::Write;

use serde::Deserialize;
use serde_json::{Map, Value};

/// The kind of a text, which is the value of `x-text` in its schema.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TextKind {
    /// A name, an address, or another text that everybody may see.
    Plain,
    /// A regular expression that everybody may see.
    Regex,
    /// The URL of a request of the gateway. Its path can have a token.
    Url,
    /// The path and query of such a request, with optional expressions in braces.
    Path,
    /// An expression.
    Expression,
    /// A text with expressions in braces.
    Template,
    /// A text that may be a credential. This includes all texts without a mark.
    Credential,
}

/// The parts of a schema that apply to one value: the schemas of its field, type and variant.
pub(crate) struct FieldSchema<'s> {
    /// The schemas of the named types, to which `$ref` points.
    definitions: &'s Map<String, Value>,
    pub(crate) parts: Vec<&'s Value>,
    /// The `x-text` of the value, or else of the list or map that contains it.
    text_mark: Option<&'s Value>,
    /// True if the field, or a field that contains it, has the mark `x-nullable`.
    pub(crate) is_nullable: bool,
}

impl<'s> FieldSchema<'s> {
    /// Returns the schema of a value whose type has this name in `definitions`.
    pub(crate) fn new(definitions: &'s Map<String, Value>, name: &str, value: &Value) -> Self {
        let empty = Self {
            definitions,
            parts: Vec::new(),
            text_mark: None,
            is_nullable: false,
        };
        empty.narrow(definitions.get(name), value)
    }

    /// Returns the schema of a field of a struct, or of an entry of a map.
    pub(crate) fn member(&self, name: &str, value: &Value) -> Self {
        let schemas = self
            .parts
            .iter()
            .filter_map(|&part| member_schema(part, name));
        self.narrow(schemas, value)
    }

    /// Returns the schema of an item of a list.
    pub(crate) fn item(&self, index: usize, value: &Value) -> Self {
        let schemas = self
            .parts
            .iter()
            .map(|&part| part["prefixItems"].get(index).unwrap_or(&part["items"]));
        self.narrow(schemas, value)
    }

    /// Returns the kind of the value, if it is a text. The words of an enum are plain.
    pub(crate) fn text_kind(&self) -> TextKind {
        let is_enum = self
            .parts
            .iter()
            .any(|part| part.get("enum").is_some() || part.get("const").is_some());
        if is_enum {
            return TextKind::Plain;
        }

        self.text_mark
            .and_then(|mark| TextKind::deserialize(mark).ok())
            .unwrap_or(TextKind::Credential)
    }

    /// True if the value has fixed fields, and is not a map.
    pub(crate) fn is_struct(&self) -> bool {
        self.parts
            .iter()
            .any(|part| part.get("properties").is_some())
    }

    /// True if the field allows the type of this scalar, and lists the scalar if it is an enum.
    pub(crate) fn accepts(&self, scalar: &Value) -> bool {
        // The other parts depend on the value for which this schema was selected.
        let own = self.parts.first();
        own.is_none_or(|schema| self.fits(schema, scalar))
    }

    /// True if the field itself has the mark `x-not-empty`.
    pub(crate) fn must_not_be_empty(&self) -> bool {
        self.parts.iter().any(|part| part["x-not-empty"] == true)
    }

    /// Calls `visit` for the value and for all values in it, with their paths and schemas.
    /// `path` is the path of the value.
    pub(crate) fn walk(
        &self,
        path: &mut String,
        value: &Value,
        visit: &mut dyn FnMut(&str, &Self, &Value),
    ) {
        visit(path, self, value);

        let parent_len = path.len();
        for (name, field) in entries(value) {
            if !path.is_empty() {
                path.push('.');
            }
            path.push_str(name);
            self.member(name, field).walk(path, field, visit);
            path.truncate(parent_len);
        }
        for (index, item) in items(value).enumerate() {
            // Writing to a `String` can't fail.
            let _ = write!(path, "[{index}]");
            self.item(index, item).walk(path, item, visit);
            path.truncate(parent_len);
        }
    }

    /// Returns the schema of a nested value, from the `schemas` that this schema declares for it.
    fn narrow(&self, schemas: impl IntoIterator<Item = &'s Value>, value: &Value) -> Self {
        let mut narrowed = Self {
            parts: Vec::new(),
            ..*self
        };
        for schema in schemas {
            narrowed.is_nullable |= schema["x-nullable"] == true;
            narrowed.add(schema, value);
        }

        // Fields of a struct don't inherit the mark. So a new field without a mark counts as a
        // credential, and is hidden from viewers.
        let inherited_mark = if self.is_struct() {
            None
        } else {
            self.text_mark
        };
        let own_mark = narrowed.parts.iter().find_map(|&part| part.get("x-text"));
        narrowed.text_mark = own_mark.or(inherited_mark);
        narrowed
    }

    /// Adds a schema, and its parts that apply to the value. Like serde, this takes the first
    /// variant that fits.
    fn add(&mut self, schema: &'s Value, value: &Value) {
        if !schema.is_object() || value.is_null() {
            return;
        }
        self.parts.push(schema);

        if let Some(referenced) = resolve_ref(self.definitions, schema) {
            self.add(referenced, value);
        }
        let variant = variants(schema).find(|variant| self.fits(variant, value));
        if let Some(variant) = variant {
            self.add(variant, value);
        }
        if let Some(then) = schema.get("then")
            && self.fits(&schema["if"], value)
        {
            self.add(then, value);
        }
        for part in items(&schema["allOf"]) {
            self.add(part, value);
        }
    }

    /// True if the value has the type, the constants and the required fields that identify a
    /// variant of an enum, or a type of policy.
    fn fits(&self, schema: &Value, value: &Value) -> bool {
        if schema.get("$ref").is_some() {
            return resolve_ref(self.definitions, schema)
                .is_some_and(|referenced| self.fits(referenced, value));
        }
        if !has_type(schema, value)
            || !is_allowed_value(schema, value)
            || !has_fields(schema, value)
        {
            return false;
        }

        let has_variants = variants(schema).next().is_some();
        !has_variants || variants(schema).any(|variant| self.fits(variant, value))
    }
}

/// Returns the schema that the schema of an object declares for its member `name`.
fn member_schema<'s>(object: &'s Value, name: &str) -> Option<&'s Value> {
    if let Some(schema) = object["properties"].get(name) {
        return Some(schema);
    }
    // A map has one schema for all its values, so the pattern of its keys doesn't matter.
    if let Some((_pattern, schema)) = entries(&object["patternProperties"]).next() {
        return Some(schema);
    }
    object.get("additionalProperties")
}

/// True if the value has all required fields, and the right value in each constant field.
fn has_fields(schema: &Value, value: &Value) -> bool {
    let mut required = items(&schema["required"]).filter_map(Value::as_str);
    if required.any(|name| value.get(name).is_none()) {
        return false;
    }
    entries(&schema["properties"]).all(|(name, field)| {
        field
            .get("const")
            .is_none_or(|constant| *constant == value[name])
    })
}

/// Returns the schema that `$ref` points to.
pub(crate) fn resolve_ref<'s>(
    definitions: &'s Map<String, Value>,
    schema: &Value,
) -> Option<&'s Value> {
    let (_, name) = schema["$ref"].as_str()?.rsplit_once('/')?;
    definitions.get(name)
}

fn variants(schema: &Value) -> impl Iterator<Item = &Value> {
    items(&schema["anyOf"]).chain(items(&schema["oneOf"]))
}

/// True if the schema's `type` is absent or allows the value. It is one name or a list of names.
fn has_type(schema: &Value, value: &Value) -> bool {
    let is_type = |name: &Value| match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || (name == "integer" && !number.is_f64()),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    };
    schema
        .get("type")
        .is_none_or(|types| is_type(types) || items(types).any(is_type))
}

/// True if the schema's `const` and `enum` are absent or allow the value.
fn is_allowed_value(schema: &Value, value: &Value) -> bool {
    schema.get("const").is_none_or(|constant| constant == value)
        && schema["enum"]
            .as_array()
            .is_none_or(|values| values.contains(value))
}

/// Returns the items of a list. Other values have none.
pub(crate) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the entries of a map. Other values have none.
pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}
