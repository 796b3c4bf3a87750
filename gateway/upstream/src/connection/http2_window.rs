//! Enlarges the flow-control window for a download from a distant target.
//!
//! h2 can't change the window of one stream, but only the setting for all streams of a connection
//! (RFC 9113, section 6.9.2). So the window grows only for a request that has the connection to
//! itself, and the next request resets it.
//!
//! A request that joins just after the growth has the larger window for up to one round trip. Its
//! data is charged as it arrives.
//!
//! The acknowledgement of our first SETTINGS gives the round trip. The window grows up to the
//! bandwidth-delay product of 1 Gbit/s. It grows in one step, because each doubling would cost a
//! round trip, and only after the client has taken half of the window within a round trip.
//!
//! The window of an HTTP/2 connection is at most 32 MiB by default, which only slow clients use.
//!
//! The window grows from a round trip of 10 ms on, and by up to 16 MiB.

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use gateway_core::message::http2::{Chunk, ReceivedBody, Transport, WINDOW_MAX};
use h2::client::Connection;
use http_body::Body;
use model::upstream::Http2;

use super::http2;

/// With a shorter round trip, the configured window is enough: by default for 200 Mbit/s.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(10);
/// The speed that an enlarged window allows: 1 Gbit/s.
const BYTES_PER_MS: u64 = 125_000;
/// The maximum growth of a window.
const EXTRA_BYTES_MAX: u32 = 16 << 20;

/// The window of the streams on one connection to a target.
#[derive(Debug)]
pub(crate) struct StreamWindow {
    /// The configured window, with which each request begins.
    initial: u32,
    /// The configured window of the connection.
    connection_window: u32,
    /// The window that the target should have.
    wanted: Cell<u32>,
    /// The window in the last settings that were sent.
    announced: Cell<u32>,
    opened_at: Instant,
    /// The time until the target acknowledged our first settings.
    round_trip: Cell<Option<Duration>>,
    /// The current measurement of the reader's speed.
    sample: Cell<Option<Sample>>,
    /// The task that runs the connection.
    task: RefCell<Waker>,
}

/// The bytes that the reader of a response has taken since a point in time.
#[derive(Debug, Clone, Copy)]
struct Sample {
    since: Instant,
    bytes: usize,
}

impl StreamWindow {
    /// Creates the window of a connection that is about to send its first settings.
    pub(crate) fn new(spec: &Http2) -> Rc<Self> {
        let initial = http2::stream_window(spec);
        Rc::new(Self {
            initial,
            connection_window: http2::connection_window(spec),
            wanted: Cell::new(initial),
            announced: Cell::new(initial),
            opened_at: Instant::now(),
            round_trip: Cell::new(None),
            sample: Cell::new(None),
            task: RefCell::new(Waker::noop().clone()),
        })
    }

    pub(super) fn is_enlarged(&self) -> bool {
        self.wanted.get() > self.initial
    }

    /// Returns to the configured window, because a new request has no memory for a larger one.
    pub(super) fn reset(&self) {
        self.sample.set(None);
        if self.is_enlarged() {
            self.set(self.initial);
        }
    }

    fn set(&self, window: u32) {
        self.wanted.set(window);
        self.task.borrow().wake_by_ref();
    }

    /// Records that the reader of the connection's only response has taken `bytes` of `body`.
    /// Enlarges the window if the reader takes half of it within a round trip.
    pub(super) fn record_read(&self, bytes: usize, body: &ReceivedBody) {
        let round_trip = self.round_trip.get().unwrap_or_default();
        if round_trip < DISTANT_ROUND_TRIP {
            return;
        }

        let mut sample = self.sample.take().unwrap_or_else(|| Sample {
            since: Instant::now(),
            bytes: 0,
        });
        sample.bytes += bytes;
        if sample.bytes < self.initial as usize / 2 {
            self.sample.set(Some(sample));
        } else if sample.since.elapsed() <= round_trip {
            self.enlarge(round_trip, body);
        }
    }

    /// Adds as much to the window as the budget of the body's request can reserve.
    fn enlarge(&self, round_trip: Duration, body: &ReceivedBody) {
        // A step that does not double the window is not worth a SETTINGS frame.
        let is_worthwhile =
            |extra: u32| self.initial.saturating_add(extra) / 2 >= self.wanted.get();

        let useful = useful_extra(round_trip, body.size_hint().exact());
        if !is_worthwhile(useful) {
            return;
        }
        let reserved = body.reserve_memory(useful as usize);
        let extra = u32::try_from(reserved).unwrap_or(EXTRA_BYTES_MAX);
        if is_worthwhile(extra) {
            self.set(self.initial.saturating_add(extra).min(WINDOW_MAX));
        }
    }

    /// Runs one poll of the connection, and sends the changes of the window.
    pub(crate) fn poll_connection(
        &self,
        driver: &mut Connection<Transport, Chunk>,
        transport: &Transport,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), h2::Error>> {
        self.task.borrow_mut().clone_from(cx.waker());
        // This comes first, so that a reset reaches the target before the new request.
        self.announce(driver);
        let polled = Pin::new(&mut *driver).poll(cx);

        if self.round_trip.get().is_none() && transport.has_settings_ack() {
            self.round_trip.set(Some(self.opened_at.elapsed()));
        }
        // The poll may have read the acknowledgement that a change was waiting for.
        if self.announce(driver) {
            cx.waker().wake_by_ref();
        }
        polled
    }

    /// Queues settings with the wanted window. Returns `false` if the window has not changed, or if
    /// the target has not acknowledged the previous settings yet.
    fn announce(&self, driver: &mut Connection<Transport, Chunk>) -> bool {
        let wanted = self.wanted.get();
        if wanted == self.announced.get() || driver.set_initial_window_size(wanted).is_err() {
            return false;
        }
        self.announced.set(wanted);

        // The unread data of a download must not block the requests that join it later.
        let connection_window = self.connection_window.saturating_add(EXTRA_BYTES_MAX);
        driver.set_target_window_size(connection_window.min(WINDOW_MAX));
        true
    }
}

/// Returns by how many bytes a window should grow: the bandwidth-delay product, but not more than
/// the `remaining` bytes of the response.
fn useful_extra(round_trip: Duration, remaining: Option<u64>) -> u32 {
    let in_flight = round_trip.as_millis() * u128::from(BYTES_PER_MS);
    let useful = in_flight.min(remaining.map_or(u128::MAX, u128::from));
    u32::try_from(useful).map_or(EXTRA_BYTES_MAX, |useful| useful.min(EXTRA_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_growth_follows_the_distance_and_the_rest_of_the_response() {
        for (round_trip_ms, remaining, extra) in [
            (20, None, 2_500_000),
            (150, None, EXTRA_BYTES_MAX),
            (150, Some(1_000), 1_000),
            (3_600_000, Some(u64::MAX), EXTRA_BYTES_MAX),
        ] {
            let round_trip = Duration::from_millis(round_trip_ms);
            assert_eq!(useful_extra(round_trip, remaining), extra);
        }
    }
}
