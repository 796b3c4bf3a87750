//! One attempt: sends a request to one target and waits for the head of the response.

mod extended_connect;
pub(crate) mod first_message;
pub(crate) mod outcome;
pub mod response;
mod silence;
pub(crate) mod timeouts;

use std::{
    rc::Rc,
    task::{Poll, ready},
};

use base::budget::Permit;
use gateway_core::{
    client::{
        connection_auth,
        replay::Replay,
        upload::{Progress, RequestBody},
    },
    message::{error::ErrorResponse, h1::response::Head, headers, reason::Reason, websocket},
    support::limits::{Limit, Limits},
};
use http::{Request, Response, StatusCode};
use http_body::Body;

use self::{
    extended_connect::open_websocket,
    response::{OpenRequest, TargetResponse},
    silence::Waited,
    timeouts::{AttemptLimits, Timeouts, next_check, remaining_time, timeout_reason},
};
use crate::{
    client::{
        Client, Destination,
        caller::Caller,
        connect::{self, ConnectError},
        obtain,
    },
    connection::{
        http1::{Exchange, ExchangeError, ResponseBytes},
        http2::{self, NotProcessed},
        http2_pool::StreamSlot,
        http2_stream::SentRequest,
        pool::{Pool, TargetConnection},
        raw_body::RawBody,
        transport::Protocols,
    },
    retry::{self, FailureKind, SavedBody},
};

/// How many bytes of a request body are saved in case an HTTP/2 target refuses the request without
/// processing it. `retry.body_bytes_max` can raise this.
pub(crate) const SAVED_BYTES_MAX: usize = 64 * 1024;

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
    pub(crate) why: FailureKind,
    /// True if the attempt failed on a pooled connection, which the target may have just closed.
    pub(crate) reused: bool,
    /// True if the target processes this request only over HTTP/1.1.
    needs_http1: bool,
}

impl FailedAttempt {
    /// A failure after which the request must not be sent again.
    pub(crate) fn final_failure(error: ErrorResponse, why: FailureKind) -> Self {
        Self {
            error,
            request: None,
            unsent: false,
            unprocessed: false,
            why,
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

    /// A failure after which the request may be sent again, if `unsent` is true or its body was
    /// saved.
    pub(crate) fn resendable(
        reason: Reason,
        why: FailureKind,
        request: Box<Request<RequestBody>>,
        unsent: bool,
    ) -> Self {
        let failed = Self::final_failure(ErrorResponse::from_target(reason), why);
        Self {
            request: Some(request),
            unsent,
            ..failed
        }
    }

    /// The connection broke before the response.
    fn reset(request: Box<Request<RequestBody>>, unsent: bool) -> Self {
        Self::resendable(Reason::TargetClosed, FailureKind::Reset, request, unsent)
    }

    /// Records whether the attempt used a pooled connection, and whether the target has got it.
    fn on_connection(self, reused: bool, caller: &Caller<'_>) -> Self {
        if self.unsent || self.unprocessed {
            caller.remove_attempt();
        }
        Self {
            reused: reused && self.why == FailureKind::Reset,
            ..self
        }
    }
}

/// Sends the request to this target. With `fresh`, it never uses an idle connection.
pub(crate) async fn attempt(
    to: Destination<'_>,
    caller: &Caller<'_>,
    times: Timeouts,
    request: Box<Request<RequestBody>>,
    fresh: bool,
) -> Result<Box<TargetResponse>, FailedAttempt> {
    let Destination {
        client,
        upstream,
        target,
    } = to;
    let limits = times.start_attempt(&upstream.spec.timeout);
    let pool = to.pool();
    let login = caller.login(target.state.id, request.headers());
    let has_login = login.is_some();
    let reservation = upstream
        .transport
        .reservation(request.headers(), caller.connection, login);

    // An upgrade only matters for the choice of HTTP/2.
    let is_upgrade = upstream.transport.protocols != Protocols::Http1
        && request.headers().contains_key(http::header::UPGRADE);
    let accept = if is_upgrade && upstream.transport.protocols == Protocols::Http2 {
        // WebSocket is the only upgrade that works over HTTP/2.
        let accept = websocket::accept_for_request(&request);
        Some(accept.map_err(|error| FailedAttempt::final_failure(error, FailureKind::Client))?)
    } else {
        None
    };
    let descriptor = reserve_descriptor(to, caller)?;

    // The total timeout may expire before this attempt's timeout.
    let queue_ends_at = limits.ends_at.into_iter().chain(times.ends_at).min();
    // Servers support connection-based authentication (NTLM, Negotiate) only over HTTP/1.1.
    let obtained = match (upstream.transport.protocols, is_upgrade || has_login) {
        (Protocols::Http1, _) | (Protocols::Both, true) => {
            let idle = if fresh {
                None
            } else {
                pool.take(reservation.as_deref())
            };
            match idle {
                Some(connection) => Some(Ok((TargetConnection::Http1(connection), true))),
                None => {
                    let obtaining = obtain::http1(to, &pool, reservation, fresh, queue_ends_at);
                    client
                        .deadlines
                        .until(limits.ends_at, Box::pin(obtaining))
                        .await
                }
            }
        }
        (Protocols::Http2, _) | (Protocols::Both, false) => {
            let obtaining = obtain::http2(to, &pool, reservation, fresh, queue_ends_at);
            client
                .deadlines
                .until(limits.ends_at, Box::pin(obtaining))
                .await
        }
    };
    match obtained {
        None => Err(FailedAttempt::resendable(
            Reason::RequestTimeout,
            FailureKind::Connect,
            request,
            true,
        )),
        Some(Err(reason)) => Err(FailedAttempt::resendable(
            reason,
            FailureKind::from_reason(reason),
            request,
            true,
        )),
        Some(Ok((TargetConnection::Http1(connection), reused))) => {
            caller.add_attempt();
            let exchange = Exchange::new(
                connection,
                request,
                &target.authority,
                client.has_title_case,
            );
            let sending = send_on_http1(to, caller, limits, exchange, pool);
            let mut answer = sending
                .await
                .map_err(|failed| failed.on_connection(reused, caller))?;
            answer.open_request.descriptor = descriptor;
            Ok(answer)
        }
        Some(Ok((TargetConnection::Http2(slot), reused))) => {
            drop(descriptor);
            caller.add_attempt();
            let sent = match accept {
                None => Box::pin(send_on_http2(to, caller, limits, slot, request)).await,
                Some(accept) => {
                    Box::pin(open_websocket(to, caller, limits, slot, request, accept)).await
                }
            };
            let mut failed = match sent {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed.on_connection(reused, caller),
            };
            if failed.needs_http1
                && failed.unsent
                && upstream.transport.protocols == Protocols::Both
                && caller.can_log_in()
                && let Some(request) = failed.request.take()
            {
                // IIS responds like this when it wants connection-based authentication.
                caller.begin_login(target.state.id);
                return Box::pin(attempt(to, caller, times, request, fresh)).await;
            }
            Err(failed)
        }
    }
}

/// Charges an HTTP/1.1 connection to the client's network, if the attempt may need one. That comes
/// before the connection is opened, because many streams may open one at the same time.
fn reserve_descriptor(
    to: Destination<'_>,
    caller: &Caller<'_>,
) -> Result<Option<Permit>, FailedAttempt> {
    if !caller.connection.is_multiplexing() || to.upstream.transport.protocols == Protocols::Http2 {
        return Ok(None);
    }
    let reserved = caller.account(to.client).reserve_descriptor();
    reserved
        .map_err(|_| FailedAttempt::final_failure(ErrorResponse::OVER_BUDGET, FailureKind::Client))
}

/// Sends the request on an HTTP/1.1 connection.
async fn send_on_http1(
    to: Destination<'_>,
    caller: &Caller<'_>,
    limits: AttemptLimits,
    mut exchange: Box<Exchange>,
    pool: Rc<Pool>,
) -> Result<Box<TargetResponse>, FailedAttempt> {
    let Destination {
        client,
        upstream,
        target,
    } = to;
    let upload = exchange.request().body().progress();
    let AttemptLimits {
        response: limit,
        ends_at,
    } = limits;
    let bytes_max = client.limits.head_bytes_max;
    let mut wait = limit;
    let received = loop {
        // Interim responses do not extend the time limit.
        let mut reading_head = std::future::poll_fn(|cx| {
            loop {
                match ready!(exchange.poll_head(bytes_max, cx)) {
                    Ok(head) if head.is_interim() => caller.forward_interim(client, head.parts),
                    received => return Poll::Ready(received),
                }
            }
        });
        let check_at = next_check(wait, ends_at);
        let silent_at = Some(upstream.silent_at(check_at));
        if let Some(received) = client.deadlines.until(silent_at, &mut reading_head).await {
            break received;
        }

        let remaining = match Box::pin(silence::wait(to, check_at, reading_head)).await {
            Waited::Response(received) => break received,
            Waited::Deadline => remaining_time(limit, ends_at, upload.as_deref(), |_| {
                exchange.blocked_since()
            }),
            Waited::Gone => Err(FailureKind::Timeout),
        };
        match remaining {
            Ok(left) => wait = left,
            Err(why) => {
                let (request, unsent) = exchange.into_request();
                return Err(FailedAttempt::resendable(
                    timeout_reason(ends_at),
                    why,
                    request,
                    unsent,
                ));
            }
        }
    };
    match received {
        Ok(Head { parts, .. })
            if parts.status == StatusCode::SWITCHING_PROTOCOLS
                && !exchange
                    .request()
                    .headers()
                    .contains_key(http::header::UPGRADE) =>
        {
            Err(FailedAttempt::invalid_response())
        }
        Ok(Head {
            parts,
            decoder,
            keep_alive,
        }) => {
            exchange.read_keep_alive(&parts.headers);
            if connection_auth::is_requested(&parts.headers) {
                exchange.reserve_for(caller.begin_login(target.state.id));
            }

            let status = parts.status;
            let request = upstream
                .retry
                .may_allow(status, &parts.headers)
                .then(|| exchange.take_head());
            let body = ResponseBytes::new(exchange, decoder, keep_alive, pool);
            let response = Response::from_parts(parts, RawBody::Http1(body));

            // The progress refers to the client's connection, which a tunnel must own alone.
            let upload = upload.filter(|_| status != StatusCode::SWITCHING_PROTOCOLS);
            let open_request = OpenRequest {
                upload,
                ..OpenRequest::default()
            };
            Ok(Box::new(TargetResponse {
                response,
                status,
                open_request,
                target: 0,
                request,
            }))
        }
        Err(ExchangeError::RequestBody(_)) => Err(body_failure(client, caller, upload.as_deref())),
        Err(error) => {
            tracing::debug!(
                upstream = %upstream.name,
                target = %target.label,
                %error,
                "an attempt at a target failed"
            );
            let (reason, why) = classify(to, &pool, error);
            let (request, unsent) = exchange.into_request();
            Err(FailedAttempt::resendable(reason, why, request, unsent))
        }
    }
}

/// Returns why an HTTP/1.1 exchange has failed. Reports a target that speaks another protocol.
fn classify(to: Destination<'_>, pool: &Pool, error: ExchangeError) -> (Reason, FailureKind) {
    let ExchangeError::InvalidResponse(error) = error else {
        return (Reason::TargetClosed, FailureKind::Reset);
    };
    let error =
        ConnectError::from_response(error).inspect(|error| connect::report(to, pool, error));
    (
        error.map_or(Reason::InvalidResponse, |error| error.reason()),
        FailureKind::InvalidResponse,
    )
}

/// Sends the request on a stream of an HTTP/2 connection.
async fn send_on_http2(
    to: Destination<'_>,
    caller: &Caller<'_>,
    limits: AttemptLimits,
    slot: StreamSlot,
    mut request: Box<Request<RequestBody>>,
) -> Result<Box<TargetResponse>, FailedAttempt> {
    let Destination {
        client,
        upstream,
        target,
    } = to;
    let AttemptLimits {
        response: limit,
        ends_at,
    } = limits;
    let upload = request.body().progress();
    let head = http2::to_http2(
        &request,
        &target.authority,
        upstream.transport.tls.is_some(),
    );
    let is_empty = request.body().is_end_stream();
    let Ok((mut sent, sender)) =
        SentRequest::send_head(slot.connection(), head, is_empty, caller.account(client))
    else {
        return Err(FailedAttempt::reset(request, true));
    };

    let saved_body = save_body(to, &mut request);
    // A retry may need the head.
    let body = std::mem::replace(request.body_mut(), RequestBody::Empty);
    let head = request;
    for upload in upload.iter() {
        upload.offer();
    }
    if let Some(sender) = sender {
        sent.begin_upload(sender, body).await;
    }

    let mut sending = std::pin::pin!(sent.response());
    let mut wait = limit;
    let sent = loop {
        let check_at = next_check(wait, ends_at);
        if let Some(sent) = client
            .deadlines
            .until(Some(upstream.silent_at(check_at)), sending.as_mut())
            .await
        {
            break sent;
        }

        let remaining = match Box::pin(silence::wait(to, check_at, sending.as_mut())).await {
            Waited::Response(sent) => break sent,
            Waited::Deadline => {
                remaining_time(limit, ends_at, upload.as_deref(), Progress::unread_since)
            }
            Waited::Gone => Err(FailureKind::Timeout),
        };
        match remaining {
            Ok(left) => wait = left,
            Err(why) => {
                slot.timed_out();
                return Err(FailedAttempt::resendable(
                    timeout_reason(ends_at),
                    why,
                    head,
                    false,
                ));
            }
        }
    };
    let error = match sent {
        Ok(response) => {
            let mut answer = response_on_stream(slot, response.map(RawBody::Http2), head)?;
            answer.open_request.upload = upload;
            return Ok(answer);
        }
        Err(error) => error,
    };
    let not_processed = http2::not_processed(&error);
    let unsent = not_processed
        .and(saved_body)
        .and_then(|saved_body| saved_body.restore(retry::without_body(&head)));
    let is_own_reset = error.is_reset() && !error.is_remote() && !error.is_library();
    let is_client_fault = is_own_reset || upload.as_ref().is_some_and(|upload| upload.is_broken());
    if unsent.is_none() && is_client_fault {
        return Err(body_failure(client, caller, upload.as_deref()));
    }
    tracing::debug!(
        upstream = %upstream.name,
        target = %target.label,
        %error,
        "an attempt at a target failed"
    );

    let is_unsent = unsent.is_some();
    let failed = FailedAttempt::reset(unsent.unwrap_or(head), is_unsent);
    let needs_http1 = not_processed == Some(NotProcessed::NeedsHttp1);
    Err(FailedAttempt {
        needs_http1,
        unprocessed: not_processed.is_some(),
        ..failed
    })
}

/// Wraps the response on this stream. Fails if its framing is invalid.
pub(crate) fn response_on_stream(
    slot: StreamSlot,
    mut response: Response<RawBody>,
    head: Box<Request<RequestBody>>,
) -> Result<Box<TargetResponse>, FailedAttempt> {
    slot.record_response();
    if response.headers().len() > Limits::HEADERS_MAX
        || headers::has_ambiguous_framing(response.headers())
    {
        return Err(FailedAttempt::invalid_response());
    }
    headers::remove_invalid_names(response.headers_mut());

    let open_request = OpenRequest {
        stream: Some(slot),
        ..OpenRequest::default()
    };

    // The caller sets the target.
    Ok(Box::new(TargetResponse {
        status: response.status(),
        response,
        open_request,
        target: 0,
        request: Some(head),
    }))
}

/// Saves the beginning of the body in case the target refuses the request without processing it,
/// which makes any request safe to resend (RFC 9113, section 8.7). Returns the existing copy if the
/// body is already saved for retries.
fn save_body(to: Destination<'_>, request: &mut Request<RequestBody>) -> Option<SavedBody> {
    let bytes_max = usize::try_from(to.upstream.spec.retry.body_bytes_max)
        .unwrap_or(0)
        .max(SAVED_BYTES_MAX);
    let replay = match std::mem::replace(request.body_mut(), RequestBody::Empty) {
        RequestBody::Empty => return Some(SavedBody::Empty),
        RequestBody::Replayable(reading) => {
            let kept = reading.sole_owner().map(SavedBody::Body);
            *request.body_mut() = RequestBody::Replayable(reading);
            return kept;
        }
        body => Replay::new(body, bytes_max, &to.client.replay_memory),
    };
    if let Some(body) = replay.clone().restart() {
        *request.body_mut() = body;
    }
    Some(SavedBody::Body(replay))
}

/// The failure for a request body that is invalid, too large, or incomplete.
fn body_failure(client: &Client, caller: &Caller<'_>, upload: Option<&Progress>) -> FailedAttempt {
    let exceeded = upload.and_then(Progress::exceeded);
    if exceeded.is_some() && exceeded == client.limits.body_bytes_max {
        client.metrics.count_limit(Limit::BodyBytes);
    }
    let is_badly_framed = caller.connection.watch.parse_error().is_some();
    let error = if is_badly_framed && exceeded.is_none() {
        ErrorResponse::bad_request("The framing of the body is invalid")
    } else {
        let error = upload.and_then(Progress::error);
        error.unwrap_or_else(|| ErrorResponse::bad_request("The body is incomplete"))
    };
    FailedAttempt::final_failure(error, FailureKind::Client)
}
