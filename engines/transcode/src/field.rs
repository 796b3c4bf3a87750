//! Fields of messages, and their values in paths and queries.

use std::str::FromStr;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde_json::json;

/// The most fields on a path. A message can contain its own type, and each level needs stack.
const LEVELS_MAX: usize = 32;

/// Returns the fields on a path such as `book.id`, by their names in the `.proto` file or in JSON.
/// All but the last one are messages.
pub(crate) fn resolve(message: &MessageDescriptor, path: &str) -> Option<Vec<FieldDescriptor>> {
    let mut fields: Vec<FieldDescriptor> = Vec::new();
    for name in path.split('.') {
        let message = match fields.last() {
            None => message.clone(),
            Some(field) if field.is_list() || field.is_map() || fields.len() == LEVELS_MAX => return None,
            Some(field) => field.kind().as_message()?.clone(),
        };
        fields.push(find(&message, name)?);
    }
    Some(fields)
}

/// Returns a field by its name in JSON or in the `.proto` file.
pub(crate) fn find(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
}

/// True if a text can be the value of a field, or of an element of a list.
pub(crate) fn takes_text(field: &FieldDescriptor) -> bool {
    match field.kind() {
        _ if field.is_map() => false,
        Kind::Message(message) => {
            let name = message.full_name().strip_prefix("google.protobuf.");
            name.is_some_and(|name| {
                matches!(name, "Timestamp" | "Duration" | "FieldMask")
                    || name.ends_with("Value") && !matches!(name, "Value" | "ListValue")
            })
        }
        _ => true,
    }
}

/// Sets a field to the value of a text. Returns false if the text has the wrong type. An element is
/// added to a list.
pub(crate) fn set(message: &mut DynamicMessage, path: &[FieldDescriptor], text: &str) -> bool {
    let Some((field, parents)) = path.split_last() else { return false };
    let mut message = message;
    for parent in parents {
        let Some(inner) = message.get_field_mut(parent).as_message_mut() else { return false };
        message = inner;
    }
    let Some(value) = parse(field, text) else { return false };
    if !field.is_list() {
        message.set_field(field, value);
    } else if let Some(list) = message.get_field_mut(field).as_list_mut() {
        list.push(value);
    }
    true
}

/// Returns the value of a text for a field, or for an element of a list.
fn parse(field: &FieldDescriptor, text: &str) -> Option<Value> {
    fn number<N: FromStr>(text: &str, value: impl Fn(N) -> Value) -> Option<Value> {
        text.parse().ok().map(value)
    }
    match field.kind() {
        Kind::String => Some(Value::String(text.to_owned())),
        Kind::Bool => number(text, Value::Bool),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => number(text, Value::I32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => number(text, Value::I64),
        Kind::Uint32 | Kind::Fixed32 => number(text, Value::U32),
        Kind::Uint64 | Kind::Fixed64 => number(text, Value::U64),
        kind => {
            let is_bool =
                matches!(&kind, Kind::Message(message) if message.full_name() == "google.protobuf.BoolValue");
            let value = match &kind {
                Kind::Message(_) if is_bool => json!(text.parse::<bool>().ok()?),
                Kind::Enum(_) => text.parse::<i32>().map_or_else(|_| json!(text), |number| json!(number)),
                _ => json!(text),
            };
            let value = if field.is_list() { json!([value]) } else { value };
            match from_json(field, value)? {
                Value::List(mut list) => list.pop(),
                value => Some(value),
            }
        }
    }
}

/// Returns the value of a field from JSON.
pub(crate) fn from_json(field: &FieldDescriptor, value: serde_json::Value) -> Option<Value> {
    let object = json!({ field.json_name(): value });
    let mut message = DynamicMessage::deserialize(field.parent_message().clone(), object).ok()?;
    message.take_field(field).or_else(|| Some(Value::default_value_for_field(field)))
}

/// Describes the values that a field can have, or the elements of a list.
pub(crate) fn expected(field: &FieldDescriptor) -> String {
    let text = match field.kind() {
        Kind::Double | Kind::Float => "a number",
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "a whole number with 32 bits",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "a whole number with 64 bits",
        Kind::Uint32 | Kind::Fixed32 => "a whole number with 32 bits that is not negative",
        Kind::Uint64 | Kind::Fixed64 => "a whole number with 64 bits that is not negative",
        Kind::Bool => "true or false",
        Kind::String => "a text",
        Kind::Bytes => "base64",
        Kind::Enum(values) => {
            let names: Vec<String> = values.values().take(20).map(|value| value.name().to_owned()).collect();
            return format!("one of {}", names.join(", "));
        }
        Kind::Message(message) => match message.full_name().strip_prefix("google.protobuf.") {
            Some("Timestamp") => "a time such as 2026-01-31T12:00:00Z",
            Some("Duration") => "a duration such as 1.5s",
            Some("FieldMask") => "names of fields, separated by commas",
            Some("FloatValue" | "DoubleValue") => "a number",
            Some("Int32Value" | "Int64Value" | "UInt32Value" | "UInt64Value") => "a whole number",
            Some("BoolValue") => "true or false",
            Some("StringValue") => "a text",
            Some("BytesValue") => "base64",
            Some("ListValue") => "a list",
            Some("Any") => "an object with its type in `@type`",
            _ => "an object",
        },
    };
    text.to_owned()
}
