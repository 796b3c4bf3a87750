//! Ambiguous requests, which applications may parse differently.

/// Why a request is ambiguous: the application could find other values in it than the WAF.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum Unclear {
    /// The request breaks a rule, or has too many parts.
    Malformed(&'static str),
    /// The syntax may be valid, but is not supported.
    Unsupported(&'static str),
}
