//! Applies purges to the cache of this node. Purges by operators come through the Raft log, so that no
//! node misses one. Pages that clients have changed are only announced to the other nodes, since a log
//! entry for each write would be too many.

use std::{collections::HashSet, sync::Arc, time::Duration};

use gateway::{Mark, NodeCache, PurgeKind};
use model::{Purge, Purges};
use tokio::sync::{Semaphore, mpsc, watch};

use crate::{
    cluster::{
        member::{Member, others},
        peer_service,
        questions::Question,
    },
    node::Node,
};

/// The most changed pages that wait. Further ones stay in the caches of other nodes until they expire.
pub(crate) const WAITING_MAX: usize = 10_000;
/// The most changed pages in one announcement. Questions have up to 16 KiB.
const BATCH_MAX: usize = 256;
/// The shortest time between two announcements.
const INTERVAL: Duration = Duration::from_millis(10);
/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most announcements that wait for an answer. Nodes that don't answer must not use up memory.
const ANNOUNCEMENTS_MAX: usize = 256;

/// Applies these purges.
pub(crate) fn apply(cache: &NodeCache, purges: &[Purge]) {
    for purge in purges {
        let kind = if purge.is_soft { PurgeKind::Soft } else { PurgeKind::Hard };
        cache.purges.add(Mark::from_bytes(purge.mark), kind);
    }
}

/// Applies all purges of the cluster, and announces the number of the newest in `applied`. Its first
/// value is the number of the newest purge before this process was started. Ends with the node.
pub(crate) async fn follow(
    node: Arc<Node>,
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
        tokio::select! {
            changed = purges.changed() => if changed.is_err() { return },
            () = node.stopping().cancelled() => return,
        }
    }
}

/// Announces the pages that clients of this node have changed. Ends with the node.
pub(crate) async fn announce(node: Arc<Node>, mut changed: mpsc::Receiver<Mark>) {
    let places = Arc::new(Semaphore::new(ANNOUNCEMENTS_MAX));
    loop {
        let mut marks = Vec::new();
        let count = tokio::select! {
            count = changed.recv_many(&mut marks, BATCH_MAX) => count,
            () = node.stopping().cancelled() => return,
        };
        if count == 0 {
            return;
        }
        let marks: HashSet<Mark> = marks.into_iter().collect();
        let purges = marks.into_iter().map(|mark| Purge { mark: mark.to_bytes(), is_soft: false }).collect();
        if let Some(member) = &*node.member.read().await {
            tell(member, &Question::Purge { purges }, &places);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Asks all other members to apply purges, and does not wait for their answers.
fn tell(member: &Member, question: &Question, places: &Arc<Semaphore>) {
    for id in others(&member.consensus.cluster().borrow(), member.identity.node_id) {
        let Ok(place) = places.clone().try_acquire_owned() else {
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
            drop(place);
        }));
    }
}
