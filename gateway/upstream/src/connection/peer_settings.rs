//! The settings that an HTTP/2 target has sent on a connection (RFC 9113, section 6.5), and a way
//! to wait for them.
//!
//! An extended CONNECT may be sent only after the target has announced support, but h2 does not
//! report when the settings arrive. So a connection begins with an impossible limit for streams,
//! which the target's settings replace.

use std::{cell::Cell, rc::Rc};

use tokio::sync::Notify;

/// The stream limit that h2 starts with. As long as h2 reports exactly this number, the target's
/// settings have not arrived. Requests are counted against the real limit by
/// [`Http2Connections`](super::http2_pool::Http2Connections).
///
/// It is not `usize::MAX`, which h2 reports if the settings have no limit.
pub(crate) const STREAMS_UNKNOWN: usize = usize::MAX - 1;

/// The settings of the target on one connection. The task that runs the connection keeps them up to
/// date.
#[derive(Debug)]
pub(crate) struct PeerSettings {
    /// The number of concurrent requests that the target accepts on a connection, as last announced
    /// on any of them.
    streams_max: Rc<Cell<usize>>,
    /// The upstream's own limit for that number.
    limit: usize,
    has_arrived: Cell<bool>,
    /// True once the connection has ended.
    ended: Cell<bool>,
    changed: Notify,
}

impl PeerSettings {
    /// Settings that have not arrived yet. `streams_max` is the last number announced on other
    /// connections to the target.
    pub(crate) fn unknown(streams_max: Rc<Cell<usize>>, limit: usize) -> Rc<Self> {
        Rc::new(Self {
            streams_max,
            limit,
            has_arrived: Cell::new(false),
            ended: Cell::new(false),
            changed: Notify::new(),
        })
    }

    /// The number of requests that may use the connection at the same time.
    pub(crate) fn streams_max(&self) -> usize {
        self.streams_max.get().min(self.limit)
    }

    /// Copies the current stream limit from h2.
    pub(crate) fn update(&self, streams_max: usize) {
        if streams_max == STREAMS_UNKNOWN {
            return;
        }
        self.streams_max.set(streams_max.max(1));
        if !self.has_arrived.get() {
            self.has_arrived.set(true);
            self.changed.notify_waiters();
        }
    }

    /// Wakes all waiters, because the connection has closed.
    pub(crate) fn end(&self) {
        self.ended.set(true);
        self.changed.notify_waiters();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.get()
    }

    /// Waits until the settings arrive. Returns `false` if the connection ends before that.
    pub(crate) async fn wait_for_arrival(&self) -> bool {
        while !self.ended.get() && !self.has_arrived.get() {
            self.changed.notified().await;
        }
        self.has_arrived.get()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn settings() -> Rc<PeerSettings> {
        PeerSettings::unknown(Rc::new(Cell::new(7)), 20)
    }

    #[test]
    fn settings_are_unknown_until_the_target_sends_them() {
        let settings = settings();
        let mut waiting = Box::pin(settings.wait_for_arrival());
        settings.update(STREAMS_UNKNOWN);
        assert_eq!(
            (waiting.as_mut().now_or_never(), settings.streams_max()),
            (None, 7)
        );

        settings.update(3);
        assert_eq!(
            (waiting.now_or_never(), settings.streams_max()),
            (Some(true), 3)
        );

        settings.update(usize::MAX);
        assert_eq!(settings.streams_max(), 20);
        settings.update(0);
        assert_eq!(
            (
                settings.wait_for_arrival().now_or_never(),
                settings.streams_max()
            ),
            (Some(true), 1)
        );
    }

    #[test]
    fn the_end_of_the_connection_ends_the_waiting() {
        let settings = settings();
        let mut waiting = Box::pin(settings.wait_for_arrival());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        settings.end();
        assert_eq!(waiting.now_or_never(), Some(false));
    }
}
