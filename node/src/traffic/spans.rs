//! The times that show which routes have become worse.

use std::ops::Range;

use super::store::{HOUR_S, MINUTE_S};

/// Routes are named if they have become worse in the last 5 minutes, compared with the 5 minutes
/// before and the hour before these.
pub(crate) const SPAN_S: u64 = 5 * MINUTE_S;

/// Returns the times that are compared: the hour, the earlier 5 minutes, and the last 5 minutes.
pub(crate) fn compared_spans(now_s: u64) -> [Range<u64>; 3] {
    let last_s = (now_s / MINUTE_S * MINUTE_S).saturating_sub(SPAN_S);
    let earlier_s = last_s.saturating_sub(SPAN_S);
    [earlier_s.saturating_sub(HOUR_S)..earlier_s, earlier_s..last_s, last_s..now_s + 1]
}
