//! A compiled policy.

use std::sync::Arc;

use ::waf::rules::{self, Program};
use model::Name;
use policy::stats::PolicyStats;

use crate::log::AttackLog;

/// A policy of the type `waf`.
#[derive(Debug, Clone)]
pub(crate) struct Waf {
    pub(crate) name: Name,
    pub(crate) engine: Engine,
    pub(crate) is_shadow: bool,
    pub(crate) threshold: u32,
    pub(crate) exceptions: Exceptions,
    pub(crate) bytes_max: usize,
    pub(crate) passes_larger: bool,
    pub(crate) inspects_responses: bool,
    pub(crate) stats: Arc<PolicyStats>,
    pub(crate) attacks: Arc<AttackLog>,
}

/// The detection engine.
#[derive(Debug, Clone)]
pub(crate) enum Engine {
    /// The built-in rules.
    BuiltIn,
    Rules(Arc<Program>),
}

/// The exceptions, compiled for each engine.
#[derive(Debug, Clone, Default)]
pub(crate) struct Exceptions {
    pub built_in: Arc<[::waf::Exception]>,
    pub of_rules: Arc<[rules::Exception]>,
}
