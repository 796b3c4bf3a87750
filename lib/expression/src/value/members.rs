//! Iterates over list elements and object members, in either representation.

use std::slice;

use super::{Kind, Value};
use crate::{
    cost::search_ticks,
    json::{Children, MemberSearch, RawText, View},
};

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
            // Names and values alternate.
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
        if let Kind::List(elements) = &self.0 {
            return Some(Elements::Values(elements.iter()));
        }
        let view = self.view().filter(|view| view.first_byte() == b'[')?;
        Some(Elements::Json(view.children()))
    }

    /// Returns the members of an object, or `None` for other types.
    pub(crate) fn object_members(&self) -> Option<Members<'_>> {
        if let Kind::Object(members) = &self.0 {
            return Some(Members::Values(members.iter()));
        }
        let view = self.view().filter(|view| view.first_byte() == b'{')?;
        Some(Members::Json(view.children()))
    }

    /// Returns true for an object.
    pub(crate) fn is_object(&self) -> bool {
        matches!(self.0, Kind::Object(_))
            || self.view().is_some_and(|view| view.first_byte() == b'{')
    }

    /// Searches an object for the last member with this name.
    pub(crate) fn find(&self, name: RawText<'_>) -> MemberSearch<Value> {
        if let Kind::Object(members) = &self.0 {
            return find_member(members, name);
        }
        let Some(view) = self.view().filter(|view| view.first_byte() == b'{') else {
            return MemberSearch {
                member: None,
                ticks: 0,
            };
        };

        let search = view.member(name);
        MemberSearch {
            member: search.member.map(View::to_value),
            ticks: search.ticks,
        }
    }
}

/// Searches an object that an expression has built.
fn find_member(members: &[(Value, Value)], name: RawText<'_>) -> MemberSearch<Value> {
    let mut member = None;
    let mut compared_bytes = 0;
    for (key, value) in members {
        let Some(key) = key.raw_text() else {
            continue;
        };
        compared_bytes += key.work_to_equal(name);
        if key.equals(name) {
            member = Some(value.clone());
            break;
        }
    }

    MemberSearch {
        member,
        ticks: search_ticks(members.len(), compared_bytes),
    }
}
