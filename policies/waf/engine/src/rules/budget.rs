//! Limits the memory and time for compiling a rule set. File size is no bound: a short rule can
//! repeat a phrase file, double a variable, or add targets to all other rules.

use std::cell::Cell;

use super::{
    error::RuleError,
    target::{NamePattern, RuleTarget, Selector},
};

/// The budget of each stage: reading, compiling, and finding conditions.
const COST_MAX: usize = 256 << 20;
/// The cost of a byte in a list of phrases, which becomes a state of a trie.
pub(super) const PHRASE_BYTE_COST: usize = 64;
/// The cost of a copy of a target, without its name.
const TARGET_COST: usize = 128;
/// The cost of a copy of a regex. Copies share the automaton, but each has a pool of caches.
const REGEX_COPY_COST: usize = 2 << 10;

/// The remaining work, or `None` once it is used up. A unit is about a byte of memory, or a
/// comparison.
#[derive(Debug)]
pub(super) struct Budget(Cell<Option<usize>>);

impl Default for Budget {
    fn default() -> Self {
        Self(Cell::new(Some(COST_MAX)))
    }
}

impl Budget {
    /// Pays for work before it is done.
    ///
    /// # Errors
    /// If the budget is used up, now or by an earlier call.
    pub(super) fn spend(&self, cost: usize) -> Result<(), RuleError> {
        let left = self.0.get().and_then(|left| left.checked_sub(cost));
        self.0.set(left);
        self.check()
    }

    /// Fails if the budget is used up.
    pub(super) fn check(&self) -> Result<(), RuleError> {
        if self.0.get().is_some() {
            return Ok(());
        }
        let message = "the rule set needs too much memory or time to compile; remove rules or \
                       phrases, or simplify the largest regular expressions";
        Err(RuleError::new(message))
    }
}

/// Returns the cost of a copy of these targets.
pub(super) fn targets_cost(targets: &[RuleTarget]) -> usize {
    let name_bytes = |target: &RuleTarget| match &target.selector {
        Selector::All | Selector::Tx(_) => 0,
        Selector::Name(name) => name.len(),
        Selector::Pattern(pattern) => match &**pattern {
            NamePattern::Prefix(text) | NamePattern::Substring(text) => text.len(),
            NamePattern::Regex(_) => REGEX_COPY_COST,
        },
    };
    targets
        .iter()
        .map(|target| TARGET_COST + name_bytes(target))
        .sum()
}
