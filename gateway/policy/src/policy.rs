//! The interface of a compiled policy.

use std::collections::BTreeMap;

use gateway_core::message::{
    oauth::ProviderOutage, pattern::Address, reason::Reason, refusal::Refusal,
};
use http::Method;
use model::Name;

use crate::{
    Declaration, Exchange, Verdict, authenticator::Authenticator, remaining_chain::QuotaStatus,
};

/// A policy of the config. It handles one kind of traffic behavior, such as a rate limit. The chain
/// counts its decisions, and applies `shadow` to them.
pub trait Policy: Send + Sync + std::fmt::Debug {
    /// Decides about a request before it is forwarded: passes it on, possibly changed, answers it,
    /// or refuses it. To change the response, the policy registers a hook in [`Exchange::hooks`].
    ///
    /// # Errors
    /// The policy refuses the request. The client gets the [`Refusal`] as an error response, and no
    /// later policy runs, unless this policy is in shadow mode.
    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal>;

    /// Declares what the policy reads, adds and removes. The result must always be the same.
    /// By default, all changes of the policy count as personal: see [`Declaration::complete`].
    fn declare(&self) -> Declaration {
        Declaration::default()
    }

    /// Judges an open stream again, after a change of its route's policies or of its consumer. Only
    /// called for the stages that [control access](crate::Stage::controls_access). It must count
    /// nothing, and send no request.
    ///
    /// The exchange has the stream's first request with its time, and the caller with its present
    /// groups. It has no body, and headers only with [`Declaration::judges_streams_by_headers`].
    fn judge_stream(&self, _exchange: &Exchange<'_>) -> StreamVerdict {
        StreamVerdict::Unknown
    }

    /// Returns the interface for `any-of` policies, if the policy checks a credential.
    fn authenticator(&self) -> Option<&dyn Authenticator> {
        None
    }

    /// Returns the operations of a policy that offers a service in another protocol. Only called
    /// for the stage `Transform`.
    fn operations(&self) -> Option<&dyn Operations> {
        None
    }

    /// Says why the policy refuses every request with this method and this
    /// [path](Exchange::path), whatever its query, headers and body are. A plan uses this to name
    /// the recent requests that a change would refuse. Only called for a policy that refers to a
    /// schema.
    fn find_mismatch(&self, _method: &Method, _path: &str) -> Option<Mismatch> {
        None
    }

    /// Returns the caller's usage of this policy's quotas on `route`, and counts nothing. The
    /// caller gets the result, so it must leave out counts that other consumers share.
    fn quotas(&self, _exchange: &Exchange<'_>, _route: &Name) -> Vec<QuotaStatus> {
        Vec::new()
    }

    /// Returns the outage of the identity provider that the policy needs, for `gwctl doctor`. It is
    /// called every few seconds, and must not block.
    fn provider_outage(&self) -> Option<ProviderOutage> {
        None
    }

    /// Explains to operators why the policy passed or refused a request. The exchange has the state
    /// from before the decision. `refused` is the reason for a refusal.
    fn explain(&self, _exchange: &Exchange<'_>, _refused: Option<Reason>) -> Option<String> {
        None
    }
}

/// The result of [`Policy::find_mismatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mismatch {
    /// The schema has no operation with this method and this path.
    UnknownOperation,
    /// The operation does not allow the value of a path parameter.
    PathParameter,
}

/// The result of [`Policy::judge_stream`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamVerdict {
    /// The policy accepts the stream.
    Accepted,
    /// The stream must end.
    Refused,
    /// The policy can't tell. It then accepts a caller that it has identified itself. Any other
    /// stream ends if the policy is new to it, and [requires a
    /// caller](Declaration::requires_caller).
    Unknown,
}

impl StreamVerdict {
    /// Returns the verdict of a policy that can tell.
    pub fn accepted_if(is_accepted: bool) -> Self {
        if is_accepted {
            Self::Accepted
        } else {
            Self::Refused
        }
    }
}

/// The operations that a policy offers. `apply` warns if clients can reach one without the policies
/// that protect it elsewhere.
pub trait Operations {
    /// Returns the name of each operation with all its addresses.
    fn addresses(&self) -> &BTreeMap<String, Vec<Address>>;

    /// Describes how clients can use this policy to bypass the policy `name` on the same route, if
    /// they can. `document` is the config of that policy, as JSON.
    fn describe_bypass(&self, name: &Name, other: &Declaration, document: &str) -> Option<String>;
}
