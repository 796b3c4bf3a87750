//! Why a document can't be read.

use std::fmt;

use roxmltree::{Error, TextPos};

/// A position in a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextPosition {
    /// The line, from 1.
    pub line: u32,
    /// The column, from 1.
    pub column: u32,
}

/// Why an XML document can't be converted. It never contains parts of the document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidXml {
    /// The error message.
    pub message: &'static str,
    /// The line and column of the error, if known.
    pub position: Option<TextPosition>,
}

impl InvalidXml {
    pub(super) fn new(message: &'static str) -> Self {
        Self {
            message,
            position: None,
        }
    }
}

impl fmt::Display for InvalidXml {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message)?;
        if let Some(TextPosition { line, column }) = self.position {
            write!(f, " at line {line}, column {column}")?;
        }
        Ok(())
    }
}

impl std::error::Error for InvalidXml {}

impl From<Error> for InvalidXml {
    fn from(error: Error) -> Self {
        let message = match error {
            Error::DtdDetected => {
                return Self::new("it has a DTD (<!DOCTYPE …>), which is not allowed");
            }
            Error::NodesLimitReached => return Self::new("it has too many elements"),
            Error::NoRootNode => return Self::new("it has no element"),
            Error::UnclosedRootNode | Error::UnexpectedEndOfStream => {
                return Self::new("it is incomplete");
            }
            Error::UnexpectedCloseTag(..) => "the end tag doesn't match the start tag",
            Error::UnknownNamespace(..) => "a prefix is not declared",
            Error::DuplicatedAttribute(..) | Error::DuplicatedNamespace(..) => {
                "an attribute occurs twice"
            }
            Error::UnknownEntityReference(..) => "an entity is unknown",
            Error::MalformedEntityReference(_) => "`&` begins no entity",
            Error::NonXmlChar(..) => "a character is not allowed",
            _ => "the syntax is wrong",
        };
        let TextPos { row, col } = error.pos();
        Self {
            message,
            position: Some(TextPosition {
                line: row,
                column: col,
            }),
        }
    }
}
