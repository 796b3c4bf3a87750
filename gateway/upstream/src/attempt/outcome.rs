//! Records the outcome of an attempt in the health of its target.
//!
//! Without `slow` or `rate`, a response timeout does not count if the target has served another
//! request of this node in the second half of the wait.

use std::{fmt, rc::Rc, sync::Arc, time::Duration};

use gateway_core::{message::grpc::Call, observe::traffic::RouteLabel};
use http::{HeaderMap, StatusCode};

use crate::{
    client::{Client, Destination},
    compiled::CompiledUpstream,
    endpoint::health,
    retry::FailureKind,
};

/// A gRPC call whose status is still to come, in the trailers. The outcome is recorded on drop. A
/// call that ends without a status counts as a success, like any response that has begun.
pub(crate) struct OpenCall {
    pub(crate) client: Rc<Client>,
    pub(crate) upstream: Arc<CompiledUpstream>,
    /// The id of the target.
    pub(crate) target: u64,
    pub(crate) route: RouteLabel,
    /// The time until the response head.
    pub(crate) latency: Duration,
    pub(crate) call: Call,
    /// The HTTP status that the call counts as so far.
    pub(crate) status: StatusCode,
}

impl OpenCall {
    /// Takes the status from the trailers.
    pub(crate) fn read_status(&mut self, trailers: &HeaderMap) {
        self.status = self.call.http_status(trailers).unwrap_or(self.status);
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let client = &self.client;
        let upstream = &*self.upstream;
        let mut endpoints = upstream.endpoints.all().iter();
        let Some(target) = endpoints.find(|endpoint| endpoint.state.id == self.target) else {
            return;
        };

        let to = Destination {
            client,
            upstream,
            target,
        };
        count_attempt(to, self.route, Some(self.status), self.latency);
        match status_failure(upstream, self.status) {
            Some(reason) => record_failure(to, Some(&reason)),
            None => health::record_success(&target.state, &upstream.spec.health.passive),
        }
    }
}

impl fmt::Debug for OpenCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenCall")
            .field("status", &self.status)
            .finish_non_exhaustive()
    }
}

/// Counts an attempt in the traffic statistics, and for the diagnosis of its target. `status` is
/// `None` if the attempt has not reached the target.
pub(crate) fn count_attempt(
    to: Destination<'_>,
    route: RouteLabel,
    status: Option<StatusCode>,
    latency: Duration,
) {
    let traffic = &to.client.traffic;
    traffic.count_attempt(route, &to.upstream.name, &to.target.label, status, latency);
    to.target.state.outcomes.record_attempt(status);
}

/// Returns a description of the failure if this status counts as one.
pub(crate) fn status_failure(upstream: &CompiledUpstream, status: StatusCode) -> Option<String> {
    upstream
        .failures
        .has_status(status)
        .then(|| format!("the response has status {}", status.as_u16()))
}

/// Counts a failed attempt. It also counts against the target if the upstream's rule says so.
pub(crate) fn count_failure(to: Destination<'_>, kind: FailureKind) {
    let is_counted = kind.is_target_fault() && to.upstream.failures.has_failure(kind);
    record_failure(to, is_counted.then(|| kind.description()));
}

/// Counts an attempt that got no response within `waited`.
pub(crate) fn count_timeout(to: Destination<'_>, waited: Duration) {
    if health::is_timeout_counted(&to.target.state, &to.upstream.spec.health.passive, waited) {
        count_failure(to, FailureKind::Timeout);
    } else {
        record_failure(to, None);
    }
}

/// Counts an attempt that got no connection within `waited`.
pub(crate) fn count_connect_timeout(to: Destination<'_>, waited: Duration) {
    let rule = &to.upstream.spec.health.passive;
    if health::is_connect_timeout_counted(&to.target.state, rule, waited) {
        count_failure(to, FailureKind::Connect);
    } else {
        record_failure(to, None);
    }
}

/// Counts a failed attempt. With a `reason`, it counts against the target, which may eject it.
pub(crate) fn record_failure(to: Destination<'_>, reason: Option<&str>) {
    let Destination {
        client,
        upstream,
        target,
    } = to;
    client.counts.failures.add(1);
    client.stats(upstream).failures.add(1);

    let Some(reason) = reason else { return };
    upstream.suspect_address(target);

    let rule = &upstream.spec.health.passive;
    let may_eject = || health::may_eject(upstream.endpoints.all(), rule);
    let is_ejected = health::record_failure(&target.state, rule, reason, may_eject);
    if is_ejected {
        client.counts.ejections.add(1);
        client.stats(upstream).ejections.add(1);
        tracing::warn!(
            upstream = %upstream.name,
            target = %target.label,
            reason,
            "ejected a target, because its requests failed"
        );
    }
}
