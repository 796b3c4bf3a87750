//! Which requests a stored response matches (`Vary`; RFC 9111, section 4.1).

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, header};

use crate::language;

/// The maximum number of request headers on which a stored response can depend.
const NAMES_MAX: usize = 16;

// An encoded header is either `ABSENT`, or `PRESENT` followed by the length and the value.
const ABSENT: u8 = 0;
const PRESENT: u8 = 1;
const MARKER_BYTES: usize = 1;
const LENGTH_BYTES: usize = size_of::<u32>();

/// Returns the request headers on which a response depends. Returns `None` if they can't be
/// compared: the response depends on something else (`Vary: *`), or on too many headers.
#[must_use]
pub fn names(response: &HeaderMap) -> Option<Vec<HeaderName>> {
    let mut names: Vec<HeaderName> = Vec::new();
    let mut add = |name: HeaderName| {
        if !names.contains(&name) {
            names.push(name);
        }
    };
    for line in response.get_all(header::VARY) {
        for name in line.as_bytes().split(|byte| *byte == b',') {
            match name.trim_ascii() {
                b"" => {}
                b"*" => return None,
                name => add(HeaderName::from_bytes(name).ok()?),
            }
        }
    }

    // Many targets omit these two from `Vary`. Clients would then get an encoding that they can't
    // decode, or CORS headers meant for another origin (Fetch standard, section 3.3).
    if response.contains_key(header::CONTENT_ENCODING) {
        add(header::ACCEPT_ENCODING);
    }
    let allowed_origin = response.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    if allowed_origin.is_some_and(|origin| origin != "*") {
        add(header::ORIGIN);
    }
    (names.len() <= NAMES_MAX).then_some(names)
}

/// Writes the values of these request headers in a form that can be compared. Equal lists of values
/// have equal bytes.
pub fn write_values(names: &[HeaderName], request: &HeaderMap, out: &mut Vec<u8>) {
    for name in names {
        let mut lines = request.get_all(name).iter().map(|line| line.as_bytes());
        let Some(first) = lines.next() else {
            out.push(ABSENT);
            continue;
        };
        out.push(PRESENT);
        // The length is filled in below, when it is known.
        let length_start = out.len();
        out.extend_from_slice(&[0; LENGTH_BYTES]);

        let value_start = out.len();
        write_list(first, out);
        for line in lines {
            out.push(b',');
            write_list(line, out);
        }
        if is_case_insensitive(name) {
            out[value_start..].make_ascii_lowercase();
        }

        let length = u32::try_from(out.len() - value_start).unwrap_or(u32::MAX);
        out[length_start..value_start].copy_from_slice(&length.to_le_bytes());
    }
}

/// True for the headers whose values are compared without regard to case.
fn is_case_insensitive(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::ACCEPT | header::ACCEPT_CHARSET | header::ACCEPT_ENCODING | header::ACCEPT_LANGUAGE
    )
}

/// True if a stored response matches a request. `names` is its `Vary`. `selected_by` is the output
/// of [`write_values`] for the original request. `language` is from [`language::of_response`].
#[must_use]
pub fn fits(
    names: &[HeaderName],
    selected_by: &[u8],
    language: Option<&str>,
    request: &HeaderMap,
) -> bool {
    let mut stored = selected_by;
    let mut request_value = Vec::new();
    for name in names {
        let Some((stored_value, rest)) = split_first_value(stored) else {
            return false;
        };
        stored = rest;

        request_value.clear();
        write_values(std::slice::from_ref(name), request, &mut request_value);
        if stored_value == request_value {
            continue;
        }

        // The values differ, but the response may be in the language that this client prefers.
        let is_preferred_language = *name == header::ACCEPT_LANGUAGE
            && language.is_some()
            && language::preferred(request).as_deref() == language;
        if !is_preferred_language {
            return false;
        }
    }
    true
}

/// Splits the output of [`write_values`] after its first header.
fn split_first_value(values: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = match values {
        [PRESENT, rest @ ..] => match rest.first_chunk() {
            Some(length) => MARKER_BYTES + LENGTH_BYTES + u32::from_le_bytes(*length) as usize,
            // The input is truncated. An empty value equals no encoded header.
            None => 0,
        },
        _ => MARKER_BYTES,
    };
    values.split_at_checked(end)
}

/// Writes a list without the white space around its commas: `a , b` becomes `a,b`. A line with
/// quotes is only trimmed, because its commas may be a part of a value.
fn write_list(line: &[u8], out: &mut Vec<u8>) {
    let line = line.trim_ascii();
    if !line.contains(&b',') || line.contains(&b'"') {
        out.extend_from_slice(line);
        return;
    }
    for (index, member) in line.split(|byte| *byte == b',').enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(member.trim_ascii());
    }
}

/// Reduces `Accept-Encoding` to the common encodings in a fixed order, which limits the number of
/// variants of a page. Returns an empty string if the client accepts none of them.
#[must_use]
pub fn common_encodings(request: &HeaderMap) -> Cow<'static, str> {
    // The table avoids an allocation.
    match ["zstd", "br", "gzip"].map(|name| accepts_encoding(request, name)) {
        [false, false, false] => "".into(),
        [false, false, true] => "gzip".into(),
        [false, true, false] => "br".into(),
        [false, true, true] => "br, gzip".into(),
        [true, false, false] => "zstd".into(),
        [true, false, true] => "zstd, gzip".into(),
        [true, true, false] => "zstd, br".into(),
        [true, true, true] => "zstd, br, gzip".into(),
    }
}

/// True if `Accept-Encoding` lists this encoding with a weight above 0. `*` does not count.
fn accepts_encoding(request: &HeaderMap, name: &str) -> bool {
    request
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','))
        .any(|member| {
            let (coding, parameter) = member.split_once(';').unwrap_or((member, ""));
            coding.trim().eq_ignore_ascii_case(name) && !is_zero_weight(parameter)
        })
}

/// True for a weight of zero, such as `q=0` or `Q=0.000`.
fn is_zero_weight(parameter: &str) -> bool {
    let Some((name, weight)) = parameter.split_once('=') else {
        return false;
    };
    let is_zero = weight
        .trim()
        .bytes()
        .all(|byte| matches!(byte, b'0' | b'.'));
    name.trim().eq_ignore_ascii_case("q") && is_zero
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers
                .try_append(*name, HeaderValue::from_static(value))
                .unwrap();
        }
        headers
    }

    fn values(names: &[HeaderName], lines: &[(&'static str, &'static str)]) -> Vec<u8> {
        let mut out = Vec::new();
        write_values(names, &headers(lines), &mut out);
        out
    }

    #[test]
    fn a_star_on_any_line_fits_no_request() {
        for lines in [
            &[("vary", "*")][..],
            &[("vary", "foo, *")],
            &[("vary", "*, foo")],
            &[("vary", ""), ("vary", " , *")],
            &[("vary", "not a name")],
        ] {
            assert_eq!(names(&headers(lines)), None, "{lines:?}");
        }
        let found = names(&headers(&[("vary", "Foo, bar"), ("vary", "FOO,,")])).unwrap();
        assert_eq!(found, ["foo", "bar"]);
    }

    #[test]
    fn forgotten_names_are_added() {
        let found = |lines| names(&headers(lines)).unwrap();
        assert_eq!(found(&[("content-encoding", "gzip")]), ["accept-encoding"]);
        assert_eq!(
            found(&[("access-control-allow-origin", "https://a")]),
            ["origin"]
        );
        assert!(found(&[("access-control-allow-origin", "*")]).is_empty());
    }

    #[test]
    fn different_values_have_different_bytes() {
        let a = HeaderName::from_static("a");
        let b = HeaderName::from_static("b");
        let both = [a.clone(), b];
        let all = [
            values(&both, &[]),
            values(&both, &[("a", "")]),
            values(&both, &[("b", "")]),
            values(&both, &[("a", "1"), ("b", "2")]),
            values(&both, &[("a", "12")]),
            values(&both, &[("a", "1"), ("a", "2")]),
            values(&both, &[("a", "X")]),
            values(&both, &[("a", "x")]),
            values(&both, &[("a", "\"1 ,2\"")]),
            values(&both, &[("a", "\"1,2\"")]),
        ];
        for (at, one) in all.iter().enumerate() {
            assert!(!all[..at].contains(one), "{at}");
        }

        let list = values(&both, &[("a", "1, 2")]);
        assert_eq!(list, values(&both, &[("a", " 1 ,2"), ("other", "3")]));
        assert_eq!(list, values(&both, &[("a", "1"), ("a", "2")]));
    }

    #[test]
    fn languages_have_any_case() {
        let names = [header::ACCEPT_LANGUAGE];
        let one = values(&names, &[("accept-language", "en, de")]);
        assert_eq!(one, values(&names, &[("accept-language", "eN ,  De")]));
    }

    #[test]
    fn a_page_in_the_preferred_language_fits_however_the_others_are_listed() {
        let names = [header::ACCEPT_LANGUAGE, HeaderName::from_static("a")];
        let cause = [("accept-language", "en, de"), ("a", "1")];
        let selected_by = values(&names, &cause);
        let german =
            language::of_response(&headers(&cause), &headers(&[("content-language", "De")]));
        assert_eq!(german.as_deref(), Some("de"));

        for (accepted, a, want) in [
            ("en, de", "1", true),
            ("en, de", "2", false),
            ("fr;q=0.5, DE;q=1.0", "1", true),
            ("fr;q=0.5, de", "2", false),
            ("de", "1", true),
            ("de, en", "1", false),
            ("de;q=0.4, en;q=0.41", "1", false),
            ("de;q=0", "1", false),
            ("de, \"><script>;q=0.1", "1", false),
            ("", "1", false),
        ] {
            let request = headers(&[("accept-language", accepted), ("a", a)]);
            assert_eq!(
                fits(&names, &selected_by, german.as_deref(), &request),
                want,
                "{accepted} {a}"
            );
        }
        assert!(!fits(
            &names,
            &selected_by,
            None,
            &headers(&[("accept-language", "de"), ("a", "1")])
        ));
        assert!(!fits(
            &names,
            &selected_by,
            german.as_deref(),
            &headers(&[])
        ));

        // The page may reflect parts of the header that are not languages.
        let strange = headers(&[("accept-language", "de, <script>")]);
        assert_eq!(
            language::of_response(&strange, &headers(&[("content-language", "de")])),
            None
        );
        assert_eq!(
            language::of_response(
                &headers(&cause),
                &headers(&[("content-language", "de, en")])
            ),
            None
        );
    }

    #[test]
    fn only_common_encodings_are_compared() {
        for (value, want) in [
            ("gzip, deflate, br, zstd", "zstd, br, gzip"),
            ("GZIP;q=0.5, identity", "gzip"),
            ("gzip;q=0, br;q=0.000, x", ""),
            ("zstd ; q = 1", "zstd"),
            ("*", ""),
        ] {
            assert_eq!(
                common_encodings(&headers(&[("accept-encoding", value)])),
                want,
                "{value}"
            );
        }
    }

    #[test]
    fn a_response_can_vary_by_at_most_16_headers() {
        let sixteen = ("vary", "a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p");
        assert!(names(&headers(&[sixteen])).is_some());
        assert_eq!(names(&headers(&[sixteen, ("vary", "q")])), None);
    }

    #[test]
    fn the_preferred_language_excuses_no_other_header() {
        let names = [HeaderName::from_static("a")];
        let selected_by = values(&names, &[("a", "1")]);
        let request = headers(&[("accept-language", "de"), ("a", "2")]);
        assert!(!fits(&names, &selected_by, Some("de"), &request));
    }

    #[test]
    fn a_page_without_a_language_fits_no_other_list_of_languages() {
        let names = [header::ACCEPT_LANGUAGE];
        let selected_by = values(&names, &[("accept-language", "de")]);
        assert!(!fits(&names, &selected_by, None, &headers(&[])));

        let any = headers(&[("accept-language", "*")]);
        assert!(!fits(&names, &selected_by, Some("*"), &any));
    }
}
