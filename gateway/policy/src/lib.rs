//! The public interface on which policies are written.
//!
//! A [`PolicyType`], such as `rate-limit`, compiles each policy of its type in the config into a
//! [`Policy`], which decides about requests. A node knows the types in its [`Catalog`].
//!
//! ```
//! use std::sync::Arc;
//!
//! use model::Code;
//! use policy::{
//!     BuildContext, BuildResult, Catalog, Exchange, Policy, PolicyType, Reason, Refusal, Stage,
//!     Verdict,
//! };
//!
//! /// Refuses all requests with one method.
//! #[derive(serde::Deserialize, schemars::JsonSchema)]
//! #[serde(deny_unknown_fields)]
//! struct Spec {
//!     /// The method to refuse, such as `TRACE`.
//!     method: String,
//! }
//!
//! #[derive(Debug)]
//! struct DenyMethod {
//!     method: String,
//! }
//!
//! impl PolicyType for DenyMethod {
//!     const NAME: &'static str = "deny-method";
//!     const STAGE: Stage = Stage::Authorize;
//!     type Spec = Spec;
//!
//!     fn build(spec: Spec, _: BuildContext<'_>) -> BuildResult {
//!         Ok(Arc::new(Self { method: spec.method }))
//!     }
//! }
//!
//! impl Policy for DenyMethod {
//!     fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
//!         if exchange.method.as_str() == self.method {
//!             let detail = "This method is not allowed.";
//!             return Err(Refusal::new(Code::Denied, Reason::RuleDenied, detail));
//!         }
//!         Ok(Verdict::Pass)
//!     }
//! }
//!
//! let catalog = Catalog::default().with::<DenyMethod>();
//! assert!(catalog.get("deny-method").is_some());
//! ```
//!
//! `docs/recipes/write-a-policy.md` leads through a complete policy with a secret, a metric, a log
//! field, an admin operation and tests.
//!
//! # Modules
//!
//! A module uses only the modules below it in this table.
//!
//! | module | contents |
//! |---|---|
//! | [`host`] | what only the proxy and tests need to compile and run policies |
//! | `catalog` | [`PolicyType`], the [`Catalog`] of types, and compiling a policy from its config |
//! | [`admin`] | operations that a type adds to the admin API |
//! | [`cluster`] | queries to other nodes, tasks, and changes of the config |
//! | `policy` | [`Policy`], a compiled policy |
//! | `credentials` | [`credential_source`] and [`authenticator`] |
//! | [`addresses`] | fields that take networks and address lists |
//! | [`facts`] | the values for expressions |
//! | `request` | [`Exchange`], [`Hooks`], [`notes`], [`remaining_chain`] and [`outbound`] |
//! | `declaration` | [`Declaration`]: what a policy reads, adds and removes |
//! | `identity` | [`caller`] and [`directory`] |
//! | [`stats`], `state` | counters of a policy; [`StateMap`] |
//! | [`message`], [`support`] | the parts of `gateway-core` that policies may use |

#![warn(clippy::too_many_lines)]

pub mod addresses;
pub mod admin;
mod catalog;
pub mod cluster;
mod credentials;
mod declaration;
pub mod facts;
pub mod host;
mod identity;
pub mod message;
mod policy;
mod request;
mod state;
pub mod stats;
pub mod support;

pub use base::{budget::Permit, clock::Timestamp};
pub use gateway_core::{
    client::{
        filter::{BodyEnd, BodyFilter},
        upload::{BodyTooLarge, Content, Upload},
    },
    declare_reasons,
    message::{
        body::{BodyError, ResponseBody},
        buffered::BufferError,
        changes::Dependence,
        error::{Error, ErrorResponse},
        oauth::ProviderOutage,
        reason::{Phase, Reason},
        refusal::{Form, ProblemType, Refusal},
        retry_after::retry_after,
    },
    observe::{
        access::{LogField, PolicyFields},
        metrics::Registry,
    },
    outside::{HttpClient, RequestOptions},
    support::{
        DIAGNOSTIC, delivery::Delivery, held_resource::HeldResource, memory::Memory,
        violations::Violations,
    },
};

pub use self::{
    catalog::{
        Catalog,
        build_context::{BuildContext, Purpose},
        compiled::CompiledPolicy,
        policy_type::{
            BuildResult, Explain, Isolation, OneOrList, PolicySpec, PolicyType, Shadow, Stage,
            parse_part,
        },
        review::Review,
        route::{PolicyRoute, split_endpoint_path},
        spec::parse_spec,
        start_context::{InstalledPolicies, StartContext},
    },
    credentials::{authenticator, credential_source},
    declaration::{BodyMembers, CountedFailures, Declaration, FieldNames, StoredCounts},
    identity::{caller, directory},
    policy::{Mismatch, Operations, Policy, StreamVerdict},
    request::{
        body::BodyUse,
        cost::CostReport,
        exchange::{CONSUMER_HEADER, Exchange, ReceivedRequest, Verdict},
        hooks::{Hooks, ResponseFacts, ResponseHook, ResponseStatus, StatusHistory},
        notes, outbound, remaining_chain,
    },
    state::StateMap,
};

/// Threads for work that takes too long for a worker.
pub mod helper {
    pub use gateway_core::support::helper::{
        DOCUMENT_BYTES_MAX, Expensive, Waiter, run, run_for, run_turn, try_here,
    };
}
