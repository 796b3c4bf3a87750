//! Errors in rule files.

use std::{fmt, sync::Arc};

/// A line in a rule file. For a multi-line directive, its first line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceLocation {
    /// The name of the file in the rule set: `rules/own.conf`.
    pub file: Arc<str>,
    /// The line number, starting at 1.
    pub line: u32,
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// An error in a rule set, with its location if known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleError {
    /// `None` if the error is not in one line.
    pub location: Option<SourceLocation>,
    /// The id of the rule, if it can be left out.
    pub rule: Option<u32>,
    /// The error, and how to fix it.
    pub message: String,
    /// True if the rule is valid but unsupported, and the rule set works without it.
    pub is_unsupported: bool,
}

impl RuleError {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self {
            location: None,
            rule: None,
            message: message.into(),
            is_unsupported: false,
        }
    }

    /// Returns the error of a rule that is not supported, with advice after the reason.
    pub(super) fn unsupported(reason: &str) -> Self {
        let message = format!("{reason}; remove the rule, or import with --skip-unsupported");
        Self {
            is_unsupported: true,
            ..Self::new(message)
        }
    }

    pub(super) fn at(self, location: &SourceLocation) -> Self {
        Self {
            location: Some(location.clone()),
            ..self
        }
    }
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(location) => write!(f, "{location}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for RuleError {}
