//! The times that show which routes have become worse.

use std::ops::Range;

use super::store::{HOUR_S, MINUTE_S};

/// Routes are named if they have become worse in the last 5 minutes, compared with the 5 minutes
/// before and the hour before these.
pub(crate) const SPAN_S: u64 = 5 * MINUTE_S;

/// The times that are compared to find out which routes have become worse.
pub(crate) struct Spans {
    hour: Range<u64>,
    earlier: Range<u64>,
    last: Range<u64>,
}

impl Spans {
    pub(crate) fn until(now_s: u64) -> Self {
        let last_s = (now_s / MINUTE_S * MINUTE_S).saturating_sub(SPAN_S);
        let earlier_s = last_s.saturating_sub(SPAN_S);
        Self {
            hour: earlier_s.saturating_sub(HOUR_S)..earlier_s,
            earlier: earlier_s..last_s,
            last: last_s..now_s + 1,
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Range<u64>> {
        [&self.hour, &self.earlier, &self.last].into_iter().cloned()
    }

    pub(crate) fn together(&self) -> Range<u64> {
        self.hour.start..self.last.end
    }
}
