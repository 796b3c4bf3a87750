//! The `Date` header, formatted at most twice a second for all responses of a thread.

use std::{cell::RefCell, time::SystemTime};

use crate::support::timer;

/// How long a formatted date is cached (RFC 9110, section 6.6.1, allows an approximation).
const CACHE_MS: u64 = 500;

struct FormattedDate {
    text: String,
    at_ms: u64,
}

thread_local! {
    static DATE: RefCell<FormattedDate> = const { RefCell::new(FormattedDate { text: String::new(), at_ms: 0 }) };
}

/// Appends the `Date` header to a head.
pub(crate) fn write(out: &mut Vec<u8>) {
    DATE.with_borrow_mut(|date| {
        let now_ms = timer::now_ms();
        if date.text.is_empty() || now_ms.saturating_sub(date.at_ms) > CACHE_MS {
            *date = FormattedDate { text: httpdate::fmt_http_date(SystemTime::now()), at_ms: now_ms };
        }
        out.extend_from_slice(b"date: ");
        out.extend_from_slice(date.text.as_bytes());
        out.extend_from_slice(b"\r\n");
    });
}
