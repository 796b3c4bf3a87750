//! Host patterns: `api.example`, `*.example` for one or more labels before `.example`, and `*` for
//! all hosts.

/// The pattern for all hosts.
pub(crate) const ANY: &str = "*";

// RFC 1035, section 2.3.4.
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 253;

/// True if `pattern` matches every host that `other` matches.
pub(crate) fn covers(pattern: &str, other: &str) -> bool {
    match pattern.strip_prefix('*') {
        None => pattern == other,
        Some(suffix) => (other.len() > suffix.len() && other.ends_with(suffix)) || pattern == other,
    }
}

/// Returns the more specific of two patterns, or `None` if no host matches both.
pub(crate) fn intersect<'h>(left: &'h str, right: &'h str) -> Option<&'h str> {
    if covers(left, right) {
        Some(right)
    } else if covers(right, left) {
        Some(left)
    } else {
        None
    }
}

/// The precedence of a host pattern in Phalanx routing, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Wildcard { len: usize },
    Exact,
}

pub(crate) fn rank(pattern: &str) -> Rank {
    if pattern.starts_with('*') {
        Rank::Wildcard { len: pattern.len() }
    } else {
        Rank::Exact
    }
}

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
    fn the_more_specific_pattern_is_the_intersection() {
        for (one, other, both) in [
            ("a.example", "a.example", Some("a.example")),
            ("a.example", "*.example", Some("a.example")),
            ("*.b.example", "*.example", Some("*.b.example")),
            ("a.example", ANY, Some("a.example")),
            ("*.example", ANY, Some("*.example")),
            ("example", "*.example", None),
            ("a.example", "b.example", None),
            ("*.a.example", "*.b.example", None),
        ] {
            assert_eq!(
                (intersect(one, other), intersect(other, one)),
                (both, both),
                "{one} {other}"
            );
        }
        assert!(rank("a") > rank("*.b.example") && rank("*.b.example") > rank("*.example"));
        assert!(rank("*.a") > rank(ANY));
    }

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
