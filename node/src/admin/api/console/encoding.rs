//! Reads `Accept-Encoding`. Callers need no token for that, so a fuzz target covers this file.

/// True if this value of `Accept-Encoding` names gzip, and does not refuse it (RFC 9110, section
/// 12.5.3).
pub fn accepts_gzip(accepted: &str) -> bool {
    accepted.split(',').any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, ""));
        coding.trim() == "gzip"
            && weight.trim().strip_prefix("q=").and_then(|q| q.parse().ok()) != Some(0.0_f32)
    })
}
