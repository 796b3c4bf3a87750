//! The `Date` header, formatted at most twice a second for all responses of a thread.

use std::{cell::RefCell, time::SystemTime};

use http::HeaderValue;

use crate::support::timer;

/// How long a formatted date is cached (RFC 9110, section 6.6.1, allows an approximation).
const CACHE_MS: u64 = 500;

thread_local! {
    /// The date, and the coarse time at which it was formatted.
    static DATE: RefCell<(HeaderValue, u64)> = const { RefCell::new((HeaderValue::from_static(""), 0)) };
}

fn with_date<T>(read: impl FnOnce(&HeaderValue) -> T) -> T {
    DATE.with_borrow_mut(|(date, at_ms)| {
        let now_ms = timer::now_ms();
        if (date.is_empty() || now_ms.saturating_sub(*at_ms) > CACHE_MS)
            && let Ok(now) = httpdate::fmt_http_date(SystemTime::now()).try_into()
        {
            *date = now;
            *at_ms = now_ms;
        }
        read(date)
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
