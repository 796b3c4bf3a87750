//! Opens WebSockets on HTTP/2 connections to targets with an extended CONNECT (RFC 8441).

use gateway_core::{
    client::upload::RequestBody,
    message::{error::ErrorResponse, reason::Reason, websocket},
};
use http::{HeaderValue, Request, Response, StatusCode};

use super::{
    FailedAttempt,
    response::TargetResponse,
    response_on_stream,
    timeouts::{AttemptLimits, next_check},
};
use crate::{
    client::{Destination, caller::Caller},
    connection::{http2, http2_pool::StreamSlot, http2_stream::SentRequest, raw_body::RawBody},
    retry::FailureKind,
};

/// Asks the target to open a WebSocket. On success the response becomes the `101 Switching
/// Protocols` that an HTTP/1.1 client expects. `accept` is its `Sec-WebSocket-Accept`.
pub(crate) async fn open_websocket(
    to: Destination<'_>,
    caller: &Caller<'_>,
    limits: AttemptLimits,
    slot: StreamSlot,
    request: Box<Request<RequestBody>>,
    accept: HeaderValue,
) -> Result<Box<TargetResponse>, FailedAttempt> {
    let Destination {
        client,
        upstream,
        target,
    } = to;
    let connect_ends_at = next_check(upstream.spec.timeout.connect, limits.ends_at);

    // The target must announce support for WebSockets first (RFC 8441, section 3). Its settings are
    // the first frame.
    let waiting = slot.supports_websockets();
    match client
        .deadlines
        .until(Some(connect_ends_at), std::pin::pin!(waiting))
        .await
    {
        Some(Some(true)) => {}
        Some(Some(false)) => {
            return Err(FailedAttempt::final_failure(
                ErrorResponse::NO_UPGRADE,
                FailureKind::Client,
            ));
        }
        Some(None) => return Err(FailedAttempt::reset(request, true)),
        None => {
            slot.timed_out();
            let why = FailureKind::Connect;
            return Err(FailedAttempt::resendable(
                Reason::ConnectTimeout,
                why,
                request,
                true,
            ));
        }
    }

    let mut head = http2::to_http2(
        &request,
        &target.authority,
        upstream.transport.tls.is_some(),
    );
    websocket::to_connect(&mut head);

    let Ok((sent, Some(sender))) =
        SentRequest::send_head(slot.connection(), head, false, caller.account(client))
    else {
        return Err(FailedAttempt::reset(request, true));
    };

    let until = Some(next_check(limits.response, limits.ends_at));
    let Some(received) = client
        .deadlines
        .until(until, std::pin::pin!(sent.response()))
        .await
    else {
        slot.timed_out();
        return Err(FailedAttempt::resendable(
            Reason::ResponseTimeout,
            FailureKind::Timeout,
            request,
            false,
        ));
    };
    match received {
        Ok(response) if response.status() == StatusCode::OK => {
            let (mut parts, body) = response.into_parts();
            websocket::to_switching_protocols(&mut parts, accept);
            let tunnel = RawBody::WebSocket(Box::new(body.into_tunnel(sender)));
            response_on_stream(slot, Response::from_parts(parts, tunnel), request)
        }
        Ok(response) if response.status().is_success() => Err(FailedAttempt::invalid_response()),
        Ok(response) => {
            sender.end();
            response_on_stream(slot, response.map(RawBody::Http2), request)
        }
        Err(error) => {
            tracing::debug!(
                upstream = %upstream.name,
                target = %target.label,
                %error,
                "an attempt at a target failed"
            );
            Err(FailedAttempt::reset(
                request,
                http2::not_processed(&error).is_some(),
            ))
        }
    }
}
