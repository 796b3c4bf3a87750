//! Policies: their interface, and the catalog of their types in the order in which they run.

#![allow(missing_docs)]
#![warn(clippy::too_many_lines)]

pub mod admin;
pub mod authenticator;
mod build_context;
pub mod caller;
mod catalog;
pub mod cluster;
pub mod credential_source;
pub mod csrf;
pub mod directory;
pub mod exchange;
pub mod facts;
mod grouped;
pub mod hooks;
pub mod known_keys;
pub mod outbound;
mod policy_type;
pub mod refused;
pub mod remaining_chain;
pub mod revocations;
mod route;
pub mod sentence;
mod start_context;
pub mod stats;

use std::sync::Arc;

use gateway_core::message::{pattern::Address, reason::Reason, refusal::Refusal};
use http::HeaderName;
use model::Name;

pub use self::{
    build_context::{BuildContext, Purpose},
    catalog::{Catalog, Registration, parse_spec},
    grouped::{GroupedPolicy, build_override},
    policy_type::{BuildResult, Explain, FieldNames, PolicySpec, PolicyType, RequestUse, Stage, parse_part},
    route::PolicyRoute,
    start_context::{InstalledPolicies, StartContext, StateMap},
};
use crate::{
    authenticator::Authenticator,
    exchange::{Exchange, Verdict},
    remaining_chain::Effect,
    stats::PolicyStats,
};

/// The header with the consumer's name for the target. If a client sends it, the header is removed,
/// also under its aliases.
pub(crate) const CONSUMER_HEADER: &str = "x-consumer";

/// A policy of the config, compiled. It handles one kind of traffic behavior, such as a rate limit.
pub trait Policy: Send + Sync + std::fmt::Debug {
    /// Returns the name of the policy in the config.
    fn name(&self) -> &Name;

    /// Decides about a request before it is forwarded: passes it on, possibly changed, answers it,
    /// or refuses it. To change the response, the policy registers a hook in [`Exchange::hooks`].
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal>;

    /// Returns the request headers that the policy reads. A `cors` policy of the same route permits
    /// web pages to send them, and they are not dropped for an underscore in their name.
    fn reads(&self) -> &[HeaderName] {
        &[]
    }

    /// Returns the request headers that can have credentials, which taps hide. By default, these are all
    /// headers that the policy reads.
    fn credential_headers(&self) -> &[HeaderName] {
        self.reads()
    }

    /// Returns the statistics from [`BuildContext::stats`], if the policy has any.
    fn stats(&self) -> Option<&Arc<PolicyStats>> {
        None
    }

    /// True for a limit that runs before authentication, and not at the position of its type. It must
    /// not need the caller, and no client may use up the limit of others (docs/adr/0083).
    fn is_early_limit(&self) -> bool {
        false
    }

    /// Returns the interface for `any-of` policies, if the policy checks a credential.
    fn authenticator(&self) -> Option<&dyn Authenticator> {
        None
    }

    /// Returns how the policy changes messages, for policies that run before it.
    fn effect(&self) -> Effect {
        Effect::default()
    }

    /// Returns the operations that the policy offers, each with its name and all its addresses.
    fn operations(&self) -> Box<dyn Iterator<Item = (&str, &[Address])> + '_> {
        Box::new(std::iter::empty())
    }

    /// Says how clients can use this policy to bypass the policy `name` of the same route, if they can.
    fn bypasses(&self, _name: &Name, _other: RequestUse) -> Option<String> {
        None
    }

    /// Says why the policy has passed or refused a request, for people who run the gateway. The exchange
    /// has the state from before the decision. `refused` is the reason for a refusal.
    fn explain(&self, _exchange: &Exchange<'_>, _refused: Option<Reason>) -> Option<String> {
        None
    }
}
