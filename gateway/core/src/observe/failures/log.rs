//! Writes the failures of the gateway and of its targets to the node's log, so that an operator
//! sees them without an access log.

use std::time::Duration;

use base::log_limit::LogLimit;
use model::Name;

use crate::{
    message::reason::{Fault, Reason},
    observe::{Outcome, record::RequestSummary},
};

/// The shortest time between two lines with the same reason.
const INTERVAL: Duration = Duration::from_secs(10);

/// Each reason has its own limit, so that a flood with one reason hides no other.
static LIMITS: [LogLimit; Reason::COUNT_MAX] =
    [const { LogLimit::new(1, INTERVAL) }; Reason::COUNT_MAX];
/// TCP routes have their own limits, because `gwctl requests` does not list their failures.
static TCP_LIMITS: [LogLimit; Reason::COUNT_MAX] =
    [const { LogLimit::new(1, INTERVAL) }; Reason::COUNT_MAX];

/// Logs a warning if the gateway could not serve the request. The line omits the URL, because a
/// path can contain a credential.
pub fn log_failure(summary: &RequestSummary, outcome: &Outcome) {
    let Some(reason) = logged_reason(outcome) else {
        return;
    };
    if !LIMITS[reason.index()].admit() {
        return;
    }

    let help = reason.help();
    let attempt = summary.last_attempt();
    tracing::warn!(
        status = outcome.status.as_u16(),
        reason = reason.as_str(),
        route = summary.route(),
        policy = summary.get(&summary.policy),
        upstream = summary.get(&summary.upstream),
        target = attempt.map(|attempt| summary.text(&attempt.target)),
        request_id = summary.text(&summary.id),
        meaning = help.meaning.as_str(),
        next = help.next.as_str(),
        "a request has failed; `gwctl requests` lists all failures"
    );
}

/// Logs a warning that a TCP route got no connection. `target` is the last target that was tried.
pub fn log_tcp_failure(
    reason: Reason,
    route: &Name,
    upstream: Option<&Name>,
    target: Option<&str>,
) {
    if !TCP_LIMITS[reason.index()].admit() {
        return;
    }

    let help = reason.help();
    tracing::warn!(
        reason = reason.as_str(),
        tcp_route = route.as_str(),
        upstream = upstream.map(Name::as_str),
        target = target,
        meaning = help.meaning.as_str(),
        next = help.next.as_str(),
        "a TCP route can't connect to a target"
    );
}

/// Returns the reason of a request that the gateway has failed, or `None` for a refusal and for an
/// error response of the target.
fn logged_reason(outcome: &Outcome) -> Option<Reason> {
    let reason = outcome.reason?;
    // A panic has its own line. If the client has left, the status is the target's.
    if reason.is_reported_by_target() || matches!(reason, Reason::Panic | Reason::ClientGone) {
        return None;
    }

    // This 503 is intended.
    if reason == Reason::Maintenance {
        return None;
    }

    // The status alone would miss gRPC calls and aborted responses, which have 200.
    let has_failed = outcome.status.is_server_error() || reason.fault() != Fault::Client;
    has_failed.then_some(reason)
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;

    #[test]
    fn only_failures_of_the_gateway_are_logged() {
        for (status, reason, is_logged) in [
            (502, Some(Reason::ConnectRefused), true),
            (503, Some(Reason::OverBudget), true),
            (504, Some(Reason::ResponseTimeout), true),
            (508, Some(Reason::Loop), true),
            (200, Some(Reason::ResponseIncomplete), true),
            (500, None, false),
            (500, Some(Reason::ClientGone), false),
            (500, Some(Reason::GrpcError), false),
            (500, Some(Reason::Panic), false),
            (503, Some(Reason::Maintenance), false),
            (404, Some(Reason::NoRoute), false),
        ] {
            let outcome = Outcome {
                status: StatusCode::from_u16(status).unwrap(),
                reason,
                ..Outcome::default()
            };
            assert_eq!(logged_reason(&outcome).is_some(), is_logged, "{outcome:?}");
        }
    }
}
