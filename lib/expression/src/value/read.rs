//! Reads strings and numbers during a run. Clients control their length, so every function charges
//! its cost before it reads.

use std::borrow::Cow;

use super::{Kind, Number, Value};
use crate::{EvalError, cost::Cost, json::RawText};

/// The longest number that takes no more time than other steps of a run, in bytes.
const SHORT_NUMBER_BYTES_MAX: usize = 19;
/// The fixed cost of parsing a longer number, and its bytes per further tick.
const LONG_NUMBER_TICKS: u64 = 8;
const NUMBER_BYTES_PER_TICK: u64 = 16;
/// The speed of decoding a string with escapes.
const DECODED_BYTES_PER_TICK: u64 = 4;

impl Value {
    /// Returns a string with undecoded escapes, or `None` for other types. Takes constant time.
    #[inline]
    pub(crate) fn raw_text(&self) -> Option<RawText<'_>> {
        match &self.0 {
            Kind::Short(text) => Some(RawText::plain(text.as_bytes())),
            Kind::Long(text) => Some(RawText::plain(text.as_bytes())),
            _ => self.view()?.raw_text(),
        }
    }

    /// Returns a string, or `None` for other types.
    pub(crate) fn read_text(&self, cost: &mut Cost<'_>) -> Result<Option<Cow<'_, str>>, EvalError> {
        if let Some(raw) = self.view().and_then(|view| view.raw_text()) {
            if raw.has_escapes() {
                cost.spend(raw.size() as u64 / DECODED_BYTES_PER_TICK)?;
            } else {
                cost.spend_reading(raw.size())?;
            }
        }
        Ok(self.as_text())
    }

    /// Returns a number, or `None` for other types.
    #[inline]
    pub(crate) fn read_number(&self, cost: &mut Cost<'_>) -> Result<Option<Number>, EvalError> {
        if let Some(view) = self.view() {
            if !view.is_number() {
                return Ok(None);
            }
            let size = view.raw().len();
            if size > SHORT_NUMBER_BYTES_MAX {
                cost.spend(LONG_NUMBER_TICKS + size as u64 / NUMBER_BYTES_PER_TICK)?;
            }
        }
        Ok(self.number())
    }

    /// Formats a string, number or boolean, as [`to_text`](Self::to_text) does.
    pub(crate) fn read_plain(
        &self,
        cost: &mut Cost<'_>,
    ) -> Result<Option<Cow<'_, str>>, EvalError> {
        if let Some(text) = self.read_text(cost)? {
            return Ok(Some(text));
        }
        if let Kind::Double(value) = self.0 {
            cost.spend(Number::ticks_to_write(value))?;
        }
        if let Some(view) = self.view().filter(|view| view.is_number()) {
            cost.spend_reading(view.raw().len())?;
        }
        Ok(self.to_text())
    }

    /// Returns true for values that can be the key of a member.
    pub(crate) fn is_key(&self, cost: &mut Cost<'_>) -> Result<bool, EvalError> {
        if self.raw_text().is_some() || self.as_bool().is_some() {
            return Ok(true);
        }
        Ok(self.read_number(cost)?.and_then(Number::to_int).is_some())
    }

    /// Returns true for a number.
    pub(crate) fn is_number(&self) -> bool {
        matches!(self.0, Kind::Int(_) | Kind::Uint(_) | Kind::Double(_))
            || self.view().is_some_and(|view| view.is_number())
    }
}
