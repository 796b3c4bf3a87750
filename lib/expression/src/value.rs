//! The values of expressions.

mod change;
mod compare;
mod index;
mod members;
mod number;
mod read;
mod rebuild;
mod short;
mod strict;
mod types;
mod write;

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;

pub(crate) use change::MemberFilter;
pub(crate) use compare::Sortable;
pub(crate) use index::Index;
pub(crate) use members::{Elements, Members};
pub(crate) use number::{Number, Operation};
pub(crate) use short::Short;
pub(crate) use types::Type;

use crate::{
    InvalidJson,
    json::{Document, RawText, Token, View, count_tokens},
};

/// A value: null, a boolean, a number, a string, bytes, a list or an object. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Value(pub(crate) Kind);

/// The in-memory representation of a value. Strings, numbers, lists and objects each have two
/// variants: borrowed from a JSON document, or built by an expression.
///
/// All fields are aligned to 4 bytes. With smaller alignment, the compiler copies values in
/// overlapping pieces, which makes expressions a quarter slower.
#[derive(Debug, Clone)]
pub(crate) enum Kind {
    Null,
    False,
    True,
    Int(i64),
    Uint(u64),
    Double(f64),
    /// A string that is stored inline.
    Short(Short),
    /// A string on the heap.
    Long(Arc<String>),
    Bytes(Arc<Bytes>),
    List(Arc<Vec<Value>>),
    /// Members in their order. Keys are strings, numbers or booleans, and occur once.
    Object(Arc<Vec<(Value, Value)>>),
    /// A string, number, list or object in a JSON document, by the index of its token.
    Json(u32, Arc<Document>),
    Optional(Option<Arc<Value>>),
    Type(Type),
}

// Values of this size are returned in registers. With larger ones, expressions take twice the time.
const _: () =
    assert!(size_of::<Value>() == 16 && size_of::<Result<Value, crate::EvalError>>() == 16);

impl Value {
    /// Returns null.
    pub const fn null() -> Self {
        Self(Kind::Null)
    }

    /// Returns the value of a JSON document. The whole syntax is checked, but members are only read
    /// when an expression needs them. Unchanged parts keep their bytes: `19.90` stays `19.90`. The
    /// value needs 8 bytes for each element and member, in addition to the document.
    ///
    /// # Errors
    ///
    /// If the bytes are not JSON (RFC 8259) in UTF-8, have 1 GiB or more, or more than
    /// [`JSON_LEVELS_MAX`](crate::JSON_LEVELS_MAX) levels.
    pub fn from_json(json: impl Into<Bytes>) -> Result<Self, InvalidJson> {
        let is_strict = false;
        let document = Document::parse(json.into(), is_strict)?;
        let root = View::new(&document, 0);
        Ok(root.to_value())
    }

    /// Returns the memory that [`from_json`](Self::from_json) needs in addition to the document: at
    /// most 8 times its size.
    pub fn json_memory(json: &[u8]) -> usize {
        count_tokens(json) * size_of::<Token>()
    }

    /// Returns an object. The order of the members is kept. Each name must occur only once.
    pub fn object<N: AsRef<str>>(members: impl IntoIterator<Item = (N, Value)>) -> Self {
        let members = members
            .into_iter()
            .map(|(name, value)| (name.as_ref().into(), value));
        Self::from_members(members.collect())
    }

    /// Returns an object. Keys must be strings, numbers or booleans, and occur once.
    pub(crate) fn from_members(members: Vec<(Value, Value)>) -> Self {
        Self(Kind::Object(Arc::new(members)))
    }

    /// Returns a view of the value in its JSON document, or `None` if it is not part of a document.
    #[inline]
    pub(crate) fn view(&self) -> Option<View<'_>> {
        if let Kind::Json(index, document) = &self.0 {
            Some(View::new(document, *index))
        } else {
            None
        }
    }

    /// Returns true for null.
    pub fn is_null(&self) -> bool {
        matches!(self.0, Kind::Null)
    }

    /// Returns a boolean, or `None` for other types.
    pub fn as_bool(&self) -> Option<bool> {
        match self.0 {
            Kind::False => Some(false),
            Kind::True => Some(true),
            _ => None,
        }
    }

    /// Returns an integer, or `None` for other values. `3.0` is an integer.
    pub fn as_int(&self) -> Option<i64> {
        self.number()?.to_int()
    }

    /// Returns a number, or `None` for other types. Integers with more than 53 bits are rounded.
    pub fn as_double(&self) -> Option<f64> {
        self.number().map(Number::to_double)
    }

    /// Returns a string, or `None` for other types.
    pub fn as_text(&self) -> Option<Cow<'_, str>> {
        match &self.0 {
            Kind::Short(text) => Some(Cow::Borrowed(text.as_str())),
            Kind::Long(text) => Some(Cow::Borrowed(text)),
            _ => self
                .view()
                .filter(|view| view.first_byte() == b'"')
                .map(View::text),
        }
    }

    /// Formats a string, number or boolean as text. Returns `None` for other types. Numbers from a
    /// JSON document keep their original spelling.
    pub fn to_text(&self) -> Option<Cow<'_, str>> {
        if let Some(value) = self.as_bool() {
            return Some(Cow::Borrowed(if value { "true" } else { "false" }));
        }
        if let Some(view) = self.view().filter(|view| view.is_number()) {
            return std::str::from_utf8(view.raw()).ok().map(Cow::Borrowed);
        }
        let Some(number) = self.number() else {
            return self.as_text();
        };
        let mut text = Vec::new();
        number.write(&mut text);
        String::from_utf8(text).ok().map(Cow::Owned)
    }

    /// Returns the elements of a list, or `None` for other types.
    pub fn elements(&self) -> Option<Vec<Value>> {
        self.list().map(Iterator::collect)
    }

    /// Iterates over the elements of a list. Returns `None` for other types.
    pub fn iter_elements(&self) -> Option<impl Iterator<Item = Value> + '_> {
        self.list()
    }

    /// Iterates over the names and values of an object in their order. Names are strings, numbers
    /// or booleans. Returns `None` for other types.
    pub fn iter_members(&self) -> Option<impl Iterator<Item = (Value, Value)> + '_> {
        self.object_members()
    }

    /// Returns the elements of a list if there are at most `max`. The time depends only on `max`.
    /// Returns `None` if the list is longer, or for other types.
    pub fn elements_up_to(&self, max: usize) -> Option<Vec<Value>> {
        // One extra element shows that the list is too long.
        let elements: Vec<Self> = self.list()?.take(max.saturating_add(1)).collect();
        (elements.len() <= max).then_some(elements)
    }

    /// Returns an object's member, or `None` if it is missing or this is not an object. The last
    /// duplicate wins.
    pub fn member(&self, name: &str) -> Option<Value> {
        self.find(RawText::plain(name.as_bytes())).member
    }

    /// Returns the names and values of an object in their order, or `None` for other types.
    pub fn members(&self) -> Option<Vec<(String, Value)>> {
        let members = self.object_members()?.map(|(key, value)| {
            let name = key.to_text().unwrap_or_default().into_owned();
            (name, value)
        });
        Some(members.collect())
    }

    /// Returns the value's type in the expression language.
    pub(crate) fn type_of(&self) -> Type {
        match &self.0 {
            Kind::Null => Type::Null,
            Kind::False | Kind::True => Type::Bool,
            Kind::Int(_) => Type::Int,
            Kind::Uint(_) => Type::Uint,
            Kind::Double(_) => Type::Double,
            Kind::Short(_) | Kind::Long(_) => Type::String,
            Kind::Bytes(_) => Type::Bytes,
            Kind::List(_) => Type::List,
            Kind::Object(_) => Type::Map,
            Kind::Optional(_) => Type::Optional,
            Kind::Type(_) => Type::Type,
            Kind::Json(index, document) => match View::new(document, *index).first_byte() {
                b'"' => Type::String,
                b'[' => Type::List,
                b'{' => Type::Map,
                // A longer number can't be a 64-bit integer.
                _ if View::new(document, *index).raw().len() > number::DIGITS_MAX => Type::Double,
                // Only numbers are left: null and booleans are never `Kind::Json`.
                _ => self
                    .number()
                    .map_or(Type::Double, |number| Self::from(number).type_of()),
            },
        }
    }

    /// Describes the type in an error.
    pub(crate) fn describe(&self) -> &'static str {
        self.type_of().description()
    }

    /// Returns a number, or `None` for other types. Runs use `read_number`, which charges the cost.
    #[inline]
    fn number(&self) -> Option<Number> {
        match &self.0 {
            Kind::Int(value) => Some(Number::Int(*value)),
            Kind::Uint(value) => Some(Number::Uint(*value)),
            Kind::Double(value) => Some(Number::Double(*value)),
            _ => self
                .view()
                .filter(|view| view.is_number())
                .map(|view| Number::from_json(view.raw())),
        }
    }

    /// Returns a CEL optional, which has no JSON equivalent.
    pub(crate) fn optional(value: Option<Value>) -> Self {
        Self(Kind::Optional(value.map(Arc::new)))
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self(if value { Kind::True } else { Kind::False })
    }
}

impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self(Kind::Int(value))
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self(Kind::Double(value))
    }
}

impl From<Number> for Value {
    fn from(value: Number) -> Self {
        Self(match value {
            Number::Int(value) => Kind::Int(value),
            Number::Uint(value) => Kind::Uint(value),
            Number::Double(value) => Kind::Double(value),
        })
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        match Short::new(text) {
            Some(short) => Self(Kind::Short(short)),
            None => Self(Kind::Long(Arc::new(text.to_owned()))),
        }
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        match Short::new(&text) {
            Some(short) => Self(Kind::Short(short)),
            None => Self(Kind::Long(Arc::new(text))),
        }
    }
}

impl From<Bytes> for Value {
    /// Returns a value of the type `bytes`, without a copy.
    fn from(bytes: Bytes) -> Self {
        Self(Kind::Bytes(Arc::new(bytes)))
    }
}

impl From<Cow<'_, str>> for Value {
    fn from(text: Cow<'_, str>) -> Self {
        match text {
            Cow::Borrowed(text) => text.into(),
            Cow::Owned(text) => text.into(),
        }
    }
}

impl<V: Into<Value>> From<Vec<V>> for Value {
    fn from(elements: Vec<V>) -> Self {
        elements.into_iter().collect()
    }
}

impl<V: Into<Value>> FromIterator<V> for Value {
    fn from_iter<I: IntoIterator<Item = V>>(elements: I) -> Self {
        Self(Kind::List(Arc::new(
            elements.into_iter().map(Into::into).collect(),
        )))
    }
}

impl View<'_> {
    /// Returns the value, which keeps the document alive.
    #[inline]
    pub(crate) fn to_value(self) -> Value {
        Value(match self.first_byte() {
            b'n' => Kind::Null,
            b't' => Kind::True,
            b'f' => Kind::False,
            _ => Kind::Json(self.index, self.document.clone()),
        })
    }
}
