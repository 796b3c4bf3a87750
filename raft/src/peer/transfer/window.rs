//! Limits the unacknowledged bytes of an upload by the delay that they cause.
//!
//! TCP sends until a router drops packets. On a thin link, the queue of that router then holds
//! seconds of data, and heartbeats and gossip wait behind it (bufferbloat). This window grows only
//! while parts are acknowledged about as quickly as on the idle link, like LEDBAT (RFC 6817).

use std::time::Duration;

/// How much an upload may add to the round trip. This is the target of RFC 6817, section 2.5.
const TOLERANCE: Duration = Duration::from_millis(100);
/// The highest tolerance. It covers a route that has become longer by 600 ms.
const TOLERANCE_MAX: Duration = Duration::from_millis(700);
/// The smallest window, in bytes: two of the smallest parts.
const BYTES_MIN: usize = 16 << 10;
/// The largest window, in bytes: the HTTP/2 window of a connection between members.
const BYTES_MAX: usize = 4 << 20;
/// Maximum size of a part, in bytes.
const PART_BYTES_MAX: usize = 256 << 10;

/// The window of one upload.
pub(super) struct Window {
    bytes: usize,
    /// The estimated round trip of a part on the idle link.
    base: Duration,
    /// The window shrinks if a round trip exceeds `base` by more.
    tolerance: Duration,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            bytes: 2 * BYTES_MIN,
            base: Duration::MAX,
            tolerance: TOLERANCE,
        }
    }

    /// Returns the size of the next part, or `None` if `in_flight` bytes leave no room for one.
    pub(super) fn next_part(&self, in_flight: usize) -> Option<usize> {
        // Aim for eight parts in flight.
        let part = (self.bytes / 8).clamp(BYTES_MIN / 2, PART_BYTES_MAX);
        (in_flight + part <= self.bytes).then_some(part)
    }

    /// Records that a part of `bytes` bytes took `round_trip`. It was sent with `in_flight`
    /// unacknowledged bytes, including its own.
    pub(super) fn acknowledge(&mut self, bytes: usize, in_flight: usize, round_trip: Duration) {
        self.base = self.base.min(round_trip);
        let delay = round_trip.saturating_sub(self.base);
        // If even the smallest window sees this delay, the upload is not its cause. The cause may
        // be a busy machine, other traffic or a longer route. Tolerate the delay with a margin of
        // 25%, because backing off would starve the upload.
        if in_flight <= BYTES_MIN {
            self.tolerance = self.tolerance.max(delay + delay / 4).min(TOLERANCE_MAX);
        }
        // Each part changes the window by half of its size. Over one round trip, that adds up to
        // half of the window.
        self.bytes = if delay <= self.tolerance {
            (self.bytes + bytes / 2).min(BYTES_MAX)
        } else {
            self.bytes.saturating_sub(bytes / 2).max(BYTES_MIN)
        };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Sends for a minute over a link with an endless queue. Returns the used share of the
    /// bandwidth, and the longest wait in the queue, in seconds.
    fn send(window: &mut Window, bytes_per_s: f64, round_trip_s: f64) -> (f64, f64) {
        let mut now = 0.0_f64;
        let mut busy_until = 0.0_f64;
        let mut longest = 0.0_f64;
        let mut parts = VecDeque::new();
        let mut in_flight = 0;
        let mut done = 0;
        while now < 60.0 {
            while let Some(bytes) = window.next_part(in_flight) {
                in_flight += bytes;
                busy_until = busy_until.max(now) + bytes as f64 / bytes_per_s;
                longest = longest.max(busy_until - now);
                parts.push_back((bytes, in_flight, now, busy_until + round_trip_s));
            }
            let (bytes, sent_with, sent, acknowledged) = parts.pop_front().unwrap();
            now = acknowledged;
            window.acknowledge(bytes, sent_with, Duration::from_secs_f64(now - sent));
            in_flight -= bytes;
            done += bytes;
        }
        (done as f64 / now / bytes_per_s, longest)
    }

    #[test]
    fn an_upload_uses_the_link_and_keeps_its_queue_short() {
        for (bytes_per_s, round_trip_s) in [(60e3, 0.04), (500e3, 0.04), (500e3, 0.6), (12e6, 0.1)]
        {
            let (used, queue_s) = send(&mut Window::new(), bytes_per_s, round_trip_s);
            assert!(
                used > 0.75 && queue_s < 0.7,
                "{bytes_per_s} B/s, {round_trip_s} s: {used}, {queue_s} s"
            );
        }
    }

    #[test]
    fn a_longer_route_does_not_starve_an_upload() {
        let mut window = Window::new();
        send(&mut window, 500e3, 0.01);
        let (used, _) = send(&mut window, 500e3, 0.6);
        assert!(used > 0.6, "{used}");
    }

    #[test]
    fn a_busy_machine_does_not_starve_an_upload() {
        let mut window = Window::new();
        for round_trip_ms in [1]
            .into_iter()
            .chain([250, 180, 300].into_iter().cycle().take(400))
        {
            window.acknowledge(
                BYTES_MIN / 2,
                window.bytes,
                Duration::from_millis(round_trip_ms),
            );
        }
        assert!(window.bytes > 10 * BYTES_MIN, "{}", window.bytes);
    }
}
