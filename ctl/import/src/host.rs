//! Host patterns: `api.example`, `*.example` for one or more labels before `.example`, and `*` for
//! all hosts.

/// The pattern for all hosts.
pub(crate) const ANY: &str = "*";

/// True if `pattern` matches every host that `other` matches.
pub(crate) fn covers(pattern: &str, other: &str) -> bool {
    match pattern.strip_prefix('*') {
        None => pattern == other,
        Some(suffix) => other.len() > suffix.len() && other.ends_with(suffix) || pattern == other,
    }
}

/// Returns the more specific of two patterns, or `None` if no host matches both.
pub(crate) fn intersect<'h>(one: &'h str, other: &'h str) -> Option<&'h str> {
    match () {
        () if covers(one, other) => Some(other),
        () if covers(other, one) => Some(one),
        () => None,
    }
}

/// Returns the precedence of a host pattern in Phalanx routing. Higher ranks win.
pub(crate) fn rank(pattern: &str) -> (bool, usize) {
    (
        !pattern.starts_with('*'),
        if pattern.starts_with('*') {
            pattern.len()
        } else {
            0
        },
    )
}

/// Converts a host to lower case and strips the port.
pub(crate) fn normalize(host: &str) -> String {
    let name = match host.rsplit_once(':') {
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
    let is_label = |label: &str| {
        !label.is_empty()
            && label.len() <= 63
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    host.len() <= 253
        && (name.split('.').all(is_label) || name.starts_with('[') && name.ends_with(']'))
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
