//! The response of a target, and how to discard it before a retry.

use std::{rc::Rc, time::Duration};

use base::budget::Permit;
use gateway_core::{
    client::upload::{Progress, RequestBody},
    message::provenance::TargetFingerprint,
    support::task,
};
use http::{Request, Response, StatusCode};
use http_body::Body;
use http_body_util::BodyExt;
use panics::Operation;

use super::outcome::OpenCall;
use crate::{
    balance::Load,
    connection::{http2_pool::StreamSlot, raw_body::RawBody},
};

/// A discarded response is drained only up to this size and time, to reuse its connection.
const DISCARD_BYTES_MAX: u64 = 64 * 1024;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts a request at its target until the response has ended.
#[derive(Debug, Default)]
pub struct OpenRequest {
    /// The stream of an HTTP/2 connection.
    #[expect(dead_code, reason = "released when dropped")]
    pub(crate) stream: Option<StreamSlot>,
    /// The file descriptor of an HTTP/1.1 connection, as charged to the client's budget.
    pub(crate) descriptor: Option<Permit>,
    /// The request's part of the target's load.
    pub(crate) load: Load,
    /// The fingerprint of the target.
    pub(crate) fingerprint: TargetFingerprint,
    /// The client's body. Its data resets the idle timeout, and its error can end the response.
    pub(crate) upload: Option<Rc<Progress>>,
    /// Set if the outcome for the target's health depends on the trailers.
    pub(crate) open_call: Option<Box<OpenCall>>,
}

/// The response of a target. It is passed in a box, because it moves through many futures.
pub struct TargetResponse {
    /// The head, with the body that is still to be read.
    pub response: Response<RawBody>,
    /// The status that the response counts as. For a gRPC call, it follows from `grpc-status`.
    pub status: StatusCode,
    /// Must be kept until the body has ended.
    pub open_request: OpenRequest,
    /// The id of the target.
    pub target: u64,
    /// The request, if it may be retried after this response.
    pub(crate) request: Option<Box<Request<RequestBody>>>,
}

impl TargetResponse {
    /// Discards the response. A small body is drained, so that the connection can be reused. For a
    /// large body the connection is closed.
    pub(crate) fn discard(self) {
        let Self {
            response,
            open_request,
            ..
        } = self;
        let mut body = response.into_body();
        let size = body.size_hint().upper();
        if body.is_end_stream() || size.is_none_or(|bytes| bytes > DISCARD_BYTES_MAX) {
            return;
        }

        task::spawn(Operation::Background, async move {
            let reading = async { while let Some(Ok(_)) = body.frame().await {} };
            // If the time runs out, the connection is closed.
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, reading).await;
            drop(open_request);
        });
    }
}
