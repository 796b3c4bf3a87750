//! Serves one HTTP/2 stream of a client.
//!
//! Each connection has an *allowance* of cancelled requests, against rapid reset attacks. A rapid
//! reset spends from it, and a response earns some back. When the allowance is used up, the
//! connection takes no new requests.

use std::{
    future::poll_fn,
    pin::pin,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use base::budget::Permit;
use gateway_core::{
    client::{connection::Connection, incoming::Incoming, streams::Stream},
    message::{
        http2::{
            self, BodySender, Chunk, InboxGuard, Inboxes, ReceivedBody, SendError, TunnelStream,
        },
        reason::Reason,
    },
    support::{
        limits::Limit,
        request_budget::Account,
        task,
        timer::{self, CoarseInstant},
    },
};
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, header, request::Parts};
use http_body::Body;
use panics::Operation;

use crate::proxy::{self, client_body::ClientBody, services::Services, upgrade::Tunnel};

/// Only a reset within this time after its request counts as a rapid reset. A client that waits
/// longer causes no more work than with ordinary requests.
const RAPID_RESET_TIME: Duration = Duration::from_millis(100);

/// An HTTP/2 stream of a client, from its request until the end of the response.
struct OpenStream {
    services: Rc<Services>,
    connection: Rc<Connection>,
    state: Rc<Stream>,
    respond: SendResponse<Chunk>,
    /// Charges the buffers of the stream to the budget for open requests.
    account: Account,
    /// The memory that the request head holds in this budget.
    _memory: Option<Permit>,
    /// `None` if the request has no body.
    _inbox: Option<InboxGuard>,
    opened_at: CoarseInstant,
}

/// Serves a new stream in its own task, or refuses it. The client may repeat a refused request (RFC
/// 9113, section 8.7).
pub(super) fn accept(
    services: &Rc<Services>,
    connection: &Rc<Connection>,
    inboxes: &Inboxes,
    (request, mut respond): (Request<RecvStream>, SendResponse<Chunk>),
) {
    if connection.streams.is_refusing() {
        respond.send_reset(h2::Reason::REFUSED_STREAM);
        return;
    }
    // The reset may have arrived together with the request.
    let reset = respond.poll_reset(&mut Context::from_waker(Waker::noop()));
    if matches!(reset, Poll::Ready(Ok(_))) {
        count_rapid_reset(services, connection);
        return;
    }

    let (head, received) = request.into_parts();
    let client = proxy::client_address(services, connection, &head.headers).single();
    let is_only_stream = connection.streams.is_empty();
    let account = Account::new(&services.client.request_budget, client, is_only_stream);
    let Ok(memory) = account.admit(head_bytes(&head.uri, &head.headers)) else {
        services.metrics.count_limit(Limit::RequestMemory);
        respond.send_reset(h2::Reason::REFUSED_STREAM);
        return;
    };

    let has_body = !received.is_end_stream() || head.method == Method::CONNECT;
    let body = has_body.then(|| {
        let length = http2::content_length(&head.headers);
        ReceivedBody::new(received, length, inboxes, account.clone())
    });
    let headers_max = services.settings.limits.headers_max;
    let inbox = body.as_ref().map(|body| body.guard_request(headers_max));

    let state = connection
        .streams
        .open(services.settings.limits.client_rate_min);
    let stream = OpenStream {
        services: services.clone(),
        connection: connection.clone(),
        state: state.clone(),
        respond,
        account,
        _memory: memory,
        _inbox: inbox,
        opened_at: timer::now(),
    };
    let head = Box::new(head);
    let serving = task::pin_in_place(|| stream.serve(head, body));
    let handle = task::spawn_unboxed(Operation::Connection, serving);
    state.set_task(handle.abort_handle());
}

/// Returns the memory of a head.
fn head_bytes(uri: &Uri, headers: &HeaderMap) -> usize {
    let target_bytes = uri
        .path_and_query()
        .map_or(0, |target| target.as_str().len());
    http2::fields_bytes(headers) + target_bytes
}

impl OpenStream {
    /// Handles the request, and sends the response. Ends early if the client resets the stream.
    async fn serve(mut self, head: Box<Parts>, mut received: Option<ReceivedBody>) {
        if self.connection.streams.allowance.may_be_cancelled() {
            // If the reset is already on its way, no target has to work on the request.
            tokio::task::yield_now().await;
        }

        // The data of a CONNECT request belongs to its tunnel.
        let body = received
            .take_if(|_| head.method != Method::CONNECT)
            .map_or(Incoming::Empty, Incoming::H2);
        let mut expects_continue =
            !matches!(body, Incoming::Empty) && head.headers.contains_key(header::EXPECT);

        let Self {
            services,
            connection,
            state,
            respond,
            opened_at,
            ..
        } = &mut self;
        let response = {
            let stream = Some(state.clone());
            let mut handling = pin!(proxy::handle(services, connection, head, body, stream));
            poll_fn(|cx| {
                if let Poll::Ready(reset) = respond.poll_reset(cx) {
                    // h2 also resets a stream if the client sends an invalid frame on it
                    // (CVE-2025-8671).
                    if reset.is_ok() && timer::now() <= *opened_at + RAPID_RESET_TIME {
                        count_rapid_reset(services, connection);
                    }
                    return Poll::Ready(None);
                }

                let polled = handling.as_mut().poll(cx);
                if expects_continue && polled.is_pending() && state.is_body_wanted() {
                    expects_continue = false;
                    send_continue(respond);
                }
                polled.map(Some)
            })
            .await
        };
        let Some(response) = response else { return };

        let (mut body, Some(sender)) = self.send_head(response) else {
            return;
        };
        match body.take_tunnel().zip(received) {
            Some((tunnel, received)) => {
                Box::pin(self.run_tunnel(tunnel, body, received, sender)).await
            }
            None => self.send_body(&mut body, &sender).await,
        }
    }

    /// Sends the head of the response. Returns its body, and a sender unless the stream has ended.
    fn send_head(&mut self, response: Response<ClientBody>) -> (ClientBody, Option<BodySender>) {
        self.connection.streams.allowance.earn();
        let (mut head, body) = response.into_parts();
        let status_forbids_body = matches!(
            head.status,
            StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED
        );
        let is_empty = (status_forbids_body || body.is_end_stream()) && !body.has_tunnel();
        let length = if is_empty || body.has_tunnel() {
            None
        } else {
            body.size_hint().exact()
        };
        http2::prepare_response(&mut head.headers, length);

        let head = Response::from_parts(head, ());
        let Ok(stream) = self.respond.send_response(head, is_empty) else {
            return (body, None);
        };
        if is_empty {
            self.state.complete_response();
            return (body, None);
        }

        let rate_min = self.services.settings.limits.client_rate_min;
        let sender = BodySender::new(stream, self.account.clone(), rate_min);
        self.state.begin_response(sender.backlog());
        (body, Some(sender))
    }

    /// Sends the body of the response. Resets the stream if that fails.
    async fn send_body(&self, body: &mut ClientBody, sender: &BodySender) {
        let sending = |cx: &mut Context<'_>| {
            let sent = sender.poll_send(body, cx);
            if sent.is_pending() {
                // A target that responds early may need more of the request to continue.
                let _ = body.poll_upload(cx);
            }
            sent
        };

        let Err(error) = poll_fn(sending).await else {
            self.state.complete_response();
            return;
        };
        tracing::debug!(
            peer = %self.connection.peer,
            %error,
            "a response could not be sent completely"
        );
        match error {
            SendError::Body(_) => write_before_reset(sender).await,
            SendError::OverBudget => body.record_truncation(Reason::OverBudget),
            SendError::Closed => {}
        }
        // Never pass on the target's error code: clients take NO_ERROR and CANCEL for the end of
        // the body.
        sender.reset(h2::Reason::INTERNAL_ERROR);
    }

    /// Relays the stream's data until the tunnel ends or the client resets the stream.
    async fn run_tunnel(
        &self,
        tunnel: Box<Tunnel>,
        body: ClientBody,
        received: ReceivedBody,
        sender: BodySender,
    ) {
        // The exchange ends here, but the connection is not idle as long as the tunnel is open.
        let _busy = self.connection.keep_busy();
        self.state.complete_response();
        drop(body);
        let sender = Rc::new(sender);
        tokio::select! {
            biased;
            () = tunnel.run(&self.services, TunnelStream::new(received, sender.clone())) => {}
            () = poll_fn(|cx| sender.poll_reset(cx)) => {}
        }
        write_before_reset(&sender).await;
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.connection.streams.close(&self.state);
    }
}

/// Sends the interim response `100 Continue`.
fn send_continue(respond: &mut SendResponse<Chunk>) {
    let mut interim = Response::new(());
    *interim.status_mut() = StatusCode::CONTINUE;
    // The next poll notices a closed stream.
    let _ = respond.send_informational(interim);
}

/// Waits until h2 has written the head and the data of a response, which a reset would discard.
async fn write_before_reset(sender: &BodySender) {
    // Let the connection's task run first, because it does the writing.
    tokio::task::yield_now().await;
    // If the stream is closed, nothing can be written.
    let _ = poll_fn(|cx| sender.poll_written(cx)).await;
}

/// Charges a rapid reset (CVE-2023-44487) to the client's allowance. A cancelled request costs the
/// client almost nothing, but a target may already have worked on it.
fn count_rapid_reset(services: &Services, connection: &Connection) {
    services.count_for_address(connection, 1);
    let is_within_allowance = connection.streams.allowance.spend(timer::now());
    if !is_within_allowance {
        end_flood(services, connection);
    }
}

/// Makes the connection take no new requests, and end after the open ones.
pub(super) fn end_flood(services: &Services, connection: &Connection) {
    if connection.streams.begin_refusing() {
        connection.finish();
        services.metrics.http2_floods.add(1);
        services.metrics.count_limit(Limit::Http2Resets);
        tracing::debug!(
            peer = %connection.peer,
            "a client sends too many cancelled or invalid requests"
        );
    }
}
