//! Decides whether a request may be sent again after a target has received it, and saves its body.
//!
//! A worker keeps at most 64 MiB of bodies for retries. Above that, requests with bodies are not
//! retried.

use gateway_core::client::{replay::Replay, upload::RequestBody};
use http::{Request, StatusCode};
use http_body::Body;

use super::Duplex;
use crate::{
    attempt::SAVED_BYTES_MAX,
    client::Client,
    compiled::CompiledUpstream,
    retry::{ClientMethod, SavedBody},
};

/// When a request that a target has received may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeat {
    Never,
    /// Only after `UNAVAILABLE`, by which a gRPC service asks for another attempt.
    IfUnavailable,
    /// After any failure, and as a hedge.
    Always,
}

impl Repeat {
    /// True if the request may be sent again after a response with this status.
    pub(super) fn allows(self, status: StatusCode) -> bool {
        match self {
            Self::Never => false,
            Self::IfUnavailable => status == StatusCode::SERVICE_UNAVAILABLE,
            Self::Always => true,
        }
    }
}

/// Decides when the request may be sent again, and starts saving its body for that.
/// `is_grpc_client` is true if the client itself has made a gRPC call.
pub(super) fn prepare(
    client: &Client,
    upstream: &CompiledUpstream,
    request: &mut Request<RequestBody>,
    is_grpc_client: bool,
) -> (Repeat, Option<SavedBody>) {
    let retry = &upstream.spec.retry;
    if retry.attempts == 0 || request.extensions().get::<Duplex>().is_some() {
        return (Repeat::Never, None);
    }

    let method = match request.extensions().get::<ClientMethod>() {
        Some(ClientMethod(original)) => original,
        None => request.method(),
    };
    let repeat = if upstream.retry.allows_method(method) {
        Repeat::Always
    } else if is_grpc_client && upstream.retry.allows_unavailable_calls() {
        Repeat::IfUnavailable
    } else {
        return (Repeat::Never, None);
    };

    // With the default of 0, bodies are not saved, with two exceptions.
    let bytes_max = match retry.body_bytes_max {
        // Every gRPC call has a body, and each HTTP/2 attempt saves this much anyway.
        0 if is_grpc_client => SAVED_BYTES_MAX,
        // Otherwise listing POST in `retry.methods` would have no effect.
        0 if !retry.methods.is_empty() => SAVED_BYTES_MAX,
        bytes_max => usize::try_from(bytes_max).unwrap_or(0),
    };
    match save_body(client, request.body_mut(), bytes_max) {
        Some(saved_body) => (repeat, Some(saved_body)),
        None => (Repeat::Never, None),
    }
}

/// Starts saving a body. Returns `None` if it is known to have more than `bytes_max` bytes. The
/// limit does not apply to a body that the gateway has made, which is in memory already.
fn save_body(client: &Client, body: &mut RequestBody, bytes_max: usize) -> Option<SavedBody> {
    if matches!(body, RequestBody::Empty) {
        return Some(SavedBody::Empty);
    }
    if let Some(bytes) = body.own_bytes() {
        return Some(SavedBody::Own(bytes));
    }
    if bytes_max == 0 || body.size_hint().lower() > bytes_max as u64 {
        return None;
    }

    let replay = Replay::new(
        std::mem::replace(body, RequestBody::Empty),
        bytes_max,
        &client.replay_memory,
    );
    *body = replay.clone().restart()?;
    Some(SavedBody::Body(replay))
}
