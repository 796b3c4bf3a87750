//! Errors in the text of an expression, for the author of the config.

use std::fmt;

/// An error in an expression, a template or a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The column of the error: the number of characters before it, plus one.
    pub column: usize,
    /// The error, and how to fix it.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "column {}: {}", self.column, self.message)
    }
}

impl std::error::Error for Problem {}
