//! The body of a target's response on its way to the client.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use gateway_core::{
    message::{
        body::{BodyError, BodyStream, FramePoll, SpliceBody},
        headers,
        provenance::TargetFingerprint,
    },
    support::{socket::pipe::Pipe, timer::CoarseInstant},
};
use http_body::{Body, SizeHint};

use super::body_timeout::BodyTimeout;
use crate::{
    attempt::response::OpenRequest, compiled::state::InFlight, connection::raw_body::RawBody,
};

/// The body of a target's response, with its time limits. Trailers that clients must not see are
/// removed.
pub struct TargetBody {
    body: RawBody,
    timeout: BodyTimeout,
    open_request: OpenRequest,
    /// Counts the request at the upstream, if that limits requests.
    _in_flight: Option<InFlight>,
}

impl TargetBody {
    /// Wraps a body. `open_request` and `in_flight` are released when the body is dropped.
    pub fn new(
        body: RawBody,
        timeout: BodyTimeout,
        open_request: OpenRequest,
        in_flight: Option<InFlight>,
    ) -> Self {
        Self {
            body,
            timeout,
            open_request,
            _in_flight: in_flight,
        }
    }

    /// Returns the fingerprint of the target that sends the body.
    pub fn fingerprint(&self) -> TargetFingerprint {
        self.open_request.fingerprint
    }
}

impl BodyStream for TargetBody {
    fn ends_with_connection(&mut self) -> bool {
        matches!(&self.body, RawBody::Http1(body) if body.ends_with_connection())
    }

    fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.body {
            RawBody::Http1(body) => body.poll_upload(cx),
            _ => Poll::Ready(()),
        }
    }

    fn poll_spliced(&mut self, pipe: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        let Self {
            body,
            timeout,
            open_request,
            ..
        } = self;
        let frame = body.poll_spliced(pipe, cx);
        let upload_moved_at = open_request
            .upload
            .as_ref()
            .map_or(CoarseInstant::ZERO, |upload| upload.moved_at());
        if timeout.poll_expired(frame.is_pending(), upload_moved_at, cx) {
            return Poll::Ready(Some(Err(BodyError::Timeout)));
        }

        let mut frame = ready!(frame);
        match &mut frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_mut() {
                    if let Some(mut call) = open_request.open_call.take() {
                        call.read_status(trailers);
                    }
                    headers::clean_response_trailers(trailers);
                }
            }
            Some(Err(error)) => {
                // The gateway itself has reset the stream, so the target is not to blame.
                if let Some(upload) = &open_request.upload
                    && let Some(cause) = upload.error()
                {
                    *error = BodyError::Gateway(Box::new(cause));
                }
            }
            None => {}
        }
        Poll::Ready(frame)
    }
}

impl Body for TargetBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        self.get_mut().poll_spliced(None, cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
