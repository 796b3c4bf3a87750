//! Errors for values of a request that don't match the message type.

use prost_reflect::Kind;

use crate::{
    Exceeded, InvalidRequest,
    types::{Form, Message},
};

/// The maximum length of a location in an error, in characters.
const LOCATION_CHARS_MAX: usize = 100;
/// The maximum number of values of an enum that an error lists.
const LISTED_VALUES_MAX: usize = 20;

/// Why a conversion has failed.
#[derive(Debug)]
pub(crate) enum Violation {
    /// An invalid body value. Its location is built as the error propagates, so valid requests
    /// don't pay for it.
    Value {
        location: String,
        predicate: String,
    },
    Other(InvalidRequest),
}

impl Violation {
    /// `predicate` completes a sentence about the value, such as "is unknown".
    pub(super) fn new(predicate: impl Into<String>) -> Self {
        Self::Value {
            location: String::new(),
            predicate: predicate.into(),
        }
    }

    /// The value must be of another type, such as "a list".
    pub(super) fn must_be(expected: &str) -> Self {
        Self::new(format!("must be {expected}"))
    }

    /// Prepends a member name to the location.
    pub(super) fn in_member(self, name: &str) -> Self {
        self.prepend_location(&format!(".{}", shorten(name)))
    }

    /// Prepends a list index to the location.
    pub(super) fn in_element(self, index: usize) -> Self {
        self.prepend_location(&format!("[{index}]"))
    }

    /// Turns the violation of a key into a violation of its entry in a map.
    pub(super) fn in_key(self) -> Self {
        let Self::Value { predicate, .. } = self else {
            return self;
        };
        Self::new(format!("has a key that {predicate}"))
    }

    /// Turns this into a message about a path or query parameter.
    pub(super) fn about(self, subject: &str) -> Self {
        let Self::Value { predicate, .. } = self else {
            return self;
        };
        Self::Other(InvalidRequest::Content(format!("{subject} {predicate}.")))
    }

    fn prepend_location(mut self, step: &str) -> Self {
        if let Self::Value { location, .. } = &mut self {
            location.insert_str(0, step);
        }
        self
    }
}

impl From<Exceeded> for Violation {
    fn from(exceeded: Exceeded) -> Self {
        Self::Other(exceeded.into())
    }
}

impl From<Violation> for InvalidRequest {
    fn from(violation: Violation) -> Self {
        match violation {
            Violation::Other(error) => error,
            Violation::Value {
                location,
                predicate,
            } => {
                if location.is_empty() {
                    return Self::Content(format!("The body {predicate}."));
                }
                let path = shorten(location.strip_prefix('.').unwrap_or(&location));
                Self::Content(format!("`{path}` {predicate}."))
            }
        }
    }
}

/// Shortens a name from a client so that it fits in an error.
pub(crate) fn shorten(name: &str) -> String {
    match name.char_indices().nth(LOCATION_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

/// Describes the valid values of a scalar kind.
pub(super) fn expected(kind: &Kind) -> String {
    let text = match kind {
        Kind::Double | Kind::Float => "a number",
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "a 32-bit integer",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "a 64-bit integer",
        Kind::Uint32 | Kind::Fixed32 => "an unsigned 32-bit integer",
        Kind::Uint64 | Kind::Fixed64 => "an unsigned 64-bit integer",
        Kind::Bool => "true or false",
        Kind::String => "a string",
        Kind::Bytes => "base64",
        Kind::Enum(values) => {
            let names: Vec<String> = values
                .values()
                .take(LISTED_VALUES_MAX)
                .map(|value| value.name().to_owned())
                .collect();
            return format!("one of {}", names.join(", "));
        }
        Kind::Message(_) => "an object",
    };
    text.to_owned()
}

/// Returns the violation of a value that doesn't have the JSON form of its message.
pub(super) fn wrong_form(message: &Message) -> Violation {
    Violation::must_be(match message.form {
        Form::Timestamp => "a time such as 2026-01-31T12:00:00Z",
        Form::Duration => "a duration such as 1.5s",
        Form::FieldMask => "names of fields, separated by commas",
        Form::Any => "an object with a known type in `@type`",
        Form::Value => "a JSON value",
        Form::Object | Form::Empty | Form::Wrapper => "an object",
    })
}
