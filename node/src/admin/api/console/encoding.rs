//! Parses `Accept-Encoding`. The input is unauthenticated, so a fuzz target covers this file.

/// True if this `Accept-Encoding` value accepts gzip (RFC 9110, section 12.5.3).
pub fn accepts_gzip(accepted: &str) -> bool {
    base::weight::elements(accepted.as_bytes())
        .any(|coding| coding.name == b"gzip" && coding.weight > 0)
}
