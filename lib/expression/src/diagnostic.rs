//! Errors in the text of an expression, for the author of the config.

/// An error or a warning in an expression, a template or a path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("column {column}: {message}")]
pub struct Diagnostic {
    /// The column of the error: the number of characters before it, plus one.
    pub column: usize,
    /// The error, and how to fix it.
    pub message: String,
}
