//! Iterates over list elements and object members, in either representation.

use std::slice;

use super::{Kind, Value};
use crate::json::{Children, RawText, View};

/// The elements of a list.
#[derive(Clone)]
pub(crate) enum Elements<'v> {
    Values(slice::Iter<'v, Value>),
    Json(Children<'v>),
}

impl Elements<'_> {
    /// Returns the number of the remaining elements.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Values(values) => values.len(),
            Self::Json(children) => children.clone().count(),
        }
    }
}

impl Iterator for Elements<'_> {
    type Item = Value;

    fn next(&mut self) -> Option<Value> {
        match self {
            Self::Values(values) => values.next().cloned(),
            Self::Json(children) => children.next().map(View::to_value),
        }
    }

    /// Skips elements without making values of them.
    fn nth(&mut self, index: usize) -> Option<Value> {
        match self {
            Self::Values(values) => values.nth(index).cloned(),
            Self::Json(children) => children.nth(index).map(View::to_value),
        }
    }

    fn last(self) -> Option<Value> {
        match self {
            Self::Values(values) => values.last().cloned(),
            Self::Json(children) => children.last().map(View::to_value),
        }
    }
}

/// The members of an object: keys and values.
#[derive(Clone)]
pub(crate) enum Members<'v> {
    Values(slice::Iter<'v, (Value, Value)>),
    Json(Children<'v>),
}

impl Members<'_> {
    /// Returns the number of the remaining members.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Values(members) => members.len(),
            Self::Json(children) => children.clone().count() / 2,
        }
    }
}

impl Iterator for Members<'_> {
    type Item = (Value, Value);

    fn next(&mut self) -> Option<(Value, Value)> {
        match self {
            Self::Values(members) => members.next().cloned(),
            Self::Json(children) => {
                let key = children.next()?;
                Some((key.to_value(), children.next()?.to_value()))
            }
        }
    }
}

impl Value {
    /// Returns the elements of a list, or `None` for other types.
    pub(crate) fn list(&self) -> Option<Elements<'_>> {
        match &self.0 {
            Kind::List(elements) => Some(Elements::Values(elements.iter())),
            _ => Some(Elements::Json(
                self.view()
                    .filter(|view| view.first_byte() == b'[')?
                    .children(),
            )),
        }
    }

    /// Returns the members of an object, or `None` for other types.
    pub(crate) fn object_members(&self) -> Option<Members<'_>> {
        match &self.0 {
            Kind::Object(members) => Some(Members::Values(members.iter())),
            _ => Some(Members::Json(
                self.view()
                    .filter(|view| view.first_byte() == b'{')?
                    .children(),
            )),
        }
    }

    /// Returns true for an object.
    pub(crate) fn is_object(&self) -> bool {
        matches!(self.0, Kind::Object(_))
            || self.view().is_some_and(|view| view.first_byte() == b'{')
    }

    /// Returns the last member with this name, and how long the search took, in ticks.
    pub(crate) fn find(&self, name: RawText<'_>) -> (Option<Value>, u64) {
        if let Kind::Object(members) = &self.0 {
            let mut compared = 0;
            let found = members.iter().find(|(key, _)| {
                let Some(key) = key.raw_text() else {
                    return false;
                };
                compared += key.work_to_equal(name);
                key.equals(name)
            });
            return (
                found.map(|(_, value)| value.clone()),
                search_ticks(members.len(), compared),
            );
        }
        match self.view().filter(|view| view.first_byte() == b'{') {
            Some(view) => {
                let (found, count, compared) = view.member(name);
                (found.map(View::to_value), search_ticks(count, compared))
            }
            None => (None, 0),
        }
    }
}

/// Returns the ticks for searching `count` members, comparing `compared` bytes.
#[inline]
fn search_ticks(count: usize, compared: usize) -> u64 {
    count as u64 / 4 + compared as u64 / 32
}
