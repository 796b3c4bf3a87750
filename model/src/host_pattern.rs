//! Compares the host patterns of routes, listeners, requirements and teams.

/// An exact name, a wildcard such as `*.example` for one or more labels before `.example`, or all
/// hosts. Case is ignored. The wildcard of a certificate is different: it covers only one label.
#[derive(Debug, Clone, Copy)]
pub struct HostPattern<'a>(&'a str);

impl<'a> HostPattern<'a> {
    /// Wraps a pattern without validating it. The empty text and `*` stand for all hosts.
    pub fn new(text: &'a str) -> Self {
        Self(text)
    }

    /// True if the pattern matches this host, or all hosts of this pattern: `*.example` contains
    /// `api.example` and `*.eu.example`, but not `example`. A host has no port and no final dot.
    pub fn contains(self, host_or_pattern: &str) -> bool {
        let Some(suffix) = self.suffix() else {
            return self.0.eq_ignore_ascii_case(host_or_pattern);
        };
        let start = host_or_pattern.len().saturating_sub(suffix.len());
        let end = &host_or_pattern.as_bytes()[start..];
        suffix.is_empty() || (start > 0 && end.eq_ignore_ascii_case(suffix.as_bytes()))
    }

    /// True if some host matches both patterns.
    pub fn overlaps(self, other: &str) -> bool {
        self.contains(other) || HostPattern::new(other).contains(self.0)
    }

    /// Returns the more specific of two patterns, or `None` if no host matches both.
    pub fn intersection(self, other: &'a str) -> Option<&'a str> {
        if self.contains(other) {
            return Some(other);
        }
        Self::new(other).contains(self.0).then_some(self.0)
    }

    /// Returns the precedence among the patterns that match a host. It is highest for an exact
    /// name, then for the longest wildcard, and 0 for all hosts.
    pub fn specificity(self) -> usize {
        self.suffix().map_or(usize::MAX, str::len)
    }

    /// True if the pattern matches only one host.
    pub fn is_exact(self) -> bool {
        self.suffix().is_none()
    }

    /// Returns the text with which all matching hosts end, or `None` for an exact name.
    fn suffix(self) -> Option<&'a str> {
        if self.0.is_empty() {
            return Some("");
        }
        self.0.strip_prefix('*')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_specific_pattern_is_the_intersection() {
        for (one, other, common) in [
            ("", "a.example", Some("a.example")),
            ("*", "*.example", Some("*.example")),
            ("*.example", "*.example", Some("*.example")),
            ("*.example", "a.b.EXAMPLE", Some("a.b.EXAMPLE")),
            ("*.example", "*.b.example", Some("*.b.example")),
            ("*.example", "example", None),
            ("*.example", ".example", None),
            ("*.b.example", "ab.example", None),
            ("*.a.example", "*.b.example", None),
            ("a.example", "b.example", None),
        ] {
            assert_eq!(HostPattern::new(one).intersection(other), common);
            assert_eq!(HostPattern::new(other).intersection(one), common);
            assert_eq!(HostPattern::new(one).overlaps(other), common.is_some());
        }
        assert!(HostPattern::new("*").contains("") && HostPattern::new("").contains("*"));
    }
}
