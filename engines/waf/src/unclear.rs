//! Requests that applications may read in different ways.

/// Why a request can't be inspected: the application could find other values in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum Unclear {
    /// The request breaks a rule, or has too many parts.
    Malformed(&'static str),
    /// The syntax may be right, but can't be read here.
    Unsupported(&'static str),
}
