//! A compiled policy.

use std::sync::Arc;

use model::Name;
use policy::stats::PolicyStats;
use waf_engine::{
    Unclear,
    rules::{Exception, Program},
};

use crate::log::AttackLog;

/// A policy of the type `waf`.
#[derive(Debug, Clone)]
pub(crate) struct Waf {
    pub(crate) name: Name,
    pub(crate) engine: Engine,
    /// True if attacks are only logged, and not refused.
    pub(crate) is_shadow: bool,
    /// The anomaly score from which a request is refused.
    pub(crate) threshold: u32,
    pub(crate) exceptions: Exceptions,
    /// The maximum size of an inspected body, without its files.
    pub(crate) bytes_max: usize,
    /// The additional size that the files of a multipart body may have.
    pub(crate) file_bytes_max: usize,
    /// True if a larger body may pass, provided that its beginning is harmless.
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

/// The exceptions of a policy.
#[derive(Debug, Clone)]
pub(crate) struct Exceptions {
    pub all: Arc<[Exception]>,
    /// True if heads may exceed the limits for the number of values.
    pub tolerates_heads: bool,
    /// True if bodies may be ambiguous, or exceed the limits for the number and depth of values.
    pub tolerates_bodies: bool,
}

impl Exceptions {
    pub(crate) fn new(all: Vec<Exception>) -> Self {
        // Whether an exception applies does not depend on the reason.
        let any_reason = Unclear::Malformed("");
        Self {
            tolerates_heads: waf_engine::unclear_head(any_reason, &all).is_none(),
            tolerates_bodies: waf_engine::unclear_body(any_reason, &all).is_none(),
            all: all.into(),
        }
    }
}
