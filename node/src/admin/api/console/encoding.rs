//! Reads `Accept-Encoding`. Callers need no token for that, so a fuzz target covers this file.

/// True if this value of `Accept-Encoding` names gzip, and does not refuse it (RFC 9110, section
/// 12.5.3).
pub fn accepts_gzip(accepted: &str) -> bool {
    base::weight::elements(accepted.as_bytes()).any(|(coding, weight)| coding == b"gzip" && weight > 0)
}
