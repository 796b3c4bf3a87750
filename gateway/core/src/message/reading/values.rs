//! The values that targets can read in one part of a request. The rules follow these
//! measurements:
//!
//! | request | Django 5.2 | Express 4.18 | Go 1.19 | Tomcat 10.1 | PHP 8.2 | Rack 2.2 |
//! |---|---|---|---|---|---|---|
//! | `a=1&a=2` | 2 | both | 1 | 1 | 2 | 2 |
//! | `a=1&a%5B0%5D=2` | 1 | both | 1 | 1 | a list with 2 | error |
//! | `a=1;x` | `1;x` | `1;x` | missing | `1;x` | `1;x` | 1 |
//! | `a=1%zz` | `1%zz` | `1%zz` | missing | missing | `1%zz` | error |
//! | `a=1` after 1,000 others | error | missing | 1 | 1 | missing | 1 |
//! | `a.b=1`, read as `a_b` | missing | missing | missing | missing | 1 | missing |
//! | header lines `1` and `2` | `1,2` | `1, 2` | 1 | 1 | `1, 2` | `1, 2` |
//! | `/a;x/b` | unchanged | unchanged | unchanged | `/a/b` | unchanged | unchanged |
//! | `/a%3Ab` | `/a:b` | unchanged | `/a:b` | `/a:b` | `/a:b` | unchanged |

use std::{borrow::Cow, str};

use base::percent;
use expression::Spelling;
use http::{HeaderMap, HeaderName};
use smallvec::SmallVec;

use super::READINGS_MAX;
use crate::message::{
    headers::is_same_in_any_spelling,
    host,
    path::{self, RawPath},
};

/// Headers that override the request method in many frameworks.
const METHOD_OVERRIDES: [&str; 3] = [
    "x-http-method-override",
    "x-http-method",
    "x-method-override",
];
/// The query parameter with the same effect.
const METHOD_PARAMETER: &str = "_method";
/// Node.js and PHP ignore the parameters of a query after this many.
const PARAMETERS_READ_MAX: usize = 1_000;
/// Placeholders for `%` and `;` in the parts of a path that must keep their spelling.
const PERCENT_MASK: &str = "~percent~";
const SEMICOLON_MASK: &str = "~semicolon~";

/// The different values of a part, at least one. `None` stands for a missing value. A list with
/// more than `READINGS_MAX` values is incomplete.
#[derive(Debug)]
pub struct Values<'r> {
    first: Option<Cow<'r, [u8]>>,
    others: Vec<Option<Cow<'r, [u8]>>>,
}

impl<'r> Values<'r> {
    fn new(first: Option<Cow<'r, [u8]>>) -> Self {
        Self {
            first,
            others: Vec::new(),
        }
    }

    /// Returns the number of values.
    pub fn len(&self) -> usize {
        1 + self.others.len()
    }

    /// Returns the values, beginning with the value of the first reading.
    pub fn iter(&self) -> impl Iterator<Item = Option<&[u8]>> {
        std::iter::once(&self.first)
            .chain(&self.others)
            .map(|value| value.as_deref())
    }

    /// Returns the value of the first reading.
    pub(crate) fn into_first(self) -> Option<Cow<'r, [u8]>> {
        self.first
    }

    /// Adds a value, unless it is a duplicate or the list is full.
    fn add(&mut self, value: Option<Cow<'r, [u8]>>) {
        if self.len() <= READINGS_MAX && !self.iter().any(|existing| existing == value.as_deref()) {
            self.others.push(value);
        }
    }

    fn add_text(&mut self, text: String) {
        self.add(Some(text.into_bytes().into()));
    }

    /// Adds the strings that targets decode from invalid UTF-8: with replacement characters, or as
    /// Latin-1.
    fn with_lossy_decodings(mut self) -> Self {
        let mut decodings: Vec<String> = Vec::new();
        for bytes in self.iter().flatten() {
            if str::from_utf8(bytes).is_err() {
                decodings.push(String::from_utf8_lossy(bytes).into());
                decodings.push(bytes.iter().copied().map(char::from).collect());
            }
        }
        for text in decodings {
            self.add_text(text);
        }
        self
    }
}

/// True for a header that overrides the method, in any spelling.
pub fn is_method_override(name: &HeaderName) -> bool {
    // The first letter rules out most headers cheaply.
    name.as_str().starts_with('x')
        && METHOD_OVERRIDES
            .iter()
            .any(|header| is_same_in_any_spelling(name, header))
}

/// Returns the method that was `sent`, and its overrides in upper case.
pub fn methods<'r>(sent: &'r str, query: Option<&str>, headers: &HeaderMap) -> Values<'r> {
    let mut values = Values::new(Some(sent.as_bytes().into()));
    for (name, value) in headers {
        if is_method_override(name) {
            add_overrides(&mut values, value.as_bytes(), sent);
        }
    }
    if query.is_some() {
        for list in parameter(query, METHOD_PARAMETER).iter().flatten() {
            add_overrides(&mut values, list, sent);
        }
    }
    values
}

/// Adds the methods in a comma-separated list, which override the method that was `sent`.
fn add_overrides(values: &mut Values<'_>, list: &[u8], sent: &str) {
    let list = String::from_utf8_lossy(list);
    for method in list.split(',').map(str::trim) {
        if method.is_empty() {
            continue;
        }
        let method = method.to_uppercase();
        if method == "HEAD" && sent != "HEAD" {
            // The target runs its GET handler, and may also send the body.
            values.add(Some("GET".as_bytes().into()));
        }
        values.add_text(method);
    }
}

/// Returns the path, and the other paths that a target could take it for. `literals` are the
/// configured strings with which a decision compares the path.
pub(super) fn path<'r>(path: &'r str, literals: &[&str]) -> Values<'r> {
    let mut values = Values::new(Some(path.as_bytes().into()));
    if let Some(respelled) = respell_literals(path, literals) {
        values.add_text(respelled);
    }
    if !path::has_readings(path) {
        return values;
    }

    let masked = mask_literals(path, literals);
    // The router has refused the paths whose readings can't be listed.
    let Ok(raw) = RawPath::read(&masked).or_else(|_| RawPath::read(path)) else {
        return values;
    };
    for reading in raw.readings().map(unmask) {
        if let Some(respelled) = respell_literals(&reading, literals) {
            values.add_text(respelled);
        }
        values.add_text(reading);
    }
    values
}

/// Returns the two values of a behaviour that only some targets have.
pub(super) fn absent_or_present() -> Values<'static> {
    let mut values = Values::new(None);
    values.add_text(String::new());
    values
}

/// Hides `%` and `;` where a path contains one of the `literals`. A configured `/group%2Fproject`
/// means exactly this spelling, so it must not be decoded.
fn mask_literals(path: &str, literals: &[&str]) -> String {
    let mut masked = path.to_owned();
    for literal in literals {
        let is_path = literal.contains('/');
        if is_path && literal.contains(['%', ';']) {
            let masked_literal = literal
                .replace('%', PERCENT_MASK)
                .replace(';', SEMICOLON_MASK);
            masked = masked.replace(*literal, &masked_literal);
        }
    }
    masked
}

fn unmask(path: &str) -> String {
    path.replace(PERCENT_MASK, "%").replace(SEMICOLON_MASK, ";")
}

/// Returns the path as seen by a target that ignores case and a trailing slash, if it differs. Only
/// the `literals` change, so ids and names keep their case: with the literal `/admin`, the path
/// `/ADMIN/Bob` becomes `/admin/Bob`.
fn respell_literals(path: &str, literals: &[&str]) -> Option<String> {
    let may_differ = path::has_loose_readings(path)
        || literals
            .iter()
            .any(|literal| path::has_loose_readings(literal));
    if !may_differ {
        return None;
    }

    let lower = path.to_ascii_lowercase();
    let mut respelled = path.to_owned();
    for literal in literals {
        for (start, matched) in lower.match_indices(literal.to_ascii_lowercase().as_str()) {
            respelled.replace_range(start..start + matched.len(), literal);
        }
    }

    // With the literal `/admin`, the path `/admin/` becomes `/admin`.
    if let Some(rest) = respelled.strip_suffix('/')
        && literals.iter().any(|literal| rest.ends_with(*literal))
    {
        respelled.pop();
    }
    (respelled != path).then_some(respelled)
}

/// Returns the decoded values of a path variable: unchanged, without `;` parameters, and decoded
/// twice.
pub(super) fn variable(encoded: &str) -> Values<'_> {
    let mut values = Values::new(Some(path::decode_segment(encoded)));
    let without_parameters = path::without_parameters(encoded);
    // Only an encoded `%` can make a second decoding differ from the first.
    let may_be_encoded_twice = encoded.contains("%25");
    if without_parameters.is_some() || may_be_encoded_twice {
        add_decodings(&mut values, encoded);
    }
    if let Some(stripped) = &without_parameters {
        add_decodings(&mut values, stripped);
    }
    values.with_lossy_decodings()
}

/// Adds a part of a path, decoded once and decoded twice.
fn add_decodings(values: &mut Values<'_>, encoded: &str) {
    let once = path::decode_segment(encoded).into_owned();
    let twice = path::decode_segment(&String::from_utf8_lossy(&once)).into_owned();
    values.add(Some(once.into()));
    values.add(Some(twice.into()));
}

/// Returns the values of a header: its lines as one list (RFC 9110, section 5.3), and each line
/// alone. Lines with another spelling of the name count too. The name must be in lower case.
///
/// `Host` has its normal form, because targets ignore its case, its port and a final dot.
pub fn header<'r>(headers: &'r HeaderMap, name: &str) -> Values<'r> {
    if name == "host"
        && let Some(value) = headers.get(name)
        && let Ok(authority) = value.to_str()
        && let Some(host) = host::canonical(authority)
    {
        return Values::new(Some(host.into_owned().into_bytes().into()));
    }

    let mut exact_lines = SmallVec::<&[u8], 2>::new();
    let mut lines_in_any_spelling = SmallVec::<&[u8], 2>::new();
    for (key, value) in headers {
        if !is_same_in_any_spelling(key.as_str(), name) {
            continue;
        }
        lines_in_any_spelling.push(value.as_bytes());
        if key.as_str() == name {
            exact_lines.push(value.as_bytes());
        }
    }

    let mut values = Values::new(join_lines(&exact_lines, ", "));
    // Only a single line with the exact name is unambiguous.
    if lines_in_any_spelling.len() > 1 || exact_lines.is_empty() {
        for line in &lines_in_any_spelling {
            values.add(Some(Cow::Borrowed(*line)));
        }
        // Servers join repeated lines with different separators.
        let alternative = if name == "cookie" { "; " } else { "," };
        for separator in [", ", alternative] {
            values.add(join_lines(&exact_lines, separator));
            values.add(join_lines(&lines_in_any_spelling, separator));
        }
    }
    values.with_lossy_decodings()
}

/// Joins the lines of a header. A single line needs no copy.
fn join_lines<'r>(lines: &[&'r [u8]], separator: &str) -> Option<Cow<'r, [u8]>> {
    match lines {
        [] => None,
        [line] => Some(Cow::Borrowed(*line)),
        _ => Some(Cow::Owned(lines.join(separator.as_bytes()))),
    }
}

/// Returns the values of a cookie, without quotes and percent-decoded: each occurrence, also with
/// another spelling of the name.
pub(super) fn cookie<'r>(headers: &'r HeaderMap, name: &str) -> Values<'r> {
    let mut values = Values::new(base::cookie::get(headers, name).map(decode_cookie));
    let mut is_in_quotes = false;
    for pair in base::cookie::pairs(headers) {
        if let Some(value) = find_cookie(pair, name) {
            values.add(Some(value));
            if is_in_quotes {
                // Some servers read `a="1; b=2"` as one cookie.
                values.add(None);
            }
        }
        let quotes = pair.iter().filter(|byte| **byte == b'"').count();
        if !quotes.is_multiple_of(2) {
            is_in_quotes = !is_in_quotes;
        }

        // Older libraries also separate cookies by commas or spaces.
        let parts = pair.split(|byte| matches!(byte, b',' | b' ' | b'\t'));
        let has_further_pairs = parts.clone().skip(1).any(|part| part.contains(&b'='));
        if has_further_pairs {
            for value in parts.filter_map(|part| find_cookie(part, name)) {
                values.add(Some(value));
            }
        }
    }
    values.with_lossy_decodings()
}

/// Returns the decoded value of a pair that a target may treat as the cookie `name`.
fn find_cookie<'p>(pair: &'p [u8], name: &str) -> Option<Cow<'p, [u8]>> {
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    let key = decode_cookie(pair[..equals].trim_ascii());
    let is_named = *key == *name.as_bytes()
        || Spelling::Parameter.matches(&String::from_utf8_lossy(&key), name);
    is_named.then(|| decode_cookie(pair[equals + 1..].trim_ascii()))
}

fn decode_cookie(value: &[u8]) -> Cow<'_, [u8]> {
    let value = value
        .strip_prefix(b"\"")
        .and_then(|rest| rest.strip_suffix(b"\""))
        .unwrap_or(value);
    str::from_utf8(value).map_or(Cow::Borrowed(value), path::decode_segment)
}

/// Returns the decoded values of a query parameter: each occurrence, and all as one list.
/// Parameters with another spelling of the name count too.
pub fn parameter<'r>(query: Option<&'r str>, name: &str) -> Values<'r> {
    let query = query.unwrap_or_default();
    let mut first_exact = None;
    let mut may_be_missing = false;
    let mut occurrences = SmallVec::<Cow<'r, [u8]>, 2>::new();
    for (position, pair) in query.split('&').enumerate() {
        let Some(ParameterMatch { value, is_exact }) = find_parameter(pair, name) else {
            continue;
        };
        if is_exact && first_exact.is_none() {
            first_exact = Some(percent::decode_form(value));
            // Go ignores a pair with a semicolon. Go and Tomcat ignore a pair with an invalid
            // escape.
            may_be_missing =
                position >= PARAMETERS_READ_MAX || pair.contains(';') || has_invalid_escape(value);
        }
        occurrences.push(percent::decode_form(value));
    }

    let mut values = Values::new(first_exact);
    if may_be_missing {
        values.add(None);
    }
    if occurrences.len() > 1 {
        values.add(Some(occurrences.join(&b","[..]).into()));
    }
    for value in occurrences {
        values.add(Some(value));
    }
    if query.contains(';') {
        // Older libraries also separate parameters by semicolons.
        for pair in query.split(['&', ';']) {
            if let Some(parameter) = find_parameter(pair, name) {
                values.add(Some(percent::decode_form(parameter.value)));
            }
        }
    }
    values.with_lossy_decodings()
}

/// A pair of a query that a target may treat as a certain parameter.
struct ParameterMatch<'p> {
    /// The value, still encoded.
    value: &'p str,
    /// False if the name has another spelling.
    is_exact: bool,
}

/// Returns a match if a target may treat this `key=value` pair as the parameter `name`.
fn find_parameter<'p>(pair: &'p str, name: &str) -> Option<ParameterMatch<'p>> {
    if pair.is_empty() {
        return None;
    }
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    let key = percent::decode_form(key);
    let is_exact = *key == *name.as_bytes();
    let is_named = is_exact || Spelling::Parameter.matches(&String::from_utf8_lossy(&key), name);
    is_named.then_some(ParameterMatch { value, is_exact })
}

/// True if a `%` is not followed by two hexadecimal digits.
fn has_invalid_escape(value: &str) -> bool {
    let starts_with_hex_pair = |rest: &str| {
        rest.as_bytes()
            .get(..2)
            .is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    !value.split('%').skip(1).all(starts_with_hex_pair)
}
