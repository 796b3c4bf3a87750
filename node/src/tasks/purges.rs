//! Applies purges to the cache of this node. Purges by operators come through the Raft log, so that
//! no node misses one. Pages that clients have changed are only announced to the other nodes, since
//! a log entry for each write would be too many.

use std::{collections::HashSet, sync::Arc, time::Duration};

use model::{Purge, Purges};
use policies_cache::{Mark, NodeCache, PurgeKind};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::cluster::{
    member::{Member, Membership, others},
    peer_service,
    questions::{Question, Responders},
};

/// The maximum number of changed pages that wait. Further ones stay in the caches of other nodes
/// until they expire.
pub(crate) const WAITING_MAX: usize = 10_000;
/// The maximum number of changed pages in one announcement. Questions have up to 16 KiB.
const BATCH_MAX: usize = 256;
/// The shortest time between two announcements.
const INTERVAL: Duration = Duration::from_millis(10);
/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of announcements that wait for an answer. Nodes that don't answer must not
/// use up memory.
const ANNOUNCEMENTS_MAX: usize = 256;

/// Makes a node drop the pages that clients have changed.
#[derive(Clone, Serialize, Deserialize)]
struct DropPages(Vec<Purge>);

impl Question for DropPages {
    const NAME: &'static str = "drop_pages";
    type Answer = ();
}

/// A node answers this when it has applied all purges up to this number.
#[derive(Serialize, Deserialize)]
pub(crate) struct AwaitPurge(pub(crate) u64);

impl Question for AwaitPurge {
    const NAME: &'static str = "await_purge";
    type Answer = ();
}

/// Adds the responders for purges. `applied` is the number of the newest applied purge.
pub(crate) fn add_responders(
    responders: &mut Responders,
    cache: &Arc<NodeCache>,
    applied: &watch::Receiver<u64>,
) {
    responders.add(cache, |cache, DropPages(purges): DropPages| async move {
        apply(&cache, &purges);
        Ok(())
    });
    responders.add(applied, |mut applied, AwaitPurge(number): AwaitPurge| async move {
        let reached = applied.wait_for(|newest| *newest >= number).await;
        reached.map(drop).map_err(|_| "the node is stopping".to_owned())
    });
}

fn apply(cache: &NodeCache, purges: &[Purge]) {
    for purge in purges {
        let kind = if purge.is_soft { PurgeKind::Soft } else { PurgeKind::Hard };
        cache.purges.add(Mark::from_bytes(purge.mark), kind);
    }
}

/// Applies all purges of the cluster, and announces the number of the newest in `applied`. Its
/// first value is the number of the newest purge before this process was started.
pub(crate) async fn follow(
    cache: Arc<NodeCache>,
    mut purges: watch::Receiver<Purges>,
    applied: watch::Sender<u64>,
) {
    loop {
        let known = purges.borrow_and_update().clone();
        if known.newest() != *applied.borrow() {
            match known.after(*applied.borrow()) {
                Some(missed) => apply(&cache, &missed),
                None => cache.purges.add_unknown(),
            }
            applied.send_replace(known.newest());
        }
        if purges.changed().await.is_err() {
            return;
        }
    }
}

/// Announces the pages that clients of this node have changed.
pub(crate) async fn announce(membership: Membership, mut changed: mpsc::Receiver<Mark>) {
    let permits = Arc::new(Semaphore::new(ANNOUNCEMENTS_MAX));
    loop {
        let mut marks = Vec::new();
        if changed.recv_many(&mut marks, BATCH_MAX).await == 0 {
            return;
        }
        let marks: HashSet<Mark> = marks.into_iter().collect();
        let purges = marks.into_iter().map(|mark| Purge { mark: mark.to_bytes(), is_soft: false }).collect();
        if let Some(member) = &*membership.read().await {
            notify_others(member, &DropPages(purges), &permits);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Asks all other members to apply purges, and does not wait for their answers.
fn notify_others(member: &Member, question: &DropPages, permits: &Arc<Semaphore>) {
    for id in others(&member.consensus.cluster().borrow(), member.identity.node_id) {
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            tracing::debug!(node = %id, "a member does not hear which pages were changed: too many answers are missing");
            continue;
        };
        let (consensus, identity, question) =
            (member.consensus.clone(), member.identity.clone(), question.clone());
        tokio::spawn(panics::contain(panics::Operation::Background, async move {
            let asked = peer_service::ask(&consensus, &identity, id, &question, ANSWER_TIMEOUT).await;
            if let Err(error) = asked {
                tracing::debug!(node = %id, %error, "a member may not have heard which pages were changed");
            }
            drop(permit);
        }));
    }
}
