//! Logs changes of the leader, and members that can't be reached.

use std::{collections::BTreeMap, time::Duration};

use model::NodeId;
use tokio::time::{Instant, sleep};

use super::Consensus;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// A member is reported if it has not answered the leader for longer. Heartbeats come several times
/// a second.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Logs each change once.
pub(super) async fn log_changes(consensus: Consensus) {
    let mut leader = None;
    let mut watched = BTreeMap::new();
    loop {
        let status = consensus.status();
        if status.leader.is_some() && status.leader != leader {
            leader = status.leader;
            tracing::info!(
                leader = leader.map(|leader| leader.0),
                term = status.term,
                "the cluster has a leader"
            );
        }
        report_silent(&consensus, &mut watched);
        sleep(INTERVAL).await;
    }
}

/// A member that the leader watches.
struct WatchedMember {
    since: Instant,
    /// True if the member was logged as unreachable, and has not answered since.
    is_reported: bool,
}

/// On the leader: reports members that have become silent or answer again.
fn report_silent(consensus: &Consensus, watched: &mut BTreeMap<NodeId, WatchedMember>) {
    // Only the leader has followers. On other nodes, this clears the watched members.
    let followers = consensus.own_followers().unwrap_or_default();
    watched.retain(|node, _| followers.contains_key(node));
    let cluster = consensus.cluster().borrow().clone();
    for (node, silence) in followers {
        let member = watched.entry(node).or_insert_with(|| WatchedMember {
            since: Instant::now(),
            is_reported: false,
        });

        // If a member has never answered this leader, count from when the leader began to watch it.
        let is_silent = silence.unwrap_or_else(|| member.since.elapsed()) > SILENCE_MAX;
        if is_silent == member.is_reported {
            continue;
        }
        member.is_reported = is_silent;

        let name = cluster.nodes.get(&node).map_or("", |node| &node.name);
        let address = cluster.nodes.get(&node).map_or("", |node| &node.address);
        if is_silent {
            tracing::warn!(%node, name, address, "a member can't be reached");
        } else {
            tracing::info!(%node, name, address, "a member can be reached again");
        }
    }
}
