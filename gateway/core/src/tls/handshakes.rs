//! Counts the handshakes with a certificate, to notice that clients refuse it.
//!
//! `gwctl doctor` reports a certificate if most full handshakes with it have failed on a node since
//! its last change, and at least 10. Clients that are refused for their own certificate don't
//! count.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use base::{address, clock::Timestamp};
use parking_lot::Mutex;

/// Fewer failed handshakes prove nothing.
const FAILED_MIN: u64 = 10;
/// Failures are reported for this long after the last one.
const REPORT_TIME: Duration = Duration::from_secs(300);

/// The full handshakes on this node, since the last change of a certificate.
#[derive(Debug, Default)]
pub struct HandshakeCounts {
    succeeded: AtomicU64,
    failed: AtomicU64,
    /// The time of the last failure, in seconds since the Unix epoch.
    failed_at_s: AtomicU64,
    /// The network of the client with the last failure.
    failed_client: Mutex<Option<IpAddr>>,
    worked_before: AtomicBool,
}

impl HandshakeCounts {
    /// Remembers whether handshakes worked with a certificate whose clients this one takes over.
    pub(super) fn inherit_from(&self, earlier: &Self) {
        let has_mostly_succeeded = earlier.succeeded.load(Relaxed) > earlier.failed.load(Relaxed);
        if earlier.worked_before() || has_mostly_succeeded {
            self.worked_before.store(true, Relaxed);
        }
    }

    /// True if most handshakes succeeded before the certificate was changed or added.
    pub fn worked_before(&self) -> bool {
        self.worked_before.load(Relaxed)
    }

    /// Counts a handshake in which the client has accepted the certificate.
    pub fn count_success(&self) {
        self.succeeded.fetch_add(1, Relaxed);
    }

    /// Counts a handshake that has failed at this time. Consecutive failures of one client count
    /// once, because any client can fail at will. `client` is `None` behind a trusted proxy.
    pub fn count_failure(&self, client: Option<IpAddr>, now: Timestamp) {
        if let Some(network) = client.map(address::network) {
            let previous = self.failed_client.lock().replace(network);
            if previous == Some(network) {
                return;
            }
        }
        self.failed.fetch_add(1, Relaxed);
        self.failed_at_s.store(now.as_secs(), Relaxed);
    }

    /// True if most handshakes have failed, and some still do at this time.
    pub fn is_failing(&self, now: Timestamp) -> bool {
        let failed = self.failed.load(Relaxed);
        let is_recent =
            now.as_secs().saturating_sub(self.failed_at_s.load(Relaxed)) <= REPORT_TIME.as_secs();
        is_recent && failed >= FAILED_MIN && failed > self.succeeded.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_single_client_makes_a_certificate_fail() {
        let now = Timestamp::from_secs(7);
        for (clients, expected) in [
            (["192.0.2.1", "192.0.2.1"], false),
            (["2001:db8::1", "2001:db8::2"], false),
            (["192.0.2.1", "192.0.2.2"], true),
        ] {
            let counts = HandshakeCounts::default();
            for client in clients.repeat(20) {
                counts.count_failure(Some(client.parse().unwrap()), now);
            }
            assert_eq!(counts.is_failing(now), expected, "{clients:?}");
        }
    }

    #[test]
    fn only_many_recent_failures_that_outnumber_successes_count() {
        let counts = HandshakeCounts::default();
        for _ in 0..FAILED_MIN {
            assert!(!counts.is_failing(Timestamp::from_secs(7)));
            counts.count_failure(None, Timestamp::from_secs(7));
        }
        assert!(counts.is_failing(Timestamp::from_secs(7)));
        assert!(!counts.is_failing(Timestamp::from_secs(8) + REPORT_TIME));

        for _ in 0..FAILED_MIN {
            counts.count_success();
        }
        assert!(!counts.is_failing(Timestamp::from_secs(7)));
    }
}
