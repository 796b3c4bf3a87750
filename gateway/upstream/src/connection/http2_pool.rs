//! A worker's HTTP/2 connections to a target.
//!
//! Requests on one connection can harm each other. A target may close the connection because of one
//! request, or work on only a few streams at a time, by rules that it does not announce. So
//! requests *spread* over connections, and share them only when no more may be opened.
//!
//! gRPC calls share connections among themselves: their servers expect that, and small calls then
//! share system calls. They avoid a *strained* connection, with many resets, a blocked upload or an
//! enlarged window.
//!
//! For example, Tomcat works on 20 streams at a time, and nginx ends the connection for one long
//! URL. A worker opens up to 64 connections. A request with a head above 8 KiB gets its own
//! connection even then.
//!
//! With `limits.connections`, a worker's limit is its part of half of that number. At the limit, a
//! request takes the least busy connection, or waits if all are full. A request with a head above 8
//! KiB is not retried, and does not count against the target.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::{Rc, Weak},
    task::{Context, Poll, Waker},
    time::Duration,
};

use gateway_core::{
    message::{
        grpc::is_grpc,
        http2::{Backlog, Chunk, Inboxes},
        reason::Reason,
    },
    support::timer::{self, CoarseInstant},
};
use h2::client::SendRequest;
use http::{Request, header};
use tokio::sync::Notify;

use super::{
    http2,
    http2_window::StreamWindow,
    peer_settings::PeerSettings,
    pool::{Reservation, TargetConnection},
};

/// The stream limit that is assumed until the target announces its own.
const STREAMS_ASSUMED: usize = 128;
/// The maximum number of connections to one target that a worker opens. If all of them are full,
/// requests wait for a stream.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// New requests avoid a connection with this many resets in [`RESETS_WINDOW`]. Targets end a
/// connection with all its streams if they get too many: Netty after 200 in 30 s. The limit leaves
/// room for 128 open streams that may be reset too.
const RESETS_MAX: usize = 64;
const RESETS_WINDOW: Duration = Duration::from_secs(30);
/// An upload that has made no progress for this long may have filled the window of its connection.
const BLOCKED_AFTER: Duration = Duration::from_millis(100);

/// With which other requests a request shares a connection. The strictest comes last.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sharing {
    /// With other gRPC calls, and with any request if no more connections may be opened.
    Grpc,
    /// Only if no more connections may be opened.
    #[default]
    AtLimit,
    /// With none, even above [`CONNECTIONS_MAX`], because the target may end the connection.
    Never,
}

impl Sharing {
    /// `is_limited` is true if the upstream has `limits.connections`, which no request may exceed.
    pub(crate) fn from_request<B>(request: &Request<B>, is_limited: bool) -> Self {
        if http2::has_large_head(request) {
            return if is_limited {
                Self::AtLimit
            } else {
                Self::Never
            };
        }
        let content_type = request.headers().get(header::CONTENT_TYPE);
        if content_type.is_some_and(is_grpc) {
            Self::Grpc
        } else {
            Self::AtLimit
        }
    }
}

/// An HTTP/2 connection to a target.
#[derive(Debug)]
pub(crate) struct Http2Connection {
    sender: RefCell<SendRequest<Chunk>>,
    pub(super) inboxes: Inboxes,
    pub(super) window: Rc<StreamWindow>,
    reservation: Option<Box<Reservation>>,
    /// The number of requests that use it.
    streams: Rc<Cell<usize>>,
    /// The strictest of its requests since it was last idle.
    sharing: Cell<Sharing>,
    /// The times of the last [`RESETS_MAX`] resets by the gateway.
    resets_at: RefCell<VecDeque<CoarseInstant>>,
    /// The unwritten data of request bodies.
    uploads: RefCell<Vec<Weak<Backlog>>>,
    /// The target's settings.
    settings: Rc<PeerSettings>,
    /// True if the connection accepts no new requests.
    retired: Cell<bool>,
    /// When the target last answered a request on it.
    answered_at: Cell<CoarseInstant>,
    /// When a request on it last ended.
    ended_at: Cell<CoarseInstant>,
    /// How long it may be idle.
    keep_alive: Duration,
}

impl Http2Connection {
    /// `sender` sends the requests, and `settings` has the target's settings. Only requests with
    /// this reservation may use the connection. `keep_alive` limits how long it may be idle.
    pub(crate) fn new(
        sender: SendRequest<Chunk>,
        inboxes: Inboxes,
        window: Rc<StreamWindow>,
        settings: Rc<PeerSettings>,
        reservation: Option<Box<Reservation>>,
        keep_alive: Duration,
    ) -> Rc<Self> {
        Rc::new(Self {
            sender: sender.into(),
            inboxes,
            window,
            reservation,
            streams: Rc::default(),
            sharing: Cell::default(),
            resets_at: RefCell::default(),
            uploads: RefCell::default(),
            settings,
            retired: Cell::new(false),
            answered_at: Cell::new(timer::now()),
            ended_at: Cell::new(timer::now()),
            keep_alive,
        })
    }

    /// Returns a new handle for one request. In h2, a handle takes no further request while its
    /// last one waits for a stream.
    pub(super) fn sender(&self) -> SendRequest<Chunk> {
        self.sender.borrow().clone()
    }

    /// Returns the counter of the requests that use the connection.
    pub(crate) fn streams(&self) -> Rc<Cell<usize>> {
        self.streams.clone()
    }

    /// Counts a stream that the gateway resets.
    pub(super) fn count_reset(&self) {
        let mut resets = self.resets_at.borrow_mut();
        if resets.len() == RESETS_MAX {
            resets.pop_front();
        }
        resets.push_back(timer::now());
    }

    /// True if the last [`RESETS_MAX`] resets all happened within [`RESETS_WINDOW`].
    fn has_many_resets(&self) -> bool {
        let resets = self.resets_at.borrow();
        resets.len() == RESETS_MAX && resets[0] + RESETS_WINDOW >= timer::now()
    }

    /// Watches the progress of a request body.
    pub(super) fn add_upload(&self, backlog: &Rc<Backlog>) {
        let mut uploads = self.uploads.borrow_mut();
        uploads.retain(|upload| upload.strong_count() > 0);
        uploads.push(Rc::downgrade(backlog));
    }

    fn has_blocked_upload(&self) -> bool {
        let uploads = self.uploads.borrow();
        uploads
            .iter()
            .filter_map(Weak::upgrade)
            .any(|upload| upload.is_stalled(BLOCKED_AFTER))
    }

    /// True if other requests may make the target end the connection, or may have filled its
    /// window, or if a download would lose its enlarged window.
    fn is_strained(&self) -> bool {
        self.has_many_resets() || self.has_blocked_upload() || self.window.is_enlarged()
    }

    fn has_reservation(&self, reservation: Option<&Reservation>) -> bool {
        self.reservation.as_deref() == reservation
    }

    /// True if the connection accepts new requests.
    fn is_usable(&self) -> bool {
        // This comes first, because polling h2 panics if a panic has ended its task.
        if self.retired.get() || self.settings.has_ended() {
            return false;
        }

        let mut cx = Context::from_waker(Waker::noop());
        let readiness = self.sender.borrow_mut().poll_ready(&mut cx);
        let is_broken = matches!(readiness, Poll::Ready(Err(_)));
        !is_broken && !self.is_expired()
    }

    /// True if the connection is idle, and has many resets or has reached its idle timeout.
    fn is_expired(&self) -> bool {
        let is_too_old = || timer::now().since(self.ended_at.get()) > self.keep_alive;
        self.is_idle() && (self.has_many_resets() || is_too_old())
    }

    /// True if a request with this reservation may join its other requests.
    fn is_shareable(&self, reservation: Option<&Reservation>) -> bool {
        self.has_reservation(reservation) && self.sharing.get() != Sharing::Never
    }

    fn is_idle(&self) -> bool {
        self.streams.get() == 0
    }

    pub(super) fn has_one_request(&self) -> bool {
        self.streams.get() == 1
    }

    fn has_room(&self) -> bool {
        self.streams.get() < self.settings.streams_max()
    }

    /// True if the connection is idle, or if the request may join its other requests.
    fn is_free_for(&self, sharing: Sharing) -> bool {
        let has_only_calls = sharing == Sharing::Grpc && self.sharing.get() == Sharing::Grpc;
        self.is_idle() || (has_only_calls && self.has_room() && !self.is_strained())
    }

    /// Reserves a stream for one request.
    pub(crate) fn reserve_stream(self: &Rc<Self>, sharing: Sharing) -> StreamSlot {
        if self.is_idle() || sharing > self.sharing.get() {
            self.sharing.set(sharing);
        }
        self.streams.set(self.streams.get() + 1);
        self.window.reset();
        StreamSlot {
            connection: self.clone(),
            reserved_at: timer::now(),
        }
    }
}

/// A stream that is reserved for a request.
#[derive(Debug)]
pub(crate) struct StreamSlot {
    connection: Rc<Http2Connection>,
    reserved_at: CoarseInstant,
}

impl StreamSlot {
    pub(crate) fn connection(&self) -> &Rc<Http2Connection> {
        &self.connection
    }

    /// True if the target accepts WebSockets on this connection. Waits for its settings. Returns
    /// `None` if the connection ends before that.
    pub(crate) async fn supports_websockets(&self) -> Option<bool> {
        let has_settings = self.connection.settings.wait_for_arrival().await;
        if !has_settings {
            return None;
        }
        let sender = self.connection.sender.borrow();
        Some(sender.is_extended_connect_protocol_enabled())
    }

    /// Records that the target has answered.
    pub(crate) fn record_response(&self) {
        self.connection.answered_at.set(timer::now());
    }

    /// Records that the response did not arrive in time. If the target has answered nothing else
    /// since the request was sent, the connection may be dead and gets no more requests.
    pub(crate) fn record_timeout(&self) {
        if self.connection.answered_at.get() <= self.reserved_at {
            self.connection.retired.set(true);
        }
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.connection.streams.update(|count| count - 1);
        self.connection.ended_at.set(timer::now());
    }
}

/// The HTTP/2 connections of a worker to one target.
#[derive(Debug)]
pub(crate) struct Http2Connections {
    connections: RefCell<Vec<Rc<Http2Connection>>>,
    /// The connections that are being opened.
    openings: RefCell<Vec<Rc<PendingConnection>>>,
    /// The number of concurrent streams that the target permits on a connection, as last announced.
    pub(crate) streams_max: Rc<Cell<usize>>,
    /// True if the target chose HTTP/1.1 for the last connection.
    pub(crate) speaks_http1: Cell<bool>,
}

/// A connection that is being opened, with the requests that wait for it.
#[derive(Debug, Default)]
pub(crate) struct PendingConnection {
    reservation: Option<Box<Reservation>>,
    /// With which requests the opening request shares it.
    sharing: Sharing,
    /// The number of requests that have begun to wait for the connection.
    waiting: Cell<usize>,
    /// Why it could not be opened.
    failure: Cell<Option<Reason>>,
    /// Notified when the attempt has succeeded, failed or been cancelled.
    ended: Notify,
}

/// On drop, unregisters a pending connection and wakes the requests that wait for it.
pub(crate) struct PendingConnectionGuard<'a> {
    pool: &'a Http2Connections,
    opening: Rc<PendingConnection>,
}

impl PendingConnectionGuard<'_> {
    /// Wakes the waiting requests. They fail with `failure`, if there is one.
    pub(crate) fn end(self, failure: Option<Reason>) {
        // Dropping `self` does the waking.
        self.opening.failure.set(failure);
    }
}

impl Drop for PendingConnectionGuard<'_> {
    fn drop(&mut self) {
        self.pool
            .openings
            .borrow_mut()
            .retain(|opening| !Rc::ptr_eq(opening, &self.opening));
        self.opening.ended.notify_waiters();
    }
}

impl Default for Http2Connections {
    fn default() -> Self {
        Self {
            connections: RefCell::default(),
            openings: RefCell::default(),
            streams_max: Rc::new(Cell::new(STREAMS_ASSUMED)),
            speaks_http1: Cell::new(false),
        }
    }
}

impl Http2Connections {
    pub(crate) fn is_empty(&self) -> bool {
        self.connections.borrow().is_empty()
    }

    /// Removes connections that were closed. Closes connections without requests if they have been
    /// idle for too long or no request can use them.
    pub(crate) fn sweep(&self) {
        self.connections.borrow_mut().retain(|connection| {
            let is_obsolete = connection
                .reservation
                .as_ref()
                .is_some_and(|reservation| reservation.is_obsolete());
            connection.is_usable() && !(connection.is_idle() && is_obsolete)
        });
    }

    /// Closes a connection without requests whose reservation `may_close` accepts. Returns `false`
    /// if there is none.
    pub(crate) fn close_idle(&self, may_close: impl Fn(Option<&Reservation>) -> bool) -> bool {
        let mut connections = self.connections.borrow_mut();
        let index = connections.iter().position(|connection| {
            connection.is_idle() && may_close(connection.reservation.as_deref())
        });
        let Some(index) = index else {
            return false;
        };
        connections.remove(index);
        true
    }

    /// Reserves a stream on a connection with this reservation that is idle, or that the request is
    /// willing to share.
    pub(crate) fn take_free(
        &self,
        reservation: Option<&Reservation>,
        sharing: Sharing,
    ) -> Option<StreamSlot> {
        let connections = self.connections.borrow();
        let free = connections.iter().find(|connection| {
            connection.is_free_for(sharing)
                && connection.has_reservation(reservation)
                && connection.is_usable()
        })?;
        Some(free.reserve_stream(sharing))
    }

    /// Returns the number of connections that take new requests or are being opened, and forgets
    /// the others.
    pub(crate) fn count_usable(&self) -> usize {
        let mut connections = self.connections.borrow_mut();
        connections.retain(|connection| connection.is_usable());
        connections.len() + self.openings.borrow().len()
    }

    /// Reserves a stream on the least busy connection with this reservation. Returns `None` if all
    /// are full and the caller may open another one. Call [`Self::count_usable`] first.
    pub(crate) fn take_least_busy(
        &self,
        reservation: Option<&Reservation>,
        sharing: Sharing,
    ) -> Option<StreamSlot> {
        let mut connections = self.connections.borrow_mut();
        let available = connections
            .iter()
            .filter(|connection| connection.is_shareable(reservation) && connection.has_room())
            .min_by_key(|connection| (connection.is_strained(), connection.streams.get()));
        if let Some(connection) = available {
            return Some(connection.reserve_stream(sharing));
        }
        if self.may_open_another(connections.len()) {
            return None;
        }

        // Evict idle connections with other reservations to make room.
        connections
            .retain(|connection| !connection.is_idle() || connection.has_reservation(reservation));
        if self.may_open_another(connections.len()) {
            return None;
        }

        connections
            .iter()
            .filter(|connection| connection.is_shareable(reservation))
            .min_by_key(|connection| connection.streams.get())
            .map(|connection| connection.reserve_stream(sharing))
    }

    fn may_open_another(&self, open_count: usize) -> bool {
        open_count + self.openings.borrow().len() < CONNECTIONS_MAX
    }

    /// Returns the connection with the fewest waiting requests that is being opened with this
    /// reservation, unless it can take no more. `limit` caps the target's own limit of streams.
    /// With `only`, the connection must be for requests of that kind.
    pub(crate) fn find_pending(
        &self,
        reservation: Option<&Reservation>,
        only: Option<Sharing>,
        limit: usize,
    ) -> Option<Rc<PendingConnection>> {
        let streams_max = self.streams_max.get().min(limit);
        let openings = self.openings.borrow();
        openings
            .iter()
            .filter(|opening| opening.reservation.as_deref() == reservation)
            .filter(|opening| opening.sharing != Sharing::Never)
            .filter(|opening| only.is_none_or(|sharing| opening.sharing == sharing))
            // The request that opens the connection takes one stream itself.
            .filter(|opening| opening.waiting.get() + 1 < streams_max)
            .min_by_key(|opening| opening.waiting.get())
            .cloned()
    }

    /// Records the protocol of a new connection. If it is HTTP/2, other requests can use it too.
    pub(crate) fn add(&self, connection: &TargetConnection, sharing: Sharing) {
        self.speaks_http1
            .set(matches!(connection, TargetConnection::Http1(_)));
        if let TargetConnection::Http2(slot) = connection {
            slot.connection.sharing.set(sharing);
            self.connections.borrow_mut().push(slot.connection.clone());
        }
    }

    /// Announces that a connection is being opened, until the guard is dropped.
    pub(crate) fn begin_opening(
        &self,
        reservation: Option<&Reservation>,
        sharing: Sharing,
    ) -> PendingConnectionGuard<'_> {
        let reservation = reservation.cloned().map(Box::new);
        let opening = Rc::new(PendingConnection {
            reservation,
            sharing,
            ..PendingConnection::default()
        });
        self.openings.borrow_mut().push(opening.clone());
        PendingConnectionGuard {
            pool: self,
            opening,
        }
    }
}

impl PendingConnection {
    /// Waits until the connection is open. Returns the reason if that failed.
    pub(crate) async fn wait(&self) -> Result<(), Reason> {
        self.waiting.set(self.waiting.get() + 1);
        self.ended.notified().await;
        match self.failure.get() {
            Some(reason) => Err(reason),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_grpc_content_types_share_connections_at_once() {
        for (content_type, sharing) in [
            ("Application/gRPC+proto", Sharing::Grpc),
            ("application/grpcx", Sharing::AtLimit),
        ] {
            let request = Request::post("/").header(header::CONTENT_TYPE, content_type);
            let request = request.body(()).unwrap();
            assert_eq!(Sharing::from_request(&request, false), sharing);
        }
    }
}
