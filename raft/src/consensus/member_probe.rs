//! The member probe asks the other members for the list of members.
//!
//! A node that was down does not know which nodes were removed or have joined in the meantime.
//! Until it has received the newest log, it trusts the majority of the members that it knows.
//! Otherwise a removed node could contact it first and act as its leader.

use std::time::Duration;

use cluster_proto::{
    common::KnownMember,
    raft::{Members, ProbeDetail},
};
use futures::{StreamExt, stream::FuturesUnordered};
use model::NodeId;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    consensus::Consensus,
    peer::{
        authorize::is_removal_refusal,
        directory::{MemberReport, PublicKeys},
    },
};

/// How long to wait for the answer of a nearby member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a majority. With a new connection, an answer takes three round trips.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The time between two member probes.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time between two member probes while this node knows no leader.
const INTERVAL_WITHOUT_LEADER: Duration = Duration::from_secs(1);

fn public_keys(nodes: Vec<KnownMember>) -> PublicKeys {
    nodes.into_iter().map(|node| (NodeId(node.node_id), node.public_key)).collect()
}

/// The result of a member probe.
pub(crate) struct ProbeResult {
    /// The members that have answered.
    pub(crate) answered: Vec<NodeId>,
    /// The number of members that have refused the call because this node was removed.
    pub(crate) refusals: usize,
}

/// Probes the other members now and at intervals.
pub(crate) async fn repeat(consensus: Consensus) {
    let mut was_removed = false;
    loop {
        ask(&consensus).await;
        let is_removed = consensus.inner.directory.is_removed_itself();
        if is_removed && !was_removed {
            tracing::error!(
                "the other members say that this node was removed from the cluster. If `gwctl cluster status` on \
                     another node confirms this: stop the node, empty its data directory, start it and join the cluster"
            );
        }
        was_removed = is_removed;
        // Members that came back at new addresses may be needed to elect a leader.
        let has_leader = consensus.status().leader.is_some();
        sleep(if has_leader { INTERVAL } else { INTERVAL_WITHOUT_LEADER }).await;
    }
}

/// Asks all other members that this node knows for the list of members, and sends them this node's
/// address. Updates the directory if most of them agree.
pub(crate) async fn ask(consensus: &Consensus) -> ProbeResult {
    let me = consensus.identity();
    let cluster = consensus.cluster().borrow().clone();
    let listed = cluster.nodes.iter().filter(|(id, _)| **id != me.node_id);
    consensus.inner.addresses.set_listed(listed.map(|(_, node)| node.address.clone()).collect());
    let known: Vec<NodeId> = match cluster.founding {
        Some(_) => cluster.nodes.keys().copied().collect(),
        // This node has joined and has no state yet.
        None => consensus.inner.directory.announced(),
    };
    let others = known.iter().copied().filter(|id| *id != me.node_id);
    let call = |id: NodeId| async move { (id, consensus.probe(id, ProbeDetail::Members, None).await) };
    let mut calls: FuturesUnordered<_> = others.map(call).collect();
    let (mut answers, mut refusals) = (Vec::new(), 0);
    let (began, mut round_trip) = (Instant::now(), Duration::ZERO);
    loop {
        let has_majority = 2 * (answers.len() + 1) > known.len();
        let wait =
            if has_majority { ANSWER_TIMEOUT + consensus.distance_allowance() } else { MAJORITY_TIMEOUT };
        let Ok(Some((from, reply))) = timeout_at(began + wait, calls.next()).await else { break };
        match reply.map(|reply| reply.members) {
            Ok(Some(Members { members, leaving, applied, may_lag })) => {
                round_trip = began.elapsed();
                // Skip this node's own address, or the duplicate check would find the node itself
                // there.
                let is_third = |id: u64| id != from.0 && id != me.node_id.0;
                for member in members.iter().filter(|member| is_third(member.node_id)) {
                    consensus.inner.addresses.set_relayed(NodeId(member.node_id), &member.address);
                }
                let (members, leaving) = (public_keys(members), public_keys(leaving));
                answers.push(MemberReport { from, applied, may_lag, members, leaving });
            }
            Err(refusal) if is_removal_refusal(&refusal) => refusals += 1,
            Ok(None) | Err(_) => {}
        }
    }
    consensus.set_longest_round_trip(round_trip);
    consensus.inner.addresses.retain(|node| known.contains(&node));
    let is_known = |node| cluster.nodes.contains_key(&node) || cluster.leaving.contains_key(&node);
    consensus.inner.levels.retain(is_known);
    consensus.inner.directory.update(&answers, refusals);
    ProbeResult { answered: answers.into_iter().map(|answer| answer.from).collect(), refusals }
}

impl Consensus {
    /// Returns the answer to a member probe.
    pub(super) fn list_members(&self) -> Members {
        // Read this first, so that the member list is at least as new as the index.
        let applied = self.status().applied_index.unwrap_or_default();
        // A node that is removed between these two reads is in both lists, not in neither.
        let members = self.known_members();
        let leaving = self.cluster().borrow().leaving.clone().into_iter();
        let leaving =
            leaving.map(|(id, public_key)| KnownMember { node_id: id.0, public_key, address: String::new() });
        let may_lag = !self.inner.directory.is_state_current();
        Members { members, leaving: leaving.collect(), applied, may_lag }
    }
}
