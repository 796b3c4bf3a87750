//! The last phase: the response hooks of the policies run, and the response is counted.
//!
//! [`handle`](super::handle) calls [`Flow::run_hooks`] and then [`Flow::finish`]. The server sends
//! the resulting [`ClientBody`].

use std::pin::pin;

use gateway_core::{
    message::{
        body::ResponseBody,
        error::{ErrorResponse, X_REQUEST_ID},
        grpc, headers,
        reason::Reason,
        refusal::Refusal,
        websocket,
    },
    observe::traffic::Verdict,
};
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Body;
use model::Code;
use policy::{ResponseFacts, ResponseStatus, StatusHistory};

use super::{
    Flow, Rejection, ResponseForm,
    client_body::ClientBody,
    outer_caches::{self, RoutingHeaders},
};

/// The error that a response reports. Empty unless the gateway has refused or failed the request.
#[derive(Default)]
struct ReportedError {
    reason: Option<Reason>,
    /// The code of the problem document.
    problem: Option<&'static str>,
}

impl From<&ErrorResponse> for ReportedError {
    fn from(error: &ErrorResponse) -> Self {
        Self {
            reason: Some(error.reason),
            problem: error.problem(),
        }
    }
}

impl Flow<'_> {
    /// Runs the policies' response hooks on an outcome, and returns the resulting response.
    pub(super) async fn run_hooks(
        &mut self,
        outcome: Result<Response<ResponseBody>, Rejection>,
        form: &ResponseForm,
    ) -> Response<ResponseBody> {
        if let Err(Rejection::Refusal(refusal)) = &outcome
            && refusal.code == Code::Unavailable
            && self.services.settings.freshness.is_removed()
        {
            // A removal is final, and a new connection can reach a member.
            self.connection.finish();
        }

        if let Err(Rejection::Error(error)) = &outcome {
            self.record_broken_rule(error);
        }

        let mut is_failure = self.is_own_server_error(&outcome);
        let is_refused = outcome
            .as_ref()
            .is_err_and(|rejection| !rejection.is_failure());
        let (mut response, mut reported) = self.outcome_to_response(outcome, form);
        if reported.reason.is_some() {
            self.ending.record.summary.verdict = if is_refused {
                Verdict::Refused
            } else {
                Verdict::Failed
            };
        } else if self.is_from_policy
            && let Some(denial) = self.ending.denial
        {
            reported.reason = Some(denial);
            self.ending.replace_verdict(response.status(), denial);
            self.blame_running_policy();
        }

        self.ending.resources = self.hooks.take_resources();
        let mut statuses = StatusHistory::default();
        while let Some(hook) = self.hooks.next(&mut response) {
            let facts = ResponseFacts {
                reason: reported.reason,
                replaced: statuses.record(ResponseStatus::new(&response, reported.reason)),
                is_from_policy: self.is_from_policy,
                is_failure,
                ..self.services.facts(self.id, reported.problem)
            };
            let hook_name = hook.type_name();
            // These decide how much memory the hook gets to buffer the body.
            let client = (self.client, self.caller.is_some());
            let caught = {
                let services = self.services;
                let changing = pin!(services.change_response(hook, &mut response, &facts, client));
                panics::catch_future(changing).await
            };
            let changed = caught.unwrap_or_else(|panic| {
                Err(self.ending.fail(panic.label("hook", hook_name), self.id))
            });

            if let Err(error) = changed {
                // The error replaces the response, and the remaining hooks see the error.
                self.record_hook_error(&error);
                (response, reported) = self.outcome_to_response(Err(error.into()), form);
                self.hooks.add_headers_again(&mut response);
            } else if facts.has_recovered.get() {
                // The hook has replaced an error, for example by a stale response from a cache.
                (response, reported) = self.outcome_to_response(Ok(response), form);
                self.hooks.add_headers_again(&mut response);
                self.is_from_policy = true;
                is_failure = false;
                self.ending.record.summary.verdict = Verdict::Admitted;
            }

            self.hooks
                .log_fields
                .take_from(&mut facts.log_fields.borrow_mut());
        }

        if let Some(matched) = self.matched {
            outer_caches::describe(
                self.compiled,
                matched,
                self.hooks.notes.get(),
                &mut response,
            );
        }
        if let Some(routing) = self.hooks.notes.get::<RoutingHeaders>() {
            routing.add_to_vary(response.headers_mut());
        }
        // This comes after the hooks, so that they see the same handshake for all versions of HTTP.
        if form.is_websocket && response.status() == StatusCode::SWITCHING_PROTOCOLS {
            websocket::to_http2(&mut response);
        }
        self.ending.reason = reported.reason;
        response
    }

    /// True if the outcome is a 5xx that no target has sent: a failure of the action, a fixed
    /// response, or a policy's refusal of the request. A gRPC status can stand for the 5xx.
    fn is_own_server_error(&self, outcome: &Result<Response<ResponseBody>, Rejection>) -> bool {
        let verdict = self.ending.record.summary.verdict;
        match outcome {
            Ok(response) if self.is_from_policy => {
                self.ending.denial.is_some()
                    && grpc::is_server_error(response.status(), response.headers())
            }
            // The status of a fixed response is 200 by now if the client uses gRPC.
            Ok(_) => verdict == Verdict::Failed,
            Err(Rejection::Refusal(refusal)) if verdict == Verdict::Refused => {
                let status = refusal.form.as_ref().and_then(|form| form.status);
                status.map_or(refusal.code.http_status(), |status| status.as_u16()) >= 500
            }
            Err(rejection) => rejection.is_failure(),
        }
    }

    /// Records which rule an invalid request breaks. Every other reason stands for a single rule.
    #[cold]
    fn record_broken_rule(&mut self, error: &ErrorResponse) {
        // The error of a body filter may quote the body, which a record must not contain.
        let upload = self.ending.upload.as_deref();
        let is_from_body = upload.is_some_and(|upload| upload.error().is_some());
        if error.reason == Reason::Invalid && !is_from_body {
            self.ending.record.summary.set_cause(error.text());
        }
    }

    fn record_hook_error(&mut self, error: &ErrorResponse) {
        self.ending.replace_verdict(error.status, error.reason);
        if !error.reason.is_reported_by_target() {
            self.blame_running_policy();
        }
    }

    /// Finishes the response. The exchange ends with its body.
    pub(super) fn finish(
        mut self,
        mut response: Response<ResponseBody>,
        form: &ResponseForm,
    ) -> Response<ClientBody> {
        self.ending
            .record
            .record_response_head(response.headers(), &mut self.hooks.log_fields);
        // An error may carry the target's own request id, which the client is likely to report.
        if response.status().as_u16() >= 400
            && let Some(id) = response.headers().get(X_REQUEST_ID)
        {
            self.ending.record.summary.add_id(id);
        }

        if form.is_http2_head && !response.body().is_end_stream() {
            // Clients treat a body in the response to HEAD as a protocol error.
            if let Some(length) = response.body().full_length() {
                response
                    .headers_mut()
                    .insert(header::CONTENT_LENGTH, HeaderValue::from(length));
            }
            *response.body_mut() = ResponseBody::empty();
        }
        // A shared response is watched only after the hooks, so that one caller's loss of access
        // does not end it for the others. A cache also streams its large responses.
        if self.hooks.is_response_shared() || (self.is_from_policy && !response.body().is_full()) {
            self.watch_access(response.body_mut());
        }

        let Self {
            mut ending,
            upload,
            mut counted,
            tunnel,
            call,
            ..
        } = self;
        ending.call = call;
        if ending.call.is_some() {
            // A trailers-only gRPC response has its status in the headers.
            ending.read_grpc_status(response.headers());
        }

        // Only HTTP/1 needs to discard the rest of the request body. In HTTP/2, the client is asked
        // to stop sending when the stream ends (RFC 9113, section 8.1).
        if let Some(upload) = upload.filter(|_| ending.stream.is_none()) {
            upload.discard(response.headers_mut());
        }

        ending.status = response.status();
        counted.status = ending.call.is_none().then_some(ending.status);
        response.map(|body| ClientBody::new(body, tunnel, ending))
    }

    /// Converts an outcome to a response, and also returns the error that the response reports.
    fn outcome_to_response(
        &self,
        outcome: Result<Response<ResponseBody>, Rejection>,
        form: &ResponseForm,
    ) -> (Response<ResponseBody>, ReportedError) {
        let (error, headers) = match outcome {
            // The client would mistake a 2xx response for an established tunnel.
            Ok(response) if form.is_websocket && response.status().is_success() => {
                let error = ErrorResponse::from_target(Reason::InvalidResponse);
                return (error.response(self.id), ReportedError::from(&error));
            }
            Ok(response) => return (response, ReportedError::default()),
            Err(Rejection::Error(error)) => (error, Vec::new()),
            Err(Rejection::Refusal(Refusal {
                code,
                reason,
                detail,
                headers,
                form,
            })) => (ErrorResponse::refusal(code, reason, detail, form), headers),
        };
        let mut response = match &self.call {
            Some(call) => call.refusal(&error, self.id),
            None => error.response(self.id),
        };

        // A refusal may have several challenges in `WWW-Authenticate`.
        headers::replace(response.headers_mut(), headers);
        (response, ReportedError::from(&error))
    }
}
