//! Collects the violations found while compiling a config, so that users see all of them at once.

use expression::Problem;
use model::{Violation, check::VIOLATIONS_MAX};

/// The violations found until now. Only the first [`VIOLATIONS_MAX`] are kept.
#[derive(Debug, Default)]
pub struct Violations {
    kept: Vec<Violation>,
    count: usize,
}

impl Violations {
    /// Adds a violation at `path`.
    pub fn add(&mut self, path: impl Into<String>, message: String) {
        self.count += 1;
        if self.kept.len() < VIOLATIONS_MAX {
            self.kept.push(Violation {
                path: path.into(),
                message,
            });
        }
    }

    /// Adds the errors in the expression or template at `path`.
    pub fn add_problems(&mut self, path: &str, problems: &[Problem]) {
        for problem in problems {
            self.add(path, problem.to_string());
        }
    }

    /// Adds several violations.
    pub fn extend(&mut self, more: Vec<Violation>) {
        for Violation { path, message } in more {
            self.add(path, message);
        }
    }

    /// Returns the number of violations.
    pub fn len(&self) -> usize {
        self.count
    }

    /// True if there are no violations.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Parses each string of the list at `path`, and adds a violation for each that `parse`
    /// rejects.
    pub fn parse_each<T, E: ToString>(
        &mut self,
        path: &str,
        texts: &[String],
        mut parse: impl FnMut(&str) -> Result<T, E>,
    ) -> Vec<T> {
        let mut values = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            match parse(text) {
                Ok(value) => values.push(value),
                Err(error) => self.add(format!("{path}[{index}]"), error.to_string()),
            }
        }
        values
    }

    /// Ends a check.
    ///
    /// # Errors
    ///
    /// Returns the violations, if there are any.
    pub fn into_result(self) -> Result<(), Vec<Violation>> {
        self.require(Some(()))
    }

    /// Returns a compiled value.
    ///
    /// # Errors
    ///
    /// Returns the violations if there are any, or if the value is missing.
    pub fn require<T>(self, compiled: Option<T>) -> Result<T, Vec<Violation>> {
        match compiled {
            Some(value) if self.is_empty() => Ok(value),
            _ => Err(self.kept),
        }
    }

    /// Returns the violations that were kept.
    pub fn into_vec(self) -> Vec<Violation> {
        self.kept
    }
}
