//! Host patterns: `api.example`, `*.example` for one or more labels before `.example`, and `*` for
//! all hosts.

/// The pattern for all hosts.
pub(crate) const ANY: &str = "*";

// RFC 1035, section 2.3.4.
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 253;

/// Converts a host to lower case and strips the port.
pub(crate) fn normalize(host: &str) -> String {
    let name = match host.rsplit_once(':') {
        // The last group of an IPv6 address such as `::1` is not a port.
        Some((name, port))
            if port.bytes().all(|byte| byte.is_ascii_digit()) && !name.ends_with(':') =>
        {
            name
        }
        _ => host,
    };
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// True for a host pattern that Phalanx supports.
pub(crate) fn is_valid(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_ipv6 = name.starts_with('[') && name.ends_with(']');
    host.len() <= NAME_BYTES_MAX && (name.split('.').all(is_label) || is_ipv6)
}

fn is_label(label: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let has_outer_hyphen = label.starts_with('-') || label.ends_with('-');
    (1..=LABEL_BYTES_MAX).contains(&label.len())
        && !has_outer_hyphen
        && label.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_removed() {
        for (host, want) in [
            ("A.Example:8443", "a.example"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
        ] {
            assert_eq!(normalize(host), want);
        }
        assert!(
            is_valid("*.a_b.example") && !is_valid("a.*") && !is_valid("$host") && !is_valid("")
        );
    }
}
