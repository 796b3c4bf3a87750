//! The rest of a request's processing after a policy: later policies, then the route's action.

use std::pin::Pin;

use base::clock::Timestamp;
use gateway_core::message::{
    changes::Dependence, matcher::Head, pattern::Address, provenance::Provenance,
};
use http::{HeaderMap, HeaderName};
use model::Name;

use crate::{Declaration, Exchange, ResponseHook, caller::Caller};

/// Spreads the bits of a version before the next one is mixed in: 2^64 divided by the golden ratio.
const VERSION_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

/// How a policy or a chain changes messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Effect {
    /// A version that changes whenever a config change affects the responses.
    pub version: u64,
    /// What the parts of messages that the gateway computes depend on.
    pub dependence: Dependence,
}

impl Effect {
    /// Combines the effects of two parts.
    pub fn and(self, other: Self) -> Self {
        let mixed = self.version.rotate_left(5).wrapping_mul(VERSION_MULTIPLIER);
        Self {
            version: mixed ^ other.version,
            dependence: self.dependence.max(other.dependence),
        }
    }
}

/// A request from the gateway itself, which enters the chain after a policy.
pub struct BackgroundRequest {
    /// The policy after which the request begins.
    pub after: Name,
    /// The headers of the request.
    pub headers: HeaderMap,
    /// The query, without the `?`.
    pub query: Option<String>,
    /// The caller in whose name the request is sent.
    pub caller: Option<Caller<'static>>,
    /// Sees the response after the hooks of all later policies.
    pub hook: Box<dyn ResponseHook>,
}

/// A caller's usage of one limit of a quota.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuotaStatus {
    /// The name of the limit, as in the header `RateLimit`.
    pub name: String,
    /// The route, if each route has its own count.
    pub route: Option<Name>,
    /// What the limit counts: `requests` or `tokens`.
    pub unit: &'static str,
    /// The count of the current period. It can exceed `limit`, such as after a change of the plan.
    pub used: u64,
    /// The limit for the caller's groups.
    pub limit: u32,
    /// When the current period ends.
    pub ends_at: Timestamp,
}

/// The policies that run after a policy, and the action of the route.
pub trait RemainingChain {
    /// Returns how the chain changes messages after this policy, for this request. The effect
    /// depends on the caller's groups, and on the version that the route chooses if it has a
    /// canary.
    fn effect(&self, after: &Name, exchange: &Exchange<'_>) -> Effect;

    /// Asks to reuse a stored response. Returns `false` if the config no longer sends the chain's
    /// requests to all targets of that response. Otherwise the response of an enclosing composition
    /// counts as coming from these targets too.
    fn try_reuse(&self, _provenance: &Provenance) -> bool {
        true
    }

    /// Calls `visit` for all policies that run for the client's request, also for the earlier ones.
    fn for_each_declaration(&self, _visit: &mut dyn FnMut(&Declaration)) {}

    /// Returns the lowest [`Declaration::body_bytes_max`] of all policies that run for the client's
    /// request, for a caller in these groups.
    fn body_bytes_max(&self, _groups: &[Name]) -> Option<u64> {
        None
    }

    /// Returns the request headers that the config explicitly sets to per-request values. The
    /// response is assumed to depend on them, even if its `Vary` does not list them.
    fn chosen_headers(&self) -> &[HeaderName] {
        &[]
    }

    /// True if this route matches every request for an address, given the host, headers and
    /// connection of `head`.
    fn owns(&self, _address: &Address, _head: &Head<'_>) -> bool {
        false
    }

    /// True if the request is for [an endpoint](crate::PolicyType::HAS_ROUTE_ENDPOINTS) of its
    /// route. The path alone does not show that, because it may be another spelling.
    fn is_for_endpoint(&self) -> bool {
        false
    }

    /// Returns the caller's quotas on all routes of the request's host that have the endpoints of
    /// `policy`, in the order of their names.
    fn quotas(&self, _policy: &Name, _exchange: &Exchange<'_>) -> Vec<QuotaStatus> {
        Vec::new()
    }

    /// True if the client uses connection-based authentication with a target, so that its requests
    /// carry no credential.
    fn has_login(&self) -> bool;

    /// Runs the chain once more with another request, and reads the response to its end. The client
    /// may leave in the meantime.
    fn run(&self, request: BackgroundRequest) -> Pin<Box<dyn Future<Output = ()>>>;
}

/// A chain that changes nothing and runs nothing.
pub(crate) struct EmptyChain;

impl RemainingChain for EmptyChain {
    fn effect(&self, _: &Name, _: &Exchange<'_>) -> Effect {
        Effect::default()
    }

    fn has_login(&self) -> bool {
        false
    }

    fn run(&self, _: BackgroundRequest) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async {})
    }
}
