//! Writes a log line as JSON or text. Both are printable ASCII, so no value can inject a line
//! break.

#[cfg(test)]
mod tests;

use std::{io::Write, net::IpAddr, time::Duration};

use base::clock::Timestamp;
use http::HeaderName;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::line::{Field, Fields, Item, Line};
use crate::observe::{record::truncate, trace};

impl Line<'_> {
    /// Writes these fields and request headers as JSON. Truncates strings at `text_bytes_max`.
    pub(crate) fn write_json(
        &self,
        fields: Fields<'_>,
        headers: &[HeaderName],
        text_bytes_max: usize,
        to: &mut Vec<u8>,
    ) {
        let start = to.len();
        self.each(
            fields,
            #[inline(always)]
            |name, item| member(name, item, text_bytes_max, to),
        );

        let mut count = 0;
        for (name, value) in self.headers(headers) {
            to.extend_from_slice(if count == 0 {
                &b",\"headers\":{"[..]
            } else {
                b","
            });
            write_json_string(name, to);
            to.push(b':');
            write_json_string(truncate(value, text_bytes_max), to);
            count += 1;
        }

        if count > 0 {
            to.push(b'}');
        }
        end_object(start, to);
    }

    /// Writes the line as text.
    pub(super) fn write_text(&self, to: &mut Vec<u8>) {
        use Field::{
            Auth, BytesIn, BytesOut, Client, Consumer, Cost, DurationMs, Hedges, Host, Method,
            Path, Policy, Reason, RequestId, Retries, Route, Status, Target, TargetMs, TraceId,
            Upstream,
        };
        plain(Item::Time(self.time()), to);
        for field in [Client, Method, Host, Path, Status] {
            to.push(b' ');
            plain(self.get(field).unwrap_or(Item::Text("")), to);
        }
        for (name, field) in [("in", BytesIn), ("out", BytesOut), ("ms", DurationMs)] {
            self.write_pair(name, field, to);
        }
        for field in [Reason, Policy, Route, Consumer, Auth, Upstream, Target] {
            self.write_pair(field.name(), field, to);
        }
        self.details
            .policy_fields
            .texts()
            .for_each(|(name, item)| pair(name, item, to));
        for field in [TargetMs, Retries, Hedges] {
            self.write_pair(field.name(), field, to);
        }

        // Writing to a Vec never fails.
        if self.trail.hedges() > 0 {
            let _ = write!(to, " hedge_won={}", self.trail.hedge_won);
        }
        self.write_pair(Cost.name(), Cost, to);
        self.details
            .policy_fields
            .numbers()
            .for_each(|(name, item)| pair(name, item, to));
        for (at, step) in self.trail.steps.iter().enumerate() {
            let status = step.status.map(|status| status.to_string());
            let result = step.reason.or(status.as_deref()).unwrap_or(step.outcome);
            let before = if at == 0 { " steps=" } else { "," };
            let _ = write!(to, "{before}{}:{result}:{}ms", step.step, step.ms);
        }
        self.write_pair(TraceId.name(), TraceId, to);
        self.write_pair("id", RequestId, to);
    }

    fn write_pair(&self, name: &str, field: Field, to: &mut Vec<u8>) {
        if let Some(item) = self.get(field) {
            pair(name, item, to);
        }
    }
}

/// Writes a comma and a member of a JSON object. Truncates a string at `text_bytes_max`.
#[inline(always)]
pub(super) fn member(name: &str, item: Item<'_>, text_bytes_max: usize, to: &mut Vec<u8>) {
    to.extend_from_slice(b",\"");
    to.extend_from_slice(name.as_bytes());
    to.extend_from_slice(b"\":");
    match item {
        Item::Text(text) => write_json_string(truncate(text, text_bytes_max), to),
        Item::Number(_) | Item::Millis(_) | Item::True | Item::Steps(_) => plain(item, to),
        Item::Address(_) | Item::Time(_) | Item::Trace(_) => {
            to.push(b'"');
            plain(item, to);
            to.push(b'"');
        }
    }
}

/// Puts braces around the members from `start` on. The opening brace overwrites the first comma.
#[inline]
pub(super) fn end_object(start: usize, to: &mut Vec<u8>) {
    match to.get_mut(start) {
        Some(first) => *first = b'{',
        None => to.push(b'{'),
    }
    to.push(b'}');
}

/// Writes a space and `NAME=VALUE`.
pub(super) fn pair(name: &str, item: Item<'_>, to: &mut Vec<u8>) {
    to.push(b' ');
    to.extend_from_slice(name.as_bytes());
    to.push(b'=');
    plain(item, to);
}

/// Writes a value without quotes.
#[inline]
pub(super) fn plain(item: Item<'_>, to: &mut Vec<u8>) {
    match item {
        Item::Text(text) => word(text, to),
        Item::Number(value) => number(value, to),
        Item::Millis(duration) => millis(duration, to),
        Item::True => to.extend_from_slice(b"true"),
        Item::Address(ip) => address(ip, to),
        Item::Time(time) => timestamp(time, to),
        Item::Trace(id) => to.extend_from_slice(&trace::hex::<32>(id)),
        Item::Steps(steps) => json(&steps, to),
    }
}

/// Writes a value as JSON.
pub(super) fn json(value: &impl serde::Serialize, to: &mut Vec<u8>) {
    // This never fails for strings and numbers.
    for character in serde_json::to_string(value).unwrap_or_default().chars() {
        ascii(character, to);
    }
}

/// Writes a string as JSON.
fn write_json_string(text: &str, to: &mut Vec<u8>) {
    let is_plain = |byte: u8| (b' '..=b'~').contains(&byte) & (byte != b'"') & (byte != b'\\');
    // Unlike `all`, `fold` has no early exit, so the loop can be vectorized.
    if text.bytes().fold(true, |all, byte| all & is_plain(byte)) {
        to.push(b'"');
        to.extend_from_slice(text.as_bytes());
        to.push(b'"');
    } else {
        json(&text, to);
    }
}

/// Writes a character of JSON as printable ASCII. Some readers end a line at U+0085 or U+2028.
fn ascii(character: char, to: &mut Vec<u8>) {
    match u8::try_from(character) {
        Ok(byte @ b' '..=b'~') => to.push(byte),
        _ => {
            for unit in character.encode_utf16(&mut [0; 2]) {
                let _ = write!(to, "\\u{unit:04x}");
            }
        }
    }
}

/// Writes a string as one word, or `-` if it is empty. Escapes the bytes with which a client could
/// inject a line, word or field.
fn word(text: &str, to: &mut Vec<u8>) {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'=').add(b'"');
    if text.is_empty() {
        to.push(b'-');
    }
    for part in utf8_percent_encode(text, ESCAPED) {
        to.extend_from_slice(part.as_bytes());
    }
}

fn number(value: u64, to: &mut Vec<u8>) {
    to.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// Returns the last `N` decimal digits of a number.
fn digits<const N: usize>(mut value: u64) -> [u8; N] {
    let mut digits = [0; N];
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (value % 10) as u8;
        value /= 10;
    }
    digits
}

/// Writes a duration in milliseconds, with one to three decimals.
fn millis(duration: Duration, to: &mut Vec<u8>) {
    number(crate::support::timer::millis(duration), to);
    to.push(b'.');
    let decimals = digits::<3>(duration.subsec_micros().into());
    let last = decimals
        .iter()
        .rposition(|digit| *digit != b'0')
        .unwrap_or(0);
    to.extend_from_slice(&decimals[..=last]);
}

fn address(ip: IpAddr, to: &mut Vec<u8>) {
    match ip {
        // This is several times faster than `Display`.
        IpAddr::V4(ip) => {
            for part in ip.octets() {
                number(part.into(), to);
                to.push(b'.');
            }
            to.pop();
        }
        IpAddr::V6(ip) => drop(write!(to, "{ip}")),
    }
}

/// Writes a time as in RFC 3339, in UTC, with milliseconds.
fn timestamp(time: Timestamp, to: &mut Vec<u8>) {
    let seconds = time.as_secs();
    let (year, month, day) = date(seconds / 86_400);
    let mut text = *b"0000-00-00T00:00:00.000Z";
    text[..4].copy_from_slice(&digits::<4>(year));
    for (at, part) in [
        (5, month),
        (8, day),
        (11, seconds / 3_600 % 24),
        (14, seconds / 60 % 60),
        (17, seconds % 60),
    ] {
        text[at..at + 2].copy_from_slice(&digits::<2>(part));
    }
    text[20..23].copy_from_slice(&digits::<3>(time.as_millis()));
    to.extend_from_slice(&text);
}

/// Returns year, month and day for a number of days since the Unix epoch. Years begin in March, so
/// that a leap day is the last day of its year. Eras of 400 years all have the same length.
fn date(days: u64) -> (u64, u64, u64) {
    const DAYS_TO_EPOCH: u64 = 719_468; // from the 1st of March of the year 0
    const DAYS_PER_ERA: u64 = 146_097;
    let days = days + DAYS_TO_EPOCH;
    let era = days / DAYS_PER_ERA;
    let day = days % DAYS_PER_ERA;
    let leap_days = day / 1_460 - day / 36_524 + day / (DAYS_PER_ERA - 1);
    let year = (day - leap_days) / 365;
    let day = day - (year * 365 + year / 4 - year / 100);

    // Counted from March, every five months have 153 days.
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, later) = if month < 10 {
        (month + 3, 0)
    } else {
        (month - 9, 1)
    };
    (era * 400 + year + later, month, day)
}
