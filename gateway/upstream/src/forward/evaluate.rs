//! Makes one attempt of a request, and evaluates it: its status, its effect on the target's health
//! and load, and whether the request may be retried.

use std::time::{Duration, Instant};

use gateway_core::{client::upload::RequestBody, message::reason::Reason, support::timer};
use http::{Request, StatusCode};
use http_body::Body;

use super::{Forwarding, NextTarget, repeat::Repeat};
use crate::{
    attempt::{
        AttemptResult, FailedAttempt, attempt, first_message,
        outcome::{self, OpenCall},
        response::TargetResponse,
    },
    balance::Load,
    client::caller::Caller,
    connection::raw_body::RawBody,
    endpoint::{Endpoint, health},
    retry::FailureKind,
};

/// How long the head of a response to a gRPC client waits for the first message. A stream may have
/// no message for a long time, and its client may need the head.
const FIRST_MESSAGE_WAIT: Duration = Duration::from_millis(500);
/// The shorter wait while the client is still sending, because it may be waiting for the head.
const FIRST_MESSAGE_WAIT_IN_UPLOAD: Duration = Duration::from_millis(50);

/// Counts an attempt on drop. If the client leaves first, the attempt counts as 408, like the
/// request. Otherwise a target that hangs would look perfect.
struct CountedAttempt<'f, 'a> {
    forwarding: &'f Forwarding<'a>,
    target: &'f Endpoint,
    sent_at: Instant,
    /// `None` if the attempt has failed without a response.
    status: Option<StatusCode>,
    /// False if the drop must not count the attempt.
    is_counted: bool,
}

impl CountedAttempt<'_, '_> {
    /// Returns the time since the request was sent, without the time of a slow upload.
    fn measure_latency(&self) -> Duration {
        let total = timer::refresh().saturating_duration_since(self.sent_at);
        self.forwarding
            .upload
            .as_ref()
            .map_or(total, |upload| upload.exclude_upload_time(total))
    }
}

impl Drop for CountedAttempt<'_, '_> {
    fn drop(&mut self) {
        let Forwarding {
            client,
            upstream,
            caller,
            ..
        } = self.forwarding;
        if self.is_counted {
            let target = &self.target.label;
            let latency = self.measure_latency();
            client.traffic.count_attempt(
                caller.route,
                &upstream.name,
                target,
                self.status,
                latency,
            );
        }
    }
}

impl<'a> Forwarding<'a> {
    /// Makes one attempt at this target, and records its success or failure in the target's health
    /// and load.
    pub(super) async fn attempt(
        &self,
        caller: &Caller<'_>,
        next: NextTarget<'a>,
        mut request: Box<Request<RequestBody>>,
    ) -> AttemptResult {
        let target = next.endpoint;
        let upstream = self.upstream;
        if let Some(headers) = &upstream.headers {
            headers.add_to(request.headers_mut(), &target.authority);
        }
        self.stats.attempts.add(1);

        let mut load = Load::begin(&upstream.spec.balance, target);
        // The exact clock is read only if slow responses count as failures.
        let started_at = (!upstream.spec.health.passive.slow.is_zero()).then(Instant::now);
        let mut counted = CountedAttempt {
            forwarding: self,
            target,
            sent_at: timer::last(),
            status: Some(StatusCode::REQUEST_TIMEOUT),
            // A hedged request abandons its slower attempts on purpose.
            is_counted: upstream.spec.hedge.is_none(),
        };

        let mut attempted = attempt(
            self.destination(target),
            caller,
            self.timeouts,
            &self.failover,
            request,
            next.fresh,
        )
        .await;
        let time_to_head = started_at.map(|started_at| started_at.elapsed());
        if self.call.is_some() {
            attempted = Box::pin(self.read_call_status(attempted)).await;
        }

        // The attempt was not abandoned, so it counts with its real status.
        counted.status = attempted.as_ref().ok().map(|answer| answer.status);
        counted.is_counted = true;
        match attempted {
            Ok(mut answer) => {
                match self.failure_reason(answer.status, time_to_head) {
                    Some(reason) => {
                        load.record_failure();
                        outcome::record_failure(self.destination(target), Some(&reason));
                    }
                    None => {
                        load.record_response();
                        self.record_success(counted, &mut answer);
                    }
                }

                // A response that still carries the request tells the caller that it may retry.
                if !self.is_retryable(answer.status) {
                    answer.request = None;
                }
                answer.open_request.load = load;
                answer.open_request.fingerprint = target.fingerprint;
                answer.target = target.state.id;
                Ok(answer)
            }
            Err(mut failed) => {
                self.restore_unprocessed(&mut failed);
                // A target may close an idle connection at any time.
                let was_stale_connection = failed.reused && self.can_resend(&failed);
                if failed.kind.is_target_fault() && !was_stale_connection {
                    load.record_failure();
                    let to = self.destination(target);
                    let is_timeout = matches!(
                        failed.error.reason,
                        Reason::ConnectTimeout | Reason::RequestTimeout
                    );
                    match failed.kind {
                        FailureKind::Connect if is_timeout => {
                            outcome::count_connect_timeout(to, counted.sent_at.elapsed());
                        }
                        FailureKind::Timeout => {
                            outcome::count_timeout(to, counted.measure_latency())
                        }
                        kind => outcome::count_failure(to, kind),
                    }
                }
                Err(failed)
            }
        }
    }

    /// True if the request may be sent again after a response with this status.
    fn is_retryable(&self, status: StatusCode) -> bool {
        self.upstream.retry.allows_status(status) && self.repeat.allows(status)
    }

    /// Makes a gRPC call count as unsent if the target has not processed it. Any such request may
    /// be sent again (RFC 9113, section 8.7).
    fn restore_unprocessed(&self, failed: &mut FailedAttempt) {
        if failed.unprocessed && !failed.unsent && self.repeat == Repeat::IfUnavailable {
            failed.request = self.take_request(failed);
            failed.unsent = failed.request.is_some();
        }
    }

    /// Gives the response to a gRPC call the HTTP status that its `grpc-status` counts as.
    async fn read_call_status(&self, attempted: AttemptResult) -> AttemptResult {
        let mut answer = attempted?;
        let Some(call) = &self.call else {
            return Ok(answer);
        };
        if answer.status != StatusCode::OK {
            return Ok(answer);
        }
        if let Some(status) = call.http_status(answer.response.headers()) {
            answer.status = status;
            return Ok(answer);
        }
        // Waiting for the first message is only useful if an error in the trailers could be
        // retried.
        if self.repeat == Repeat::Never || !matches!(answer.response.body(), RawBody::Http2(_)) {
            return Ok(answer);
        }

        let wait = if !self.is_grpc_client {
            // Other clients get no head before the first message anyway.
            self.timeouts.response(&self.upstream.spec.timeout)
        } else if self.is_fully_sent() {
            FIRST_MESSAGE_WAIT
        } else {
            FIRST_MESSAGE_WAIT_IN_UPLOAD
        };
        first_message::wait_for(answer, call, &self.client.deadlines, wait).await
    }

    /// Records a success, unless the trailers of a gRPC response may still report a failure.
    fn record_success(&self, mut counted: CountedAttempt<'_, '_>, answer: &mut TargetResponse) {
        let target = counted.target;
        match &self.call {
            Some(call) if !answer.response.body().is_end_stream() => {
                // `OpenCall` counts the attempt instead, once its status is known.
                counted.is_counted = false;
                answer.open_request.open_call = Some(Box::new(OpenCall {
                    client: self.client.clone(),
                    upstream: self.upstream.clone(),
                    target: target.state.id,
                    route: self.caller.route,
                    latency: counted.measure_latency(),
                    call: call.clone(),
                    status: answer.status,
                }));
            }
            _ => health::record_success(&target.state, &self.upstream.spec.health.passive),
        }
    }

    /// Returns a description of the failure if a response counts as one, by its status or because
    /// it was slow. `time_to_head` is `None` if slow responses don't count as failures.
    fn failure_reason(&self, status: StatusCode, time_to_head: Option<Duration>) -> Option<String> {
        if let Some(reason) = outcome::status_failure(self.upstream, status) {
            return Some(reason);
        }

        let elapsed = time_to_head?;
        // With an upload, the time also depends on the client.
        let is_slow = self.upload.is_none() && elapsed > self.upstream.spec.health.passive.slow;
        is_slow.then(|| format!("the response took {} ms", elapsed.as_millis()))
    }
}
