//! The results of an inspection.

use std::sync::Arc;

/// The maximum number of findings stored per request. Further ones still add to the score.
pub const FINDINGS_MAX: usize = 100;
/// The maximum size of a value excerpt in a finding, in bytes.
pub const VALUE_MAX: usize = 200;

/// A rule that matched a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The id of the rule.
    pub rule: u32,
    /// The value, written as in exceptions: `ARGS:comment`. Empty if the rule didn't look at a value of
    /// the request.
    pub target: String,
    /// The start of the value.
    pub value: Vec<u8>,
    /// The start of the part that matched, after transformations.
    pub matched: Vec<u8>,
    /// The points that the rule adds to the score of the request.
    pub score: i64,
    /// The rule's `msg`, with its macros expanded.
    pub message: String,
    /// True if the `msg` has macros.
    pub has_macros: bool,
    /// The tags of the rule, such as `attack-sqli`.
    pub tags: Arc<[String]>,
}
