//! Normalises host names for comparisons.

use std::{borrow::Cow, net::Ipv6Addr};

/// The maximum length of a DNS name in text form, without the final dot.
const HOST_BYTES_MAX: usize = 253;

/// Returns the host of an authority (`host` or `host:port`) in lower case, without port and final
/// dot. Returns `None` if the host is invalid.
pub fn canonical(authority: &str) -> Option<Cow<'_, str>> {
    let end = if authority.starts_with('[') {
        authority.find(']')? + 1
    } else {
        authority.find(':').unwrap_or(authority.len())
    };
    let (host, port) = authority.split_at(end);
    let host = host.strip_suffix('.').unwrap_or(host);
    if host.len() > HOST_BYTES_MAX || !is_valid_host(host) || !is_valid_port(port) {
        return None;
    }

    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Some(Cow::Owned(host.to_ascii_lowercase()));
    }
    Some(Cow::Borrowed(host))
}

/// True for a name, an IPv4 address, or an IPv6 address in brackets.
fn is_valid_host(host: &str) -> bool {
    if let Some(rest) = host.strip_prefix('[')
        && let Some(address) = rest.strip_suffix(']')
    {
        return address.parse::<Ipv6Addr>().is_ok();
    }

    let is_allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~');
    // Empty labels are invalid. The router uses a leading dot internally for wildcards, such as
    // `.example`.
    host.bytes().all(is_allowed) && host.split('.').all(|label| !label.is_empty())
}

/// True for an empty string, or a colon with an optional port (RFC 3986, section 3.2.3).
fn is_valid_port(port: &str) -> bool {
    match port.strip_prefix(':') {
        None => port.is_empty(),
        Some("") => true,
        Some(digits) => {
            digits.bytes().all(|byte| byte.is_ascii_digit()) && digits.parse::<u16>().is_ok()
        }
    }
}

/// Returns a host pattern in lower case, without a final dot.
pub fn pattern(pattern: &str) -> String {
    pattern
        .strip_suffix('.')
        .unwrap_or(pattern)
        .to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_normalised() {
        for empty_label in [".", ".example", ".b.example:80", "a..example", "a.."] {
            assert_eq!(canonical(empty_label), None, "{empty_label}");
        }
        for (authority, want) in [
            ("Api.Example:8080", Some("api.example")),
            ("api.example.", Some("api.example")),
            ("[::1]:80", Some("[::1]")),
            ("10.0.0.1", Some("10.0.0.1")),
            ("h:", Some("h")),
            ("", None),
            (":80", None),
            ("h:x", None),
            ("h:+80", None),
            ("h:70000", None),
            ("a b", None),
            ("a/b", None),
            ("user@h", None),
            ("[::1", None),
            ("[x]", None),
            ("[::1]x", None),
        ] {
            assert_eq!(canonical(authority).as_deref(), want, "{authority}");
        }
    }

    #[test]
    fn a_name_has_at_most_253_bytes_without_its_final_dot_and_its_port() {
        for end in ["", ".", ".:80"] {
            assert!(canonical(&format!("{}{end}", "a".repeat(253))).is_some());
            assert!(canonical(&format!("{}{end}", "a".repeat(254))).is_none());
        }
    }

    #[test]
    fn a_name_has_only_letters_digits_and_four_other_characters() {
        for char in (0..=u8::MAX).map(char::from) {
            let is_allowed = char.is_ascii_alphanumeric() || "-._~".contains(char);
            assert_eq!(
                canonical(&format!("a{char}b")).is_some(),
                is_allowed,
                "{char:?}"
            );
        }
    }
}
