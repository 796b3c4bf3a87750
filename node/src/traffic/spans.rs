//! The time ranges that are compared to detect degraded routes.

use std::ops::Range;

use super::store::{HOUR_S, MINUTE_S};

/// The comparison window. A route is reported if it degraded in the last 5 minutes, compared with
/// the previous 5 minutes and the hour before them.
pub(crate) const SPAN_S: u64 = 5 * MINUTE_S;

/// Returns the compared ranges: the baseline hour, the previous 5 minutes, and the last 5 minutes.
pub(crate) fn compared_spans(now_s: u64) -> [Range<u64>; 3] {
    let last_s = (now_s / MINUTE_S * MINUTE_S).saturating_sub(SPAN_S);
    let earlier_s = last_s.saturating_sub(SPAN_S);
    [earlier_s.saturating_sub(HOUR_S)..earlier_s, earlier_s..last_s, last_s..now_s + 1]
}
