//! The directives in `Cache-Control` and `CDN-Cache-Control`.

use std::time::Duration;

use http::{HeaderMap, HeaderName, header};
use sfv::{BareItem, Dictionary, ListEntry, Parser};

/// The header with directives for caches between the target and its clients (RFC 9213).
const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");
/// Larger values are clamped to this one (RFC 9111, section 1.2.2).
pub(crate) const SECONDS_MAX: u32 = 1 << 31;
/// No known directive has a longer name, in bytes.
const NAME_BYTES_MAX: usize = 32;

/// The directives of a message. A duration is in seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(
    missing_docs,
    reason = "RFC 9111 (section 5.2) and RFC 5861 define these names"
)]
pub struct Directives {
    pub no_store: bool,
    pub no_cache: bool,
    pub private: bool,
    pub public: bool,
    pub must_revalidate: bool,
    pub proxy_revalidate: bool,
    pub must_understand: bool,
    pub(crate) max_age: Option<u32>,
    pub(crate) s_maxage: Option<u32>,
    pub(crate) stale_while_revalidate: Option<u32>,
    pub(crate) stale_if_error: Option<u32>,
}

impl Directives {
    /// Returns the value of `max-age`.
    #[must_use]
    pub fn max_age(&self) -> Option<Duration> {
        self.max_age
            .map(|seconds| Duration::from_secs(seconds.into()))
    }

    /// Reads `Cache-Control`.
    #[must_use]
    pub fn from_headers(headers: &HeaderMap) -> Self {
        let mut directives = Self::default();
        for line in headers.get_all(header::CACHE_CONTROL) {
            let mut rest = line.as_bytes();
            while !rest.is_empty() {
                let (member, after) = split_member(rest);
                rest = after;
                match member {
                    Some(member) => directives.add_member(member),
                    // An unterminated quote could hide any directive, so assume `no-store`.
                    None => directives.no_store = true,
                }
            }
        }
        directives
    }

    /// Parses the directives for this cache. A valid `CDN-Cache-Control` overrides `Cache-Control`
    /// (RFC 9213, section 2.2); the returned flag is `true` in that case.
    pub(crate) fn for_shared_cache(headers: &HeaderMap) -> (Self, bool) {
        match Self::from_cdn(headers) {
            Some(directives) => (directives, true),
            None => (Self::from_headers(headers), false),
        }
    }

    /// Reads `CDN-Cache-Control`, a structured field (RFC 9651). Returns `None` if it is missing,
    /// empty or not valid.
    fn from_cdn(headers: &HeaderMap) -> Option<Self> {
        let lines: Vec<&[u8]> = headers
            .get_all(CDN_CACHE_CONTROL)
            .iter()
            .map(|line| line.as_bytes())
            .collect();
        if lines.is_empty() {
            return None;
        }

        let text = lines.join(&b", "[..]);
        let members = Parser::new(&text).parse::<Dictionary>().ok()?;
        if members.is_empty() {
            return None;
        }

        let mut directives = Self::default();
        for (name, member) in &members {
            let ListEntry::Item(item) = member else {
                continue;
            };
            let seconds = match &item.bare_item {
                // `no-store=?0` means that the directive is not set.
                BareItem::Boolean(false) => continue,
                BareItem::Integer(number) => {
                    u32::try_from(i64::from(*number).min(SECONDS_MAX.into())).ok()
                }
                _ => None,
            };
            directives.add(name.as_str().as_bytes(), seconds);
        }
        Some(directives)
    }

    /// Adds a member of the list in `Cache-Control`, such as `max-age=60`.
    fn add_member(&mut self, member: &[u8]) {
        let (name, value) = match member.iter().position(|byte| *byte == b'=') {
            Some(offset) => (&member[..offset], Some(&member[offset + 1..])),
            None => (member, None),
        };
        self.add(name, value.and_then(parse_seconds));
    }

    /// Adds a directive. `seconds` is `None` if its value is missing or not a number.
    fn add(&mut self, name: &[u8], seconds: Option<u32>) {
        let mut buffer = [0; NAME_BYTES_MAX];
        let Some(lowercase) = buffer.get_mut(..name.len()) else {
            return;
        };
        lowercase.copy_from_slice(name);
        lowercase.make_ascii_lowercase();

        match &*lowercase {
            b"no-store" => self.no_store = true,
            b"no-cache" => self.no_cache = true,
            b"private" => self.private = true,
            b"public" => self.public = true,
            b"must-revalidate" => self.must_revalidate = true,
            b"proxy-revalidate" => self.proxy_revalidate = true,
            b"must-understand" => self.must_understand = true,
            b"max-age" => merge_seconds(&mut self.max_age, seconds),
            b"s-maxage" => merge_seconds(&mut self.s_maxage, seconds),
            b"stale-while-revalidate" => merge_seconds(&mut self.stale_while_revalidate, seconds),
            b"stale-if-error" => merge_seconds(&mut self.stale_if_error, seconds),
            _ => {}
        }
    }
}

/// Sets the duration of a directive. An invalid duration, or two conflicting ones, make the
/// response stale (RFC 9111, section 4.2.1).
fn merge_seconds(directive: &mut Option<u32>, seconds: Option<u32>) {
    let seconds = seconds.unwrap_or(0);
    let has_conflict = directive.is_some_and(|previous| previous != seconds);
    *directive = Some(if has_conflict { 0 } else { seconds });
}

/// Limits a number of seconds to [`SECONDS_MAX`].
pub(crate) fn clamp_seconds(seconds: u64) -> u32 {
    u32::try_from(seconds).unwrap_or(u32::MAX).min(SECONDS_MAX)
}

/// Reads a number of seconds (RFC 9111, section 1.2.2). It can be quoted.
pub(crate) fn parse_seconds(value: &[u8]) -> Option<u32> {
    let digits = value
        .strip_prefix(b"\"")
        .and_then(|value| value.strip_suffix(b"\""))
        .unwrap_or(value);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits.iter().fold(0_u32, |number, digit| {
        number
            .saturating_mul(10)
            .saturating_add(u32::from(digit - b'0'))
            .min(SECONDS_MAX)
    });
    Some(number)
}

/// Returns the first member of a list, and the rest. Commas in quotes are not separators. The
/// member is `None` if a quote is not closed.
fn split_member(list: &[u8]) -> (Option<&[u8]>, &[u8]) {
    let mut is_quoted = false;
    let mut is_escaped = false;
    for (offset, byte) in list.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_quoted => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            b',' if !is_quoted => return (Some(list[..offset].trim_ascii()), &list[offset + 1..]),
            _ => {}
        }
    }
    ((!is_quoted).then(|| list.trim_ascii()), &[])
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(name: &'static str, lines: &[&'static str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers
                .try_append(name, HeaderValue::from_static(line))
                .unwrap();
        }
        headers
    }

    fn max_age(lines: &[&'static str]) -> Option<u32> {
        Directives::from_headers(&read("cache-control", lines)).max_age
    }

    #[test]
    fn names_have_any_case_and_lines_form_one_list() {
        let headers = read(
            "cache-control",
            &["No-StOrE, ,Private=\"a, b\"", " PUBLIC ,s-maxage=\"5\""],
        );
        let found = Directives::from_headers(&headers);
        assert!(found.no_store && found.private && found.public && !found.no_cache);
        assert_eq!((found.s_maxage, found.max_age), (Some(5), None));
    }

    #[test]
    fn quoted_text_contains_no_directives() {
        assert_eq!(max_age(&["a=\"max-age=3600\", max-age=1"]), Some(1));
        assert_eq!(
            max_age(&["max-age=1, a=\"max-age=3600, \\\", max-age=2\""]),
            Some(1)
        );
        assert_eq!(max_age(&["a=\"max-age=3600\""]), None);
        let hidden = Directives::from_headers(&read("cache-control", &["public, a=\"b, no-store"]));
        assert!(
            hidden.no_store,
            "quotes without an end could hide `no-store`"
        );
    }

    #[test]
    fn durations_that_are_not_valid_count_as_zero() {
        for (line, want) in [
            ("max-age=003600", 3600),
            ("max-age=\"3600\"", 3600),
            ("max-age=2147483648", SECONDS_MAX),
            ("max-age=99999999999999999999", SECONDS_MAX),
            ("max-age='3600'", 0),
            ("max-age=3600.0", 0),
            ("max-age=-1", 0),
            ("max-age= 1", 0),
            ("max-age", 0),
            ("max-age=60, max-age=61", 0),
            ("max-age=60, max-age=60", 60),
        ] {
            assert_eq!(max_age(&[line]), Some(want), "{line}");
        }
        assert_eq!(max_age(&["max-age =1"]), None);
    }

    #[test]
    fn only_a_valid_field_for_cdns_replaces_the_other() {
        for (line, want) in [
            ("max-age=60", Some(60)),
            ("foo, max-age=99999999999", Some(SECONDS_MAX)),
            ("max-age=\"60\"", Some(0)),
            ("MaX-aGe=60", None),
            ("max-age =60", None),
            ("max-age= 60", None),
            ("", None),
        ] {
            let headers = read("cdn-cache-control", &[line]);
            let (found, is_cdn) = Directives::for_shared_cache(&headers);
            assert_eq!((found.max_age, is_cdn), (want, want.is_some()), "{line:?}");
        }
        let headers = read("cdn-cache-control", &["max-age=1", "no-store"]);
        assert!(Directives::for_shared_cache(&headers).0.no_store);
    }

    #[test]
    fn quotes_and_escapes_neither_hide_nor_add_a_directive() {
        for line in [
            r#"a="b, public, c", private"#,
            r#"a="\"", private"#,
            r"a\, private",
        ] {
            let expected = Directives {
                private: true,
                ..Directives::default()
            };
            let found = Directives::from_headers(&read("cache-control", &[line]));
            assert_eq!(found, expected, "{line}");
        }
    }
}
