//! Errors with their path and position in the document.

use std::fmt;

/// An error in a YAML document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    /// The reason, without path and position.
    pub message: String,
    /// The path of the invalid value, such as `.routes.a.hosts[0]`.
    pub(crate) path: String,
    pub(crate) position: Option<Position>,
}

/// The errors for which a caller may have better advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The text has a second document.
    SeveralDocuments,
    /// The text has more than [`VALUES_MAX`](crate::VALUES_MAX) values.
    TooManyValues,
    /// Any other error.
    Other,
}

/// A position in the text. Both numbers start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) line: usize,
    pub(crate) column: usize,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self {
            kind,
            message: message.to_string(),
            path: String::new(),
            position: None,
        }
    }

    /// Sets the position, unless the error already has a more precise one.
    pub(crate) fn at(mut self, position: Position) -> Self {
        self.position.get_or_insert(position);
        self
    }

    /// Returns the line of the error, starting at 1.
    pub fn line(&self) -> Option<usize> {
        self.position.map(|position| position.line)
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path.strip_prefix('.').unwrap_or(&self.path))?;
        }
        f.write_str(&self.message)?;
        if let Some(Position { line, column }) = self.position {
            write!(f, " at line {line} column {column}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(ErrorKind::Other, message)
    }
}
