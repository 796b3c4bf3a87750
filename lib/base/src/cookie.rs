//! Reads the `Cookie` header (RFC 6265, section 4.2.1). Works on bytes, so a cookie that is not
//! UTF-8 can't hide the other cookies in its line.

use http::{HeaderMap, header::COOKIE};

/// Returns the cookies of all `Cookie` lines, each as `NAME=VALUE`.
pub fn pairs(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).iter();
    lines
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
        .map(<[u8]>::trim_ascii)
}

/// Returns the value in an item of [`pairs`], if the cookie has this name. Ignores white space
/// around `=`, as most servers do. Quotes are part of the value.
pub fn value<'c>(pair: &'c [u8], name: &str) -> Option<&'c [u8]> {
    let rest = pair.strip_prefix(name.as_bytes())?;
    let value = rest.trim_ascii_start().strip_prefix(b"=")?;
    Some(value.trim_ascii_start())
}

/// Returns the value of the first cookie with this name.
pub fn get<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h [u8]> {
    pairs(headers).find_map(|pair| value(pair, name))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_cookie_is_found_by_its_whole_name_in_any_line() {
        let lines: [&[u8]; 2] = [b"ab=1; \xff=\xfe;a = 2=3 ", b"a=4; b=\"5\"; c"];
        let headers: HeaderMap = lines
            .into_iter()
            .map(|line| (COOKIE, HeaderValue::from_bytes(line).unwrap()))
            .collect();
        assert_eq!(get(&headers, "a"), Some(&b"2=3"[..]));
        assert_eq!(get(&headers, "b"), Some(&b"\"5\""[..]));
        assert_eq!((get(&headers, "c"), get(&headers, "A")), (None, None));
    }
}
