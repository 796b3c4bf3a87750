//! Round trips to other members, and the progress of transfers. Timeouts depend on both.

use std::{sync::atomic::Ordering, time::Duration};

use base::clock::millis;
use cluster_proto::raft::ProbeDetail;
use model::{NodeId, api::TransferStatus};
use tokio::time::{Instant, timeout};

use super::{Consensus, health::Report};

/// Caps the measured round trip, so that one slow member can't extend the timeouts of all calls.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// The timeout of a ping to a nearby member.
const PING_TIMEOUT: Duration = Duration::from_millis(750);

/// The result of a ping to a member.
#[derive(Debug, Clone)]
pub struct Ping {
    /// How long the member took to answer. Zero for this node.
    pub round_trip: Duration,
    /// The large transfer that the member is receiving, if there is one.
    pub transfer: Option<TransferStatus>,
}

impl Consensus {
    /// Returns the time to add to the timeout of a call to other members: two round trips to the
    /// farthest member, as measured every 10 s. It is at most 2 s.
    pub fn distance_allowance(&self) -> Duration {
        2 * Duration::from_millis(self.inner.round_trip_ms.load(Ordering::Relaxed))
    }

    pub(super) fn set_longest_round_trip(&self, round_trip: Duration) {
        let capped_ms = millis(round_trip.min(ROUND_TRIP_MAX));
        self.inner.round_trip_ms.store(capped_ms, Ordering::Relaxed);
    }

    /// Returns how many bytes of large changes and snapshots this process has sent and received. A
    /// caller that waits for the Raft group should keep waiting while this number grows.
    pub fn transferred_bytes(&self) -> u64 {
        self.inner.peers.sent_bytes() + self.inner.inbox.received()
    }

    /// Probes a member, which may be this node, and measures the round trip.
    /// Returns `None` if the member does not answer in time.
    pub async fn ping(&self, node: NodeId) -> Option<Ping> {
        if node == self.identity().node_id {
            return Some(Ping {
                round_trip: Duration::ZERO,
                transfer: self.inner.inbox.in_progress(),
            });
        }

        let sent = Instant::now();
        let limit = PING_TIMEOUT + self.distance_allowance();
        let probe = self.probe(node, ProbeDetail::None, None);
        let Ok(Ok(reply)) = timeout(limit, probe).await else {
            return None;
        };
        Some(Ping {
            round_trip: sent.elapsed(),
            transfer: Report::from(reply.health?).transfer,
        })
    }
}
