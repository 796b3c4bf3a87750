//! A failed attempt, with the facts that decide about a retry.

use gateway_core::{
    client::upload::{Progress, RequestBody},
    message::{error::ErrorResponse, reason::Reason},
    support::limits::Limit,
};
use http::Request;

use crate::{
    client::{Client, caller::Caller},
    retry::FailureKind,
};

/// A failed attempt.
pub(crate) struct FailedAttempt {
    pub(crate) error: ErrorResponse,
    /// The request, if it may be sent again. Its body is missing unless `unsent` is true.
    pub(crate) request: Option<Box<Request<RequestBody>>>,
    /// True if nothing of the request was sent, so that the request is complete.
    pub(crate) unsent: bool,
    /// True if the target guarantees that it has not processed the request.
    pub(crate) unprocessed: bool,
    /// The kind of failure.
    pub(crate) kind: FailureKind,
    /// True if the attempt failed on a pooled connection, which the target may have just closed.
    pub(crate) reused: bool,
    /// True if the target processes this request only over HTTP/1.1.
    pub(super) needs_http1: bool,
}

impl FailedAttempt {
    /// A failure after which the request must not be sent again.
    pub(crate) fn final_failure(error: ErrorResponse, kind: FailureKind) -> Self {
        Self {
            error,
            request: None,
            unsent: false,
            unprocessed: false,
            kind,
            reused: false,
            needs_http1: false,
        }
    }

    /// The target's response is invalid and can't be forwarded.
    pub(crate) fn invalid_response() -> Self {
        Self::final_failure(
            ErrorResponse::from_target(Reason::InvalidResponse),
            FailureKind::InvalidResponse,
        )
    }

    /// A failure after the target may have received the request. It can be sent again only if its
    /// body was saved.
    pub(super) fn after_sending(
        reason: Reason,
        kind: FailureKind,
        request: Box<Request<RequestBody>>,
    ) -> Self {
        Self {
            request: Some(request),
            ..Self::final_failure(ErrorResponse::from_target(reason), kind)
        }
    }

    /// No connection was obtained, so nothing of the request was sent.
    pub(super) fn no_connection(reason: Reason, request: Box<Request<RequestBody>>) -> Self {
        Self {
            unsent: true,
            ..Self::after_sending(reason, FailureKind::from_reason(reason), request)
        }
    }

    /// The connection broke before the response.
    pub(super) fn reset(request: Box<Request<RequestBody>>) -> Self {
        Self::after_sending(Reason::TargetClosed, FailureKind::Reset, request)
    }

    /// The connection broke, but the request is still complete and safe to send again.
    pub(super) fn reset_unsent(request: Box<Request<RequestBody>>) -> Self {
        Self {
            unsent: true,
            ..Self::reset(request)
        }
    }

    /// The request body is invalid, too large, or incomplete.
    pub(super) fn invalid_body(
        client: &Client,
        caller: &Caller<'_>,
        upload: Option<&Progress>,
    ) -> Self {
        let exceeded = upload.and_then(Progress::exceeded);
        // The metric counts only the node's limit, not the limits of policies.
        if exceeded.is_some() && exceeded == client.limits.body_bytes_max {
            client.metrics.count_limit(Limit::BodyBytes);
        }

        let is_badly_framed = caller.connection.watch.parse_error().is_some();
        let error = if is_badly_framed && exceeded.is_none() {
            ErrorResponse::bad_request("The framing of the body is invalid")
        } else {
            upload
                .and_then(Progress::error)
                .unwrap_or_else(|| ErrorResponse::bad_request("The body is incomplete"))
        };
        Self::final_failure(error, FailureKind::Client)
    }

    /// Records whether the attempt used a pooled connection, and whether it reached the target.
    pub(super) fn on_connection(self, reused: bool, caller: &Caller<'_>) -> Self {
        if self.unsent || self.unprocessed {
            caller.remove_attempt();
        }
        Self {
            // Only a reset suggests that the target had closed the pooled connection.
            reused: reused && self.kind == FailureKind::Reset,
            ..self
        }
    }
}
