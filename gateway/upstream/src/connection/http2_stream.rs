//! One request to a target on a stream of an HTTP/2 connection.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use gateway_core::{
    client::upload::{RequestBody, UPLOAD_WAIT},
    message::{
        body::{BodyError, FramePoll},
        error::ErrorResponse,
        http2::{self, BodySender, ReceivedBody, SendError, TunnelStream},
    },
    support::{request_budget::Account, task},
};
use h2::{Reason, client::ResponseFuture};
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, SizeHint};
use panics::Operation;
use tokio::sync::oneshot;

use super::http2_pool::Http2Connection;

/// An open stream. Dropping it before the end of the response cancels the request.
#[derive(Debug)]
struct OpenStream {
    connection: Rc<Http2Connection>,
    /// True if the response has ended, or the target has closed the stream.
    is_closed: bool,
    /// Notifies the task of the upload that the response has ended.
    upload: Option<oneshot::Sender<()>>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        // h2 resets a stream that is dropped while it is open.
        if !self.is_closed {
            self.connection.count_reset();
        } else if let Some(upload) = self.upload.take() {
            // This fails if the upload has ended.
            let _ = upload.send(());
        }
    }
}

/// A request that waits for the head of its response.
pub(crate) struct SentRequest {
    response: ResponseFuture,
    stream: OpenStream,
    account: Account,
    is_head: bool,
}

impl SentRequest {
    /// Sends the head of a request. Also returns the sender for its body, unless `is_last` is true.
    ///
    /// # Errors
    /// If the connection takes no more requests. Then nothing was sent.
    pub(crate) fn send_head(
        connection: &Rc<Http2Connection>,
        head: Request<()>,
        is_last: bool,
        account: Account,
    ) -> Result<(Self, Option<BodySender>), h2::Error> {
        let is_head = head.method() == Method::HEAD;
        let (response, stream) = connection.sender().send_request(head, is_last)?;
        let no_rate_min = 0;
        let sender = (!is_last).then(|| BodySender::new(stream, account.clone(), no_rate_min));
        let stream = OpenStream {
            connection: connection.clone(),
            is_closed: false,
            upload: None,
        };
        let sent = Self {
            response,
            stream,
            account,
            is_head,
        };
        Ok((sent, sender))
    }

    /// Sends the body of the request in a task of its own, because the response may be read later.
    pub(crate) async fn begin_upload(&mut self, sender: BodySender, body: RequestBody) {
        let (notifier, response_end) = oneshot::channel();
        self.stream.upload = Some(notifier);
        self.stream.connection.add_upload(sender.backlog());
        let mut uploading = Box::pin(upload(
            self.stream.connection.clone(),
            sender,
            body,
            response_end,
        ));

        // The data that has already arrived leaves together with the head.
        let first_poll = poll_fn(|cx| Poll::Ready(uploading.as_mut().poll(cx))).await;
        if first_poll.is_pending() {
            task::spawn_unboxed(Operation::Connection, uploading);
        }
    }

    /// Waits for the head of the response.
    pub(crate) async fn response(self) -> Result<Response<Http2Body>, h2::Error> {
        let Self {
            response,
            mut stream,
            account,
            is_head,
        } = self;
        let response = match response.await {
            Ok(response) => response,
            Err(error) => {
                stream.is_closed = error.is_remote();
                return Err(error);
            }
        };

        let has_no_body = is_head
            || matches!(
                response.status(),
                StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED
            );
        let length = if has_no_body {
            Some(0)
        } else {
            http2::content_length(response.headers())
        };
        Ok(response.map(|received| {
            let body = ReceivedBody::new(received, length, &stream.connection.inboxes, account);
            stream.is_closed = has_all_data(&body);
            Http2Body { body, stream }
        }))
    }
}

/// True if no more data can follow. A reader that knows the length may not wait for END_STREAM.
fn has_all_data(body: &ReceivedBody) -> bool {
    body.size_hint().exact() == Some(0) || body.is_end_stream()
}

/// Sends a request body. After the end of the response, it continues only while it makes progress.
async fn upload(
    connection: Rc<Http2Connection>,
    sender: BodySender,
    mut body: RequestBody,
    response_end: oneshot::Receiver<()>,
) {
    let progress = body.progress();
    let sent_bytes = || progress.as_ref().map(|progress| progress.bytes());
    let abandoned = pin!(async {
        // The request was canceled before its response ended.
        if response_end.await.is_err() {
            return;
        }
        loop {
            let sent_before = sent_bytes();
            tokio::time::sleep(UPLOAD_WAIT).await;
            if sent_bytes() == sent_before {
                break;
            }
        }
        // The upload has stalled, and dropping it resets the stream.
        connection.count_reset();
    });

    tokio::select! {
        biased;
        sent = poll_fn(|cx| sender.poll_send(&mut body, cx)) => match sent {
            Ok(()) | Err(SendError::Closed) => {}
            Err(SendError::Body(error)) if error.is_cancellation() => sender.reset(Reason::CANCEL),
            Err(SendError::Body(_)) => sender.reset(Reason::INTERNAL_ERROR),
            Err(SendError::OverBudget) => {
                if let Some(progress) = &progress {
                    progress.reject(ErrorResponse::OVER_BUDGET);
                }
                sender.reset(Reason::INTERNAL_ERROR);
            }
        },
        () = abandoned => {}
    }
}

/// The body of a response from an HTTP/2 target.
#[derive(Debug)]
pub struct Http2Body {
    body: ReceivedBody,
    stream: OpenStream,
}

impl Http2Body {
    /// Turns the stream into a tunnel. The gateway resets most tunnels in the end, so each counts
    /// as a reset.
    pub(crate) fn into_tunnel(self, sender: BodySender) -> TunnelStream {
        TunnelStream::new(self.body, Rc::new(sender))
    }
}

impl Body for Http2Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.stream.is_closed = match &frame {
            Some(Err(BodyError::Http2(error))) => error.is_remote(),
            Some(_) => has_all_data(&self.body),
            None => true,
        };

        let connection = &self.stream.connection;
        if !self.stream.is_closed
            && connection.has_one_request()
            && let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            connection.window.record_read(data.len(), &self.body);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
