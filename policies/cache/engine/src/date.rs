//! Dates in headers.

use std::time::{Duration, UNIX_EPOCH};

use base::clock::Timestamp;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::single::single;

/// The start of the year 10000, in seconds since the Unix epoch. An HTTP date has four-digit years.
const YEAR_10000_S: u64 = 253_402_300_800;
/// The longest valid date has 33 bytes.
const BYTES_MAX: usize = 40;
const DAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];

/// Reads a date in any of the three formats of RFC 9110, section 5.6.7, in seconds since the Unix
/// epoch. Letters can have any case (RFC 9111, section 4.2).
fn parse(text: &str) -> Option<u64> {
    if text.len() > BYTES_MAX || !text.is_ascii() {
        return None;
    }
    if let Some(seconds) = parse_seconds(text) {
        return Some(seconds);
    }

    let text = normalize_case(text);
    parse_seconds(&text).or_else(|| parse_ignoring_weekday(&text))
}

fn parse_seconds(text: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Parses a date whose weekday is wrong. The weekday is redundant, so it is ignored.
/// `httpdate` insists on the right weekday, so this tries all seven, in the same spelling
/// (`Monday` or `Mon`).
fn parse_ignoring_weekday(text: &str) -> Option<u64> {
    let (day, rest) = text.split_at(text.find([',', ' '])?);
    let spellings = [DAYS, DAYS.map(|name| &name[..3])];
    let names = spellings.iter().find(|names| names.contains(&day))?;
    names
        .iter()
        .find_map(|name| parse_seconds(&format!("{name}{rest}")))
}

/// Formats a time as an HTTP date. Returns `None` after the year 9999.
#[must_use]
pub fn format(time: Timestamp) -> Option<HeaderValue> {
    let seconds = time.as_secs();
    if seconds >= YEAR_10000_S {
        return None;
    }
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(seconds))?;
    base::header_value::from_text(httpdate::fmt_http_date(time)).ok()
}

/// Normalizes the case: capitalized day and month names, and `GMT` in upper case.
fn normalize_case(text: &str) -> String {
    let mut normalized = String::with_capacity(text.len());
    let mut is_in_word = false;
    for character in text.chars() {
        if is_in_word {
            normalized.push(character.to_ascii_lowercase());
        } else {
            normalized.push(character.to_ascii_uppercase());
        }
        is_in_word = character.is_ascii_alphabetic();
    }

    match normalized.strip_suffix("Gmt") {
        Some(start) => format!("{start}GMT"),
        None => normalized,
    }
}

/// Returns the date in this header, in seconds since the Unix epoch. Returns `None` if the header
/// is missing, invalid or repeated.
pub(crate) fn from_header(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    let line = single(headers.get_all(name))?;
    parse(line.to_str().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_have_three_formats_in_any_case() {
        let want = Some(784_111_777);
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "SUN, 06 nov 1994 08:49:37 gMT",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "sunday, 06-NOV-94 08:49:37 gmt",
            "Sun Nov  6 08:49:37 1994",
            "Tue Nov  6 08:49:37 1994",
            "Monday, 06-Nov-94 08:49:37 GMT",
        ] {
            assert_eq!(parse(text), want, "{text}");
        }
    }

    #[test]
    fn a_formatted_date_can_be_read() {
        assert_eq!(
            format(Timestamp::from_secs(784_111_777)).unwrap(),
            "Sun, 06 Nov 1994 08:49:37 GMT"
        );
        assert_eq!(format(Timestamp::NEVER), None);
    }

    #[test]
    fn other_formats_are_not_valid() {
        for text in [
            "0",
            "",
            "Thu, 18 Aug 2050 02:01:18 UTC",
            "Thu, 18 Aug 2050 02:01:18 AEST",
            "Thu, 18 Aug 50 02:01:18 GMT",
            "Thu 18 Aug 2050 02:01:18 GMT",
            "Day, 18 Aug 2050 02:01:18 GMT",
            "Thu, 18  Aug  2050 02:01:18 GMT",
            "Thu, 18-Aug-2050 02:01:18 GMT",
            "Thu, 18 Aug 2050 02.01.18 GMT",
            "Thu, 18 Aug 2050 2:01:18 GMT",
            "Thu, 18 Aug 2050 02:01:18 GMT and more words",
            "Thu, 18 \u{c4}ug 2050 02:01:18 GMT",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
