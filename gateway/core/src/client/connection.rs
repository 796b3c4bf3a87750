//! The state of a client connection: timeouts, and how the connection ends.
//!
//! An *exchange* is one request with its response. A connection has no timers for its timeouts:
//! reads and writes record their times in a [`Watch`], and the worker calls [`Connection::sweep`]
//! periodically to compare them with the limits.
//!
//! Other code only requests the end of a connection, and the task that serves it then closes it.
//! From gentle to abrupt, the requests are [`Connection::end_soon`], [`Connection::finish`] and
//! [`Connection::end_now`].

use std::{
    cell::{Cell, OnceCell, RefCell},
    io,
    net::SocketAddr,
    rc::Rc,
    task::{Poll, Waker},
    time::Duration,
};

use base::clock::Timestamp;
use http::HeaderValue;
use model::route::Listener;
use tokio::time::Instant;

use crate::{
    client::{connection_auth::Logins, linger::Linger, streams::Streams},
    message::{
        authority::LastHost,
        h1::{self, interims::Interims},
        matcher::Arrival,
    },
    support::{
        client_lag::ClientLag,
        limits::{Limit, Limits},
        timer,
    },
    tls::{ClientCertificate, ClientChain, Handshake, certificates::Certificates},
};

/// During a graceful shutdown, a connection may be idle for this long, because a request may be on
/// the way.
const NEXT_REQUEST_GRACE: Duration = Duration::from_millis(500);

/// How long to wait after a half-close for the TCP reset that shows that the client has left.
const RESET_WAIT: Duration = Duration::from_millis(250);

/// The value of a start time (`…_since_ms`) while the gateway is not waiting.
const NOT_WAITING: u64 = 0;

/// Tracks a connection's activity to detect timeouts. Times come from [`timer::now`].
#[derive(Debug, Default)]
pub struct Watch {
    /// True after an upgrade. The timeouts for HTTP no longer apply then.
    is_tunnel: Cell<bool>,
    /// The lingering close of the connection.
    pub linger: Linger,
    /// The first framing error in the data from the client.
    parse_error: OnceCell<h1::ParseError>,
    /// When the client closed its sending side while it waited for a response.
    half_closed_at: OnceCell<Instant>,
    /// When the gateway began to wait for the rest of a request head, or [`NOT_WAITING`].
    head_since_ms: Cell<u64>,
    /// How far the client is behind with sending request bodies.
    upload_lag: ClientLag,
    /// How far the client is behind with reading responses.
    download_lag: ClientLag,
    /// The lowest allowed rate in bytes per second.
    rate_min: u64,
}

impl Watch {
    /// Marks the connection as upgraded: it no longer carries HTTP messages.
    pub fn become_tunnel(&self) {
        self.is_tunnel.set(true);
    }

    pub(crate) fn is_tunnel(&self) -> bool {
        self.is_tunnel.get()
    }

    /// Records a framing error in the data from the client.
    pub fn set_parse_error(&self, error: h1::ParseError) {
        // Only the first error counts, because it ends the connection.
        let _ = self.parse_error.set(error);
    }

    /// Returns the framing error that ends the connection, if there is one.
    pub fn parse_error(&self) -> Option<h1::ParseError> {
        self.parse_error.get().copied()
    }

    /// Records that the client has closed its sending side, or has left.
    pub(crate) fn record_half_close(&self) {
        self.half_closed_at.get_or_init(Instant::now);
    }

    /// Records that the gateway is waiting for more of a request body.
    pub(crate) fn wait_for_body(&self) {
        self.upload_lag.start_waiting(timer::now_ms());
    }

    /// Records that the gateway is waiting for a request head. The header timeout runs only while
    /// `has_begun` is true, that is, once a part of the head has arrived.
    pub fn wait_for_head(&self, has_begun: bool) {
        if !has_begun {
            self.head_since_ms.set(NOT_WAITING);
        } else if self.head_since_ms.get() == NOT_WAITING {
            self.head_since_ms.set(timer::now_ms());
        }
    }

    /// Records bytes read from the client. This does not extend the timeout for the request head,
    /// so a client gains nothing by sending the head byte by byte.
    pub(crate) fn record_read(&self, bytes: usize) {
        self.upload_lag
            .record_bytes(timer::now_ms(), bytes, self.rate_min);
    }

    /// Records the result of a write to the client.
    pub(crate) fn record_write(&self, written: &Poll<io::Result<usize>>) {
        match written {
            Poll::Pending => self.download_lag.start_waiting(timer::now_ms()),
            Poll::Ready(Ok(bytes)) => {
                self.download_lag
                    .record_bytes(timer::now_ms(), *bytes, self.rate_min)
            }
            Poll::Ready(Err(_)) => {}
        }
    }

    /// Records the total of several writes. `is_waiting` is true if unsent data is left.
    fn record_written(&self, bytes: u64, is_waiting: bool) {
        if bytes > 0 {
            let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
            self.download_lag
                .record_bytes(timer::now_ms(), bytes, self.rate_min);
        }
        if is_waiting {
            self.download_lag.start_waiting(timer::now_ms());
        }
    }
}

/// When a connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// No end was requested.
    None,
    /// Close after the next response, which announces the close. Until then, the connection stays
    /// open.
    AfterNextResponse,
    /// End after the exchanges in progress.
    AfterExchanges,
    /// End now.
    Now,
}

/// A client connection.
#[derive(Debug)]
pub struct Connection {
    /// The address of the client, or of the proxy in front of the gateway.
    pub peer: SocketAddr,
    /// The local address, if it was needed when the connection was accepted.
    pub local: Option<SocketAddr>,
    /// The IP address of `peer` as a header value.
    pub peer_value: HeaderValue,
    /// True if the peer is a trusted proxy, whose forwarding headers are believed.
    pub trusted: bool,
    /// True if the peer is a proxy whose identity headers are forwarded.
    pub is_identity_trusted: bool,
    /// True if the connection uses TLS.
    pub secure: bool,
    /// The port of the listener.
    pub port: u16,
    /// The client's activity, tracked to detect timeouts.
    pub watch: Rc<Watch>,
    /// The cached `Host` of the last request.
    pub host: LastHost,
    /// The result of the TLS handshake.
    handshake: OnceCell<Box<Handshake>>,
    /// The requests in progress, if the connection uses HTTP/2.
    pub streams: Streams,
    /// The targets with which the client uses connection-based authentication.
    pub logins: Logins,
    /// Queued interim responses from targets, if the connection uses HTTP/1.1.
    pub interims: Interims,
    /// The number of exchanges in progress.
    exchanges: Cell<u32>,
    /// True once the connection has carried a request.
    is_used: Cell<bool>,
    /// When the last exchange ended, or when the connection was accepted.
    idle_since_ms: Cell<u64>,
    /// When the end of the connection was requested, or [`NOT_WAITING`].
    finish_since_ms: Cell<u64>,
    ending: Cell<Ending>,
    /// The task that serves the connection.
    waker: RefCell<Option<Waker>>,
}

impl Connection {
    /// Creates the state of a new connection. `trusted` is true if the peer is a trusted proxy,
    /// `rate_min` is the lowest allowed rate in bytes per second, and `secure` is true for TLS.
    ///
    /// The caller sets `local`, `port` and `is_identity_trusted` afterwards.
    pub fn new(peer: SocketAddr, trusted: bool, rate_min: u64, secure: bool) -> Self {
        let address = peer.ip().to_canonical().to_string();
        Self {
            peer,
            local: None,
            peer_value: base::header_value::from_text(address)
                .unwrap_or(HeaderValue::from_static("unknown")),
            trusted,
            is_identity_trusted: false,
            secure,
            port: 0,
            watch: Rc::new(Watch {
                rate_min,
                ..Watch::default()
            }),
            host: LastHost::default(),
            handshake: OnceCell::new(),
            streams: Streams::default(),
            logins: Logins::default(),
            interims: Interims::default(),
            exchanges: Cell::new(0),
            is_used: Cell::new(false),
            idle_since_ms: Cell::new(timer::now_ms()),
            finish_since_ms: Cell::new(NOT_WAITING),
            ending: Cell::new(Ending::None),
            waker: RefCell::new(None),
        }
    }

    /// Stores the result of the TLS handshake.
    pub fn set_handshake(&self, handshake: Handshake) {
        // A connection has only one handshake.
        let _ = self.handshake.set(Box::new(handshake));
    }

    /// Returns the client's certificate, if the client sent one.
    pub fn certificate(&self) -> Option<&ClientCertificate> {
        self.handshake.get()?.client.as_deref()
    }

    /// Returns the client's certificate, if it is trusted for this host. A certificate that was
    /// verified only against the CA of another host is not.
    pub fn certificate_for(
        &self,
        host: &str,
        certificates: &Certificates,
    ) -> Option<&ClientCertificate> {
        let handshake = self.handshake.get()?;
        let client = handshake.client.as_deref()?;
        certificates
            .verifies_with(host, handshake.context)
            .then_some(client)
    }

    /// Returns all certificates that the client has sent.
    pub fn chain(&self) -> Option<&Rc<ClientChain>> {
        self.handshake.get()?.chain.as_ref()
    }

    /// True if the connection may carry requests for this host. Over TLS, this depends on the
    /// certificate of the handshake, and the client's certificate must not be revoked or expired.
    pub fn may_request(&self, host: &str, certificates: &Certificates) -> bool {
        let Some(handshake) = self.handshake.get() else {
            return true;
        };
        // Check the expiry for each request. A resumed session is not verified again and gets a new
        // ticket each time, so it could outlive the certificate.
        if let Some(client) = &handshake.client
            && client.info.not_after_s < Timestamp::now().as_secs()
        {
            return false;
        }
        if let Some(chain) = &handshake.chain
            && certificates.is_revoked(chain)
        {
            return false;
        }
        certificates.may_serve(host, handshake.context)
    }

    /// Returns the listener on which the requests of this connection arrive.
    pub fn arrival(&self) -> Arrival {
        let listener = if self.secure {
            Listener::ProxyTls
        } else {
            Listener::Proxy
        };
        Arrival {
            listener,
            port: self.port,
            is_trusted: self.trusted,
        }
    }

    /// Waits while it is unknown whether the client has left or has only closed its sending side.
    /// If the client has left, the server drops the request during this wait.
    pub async fn wait_if_half_closed(&self) {
        if let Some(closed_at) = self.watch.half_closed_at.get() {
            // Boxed, so that this rare timer does not enlarge the future of every request.
            Box::pin(tokio::time::sleep_until(*closed_at + RESET_WAIT)).await;
        }
    }

    /// Counts a new exchange.
    pub fn begin_exchange(&self) {
        self.watch.head_since_ms.set(NOT_WAITING);
        self.exchanges.update(|count| count + 1);
        self.is_used.set(true);
    }

    /// True if the connection was just accepted, or has just completed an exchange. Closing it now
    /// could lose a request that the client can't safely repeat (RFC 9112, section 9.5).
    pub fn expects_request(&self) -> bool {
        self.time_without_work()
            .is_some_and(|time| time < NEXT_REQUEST_GRACE)
    }

    fn idle_ms(&self) -> u64 {
        timer::now_ms().saturating_sub(self.idle_since_ms.get())
    }

    /// True if the connection has had no exchange for this long, and no request is arriving.
    pub fn is_idle_for(&self, time: Duration) -> bool {
        let is_head_arriving = self.watch.head_since_ms.get() != NOT_WAITING;
        self.exchanges.get() == 0 && !is_head_arriving && self.idle_ms() >= timer::millis(time)
    }

    /// Returns the time since the connection was accepted or its last exchange ended. Returns
    /// `None` while it has a request, a tunnel or unsent data. An unfinished handshake or request
    /// head does not count as work.
    pub fn time_without_work(&self) -> Option<Duration> {
        let has_work = self.exchanges.get() > 0
            || !self.streams.is_empty()
            || self.watch.is_tunnel()
            || self.watch.download_lag.is_waiting();
        (!has_work).then(|| Duration::from_millis(self.idle_ms()))
    }

    /// Marks the connection as busy until the guard is dropped. For work other than requests.
    pub fn keep_busy(self: &Rc<Self>) -> BusyGuard {
        self.begin_exchange();
        BusyGuard(self.clone())
    }

    /// Ends an exchange: its response was sent completely, or the exchange was aborted.
    pub fn end_exchange(&self) {
        self.exchanges.update(|count| count.saturating_sub(1));
        self.idle_since_ms.set(timer::now_ms());
    }

    /// Ends the connection after its next response.
    pub fn end_soon(&self) {
        if self.ending.get() == Ending::None {
            self.ending.set(Ending::AfterNextResponse);
            // Wake the task, because HTTP/2 announces the close immediately.
            self.wake();
        }
    }

    /// Ends the connection after the exchanges in progress.
    pub fn finish(&self) {
        self.request_end(Ending::AfterExchanges);
    }

    /// Ends the connection immediately. Returns `false` if this was already requested.
    pub fn end_now(&self) -> bool {
        self.request_end(Ending::Now)
    }

    /// Returns the future's output, or `None` if the connection must end first.
    pub async fn unless_ended<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut future = std::pin::pin!(future);
        std::future::poll_fn(|cx| {
            if self.is_finishing() {
                return Poll::Ready(None);
            }
            let polled = future.as_mut().poll(cx).map(Some);
            if polled.is_pending() {
                self.wake_on_end(cx.waker());
            }
            polled
        })
        .await
    }

    /// Closes the connection, or resets its streams, if the client has exceeded a timeout. Returns
    /// the limit that was newly exceeded, if any.
    pub fn sweep(&self, limits: &Limits) -> Option<Limit> {
        let now_ms = timer::now_ms();
        let watch = &self.watch;
        if watch.is_tunnel() {
            return None;
        }

        // During a lingering close, only its own deadline applies.
        if let Some(end_ms) = watch.linger.end_ms(self.is_finishing()) {
            if now_ms > end_ms {
                self.request_end(Ending::Now);
            }
            return None;
        }

        let stall_ms = timer::millis(limits.stall_timeout);
        let lag_limit = watch
            .upload_lag
            .exceeded_limit(now_ms, stall_ms)
            .or_else(|| watch.download_lag.exceeded_limit(now_ms, stall_ms));
        if let Some(limit) = lag_limit {
            return self.enforce(limit, Ending::Now);
        }

        let stream_limit = self.streams.sweep(now_ms, stall_ms);
        if self.exchanges.get() > 0 {
            return stream_limit;
        }

        // The remaining timeouts apply only between exchanges.
        if has_timed_out(self.finish_since_ms.get(), now_ms, limits.stall_timeout) {
            return self.enforce(Limit::StallTimeout, Ending::Now);
        }
        if has_timed_out(watch.head_since_ms.get(), now_ms, limits.header_timeout) {
            return self.enforce(Limit::HeaderTimeout, Ending::Now);
        }
        if self.is_idle_for(limits.idle_timeout) {
            return self.enforce(Limit::IdleTimeout, Ending::AfterExchanges);
        }
        None
    }

    /// Ends the connection because of `limit`. Returns the limit, unless this end was already
    /// requested.
    fn enforce(&self, limit: Limit, ending: Ending) -> Option<Limit> {
        let is_new = self.request_end(ending);
        is_new.then_some(limit)
    }

    /// Records the bytes written to the client, and whether the gateway waits for the client to
    /// read more. Over TLS, the socket below TLS records this instead.
    pub fn record_written(&self, bytes: u64, is_waiting: bool) {
        if bytes > 0 {
            // A client may pause its upload for as long as it receives the response. Recording zero
            // bytes without a minimum rate clears the lag of the upload.
            self.watch.upload_lag.record_bytes(timer::now_ms(), 0, 0);
        }
        if !self.secure {
            self.watch.record_written(bytes, is_waiting);
        }
    }

    /// True if the connection must end immediately.
    pub fn must_end(&self) -> bool {
        self.ending.get() == Ending::Now
    }

    /// True if the connection must end, at the latest after the exchanges in progress.
    pub fn is_finishing(&self) -> bool {
        matches!(self.ending.get(), Ending::AfterExchanges | Ending::Now)
    }

    /// True if the connection must end, at the latest after the next response.
    pub fn is_ending_soon(&self) -> bool {
        self.ending.get() != Ending::None
    }

    /// True if the connection carries more than one exchange now.
    pub fn is_multiplexing(&self) -> bool {
        self.exchanges.get() > 1
    }

    /// True if the connection has carried a request.
    pub fn is_used(&self) -> bool {
        self.is_used.get()
    }

    /// Wakes this task when the end of the connection is requested.
    pub fn wake_on_end(&self, waker: &Waker) {
        match &mut *self.waker.borrow_mut() {
            Some(stored) => stored.clone_from(waker),
            slot @ None => *slot = Some(waker.clone()),
        }
    }

    /// Requests that the connection closes. Returns `false` if the same or an immediate close was
    /// already requested.
    fn request_end(&self, ending: Ending) -> bool {
        let current = self.ending.get();
        if current == Ending::Now || current == ending {
            return false;
        }

        self.ending.set(ending);
        self.finish_since_ms.set(timer::now_ms());
        self.wake();
        true
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}

/// True if a wait has begun, and has lasted longer than `timeout`.
fn has_timed_out(since_ms: u64, now_ms: u64, timeout: Duration) -> bool {
    since_ms != NOT_WAITING && now_ms.saturating_sub(since_ms) > timer::millis(timeout)
}

/// Keeps a connection open for work other than requests.
pub struct BusyGuard(Rc<Connection>);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.end_exchange();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_expected_before_and_after_an_exchange() {
        // The worker's clock stands still between refreshes.
        timer::refresh();
        let connection = Connection::new(([127, 0, 0, 1], 1).into(), false, 0, false);
        assert!(connection.expects_request());
        connection.begin_exchange();
        assert!(!connection.expects_request());
        connection.end_exchange();
        assert!(connection.expects_request());
    }

    #[test]
    fn a_session_ends_with_its_client_certificate() {
        use crate::tls::tickets::{ClientAuthContext, Tickets};

        let certificates = Certificates::new(Tickets::off(), ahash::RandomState::new());
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        for (not_after_s, expected) in [(u64::MAX, true), (1, false)] {
            let mut client = Box::new(ClientCertificate::from_der(made.cert.der(), false).unwrap());
            client.info.not_after_s = not_after_s;
            let connection = Connection::new(([127, 0, 0, 1], 1).into(), false, 0, true);
            let context = ClientAuthContext([1; 32]);
            connection.set_handshake(Handshake {
                context,
                client: Some(client),
                chain: None,
            });
            assert_eq!(connection.may_request("a.example", &certificates), expected);
        }
    }
}
