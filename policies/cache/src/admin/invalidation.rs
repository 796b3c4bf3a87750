//! Applies purges to this node's cache. Operator purges arrive through the purge log, so that no
//! node misses one. Invalidations caused by client writes are only announced to the other nodes,
//! because a log entry for each write would be too expensive.

use std::{collections::HashSet, convert::Infallible, sync::Arc, time::Duration};

use model::{NodeId, Purge};
use policy::cluster::{ANSWER_TIMEOUT, Cluster, ControlPlane, queries::PeerQuery};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc};

use crate::{
    node::NodeCache,
    purges::{Mark, PurgeKind},
};

/// The capacity of the invalidation queue. On overflow, other nodes keep a page until it expires.
const QUEUE_CAPACITY: usize = 10_000;
/// The maximum number of pages in one announcement, which must fit into 16 KiB.
const BATCH_MAX: usize = 256;
/// The shortest time between two announcements.
const INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of announcements in flight, so that unresponsive nodes can't exhaust memory.
const ANNOUNCEMENTS_MAX: usize = 256;

/// Makes a node drop the pages that clients have changed.
#[derive(Clone, Serialize, Deserialize)]
struct DropPages(Vec<Purge>);

impl PeerQuery for DropPages {
    const NAME: &'static str = "drop_pages";
    type Answer = ();
}

/// Connects the cache with the purge log, and with the caches of the other nodes.
pub(crate) fn connect(
    cache: Arc<NodeCache>,
    cluster: Arc<dyn Cluster>,
    control: &mut ControlPlane,
) {
    let (sender, changed) = mpsc::channel(QUEUE_CAPACITY);
    cache.changed_pages.get_or_init(|| sender);
    control.tasks.push(Box::pin(announce(cluster, changed)));
    control
        .responders
        .add(&cache, |cache, DropPages(purges)| async move {
            apply(&cache, &purges);
            Ok::<_, Infallible>(())
        });
    control
        .purge_listeners
        .push(Box::new(move |purges| follow_log(&cache, purges)));
}

fn follow_log(cache: &NodeCache, purges: Option<&[Purge]>) {
    match purges {
        Some(purges) => apply(cache, purges),
        // This node may have missed purges.
        None => cache.purges.purge_all(),
    }
}

fn apply(cache: &NodeCache, purges: &[Purge]) {
    for purge in purges {
        let kind = if purge.is_soft {
            PurgeKind::Soft
        } else {
            PurgeKind::Hard
        };
        cache.purges.add(Mark(purge.mark), kind);
    }
}

/// Announces the pages that clients of this node have changed.
async fn announce(cluster: Arc<dyn Cluster>, mut changed: mpsc::Receiver<Mark>) {
    let permits = Arc::new(Semaphore::new(ANNOUNCEMENTS_MAX));
    let mut batch = Vec::new();
    while changed.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let marks: HashSet<Mark> = batch.drain(..).collect();
        let purges = marks.into_iter().map(|mark| Purge {
            mark: mark.0,
            is_soft: false,
        });
        let query = DropPages(purges.collect());
        if let Some(members) = cluster.members() {
            for node in members.others {
                notify(cluster.clone(), node, query.clone(), permits.clone());
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Asks another member to apply purges, and does not wait for its answer.
fn notify(cluster: Arc<dyn Cluster>, node: NodeId, query: DropPages, permits: Arc<Semaphore>) {
    let Ok(permit) = permits.try_acquire_owned() else {
        tracing::debug!(%node, "dropped an invalidation for a member: too many are unanswered");
        return;
    };
    panics::spawn(panics::Operation::Background, async move {
        if let Err(error) = cluster.ask(node, &query, ANSWER_TIMEOUT).await {
            tracing::debug!(%node, %error, "a member may have missed an invalidation");
        }
        drop(permit);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::purges::Purged;

    #[test]
    fn a_purge_keeps_its_kind_and_a_gap_in_the_log_purges_everything() {
        let cache = NodeCache::default();
        let marks = ["soft", "hard", "other"].map(Mark::tag);
        let check = || marks.map(|mark| cache.purges.check(&[mark], 0));
        let purges = [(marks[0], true), (marks[1], false)].map(|(mark, is_soft)| Purge {
            mark: mark.0,
            is_soft,
        });

        follow_log(&cache, Some(&purges[..]));
        assert_eq!(check(), [Purged::Soft, Purged::Hard, Purged::No]);
        follow_log(&cache, None);
        assert_eq!(check(), [Purged::Hard; 3]);
    }
}
