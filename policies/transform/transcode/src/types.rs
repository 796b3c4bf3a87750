//! The message types of a schema, in the form that conversions need.

use std::collections::HashMap;

use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use crate::{editions, field_number, wire::WireType};

/// The maximum depth of a field path such as `book.id`.
const LEVELS_MAX: usize = 32;

/// All message types. They refer to each other by their indexes.
#[derive(Debug)]
pub(crate) struct Types {
    pub(crate) messages: Vec<Message>,
    /// The indexes in `messages`, by full name.
    indexes: HashMap<Box<str>, usize>,
}

/// A message type.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) descriptor: MessageDescriptor,
    pub(crate) form: Form,
    /// The fields and extensions, sorted by their numbers.
    pub(crate) fields: Vec<Field>,
    /// The indexes of the fields, by their names in JSON and in the `.proto` file.
    indexes: HashMap<Box<str>, usize>,
}

/// The JSON form of a message type. The well-known types have their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Object,
    Empty,
    Any,
    /// The value of field 1: `Struct`, `ListValue`, and wrappers such as `Int32Value`.
    Wrapper,
    Value,
    Timestamp,
    Duration,
    FieldMask,
}

/// A field or an extension.
#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) number: u32,
    pub(crate) name: Box<str>,
    pub(crate) json_name: Box<str>,
    pub(crate) kind: Kind,
    /// The index of the type, if the kind is a message.
    pub(crate) message: Option<usize>,
    pub(crate) shape: Shape,
    /// True if a missing value differs from the default value.
    pub(crate) has_presence: bool,
    pub(crate) is_group: bool,
    pub(crate) is_packed: bool,
    /// The index of the field's `oneof` in its message.
    pub(crate) oneof: Option<i32>,
}

/// How many values a field has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Single,
    List,
    Map,
}

impl Types {
    pub(crate) fn new(pool: &DescriptorPool) -> Self {
        let names = pool
            .all_messages()
            .map(|message| Box::from(message.full_name()));
        let indexes = names.zip(0..).collect();
        Self {
            messages: pool
                .all_messages()
                .map(|descriptor| Message::new(descriptor, &indexes))
                .collect(),
            indexes,
        }
    }

    /// Returns the index of a type by its full name.
    pub(crate) fn index(&self, name: &str) -> Option<usize> {
        self.indexes.get(name).copied()
    }

    /// Returns the type for the URL in a `google.protobuf.Any`.
    pub(crate) fn by_url(&self, url: &str) -> Option<&Message> {
        let (_, name) = url.rsplit_once('/')?;
        self.messages.get(self.index(name)?)
    }

    /// Returns the type of a field, if it is a message.
    pub(crate) fn message_type(&self, field: &Field) -> Option<&Message> {
        self.messages.get(field.message?)
    }

    /// Like [`message_type`](Self::message_type), but returns `None` for a list or a map.
    pub(crate) fn single_message_type(&self, field: &Field) -> Option<&Message> {
        match field.shape {
            Shape::Single => self.message_type(field),
            Shape::List | Shape::Map => None,
        }
    }

    /// Resolves a field path such as `book.id` to its field indexes and its last field. The other
    /// fields must be singular messages. Returns `None` if the last field can't take a string.
    pub(crate) fn resolve<'t>(
        &'t self,
        message: &'t Message,
        path: &str,
        has_strict_names: bool,
    ) -> Option<(Vec<usize>, &'t Field)> {
        let mut indexes = Vec::new();
        let mut last_field = None::<&Field>;
        for name in path.split('.') {
            let parent = match last_field {
                None => message,
                Some(_) if indexes.len() == LEVELS_MAX => return None,
                Some(field) => self.single_message_type(field)?,
            };
            let index = parent.find(name, has_strict_names)?;
            indexes.push(index);
            last_field = parent.fields.get(index);
        }

        let field = last_field?;
        self.takes_text(field).then_some((indexes, field))
    }

    /// True if a path variable or a query parameter can be the value of this field.
    fn takes_text(&self, field: &Field) -> bool {
        let Some(message) = self.message_type(field) else {
            return true;
        };
        match message.form {
            Form::Timestamp | Form::Duration | Form::FieldMask => true,
            Form::Wrapper => message
                .wrapped_field()
                .is_some_and(|value| value.message.is_none()),
            Form::Object | Form::Empty | Form::Any | Form::Value => false,
        }
    }
}

impl Form {
    fn for_type(full_name: &str) -> Self {
        match full_name.strip_prefix("google.protobuf.") {
            Some("Empty") => Self::Empty,
            Some("Any") => Self::Any,
            Some("Value") => Self::Value,
            Some("Timestamp") => Self::Timestamp,
            Some("Duration") => Self::Duration,
            Some("FieldMask") => Self::FieldMask,
            Some(
                "Struct" | "ListValue" | "DoubleValue" | "FloatValue" | "Int64Value"
                | "UInt64Value" | "Int32Value" | "UInt32Value" | "BoolValue" | "StringValue"
                | "BytesValue",
            ) => Self::Wrapper,
            _ => Self::Object,
        }
    }
}

impl Message {
    fn new(descriptor: MessageDescriptor, type_indexes: &HashMap<Box<str>, usize>) -> Self {
        // Fields and extensions have the same methods, but no common trait.
        macro_rules! field {
            ($field:ident) => {
                Field {
                    number: $field.number(),
                    name: $field.name().into(),
                    json_name: $field.json_name().into(),
                    kind: $field.kind(),
                    message: $field
                        .kind()
                        .as_message()
                        .and_then(|message| type_indexes.get(message.full_name()))
                        .copied(),
                    shape: if $field.is_map() {
                        Shape::Map
                    } else if $field.is_list() {
                        Shape::List
                    } else {
                        Shape::Single
                    },
                    // Message fields have presence even with `field_presence = IMPLICIT`.
                    has_presence: $field.supports_presence()
                        && ($field.kind().as_message().is_some()
                            || !editions::is_implicit($field.field_descriptor_proto())),
                    is_group: $field.is_group(),
                    is_packed: $field.is_packed(),
                    oneof: $field.field_descriptor_proto().oneof_index,
                }
            };
        }

        // An extension is known only by its name in brackets, such as `[package.name]`.
        let extensions = descriptor.extensions().map(|extension| Field {
            name: extension.json_name().into(),
            ..field!(extension)
        });
        let mut fields: Vec<Field> = descriptor
            .fields()
            .map(|field| field!(field))
            .chain(extensions)
            .collect();
        fields.sort_by_key(|field| field.number);

        // Later entries replace earlier ones, so a JSON name wins over another field's proto name.
        let names = fields.iter().map(|field| field.name.clone()).zip(0..);
        let json_names = fields.iter().map(|field| field.json_name.clone()).zip(0..);
        let indexes = names.chain(json_names).collect();

        Self {
            form: Form::for_type(descriptor.full_name()),
            descriptor,
            fields,
            indexes,
        }
    }

    /// Returns the index of the field with this name in JSON or, unless names are strict, in the
    /// `.proto` file.
    pub(crate) fn find(&self, name: &str, has_strict_names: bool) -> Option<usize> {
        let index = *self.indexes.get(name)?;
        if has_strict_names && *self.fields[index].json_name != *name {
            return None;
        }
        Some(index)
    }

    /// Returns the index of the field with this number.
    pub(crate) fn index(&self, number: u32) -> Option<usize> {
        self.fields
            .binary_search_by_key(&number, |field| field.number)
            .ok()
    }

    /// Returns the field with this number.
    pub(crate) fn field(&self, number: u32) -> Option<&Field> {
        self.fields.get(self.index(number)?)
    }

    /// Returns the only field of a [wrapper](Form::Wrapper).
    pub(crate) fn wrapped_field(&self) -> Option<&Field> {
        self.field(field_number::WRAPPED)
    }

    /// Returns both fields of the entry type of a map.
    pub(crate) fn map_key_and_value(&self) -> Option<(&Field, &Field)> {
        let key = self.field(field_number::MAP_KEY)?;
        let value = self.field(field_number::MAP_VALUE)?;
        Some((key, value))
    }

    /// True for `google.api.HttpBody`, whose bytes pass unchanged with their own content type.
    pub(crate) fn is_http_body(&self) -> bool {
        self.descriptor.full_name() == "google.api.HttpBody"
    }
}

impl Field {
    /// True for an extension. Its name in JSON is in brackets.
    pub(crate) fn is_extension(&self) -> bool {
        self.json_name.starts_with('[')
    }

    /// Returns the wire type with which a message in this field begins.
    pub(crate) fn message_wire_type(&self) -> WireType {
        if self.is_group {
            WireType::StartGroup
        } else {
            WireType::LengthDelimited
        }
    }

    /// True for the enum whose only value is `null` in JSON.
    pub(crate) fn is_null_value(&self) -> bool {
        self.kind
            .as_enum()
            .is_some_and(|enum_type| enum_type.full_name() == "google.protobuf.NullValue")
    }
}
