//! Dates in headers.

use std::time::{Duration, UNIX_EPOCH};

use base::clock::Timestamp;
use http::{HeaderMap, HeaderName, HeaderValue};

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
    parse_seconds(text).or_else(|| {
        let text = normalize_case(text);
        parse_seconds(&text).or_else(|| parse_ignoring_weekday(&text))
    })
}

fn parse_seconds(text: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Parses a date whose weekday is wrong. The weekday is redundant, so it is ignored.
fn parse_ignoring_weekday(text: &str) -> Option<u64> {
    let (day, rest) = text.split_at(text.find([',', ' '])?);
    let short = |day: &'static str| &day[..3];
    if DAYS.contains(&day) {
        DAYS.iter()
            .find_map(|day| parse_seconds(&format!("{day}{rest}")))
    } else if DAYS.iter().any(|known| short(known) == day) {
        DAYS.iter()
            .find_map(|day| parse_seconds(&format!("{}{rest}", short(day))))
    } else {
        None
    }
}

/// Formats a time as an HTTP date.
#[must_use]
pub fn format(time: Timestamp) -> Option<HeaderValue> {
    let seconds = time.as_secs();
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(seconds))?;
    // The format only allows four-digit years.
    let has_four_digits = seconds < 253_402_300_800;
    HeaderValue::try_from(has_four_digits.then(|| httpdate::fmt_http_date(time))?).ok()
}

/// Normalizes the case: capitalized day and month names, and `GMT` in upper case.
fn normalize_case(text: &str) -> String {
    let mut is_inside = false;
    let usual = text.chars().map(|character| {
        let was_inside = std::mem::replace(&mut is_inside, character.is_ascii_alphabetic());
        if was_inside {
            character.to_ascii_lowercase()
        } else {
            character.to_ascii_uppercase()
        }
    });
    let text: String = usual.collect();
    match text.strip_suffix("Gmt") {
        Some(start) => format!("{start}GMT"),
        None => text,
    }
}

/// Returns the date in this header, or `None` if the header is missing, invalid or repeated.
pub(crate) fn from_header(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    let mut lines = headers.get_all(name).iter();
    let (Some(first), None) = (lines.next(), lines.next()) else {
        return None;
    };
    parse(first.to_str().ok()?)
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
