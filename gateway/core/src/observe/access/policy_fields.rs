//! Fields that policies add to the log line of a request.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::line::Item;

/// A field that a policy type adds to log lines, with its name. Sinks, taps and conditions get it
/// too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogField {
    /// A string field. In traces, it becomes the attribute `phalanx.NAME`.
    Text(&'static str),
    /// A field with an integer.
    Number(&'static str),
}

impl LogField {
    /// Returns the name in log lines.
    pub const fn name(self) -> &'static str {
        let (Self::Text(name) | Self::Number(name)) = self;
        name
    }
}

/// The value of a [`LogField`].
#[derive(Debug, Clone, PartialEq, Eq)]
enum LogValue {
    Text(Cow<'static, str>),
    Number(u64),
}

/// The values that policies have recorded for one request. The first value needs no allocation.
#[derive(Debug, Default)]
pub struct PolicyFields(SmallVec<(&'static str, LogValue), 1>);

impl PolicyFields {
    /// Sets a [`LogField::Text`]. The text must not contain credentials.
    pub fn set_text(&mut self, field: LogField, text: impl Into<Cow<'static, str>>) {
        debug_assert!(matches!(field, LogField::Text(_)), "{field:?} has no text");
        self.set(field.name(), LogValue::Text(text.into()));
    }

    /// Sets a [`LogField::Number`].
    pub fn set_number(&mut self, field: LogField, number: u64) {
        debug_assert!(
            matches!(field, LogField::Number(_)),
            "{field:?} has no number"
        );
        self.set(field.name(), LogValue::Number(number));
    }

    /// Returns the number that a policy has set for this field.
    pub fn number(&self, field: LogField) -> Option<u64> {
        if let Item::Number(number) = self.get(field)? {
            Some(number)
        } else {
            None
        }
    }

    /// Takes all values of `newer`. They replace the values of the same fields.
    #[inline]
    pub fn take_from(&mut self, newer: &mut Self) {
        if !newer.0.is_empty() {
            for (name, value) in newer.0.drain(..) {
                self.set(name, value);
            }
        }
    }

    fn set(&mut self, name: &'static str, value: LogValue) {
        match self.0.iter_mut().find(|(field, _)| *field == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name, value)),
        }
    }

    pub(super) fn get(&self, field: LogField) -> Option<Item<'_>> {
        self.texts()
            .chain(self.numbers())
            .find(|(name, _)| *name == field.name())
            .map(|(_, item)| item)
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = (&'static str, Item<'_>)> {
        self.0.iter().filter_map(|(name, value)| match value {
            LogValue::Text(text) => Some((*name, Item::Text(text))),
            LogValue::Number(_) => None,
        })
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = (&'static str, Item<'_>)> {
        self.0.iter().filter_map(|(name, value)| match value {
            LogValue::Number(number) => Some((*name, Item::Number(*number))),
            LogValue::Text(_) => None,
        })
    }
}
