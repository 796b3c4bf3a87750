//! The input and the answer of the gate, which refuses a change that ends a protection unless its
//! sender says so (docs/design/config.md#the-gate).

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::Violation;

/// Confirms a prune that deletes all objects.
pub const ALL_OBJECTS: &str = "all-objects";
/// Confirms that a controller is turned off, which deletes its routes.
pub const GATEWAY_API: &str = "gateway_api";
/// Confirms a change for which the search has given up.
pub const UNCHECKED: &str = "unchecked";

/// What the sender of one change has said about it. It is never stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The values of `--unprotect`: routes, policies, certificates, and the constants above.
    pub unprotect: BTreeSet<String>,
    /// True if the sender's token is limited to a team. The platform may act for a team, and then
    /// keeps its right to confirm.
    pub has_team_token: bool,
    /// True if the change is the prune of a document without objects, or without its routes.
    pub prunes_all: bool,
}

/// Why the gate refuses a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
pub struct Losses {
    /// One sentence for each loss, at the path of the object that loses something.
    pub violations: Vec<Violation>,
    /// The values of `--unprotect` with which the change passes. Empty if the sender may not
    /// confirm it.
    pub unprotect: Vec<String>,
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sentences: Vec<String> = self.violations.iter().map(ToString::to_string).collect();
        f.write_str(&sentences.join("; "))
    }
}

/// Returns the option of `gwctl` that confirms these names, or `None` if there are none.
pub fn flag(unprotect: &[String]) -> Option<String> {
    (!unprotect.is_empty()).then(|| format!("--unprotect {}", unprotect.join(",")))
}
