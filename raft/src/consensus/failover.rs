//! Replaces a failed leader sooner than openraft's election timer does
//! (docs/design/consensus.md#failover).
//!
//! openraft waits for the leader's lease and then for an election timeout. This task only shortens
//! that wait. Whenever it is in doubt it does nothing, and the timer still runs.
//!
//! When a heartbeat is overdue, a voter probes the leader. If the probe fails, the voter has
//! *lost* the leader, and polls the other voters. Once a majority has lost the leader, the voter
//! with the newest log stands for election. All choose the same voter, so the vote is not split.
//! The election starts as a leadership transfer, for which voters ignore the lease.
//!
//! The probe starts when a heartbeat is 100 ms overdue. It fails if the leader refuses the
//! connection, says that it does not lead, or gives no answer within 750 ms. Both times grow with
//! the longest recent delay of a heartbeat.
//!
//! A leader that still sends heartbeats but can't commit is detected by [`progress`].
//!
//! Why not a shorter lease: a leader accepts changes only within its lease, and has one heartbeat
//! in flight for each follower. With a round trip of 600 ms, its newest acknowledgement is up to
//! 1.2 s old. Heartbeats every 100 ms, as in etcd, need pipelining, which openraft lacks, and more
//! than double the idle traffic.
//!
//! Why not let the leader step down: it can't know whether the others can call it, or each other.
//! openraft's `quorum_loss_probe_interval` covers only a leader without a quorum, and pauses
//! heartbeats for at least 4 s even if no other node can lead.

mod progress;

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use base::backoff::Backoff;
use cluster_proto::raft::{LeaderState, ProbeDetail};
use futures::{StreamExt, stream::FuturesUnordered};
use model::NodeId;
use openraft::raft::TransferLeaderRequest;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::Status;

use super::{Consensus, Role, Settings, forward::never_connected, service::stopped};
use crate::state::{
    types::{LogId, Vote},
    wire,
};

/// The recorded lateness shrinks by the elapsed time divided by this: about 1 s per minute.
const LATENESS_DECAY: u32 = 64;
/// The timeout of a probe is counted in this many steps. If this node itself stalls, the stall uses
/// up only one step, and is not mistaken for the leader's silence.
const PROBE_STEPS: u32 = 5;
/// The first backoff before a failed call is repeated, or a voter is polled again.
const BACKOFF: Duration = Duration::from_millis(20);

/// The last message that this node has accepted from a leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Contact {
    /// The vote that identifies the leader and its term.
    vote: Vote,
    /// When the message arrived.
    pub(super) at: Instant,
    /// The longest recent delay of a heartbeat of this leader. It grows with the round trip, with
    /// packet loss, and with the load on both machines.
    lateness: Duration,
    /// True if the leader has failed a probe since the message.
    is_lost: bool,
    /// True if the leader keeps failing the checks of its progress. Heartbeats don't reset this.
    is_failing: bool,
}

impl Contact {
    /// Returns the contact for a new message. The history in `previous` is kept if the leader and
    /// its term are the same.
    pub(super) fn after(
        previous: Option<Self>,
        vote: Vote,
        arrived_at: Instant,
        settings: &Settings,
    ) -> Self {
        let previous = previous.filter(|previous| previous.vote == vote);
        // A leader that was lost and is back starts without its earlier failures.
        let is_failing = previous.is_some_and(|previous| previous.is_failing && !previous.is_lost);
        let lateness = match previous {
            Some(previous) => previous.next_lateness(arrived_at, settings),
            None => Duration::ZERO,
        };
        Self {
            vote,
            at: arrived_at,
            lateness,
            is_lost: false,
            is_failing,
        }
    }

    /// Returns the lateness after the next message: a peak that decays, capped at the minimum
    /// election timeout.
    fn next_lateness(&self, arrived_at: Instant, settings: &Settings) -> Duration {
        let gap = arrived_at.saturating_duration_since(self.at);
        let delay = gap.saturating_sub(settings.heartbeat);
        let decayed_peak = self.lateness.saturating_sub(gap / LATENESS_DECAY);
        delay.max(decayed_peak).min(settings.election_min)
    }

    fn leader(&self) -> NodeId {
        NodeId(self.vote.leader_id.voted_for)
    }

    /// The silence after which the leader is probed.
    fn overdue_after(&self, settings: &Settings) -> Duration {
        let margin = settings.election_min / 10;
        settings.heartbeat + margin + self.lateness
    }

    /// The time that the leader has to answer a probe. It is shorter than an election timeout,
    /// unless recent heartbeats were late.
    fn probe_timeout(&self, settings: &Settings) -> Duration {
        settings.election_min * 3 / 4 + self.lateness * 2
    }
}

/// Watches the leader, and replaces it once it is lost.
pub(super) async fn watch_leader(consensus: Consensus) {
    futures::future::join(
        Box::pin(watch_heartbeats(&consensus)),
        Box::pin(progress::watch(&consensus)),
    )
    .await;
}

async fn watch_heartbeats(consensus: &Consensus) {
    let mut contacts = consensus.inner.contact.subscribe();
    loop {
        let contact = *contacts.borrow_and_update();
        let replacing = async {
            if let Some(contact) = contact {
                replace_if_lost(consensus, contact).await;
            }
            // Make only one attempt per message.
            std::future::pending::<()>().await;
        };
        // Each message of a leader cancels the attempt. `consensus` keeps the sender alive.
        tokio::select! {
            biased;
            _ = contacts.changed() => {}
            () = replacing => {}
        }
    }
}

/// Waits until the leader is overdue and fails a probe. Then helps replace it.
async fn replace_if_lost(consensus: &Consensus, contact: Contact) {
    let overdue_after = contact.overdue_after(&consensus.inner.settings);
    sleep_until(contact.at + overdue_after).await;
    loop {
        let status = consensus.status();
        if status.role != Role::Voter || status.term != contact.vote.leader_id.term {
            return;
        }
        if probe(consensus, &contact).await.is_none() {
            break;
        }
        sleep(overdue_after).await;
    }

    consensus.inner.contact.send_if_modified(|current| {
        if let Some(current) = current
            && current.at == contact.at
        {
            current.is_lost = true;
        }
        // A notification would cancel this attempt.
        false
    });
    stand_if_best(consensus, &contact).await;
}

/// Stands for election, if a majority has lost the leader and this node is its best candidate.
async fn stand_if_best(consensus: &Consensus, contact: &Contact) {
    let Settings { election_max, .. } = consensus.inner.settings;
    let Ok(Some(candidate)) = timeout(election_max, poll_voters(consensus, contact)).await else {
        return;
    };

    let raft = &consensus.inner.raft;
    if candidate == consensus.identity().node_id && raft.runtime_config().is_elect_enabled() {
        tracing::info!(
            leader = %contact.leader(),
            "a majority has lost the leader: standing for election"
        );
        // Voters ignore the leader's lease for a transfer. That is safe, because no read relies on
        // the lease. openraft ignores the request if the vote has changed.
        let request = TransferLeaderRequest::new(contact.vote, candidate.0, None);
        let _ = raft.handle_transfer_leader(request).await;
    }
}

/// Returns the state of the leader, if it answers in time that it still leads. A refused connection
/// ends the probe at once.
async fn probe(consensus: &Consensus, contact: &Contact) -> Option<LeaderState> {
    let settings = &consensus.inner.settings;
    let backoff = Backoff {
        base: BACKOFF,
        max: settings.heartbeat,
    };
    let calling = async {
        let mut retry = 0;
        loop {
            match query_leader_state(consensus, contact.leader()).await {
                Ok(reply) => return reply.is_leader.then_some(reply),
                Err(status) if never_connected(&status) => return None,
                // A broken connection says nothing about the leader. The next call connects again.
                Err(_) => sleep(backoff.delay(retry)).await,
            }
            retry += 1;
        }
    };
    let expiring = async {
        for _ in 0..PROBE_STEPS {
            sleep(contact.probe_timeout(settings) / PROBE_STEPS).await;
        }
    };
    tokio::select! {
        biased;
        state = calling => state,
        () = expiring => None,
    }
}

/// Waits until a majority of the voters has lost the leader, and returns the one with the newest
/// log, or with the lowest id among equals. All of them choose the same candidate, so the vote is
/// not split.
async fn poll_voters(consensus: &Consensus, contact: &Contact) -> Option<NodeId> {
    let me = consensus.identity().node_id;
    let status = consensus.status();
    let started_at = Instant::now();
    let others = status
        .voters
        .iter()
        .filter(|voter| ![me, contact.leader()].contains(voter));
    let mut answers: FuturesUnordered<_> = others
        .map(|voter| async move {
            let last_log_id = poll_until_lost(consensus, *voter, contact.vote).await;
            (*voter, last_log_id)
        })
        .collect();

    let own_state = consensus.leader_state(me).await.ok()?;
    let mut last_log_ids = BTreeMap::from([(me, own_state.last.map(wire::read_log_id))]);
    while !status.has_majority(|voter| last_log_ids.contains_key(&voter)) {
        let (voter, last) = answers.next().await?;
        last_log_ids.insert(voter, last);
    }

    // Voters that are a little slower may be better candidates, and would stand too.
    let grace_period = started_at.elapsed() + BACKOFF * 2;
    let mut late_answers = std::pin::pin!(answers.take_until(sleep(grace_period)));
    while let Some((voter, last)) = late_answers.next().await {
        last_log_ids.insert(voter, last);
    }
    last_log_ids
        .into_iter()
        .max_by_key(|(voter, last)| (*last, Reverse(*voter)))
        .map(|(voter, _)| voter)
}

/// Waits until `voter` has lost the leader with this vote. Returns the voter's last log entry.
async fn poll_until_lost(consensus: &Consensus, voter: NodeId, vote: Vote) -> Option<LogId> {
    let backoff = Backoff {
        base: BACKOFF,
        max: consensus.inner.settings.heartbeat,
    };
    let mut retry = 0;
    loop {
        if let Ok(reply) = query_leader_state(consensus, voter).await
            && reply.lost == Some(wire::vote_message(&vote))
        {
            return reply.last.map(wire::read_log_id);
        }
        sleep(backoff.delay(retry)).await;
        retry += 1;
    }
}

async fn query_leader_state(consensus: &Consensus, node: NodeId) -> Result<LeaderState, Status> {
    let reply = consensus
        .probe(node, ProbeDetail::LeaderState, None)
        .await?;
    Ok(reply.leader_state.unwrap_or_default())
}

impl Consensus {
    /// Answers a probe or a poll of `caller`. The answer comes from Raft's own task, so a node
    /// whose Raft hangs gives none.
    pub(super) async fn leader_state(&self, caller: NodeId) -> Result<LeaderState, Status> {
        // `with_raft_state` would log an error for each caller that has given up.
        let (sender, receiver) = oneshot::channel();
        let reading = self.inner.raft.external_request(|state| {
            let _ = sender.send((*state.vote_ref(), state.log_ids.last().copied()));
        });
        reading.await.map_err(stopped)?;
        let (vote, mut last) = receiver.await.map_err(stopped)?;

        // A node whose disk has a fault reports no log, so that it is the last choice as a
        // candidate.
        if last.is_some() && self.is_faulty(self.identity().node_id) {
            last = None;
        }

        let contact = *self.inner.contact.borrow();
        let is_lost = contact
            .is_some_and(|contact| contact.vote == vote && (contact.is_lost || contact.is_failing));
        Ok(LeaderState {
            is_leader: vote.committed && vote.leader_id.voted_for == self.identity().node_id.0,
            lost: is_lost.then(|| wire::vote_message(&vote)),
            last: last.as_ref().map(wire::log_id_message),
            has_quorum: self.status().quorum,
            is_uploading: self.inner.peers.is_uploading(caller),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lateness in milliseconds after messages with these gaps and terms.
    fn lateness(messages: impl IntoIterator<Item = (u64, u64)>) -> u128 {
        let mut at = Instant::now();
        let mut contact = None;
        for (gap_ms, term) in messages {
            at += Duration::from_millis(gap_ms);
            contact = Some(Contact::after(
                contact,
                Vote::new_committed(term, 1),
                at,
                &Settings::default(),
            ));
        }
        contact.unwrap().lateness.as_millis()
    }

    #[test]
    fn lateness_follows_the_longest_recent_gap_of_the_same_leader() {
        assert_eq!(lateness([(0, 1), (250, 1), (10, 1)]), 0);
        assert_eq!(lateness([(0, 1), (600, 1), (600, 1)]), 350);
        assert_eq!(lateness([(0, 1), (60_000, 1)]), 1_000);
        assert_eq!(lateness([(0, 1), (600, 1), (3_000, 2)]), 0);
        let punctual = |count| {
            [(0, 1), (1_250, 1)]
                .into_iter()
                .chain(std::iter::repeat_n((250, 1), count))
        };
        assert_eq!(lateness(punctual(128)), 500);
        assert_eq!(lateness(punctual(256)), 0);
    }
}
