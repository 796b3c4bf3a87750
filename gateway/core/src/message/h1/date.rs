//! The `Date` header, formatted at most twice a second for all responses of a thread.

use std::{cell::RefCell, time::SystemTime};

use http::HeaderValue;

use crate::support::timer;

/// How long a formatted date is cached (RFC 9110, section 6.6.1, allows an approximation).
const CACHE_MS: u64 = 500;

struct CachedDate {
    value: HeaderValue,
    /// The coarse time at which the date was formatted.
    formatted_at_ms: u64,
}

thread_local! {
    static DATE: RefCell<CachedDate> = const {
        RefCell::new(CachedDate {
            value: HeaderValue::from_static(""),
            formatted_at_ms: 0,
        })
    };
}

fn with_date<T>(read: impl FnOnce(&HeaderValue) -> T) -> T {
    DATE.with_borrow_mut(|date| {
        let now_ms = timer::now_ms();
        let age_ms = now_ms.saturating_sub(date.formatted_at_ms);
        let is_stale = date.value.is_empty() || age_ms > CACHE_MS;
        if is_stale && let Ok(now) = httpdate::fmt_http_date(SystemTime::now()).try_into() {
            date.value = now;
            date.formatted_at_ms = now_ms;
        }
        read(&date.value)
    })
}

/// Returns the value of the `Date` header.
pub(crate) fn value() -> HeaderValue {
    with_date(HeaderValue::clone)
}

/// Appends the `Date` header to a head.
pub(crate) fn write(out: &mut Vec<u8>) {
    out.extend_from_slice(b"date: ");
    with_date(|date| out.extend_from_slice(date.as_bytes()));
    out.extend_from_slice(b"\r\n");
}
