//! A request to an upstream whose body is sent while its response arrives, such as a gRPC stream.

use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body::{Body, Frame};
use model::Name;
use panics::Operation;
use policy::{
    BodyError, Reason, ResponseBody,
    message::FramePoll,
    outbound::{ChangedBody, Outbound, Outcome, RequestBody},
    support::spawn,
};

/// How long the target may take to end a stream that the policy has finished.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// A full-duplex HTTP/2 stream to an upstream. Dropping it cancels the stream.
///
/// The stream opens when it is first polled. It is never retried once a target may have processed
/// it. Of the upstream's timeouts, only `connect` applies.
pub(crate) struct DuplexStream {
    outbox: Rc<RefCell<Outbox>>,
    receiving: Receiving,
}

/// A part of the response on a [`DuplexStream`].
#[derive(Debug)]
pub(crate) enum Received {
    /// The status and the headers. gRPC servers may send them only with their first message.
    Head(StatusCode, HeaderMap),
    /// A chunk of the body.
    Data(Bytes),
    /// The end of the response, with its trailers. They are empty if the target has sent none.
    End(HeaderMap),
}

/// The part of the response that the stream waits for.
enum Receiving {
    Head(Pin<Box<dyn Future<Output = Outcome>>>),
    Body(ResponseBody),
    Ended,
}

/// The chunks that the connection has not taken yet.
#[derive(Debug, Default)]
struct Outbox {
    chunks: VecDeque<Bytes>,
    /// True if the body ends normally after `chunks`.
    is_finished: bool,
    /// True if the stream was dropped, which cancels an unfinished body.
    is_dropped: bool,
    waker: Option<Waker>,
}

impl DuplexStream {
    /// Prepares a stream to an upstream with `protocol: http2`. `head` is as for
    /// [`Outbound::send`].
    pub(crate) fn new(outbound: &dyn Outbound, upstream: &Name, head: Request<()>) -> Self {
        let outbox = Rc::<RefCell<Outbox>>::default();
        let body = OutboxBody {
            outbox: outbox.clone(),
            source: RequestBody::Empty,
        };
        let request = head.map(|()| RequestBody::Changed(Box::new(body)));
        Self {
            outbox,
            receiving: Receiving::Head(outbound.send_duplex(upstream, request)),
        }
    }

    /// Queues a chunk of the request body. The caller must limit how much it queues.
    pub(crate) fn send(&self, chunk: Bytes) {
        self.update(|outbox| outbox.chunks.push_back(chunk));
    }

    /// Returns the next part of the response, or the reason why the stream has failed.
    pub(crate) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Received, Reason>> {
        let received = match &mut self.receiving {
            Receiving::Head(sending) => {
                let outcome = ready!(sending.as_mut().poll(cx));
                // Set first, so that the finished future is not polled again after an error.
                self.receiving = Receiving::Ended;
                let (head, body) = outcome?.into_parts();
                self.receiving = Receiving::Body(body);
                Received::Head(head.status, head.headers)
            }
            Receiving::Body(body) => {
                let frame = ready!(Pin::new(body).poll_frame(cx))
                    .transpose()
                    .map_err(|_| Reason::ResponseIncomplete)?;
                match frame.map(Frame::into_data) {
                    Some(Ok(data)) => Received::Data(data),
                    Some(Err(frame)) => Received::End(frame.into_trailers().unwrap_or_default()),
                    None => Received::End(HeaderMap::new()),
                }
            }
            Receiving::Ended => Received::End(HeaderMap::new()),
        };
        if matches!(received, Received::End(_)) {
            self.receiving = Receiving::Ended;
        }
        Poll::Ready(Ok(received))
    }

    /// Ends the request body, and discards the rest of the response in the background.
    pub(crate) fn finish(mut self) {
        self.update(|outbox| outbox.is_finished = true);
        let receiving = std::mem::replace(&mut self.receiving, Receiving::Ended);
        let Receiving::Body(mut body) = receiving else {
            return;
        };

        let draining = async move {
            while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {}
        };
        spawn(Operation::Background, async move {
            // If the time runs out, the stream is cancelled.
            let _ = tokio::time::timeout(FINISH_TIMEOUT, draining).await;
        });
    }

    /// Changes the outbox, and wakes the connection that sends it.
    fn update(&self, change: impl FnOnce(&mut Outbox)) {
        let mut outbox = self.outbox.borrow_mut();
        change(&mut outbox);
        if let Some(waker) = outbox.waker.take() {
            waker.wake();
        }
    }
}

impl Drop for DuplexStream {
    fn drop(&mut self) {
        self.update(|outbox| {
            outbox.is_dropped = true;
            if !outbox.is_finished {
                outbox.chunks.clear();
            }
        });
    }
}

/// The request body of a stream.
#[derive(Debug)]
struct OutboxBody {
    outbox: Rc<RefCell<Outbox>>,
    /// Always empty, because no client sends this body.
    source: RequestBody,
}

impl ChangedBody for OutboxBody {
    fn source(&self) -> &RequestBody {
        &self.source
    }
}

impl Body for OutboxBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let mut outbox = self.outbox.borrow_mut();
        let chunk = outbox.chunks.pop_front();
        match chunk {
            Some(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            None if outbox.is_finished => Poll::Ready(None),
            None if outbox.is_dropped => Poll::Ready(Some(Err(BodyError::Cancelled))),
            None => {
                outbox.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}
