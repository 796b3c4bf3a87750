//! Finds a leader that sends heartbeats, but can't commit or can't be called (docs/adr/0092).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Contact, probe, stand_if_best};
use crate::{
    consensus::{Consensus, Role},
    state::{
        types::{LogId, Vote},
        wire,
    },
};

/// A follower may need this many disk operations before it acknowledges a message.
const DISK_OPERATIONS: u32 = 4;

/// The end of this node's log, and the bytes of all uploads that it has received.
type Received = (Option<LogId>, u64);

/// On a voter: checks the leader at intervals, and helps replace one that keeps failing the check.
pub(super) async fn watch(consensus: &Consensus) {
    let mut received = Received::default();
    // The vote of the leader, and the start of the first check that it has failed in a row.
    let mut failing: Option<(Vote, Instant)> = None;
    loop {
        sleep(consensus.inner.settings.election_min).await;
        let began = Instant::now();
        let Some(contact) = followed_leader(consensus) else {
            continue;
        };

        let works = check(consensus, &contact, &mut received).await;
        let earlier = failing.filter(|(vote, _)| *vote == contact.vote);
        failing = (!works).then(|| earlier.unwrap_or((contact.vote, began)));
        let is_failing =
            failing.is_some_and(|(_, since)| since.elapsed() >= patience(consensus, &contact));
        consensus.inner.contact.send_if_modified(|current| {
            if let Some(current) = current
                .as_mut()
                .filter(|current| current.vote == contact.vote)
            {
                current.is_failing = is_failing;
            }
            // This is not a message of the leader.
            false
        });

        if is_failing {
            stand_if_best(consensus, &contact).await;
        }
    }
}

/// Returns the last message of the current leader, if this node is a follower with a vote.
fn followed_leader(consensus: &Consensus) -> Option<Contact> {
    let status = consensus.status();
    let contact = *consensus.inner.contact.borrow();
    contact
        .filter(|contact| status.role == Role::Voter && status.term == contact.vote.leader_id.term)
}

/// True if the leader answers, has a quorum, and gets its entries through to this node. `received`
/// is carried from one check to the next.
async fn check(consensus: &Consensus, contact: &Contact, received: &mut Received) -> bool {
    let Some(leader) = probe(consensus, contact).await else {
        return false;
    };
    let Ok(own) = consensus.leader_state(contact.leader()).await else {
        return true;
    };
    let last = own.last.map(wire::read_log_id);
    let bytes = consensus.inner.inbox.received();
    let has_advanced = std::mem::replace(received, (last, bytes)) != (last, bytes);
    let is_waiting = leader.is_uploading && leader.last.map(wire::read_log_id) > last;
    leader.has_quorum && (has_advanced || !is_waiting)
}

/// How long the leader may fail the checks. A slow link or a slow disk of this node extends the
/// time, because this node would be no better as the leader.
fn patience(consensus: &Consensus, contact: &Contact) -> Duration {
    let network = (consensus.distance_allowance() + contact.lateness) * 2;
    let disk = consensus.inner.health.worst_disk_delay() * DISK_OPERATIONS;
    consensus.inner.settings.election_min * 3 / 2 + network + disk
}

impl Consensus {
    /// True if this voter hears the leader, but changes through this node fail: the leader can't be
    /// called, has no quorum, or can't deliver its entries.
    pub fn is_leader_failing(&self) -> bool {
        self.status().quorum && followed_leader(self).is_some_and(|contact| contact.is_failing)
    }
}
