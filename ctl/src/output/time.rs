//! Formats points in time and spans of time for people.

use base::clock;
use jiff::{Timestamp, tz::TimeZone};

const HOUR_MS: u64 = 3_600_000;

/// Formats a duration in the largest unit that gives at least 2: `90s` instead of `1m`, but `5m`.
pub(crate) fn format_span(seconds: u64) -> String {
    for (unit_s, symbol) in [(86_400, 'd'), (3_600, 'h'), (60, 'm')] {
        if seconds >= 2 * unit_s {
            return format!("{}{symbol}", seconds / unit_s);
        }
    }
    format!("{seconds}s")
}

/// Formats the time until `at_ms` (milliseconds since the Unix epoch), for example `in 5m`.
pub(crate) fn format_expiry(at_ms: u64) -> String {
    let left_ms = at_ms.saturating_sub(clock::Timestamp::now().as_millis());
    match left_ms.div_ceil(1_000) {
        0 => "expired".into(),
        left_s => format!("in {}", format_span(left_s)),
    }
}

/// Formats the time since an event, for example `5m ago`.
pub(crate) fn age(at_ms: u64, now_ms: u64) -> String {
    format!("{} ago", format_span(now_ms.saturating_sub(at_ms) / 1_000))
}

/// Formats the time of an event: its age in the first hour, and the local time after that.
pub(crate) fn format_time(at_ms: u64, now_ms: u64) -> String {
    if now_ms.saturating_sub(at_ms) < HOUR_MS {
        age(at_ms, now_ms)
    } else {
        local_time(at_ms / 1_000)
    }
}

/// Formats a local time. Omits the date if it is today.
pub(crate) fn local_time(at_s: u64) -> String {
    let Ok(Ok(timestamp)) = i64::try_from(at_s).map(Timestamp::from_second) else {
        return String::new();
    };

    let local = timestamp.to_zoned_datetime(TimeZone::system());
    let now = Timestamp::now().to_zoned_datetime(TimeZone::system());
    let pattern = if local.date() == now.date() {
        "%H:%M"
    } else {
        "%Y-%m-%d %H:%M"
    };
    local.strftime(pattern).to_string()
}

/// Formats the date (UTC) of a time in seconds since the Unix epoch, for example `2026-11-28`.
pub(crate) fn format_date(seconds: u64) -> String {
    let time = i64::try_from(seconds)
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.unwrap_or(Timestamp::MAX)
        .strftime("%Y-%m-%d")
        .to_string()
}
