//! Round trips to other members, and the progress of transfers. Timeouts depend on both.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use base::clock::millis;
use bytes::Bytes;
use cluster_proto::{
    common::Upload,
    raft::{ProbeDetail, UploadKind},
};
use model::{NodeId, api::TransferStatus};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::{Consensus, health::Report};
use crate::peer::transfer::{INLINE_BYTES_MAX, while_progressing};

/// A longer round trip extends no timeout further. Otherwise one member could delay all calls.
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
        self.inner.round_trip_ms.store(millis(round_trip.min(ROUND_TRIP_MAX)), Ordering::Relaxed);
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
            return Some(Ping { round_trip: Duration::ZERO, transfer: self.inner.inbox.in_progress() });
        }
        let (sent, limit) = (Instant::now(), PING_TIMEOUT + self.distance_allowance());
        let reply = timeout(limit, self.probe(node, ProbeDetail::None, None)).await.ok()?.ok()?;
        Some(Ping { round_trip: sent.elapsed(), transfer: Report::from(reply.health?).transfer })
    }

    /// Returns the bytes for the reply to a question of the member `to`. A small `answer` is
    /// returned as it is. A large one is uploaded under the `key` from the question, and the result
    /// is empty.
    ///
    /// # Errors
    /// The answer has more than 8 MiB, too many answers wait for the member, or the upload has failed.
    pub async fn send_answer(&self, to: NodeId, key: Bytes, answer: Bytes) -> Result<Bytes, Status> {
        if answer.len() <= INLINE_BYTES_MAX {
            return Ok(answer);
        }
        let exhausted = || Status::resource_exhausted("too many large answers wait for this member");
        let _memory = self.inner.answers.try_reserve(to, answer.len()).ok_or_else(exhausted)?;
        let uploader = self.uploader(to).map_err(|error| Status::unavailable(error.to_string()))?;
        uploader.send(UploadKind::Answer, key, answer).await.map(|_| Bytes::new())
    }

    /// Waits for the `reply` that the member `from` makes with [`Consensus::send_answer`], and
    /// returns the answer. Returns `None` if nothing has arrived for `limit` plus the
    /// [allowance](Consensus::distance_allowance).
    pub async fn receive_answer(
        &self,
        from: NodeId,
        key: Bytes,
        limit: Duration,
        reply: impl Future<Output = Result<Bytes, Status>>,
    ) -> Option<Result<Bytes, Status>> {
        let inbox = &self.inner.inbox;
        let received = || inbox.received_of(from, &key);
        let reply = while_progressing(limit + self.distance_allowance(), received, pin!(reply)).await;
        let upload = Upload { key: key.clone(), bytes: inbox.received_of(from, &key) };
        let answer = match reply {
            Some(Ok(answer)) if answer.is_empty() => Some(inbox.read(from, &upload)),
            other => other,
        };
        inbox.remove(from, &key);
        answer
    }
}
