//! Learns the counts of long rate limit windows from the other members after a start.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base::backoff::Backoff;
use futures::future::join_all;
use journal::DataDir;
use model::NodeId;
use tokio::{sync::watch, time::sleep};

use crate::cluster::{clocks::Clocks, counters::windows::GetWindows, member::Member};

/// Time limit for a member to begin its answer.
const TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(250),
    max: Duration::from_secs(30),
};
/// When each member is asked a second time. By then it has noticed the nodes that stopped just
/// before this one started.
const SECOND_ROUND_AFTER: Duration = Duration::from_secs(3);

/// Learns the counts now, and again after each correction (step) of this process's clock. With the
/// wrong time, valid counts may have been discarded as expired.
pub(crate) async fn catch_up(
    member: Arc<Member>,
    data: DataDir,
    mut clocks: watch::Receiver<Clocks>,
) {
    if clocks.wait_for(|clocks| clocks.is_compared).await.is_err() {
        return;
    }

    // If the clock was wrong at the start, load the stored counts again. This is not repeated after
    // later steps, which would make the file look younger than it is.
    if clocks.borrow().steps > 0 {
        let view = member.limits.clone();
        let _ = view.scan(move |view| view.load_windows(&data)).await;
    }

    loop {
        let steps = clocks.borrow().steps;
        let learning = async {
            learn_from_all(&member).await;
            // Only a step of the time starts another round.
            std::future::pending::<()>().await;
        };
        let stepped = async {
            clocks
                .wait_for(|clocks| clocks.steps != steps)
                .await
                .is_ok()
        };
        tokio::select! {
            () = learning => {}
            has_stepped = stepped => if !has_stepped { return },
        }
    }
}

/// Returns the other members. Members that this node remembers as stopped may be running again, so
/// they are included.
fn other_members(member: &Member) -> Vec<NodeId> {
    let cluster = member.consensus.cluster().borrow().clone();
    let me = member.identity.node_id;
    cluster
        .nodes
        .keys()
        .copied()
        .filter(|node| *node != me)
        .collect()
}

fn is_member(member: &Member, node: NodeId) -> bool {
    let cluster = member.consensus.cluster();
    cluster.borrow().nodes.contains_key(&node)
}

async fn learn_from_all(member: &Member) {
    let nodes = other_members(member);

    // An answer lacks the counts of the other running nodes, so the first one is not enough.
    let answers = join_all(nodes.iter().map(|node| fetch_counts(member, *node))).await;
    if nodes.is_empty() || answers.contains(&true) {
        member.limits.has_caught_up.store(true, Relaxed);
    }

    let rounds = nodes.into_iter().zip(answers);
    join_all(rounds.map(|(node, has_answered)| learn_twice(member, node, has_answered))).await;
}

async fn learn_twice(member: &Member, node: NodeId, has_answered: bool) {
    if !has_answered {
        learn_from(member, node).await;
    }
    sleep(SECOND_ROUND_AFTER).await;
    learn_from(member, node).await;
}

/// Asks a node until it answers, or is no longer a member.
async fn learn_from(member: &Member, node: NodeId) {
    for attempt in 0..u32::MAX {
        if !is_member(member, node) {
            return;
        }

        // Without a quorum, a member can't announce that it has started again.
        let is_stopped = member.consensus.status().quorum
            && member.consensus.cluster().borrow().is_stopped(node);
        if !is_stopped && fetch_counts(member, node).await {
            member.limits.has_caught_up.store(true, Relaxed);
            return;
        }
        sleep(BACKOFF.jittered_delay(attempt)).await;
    }
}

/// Asks a node once, and merges its counts. Returns `false` if that has failed.
async fn fetch_counts(member: &Member, node: NodeId) -> bool {
    let question = GetWindows(member.identity.node_id);
    let answer = match member.ask_one(node, &question, TIMEOUT).await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::debug!(%node, %error, "a member has sent no counts");
            return false;
        }
    };

    let view = member.limits.clone();
    let learned = view.scan(move |view| view.learn_windows(answer)).await;
    learned.is_ok()
}
