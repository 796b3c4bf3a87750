//! Work that policies defer until after forwarding: response changes, permits of limits, and log
//! fields.

pub(crate) mod queue;

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    sync::Arc,
};

use base::clock::Timestamp;
use gateway_core::{
    message::{
        body::ResponseBody, error::ErrorResponse, forwarded::Overrides, grpc, reason::Reason,
        secrets::AddedSecrets,
    },
    observe::access::PolicyFields,
    support::{
        delivery::Delivery, held_resource::HeldResource, memory::Memory, rate_limits::RateLimits,
    },
};
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use smallvec::SmallVec;

use super::cost::CostReport;

/// Work that policies defer until the response arrives or the exchange ends.
#[derive(Debug, Default)]
pub struct Hooks {
    /// See [`add_header`](Self::add_header).
    headers: SmallVec<(HeaderName, HeaderValue), 2>,
    /// See [`add_personal_header`](Self::add_personal_header).
    personal_headers: Vec<(HeaderName, HeaderValue)>,
    /// In the order in which they were registered.
    responses: Vec<OwnedHook>,
    /// The id of the policy that has run last, or whose hook has. Only the host sets it.
    pub running: usize,
    /// See [`on_target_response`](Self::on_target_response).
    target: Option<Box<TargetHooks>>,
    /// The number of leading `responses` whose limits get no refund: see [`Self::settle_charges`].
    settled: usize,
    /// True once `headers` were added to the response.
    has_added_headers: bool,
    /// Set if the response is shared with other callers, as by a cache. This many leading
    /// `responses` apply only to this caller's copy. The later ones change the shared response.
    per_caller_hooks: Option<usize>,
    /// The fields that policies add to the log line.
    pub log_fields: PolicyFields,
    /// Values that a policy leaves for later policies, by their Rust types. See
    /// [`notes`](crate::notes).
    pub notes: Extensions,
    /// The forwarding headers that policies have set or removed.
    pub overrides: Overrides,
    /// The stored secrets that policies have added to the request. Expressions and mirrors don't
    /// get them, and TRACE is refused.
    pub secrets: AddedSecrets,
    resources: Vec<Box<dyn HeldResource>>,
    cost: Option<CostReport>,
}

/// A registered hook.
#[derive(Debug)]
struct OwnedHook {
    hook: Box<dyn ResponseHook>,
    /// The id of the policy that has registered the hook.
    owner: usize,
}

/// The hooks that see the response before all others.
#[derive(Debug, Default)]
struct TargetHooks {
    responses: Vec<OwnedHook>,
    delivery: Delivery,
}

/// Changes a response on its way to the client.
///
/// Hooks run in reverse order: the policy that saw the request first sees the response last. They
/// also see responses of the gateway itself, such as refusals of later policies.
pub trait ResponseHook: std::fmt::Debug {
    /// Returns how many body bytes [`respond`](Self::respond) needs buffered. A longer body remains
    /// a stream.
    fn reads_body(&self, _response: &Response<ResponseBody>) -> Option<usize> {
        None
    }

    /// True if the hook can't do its work on a part of the body. `partial` has the headers of a
    /// range of bytes, or is `None` if the type of the body is unknown. The proxy then asks the
    /// target for the whole body. If the response is still partial, the client gets 502.
    fn needs_whole_body(&self, _partial: Option<&HeaderMap>) -> bool {
        false
    }

    /// Prepares the change of the response, before [`respond`](Self::respond). Returns a future if
    /// this takes too long for a worker thread.
    fn prepare<'h>(
        &'h mut self,
        _response: &Response<ResponseBody>,
        _facts: &ResponseFacts<'_>,
    ) -> Option<Pin<Box<dyn Future<Output = ()> + 'h>>> {
        None
    }

    /// Refunds a limit's charge for the request. Called if a later limit refuses the request.
    fn refund(&mut self, _rates: &RateLimits) {}

    /// Returns the error that the client gets in place of the response. Called after
    /// [`prepare`](Self::prepare).
    fn failure(&self) -> Option<ErrorResponse> {
        None
    }

    /// Returns the path of the hook's Rust type, which shows the type of its policy in the log.
    fn type_name(&self) -> &'static str {
        std::any::type_name::<Self>()
    }

    /// Changes the response.
    fn respond(self: Box<Self>, response: &mut Response<ResponseBody>, facts: &ResponseFacts<'_>);
}

/// What a response says about the result of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseStatus {
    /// The status, or the one that a gRPC status in the head counts as.
    pub status: StatusCode,
    /// Why the gateway has refused or failed the request.
    pub reason: Option<Reason>,
}

impl ResponseStatus {
    /// Reads the status from the head of a response.
    #[inline]
    pub fn new(response: &Response<ResponseBody>, reason: Option<Reason>) -> Self {
        let status = match response.status() {
            StatusCode::OK => grpc::http_status(response.headers()).unwrap_or(StatusCode::OK),
            status => status,
        };
        Self { status, reason }
    }
}

/// The statuses that a response has had on its way through the hooks.
#[derive(Debug, Default)]
pub struct StatusHistory {
    current: Option<ResponseStatus>,
    replaced: Vec<ResponseStatus>,
}

impl StatusHistory {
    /// Records the status that the next hook sees, and returns [`ResponseFacts::replaced`] for it.
    #[inline]
    pub fn record(&mut self, status: ResponseStatus) -> &[ResponseStatus] {
        if let Some(previous) = self.current.replace(status)
            && previous != status
        {
            self.replaced.push(previous);
        }
        &self.replaced
    }
}

/// Facts that response hooks can use.
pub struct ResponseFacts<'a> {
    /// The code of the problem document that the gateway has made. `None` for other responses.
    pub problem: Option<&'static str>,
    /// Why the gateway has refused or failed the request, as in the access log. It can be more
    /// precise than a client may know.
    pub reason: Option<Reason>,
    /// The statuses that earlier hooks have changed, or have replaced by an error.
    pub replaced: &'a [ResponseStatus],
    /// The id of the request.
    pub id: &'a HeaderValue,
    /// The counters of rate limits.
    pub rates: &'a RateLimits,
    /// True if a policy has answered the request, and not the action of the route. This includes
    /// a response with which a hook has replaced another one.
    pub is_from_policy: bool,
    /// True if the response is the gateway's own 5xx: the action of the route has failed or is a
    /// fixed 5xx, or a policy has refused the request with one. False if a policy has refused the
    /// target's response.
    pub is_failure: bool,
    /// Reads the clock.
    pub now: &'a dyn Fn() -> Timestamp,
    /// The memory budget for response bodies, and for trees that are built from them.
    pub memory: &'a Arc<Memory>,
    /// The number of the worker thread, for state that each worker has for itself.
    pub worker: usize,
    /// A hook sets this if it has replaced the whole response, such as an error of the gateway, by
    /// its own. The new response counts as the answer of a policy, and gets the [added
    /// headers](Hooks::add_header).
    pub has_recovered: Cell<bool>,
    /// The fields that the hook adds to the log line.
    pub log_fields: RefCell<PolicyFields>,
}

impl Hooks {
    /// Adds a header to the response for this caller. It replaces the header of the same name that
    /// the target has sent. A cache does not store it.
    pub fn add_header(&mut self, name: HeaderName, value: HeaderValue) {
        self.headers.push((name, value));
    }

    /// Appends a header that no other client may get, such as a cookie, after all hooks. The
    /// response becomes `private`. The gateway's own cache still stores it, without this header.
    pub fn add_personal_header(&mut self, name: HeaderName, value: HeaderValue) {
        self.personal_headers.push((name, value));
    }

    /// Registers a hook for the response.
    pub fn on_response(&mut self, hook: impl ResponseHook + 'static) {
        self.responses.push(OwnedHook {
            hook: Box::new(hook),
            owner: self.running,
        });
    }

    /// Registers a hook that reads the response as the target has sent it, before other hooks
    /// change or replace it. The target gets `Accept-Encoding: identity` and no `Range` of bytes.
    ///
    /// The hook also runs for responses of policies and of the gateway, and is dropped if the
    /// client leaves. `hook` creates it from the handle that says whether a target has got the
    /// request.
    pub fn on_target_response<H: ResponseHook + 'static>(
        &mut self,
        hook: impl FnOnce(Delivery) -> H,
    ) {
        let target = self.target.get_or_insert_default();
        target.responses.push(OwnedHook {
            hook: Box::new(hook(target.delivery.clone())),
            owner: self.running,
        });
    }

    /// Records that the response is shared with other callers, as changed by the hooks registered
    /// from now on. If this caller's access is revoked, only its own copy is aborted.
    pub fn share_response(&mut self) {
        self.per_caller_hooks = Some(self.responses.len());
    }

    /// Holds a resource until the exchange ends.
    pub fn hold(&mut self, resource: impl HeldResource + 'static) {
        self.resources.push(Box::new(resource));
    }

    /// Returns the handle by which a policy reports the cost of the request. A request has one
    /// cost, so only the first caller gets the handle.
    pub fn claim_cost(&mut self) -> Option<CostReport> {
        if self.cost.is_some() {
            return None;
        }
        self.cost = Some(CostReport::default());
        self.cost.clone()
    }

    /// Returns the handle that a policy has [claimed](Self::claim_cost).
    #[inline]
    pub fn cost(&self) -> Option<&CostReport> {
        self.cost.as_ref()
    }

    /// Returns the number of hooks and headers that can change a response which is not `private`.
    pub(super) fn count(&self) -> usize {
        let target_hooks = self
            .target
            .as_ref()
            .map_or(0, |target| target.responses.len());
        self.responses.len() + self.headers.len() + target_hooks
    }

    /// Makes the charges so far non-refundable, because the request causes work. The proxy calls
    /// this for each policy that reads the body, or waits and is no limit.
    pub fn settle_charges(&mut self) {
        self.settled = self.responses.len();
    }

    /// Refunds the charges of earlier limits that are not settled. Only a limit that refuses the
    /// request calls this. The headers of the earlier limits are dropped, so that the response
    /// describes only the refusing limit.
    pub(crate) fn refund(&mut self, rates: &RateLimits) {
        self.headers.clear();
        self.resources.clear();
        for unsettled in self.responses.iter_mut().skip(self.settled) {
            unsettled.hook.refund(rates);
        }
    }
}
