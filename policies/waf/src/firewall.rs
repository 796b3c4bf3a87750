//! A compiled policy.

use std::sync::Arc;

use ::waf::{
    Unclear,
    rules::{self, Program},
};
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
    /// The additional size that the files of a multipart body may have.
    pub(crate) file_bytes_max: usize,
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

impl Exceptions {
    /// True if heads may exceed the limits for the number of values.
    pub(crate) fn tolerates_heads(&self) -> bool {
        self.tolerates(::waf::unclear_head)
    }

    /// True if bodies may be ambiguous, or exceed the limits for the number and depth of values.
    pub(crate) fn tolerates_bodies(&self) -> bool {
        self.tolerates(::waf::unclear_body)
    }

    fn tolerates(&self, find: fn(Unclear, &[::waf::Exception]) -> Option<::waf::Finding>) -> bool {
        !self.built_in.is_empty() && find(Unclear::Malformed(""), &self.built_in).is_none()
    }
}
