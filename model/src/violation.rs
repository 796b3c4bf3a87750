//! Validation errors, with the path of the invalid value.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of violations that are reported.
pub const VIOLATIONS_MAX: usize = 1_000;

/// An error in an object or document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Violation {
    /// The path of the wrong value, for example `routes.orders.match[0].path.prefix`. Empty if the
    /// violation concerns the whole document.
    pub path: String,
    /// The error, and the allowed values.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            f.write_str(&self.message)
        } else {
            write!(f, "{}: {}", self.path, self.message)
        }
    }
}
