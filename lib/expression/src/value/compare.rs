//! Compares values.

use std::cmp::Ordering;

use super::{Kind, Number, Value};
use crate::{EvalError, cost::Cost, json::RawText};

/// The cost of comparing a pair of elements, and a pair of members, without their content.
const ELEMENT_TICKS: u64 = 2;
const MEMBER_TICKS: u64 = 6;

impl PartialEq for Value {
    /// Compares like `==` in an expression: numbers by value, and objects regardless of member
    /// order.
    fn eq(&self, other: &Self) -> bool {
        self.equals(other, &mut Cost::unlimited()).unwrap_or(false)
    }
}

impl Value {
    /// Returns true for equal values. Values of different types are never equal.
    pub(crate) fn equals(&self, other: &Self, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
        if let (Some(a), Some(b)) = (self.view(), other.view())
            && a.is_same(b)
        {
            return Ok(true);
        }
        if let (Some(a), Some(b)) = (self.raw_text(), other.raw_text()) {
            cost.spend_reading(a.work_to_equal(b))?;
            let is_equal = a.equals(b);
            // A member name from a strict document is ambiguous if it differs only in case.
            if !is_equal && (self.is_strict_name() || other.is_strict_name()) {
                self.check_other_name(other, cost)?;
            }
            return Ok(is_equal);
        }

        if self.is_number() && other.is_number() {
            return Ok(match (self.read_number(cost)?, other.read_number(cost)?) {
                (Some(a), Some(b)) => a.compare(b) == Some(Ordering::Equal),
                _ => false,
            });
        }
        if let (Some(mut a), Some(mut b)) = (self.list(), other.list()) {
            loop {
                cost.spend(ELEMENT_TICKS)?;
                match (a.next(), b.next()) {
                    (Some(a), Some(b)) if a.equals(&b, cost)? => {}
                    (None, None) => return Ok(true),
                    _ => return Ok(false),
                }
            }
        }

        if self.is_object() && other.is_object() {
            return self.has_equal_members(other, cost);
        }
        Ok(match (&self.0, &other.0) {
            (Kind::Null, Kind::Null) => true,
            (Kind::False, Kind::False) | (Kind::True, Kind::True) => true,
            (Kind::Bytes(a), Kind::Bytes(b)) => {
                cost.spend_reading(a.len().min(b.len()))?;
                a == b
            }
            (Kind::Type(a), Kind::Type(b)) => a == b,
            (Kind::Optional(Some(a)), Kind::Optional(Some(b))) => a.equals(b, cost)?,
            (Kind::Optional(None), Kind::Optional(None)) => true,
            _ => false,
        })
    }

    fn has_equal_members(&self, other: &Self, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
        let Some(members) = self.object_members() else {
            return Ok(false);
        };
        let Some(mut other_members) = other.object_members() else {
            return Ok(false);
        };
        self.check_against(other, cost)?;
        other.check_against(self, cost)?;

        let own_size = members.size();
        let other_size = other_members.size();
        cost.spend_search(own_size + other_size)?;
        if own_size != other_size {
            return Ok(false);
        }

        // Most equal objects have their members in the same order.
        for (key, value) in members {
            cost.spend(MEMBER_TICKS)?;
            let counterpart = match other_members.next() {
                Some((other_key, other_value)) if other_key.equals(&key, cost)? => {
                    Some(other_value)
                }
                _ => other.entry(&key, cost)?,
            };
            let Some(counterpart) = counterpart else {
                return Ok(false);
            };
            if !value.equals(&counterpart, cost)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the member of an object with this key, which is a string, number or boolean.
    pub(crate) fn entry(&self, key: &Self, cost: &mut Cost<'_>) -> Result<Option<Self>, EvalError> {
        if let Some(name) = key.raw_text() {
            if key.is_strict_name() || self.has_strict_members() {
                self.check_spellings(name, cost)?;
            }
            let search = self.find(name);
            cost.spend(search.ticks)?;
            return Ok(search.member);
        }

        // Objects in a JSON document have only strings as keys.
        let Kind::Object(members) = &self.0 else {
            return Ok(None);
        };
        for (candidate, value) in members.iter() {
            cost.spend(1)?;
            if candidate.equals(key, cost)? {
                return Ok(Some(value.clone()));
            }
        }
        Ok(None)
    }

    /// Reads a value for ordering. Returns `None` if its type has no order.
    pub(crate) fn sortable(&self, cost: &mut Cost<'_>) -> Result<Option<Sortable<'_>>, EvalError> {
        if let Some(number) = self.read_number(cost)? {
            return Ok(Some(Sortable::Number(number)));
        }
        if let Some(text) = self.raw_text() {
            return Ok(Some(Sortable::Text(text)));
        }
        Ok(match &self.0 {
            Kind::False => Some(Sortable::Bool(false)),
            Kind::True => Some(Sortable::Bool(true)),
            Kind::Bytes(bytes) => Some(Sortable::Bytes(bytes)),
            _ => None,
        })
    }
}

/// A value that can be ordered.
#[derive(Clone, Copy)]
pub(crate) enum Sortable<'v> {
    Number(Number),
    Text(RawText<'v>),
    Bool(bool),
    Bytes(&'v [u8]),
}

impl Sortable<'_> {
    /// Returns true if both values are of the same kind, such as two numbers.
    pub(crate) fn is_comparable(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }

    /// Returns how many bytes `order` reads at most.
    pub(crate) fn work_to_order(&self, other: &Self) -> usize {
        match (self, other) {
            (Self::Text(a), Self::Text(b)) => a.work_to_order(*b),
            (Self::Bytes(a), Self::Bytes(b)) => a.len().min(b.len()),
            _ => 0,
        }
    }

    /// Orders two comparable values. Returns `None` if either is NaN.
    pub(crate) fn order(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Number(a), Self::Number(b)) => a.compare(*b),
            (Self::Text(a), Self::Text(b)) => Some(a.order(*b)),
            (Self::Bool(a), Self::Bool(b)) => Some(a.cmp(b)),
            (Self::Bytes(a), Self::Bytes(b)) => Some(a.cmp(b)),
            _ => None,
        }
    }

    /// Orders comparable values. NaN is after all other numbers, so that any list can be sorted.
    pub(crate) fn total_order(&self, other: &Self) -> Ordering {
        self.order(other)
            .unwrap_or_else(|| self.is_nan().cmp(&other.is_nan()))
    }

    fn is_nan(&self) -> bool {
        matches!(self, Self::Number(number) if number.to_double().is_nan())
    }
}
