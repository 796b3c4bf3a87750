//! An attempt on an HTTP/1.1 connection.

use std::{
    rc::Rc,
    task::{Poll, ready},
};

use gateway_core::{
    client::{connection_auth, upload::Progress},
    message::{h1::response::Head, reason::Reason},
};
use http::{Response, StatusCode};

use super::{
    AttemptResult, FailedAttempt, is_upgrade, log_failure,
    response::{OpenRequest, TargetResponse},
    silence::{self, Waited},
    timeouts::{AttemptLimits, next_check, remaining_time, timeout_reason},
};
use crate::{
    client::{
        Destination,
        caller::Caller,
        connect::{self, ConnectError},
    },
    connection::{
        http1::{Exchange, ExchangeError, ResponseBytes},
        pool::Pool,
        raw_body::RawBody,
    },
    retry::FailureKind,
};

/// Sends the request, and waits for the head of the final response.
pub(super) async fn send(
    to: Destination<'_>,
    caller: &Caller<'_>,
    limits: AttemptLimits,
    mut exchange: Box<Exchange>,
    pool: Rc<Pool>,
) -> AttemptResult {
    let Destination {
        client, upstream, ..
    } = to;
    let AttemptLimits {
        response: response_timeout,
        ends_at,
    } = limits;
    let upload = exchange.request().body().progress();
    let bytes_max = client.limits.head_bytes_max;

    // Each round waits until the response timeout could have expired. During an upload that timeout
    // has not started yet, so there may be more rounds. A target that stays silent is also checked
    // for having left the DNS, in a boxed future.
    let mut wait = response_timeout;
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
            Waited::Deadline => {
                remaining_time(response_timeout, ends_at, upload.as_deref(), |_| {
                    exchange.blocked_since()
                })
            }
            Waited::Gone => Err(FailureKind::Timeout),
        };
        match remaining {
            Ok(left) => wait = left,
            Err(kind) => return Err(abandon(exchange, timeout_reason(ends_at), kind)),
        }
    };

    match received {
        Ok(head) => accept_response(to, caller, head, exchange, pool, upload),
        Err(ExchangeError::RequestBody(_)) => Err(FailedAttempt::invalid_body(
            client,
            caller,
            upload.as_deref(),
        )),
        Err(error) => {
            log_failure(to, &error);
            let (reason, kind) = classify(to, &pool, error);
            Err(abandon(exchange, reason, kind))
        }
    }
}

/// Builds the response for this head. Its body takes over the connection. Fails if the target
/// switches protocols although the request is no upgrade.
#[inline]
fn accept_response(
    to: Destination<'_>,
    caller: &Caller<'_>,
    head: Head,
    mut exchange: Box<Exchange>,
    pool: Rc<Pool>,
    upload: Option<Rc<Progress>>,
) -> AttemptResult {
    let Head {
        parts,
        decoder,
        keep_alive,
    } = head;
    let status = parts.status;
    let is_tunnel = status == StatusCode::SWITCHING_PROTOCOLS;
    if is_tunnel && !is_upgrade(exchange.request()) {
        return Err(FailedAttempt::invalid_response());
    }

    exchange.read_keep_alive(&parts.headers);
    if connection_auth::is_requested(&parts.headers) {
        exchange.reserve_for(caller.begin_login(to.target.state.id));
    }

    let may_retry = to.upstream.retry.may_allow(status, &parts.headers);
    let request = may_retry.then(|| exchange.take_head());
    let body = ResponseBytes::new(exchange, decoder, keep_alive, pool);
    let open_request = OpenRequest {
        // The progress refers to the client's connection, which a tunnel must own alone.
        upload: if is_tunnel { None } else { upload },
        ..OpenRequest::default()
    };
    Ok(Box::new(TargetResponse {
        response: Response::from_parts(parts, RawBody::Http1(body)),
        status,
        open_request,
        // `Forwarding::attempt` sets the target.
        target: 0,
        request,
    }))
}

/// Closes the connection, and keeps the request for a retry.
fn abandon(exchange: Box<Exchange>, reason: Reason, kind: FailureKind) -> FailedAttempt {
    let (request, unsent) = exchange.into_request();
    FailedAttempt {
        unsent,
        ..FailedAttempt::after_sending(reason, kind, request)
    }
}

/// Returns why an HTTP/1.1 exchange has failed. Reports a target that speaks another protocol.
fn classify(to: Destination<'_>, pool: &Pool, error: ExchangeError) -> (Reason, FailureKind) {
    let ExchangeError::InvalidResponse(error) = error else {
        return (Reason::TargetClosed, FailureKind::Reset);
    };
    let Some(wrong_protocol) = ConnectError::from_response(error) else {
        return (Reason::InvalidResponse, FailureKind::InvalidResponse);
    };
    connect::report(to, pool, &wrong_protocol);
    (wrong_protocol.reason(), FailureKind::InvalidResponse)
}
