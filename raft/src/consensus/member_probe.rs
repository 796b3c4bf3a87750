//! The member probe asks the other members for the list of members.
//!
//! A node that was down does not know which nodes were removed or have joined in the meantime.
//! Until it has received the newest log, it trusts the majority of the members that it knows.
//! Otherwise a removed node could contact it first and act as its leader.
//!
//! Its list of voters may be outdated too. So a node asks all members at its start, and while any
//! of them knows of other members. Otherwise it asks the voters (docs/adr/0140).

use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use cluster_proto::{
    common::KnownMember,
    raft::{Members, ProbeDetail, ProbeRequest},
};
use futures::{StreamExt, stream::FuturesUnordered};
use model::{NodeId, cluster::REJOIN_ADVICE};
use prost::Message;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    consensus::{Consensus, Role},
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
/// The time between two member probes while this node has no quorum.
const INTERVAL_WITHOUT_QUORUM: Duration = Duration::from_secs(1);
/// How many followers a node with an unconfirmed state asks besides the voters.
const SAMPLE: usize = 2;

fn digest_of(lists: &Members) -> Vec<u8> {
    digest(&SHA256, &lists.encode_to_vec()).as_ref().to_vec()
}

fn public_keys(nodes: Vec<KnownMember>) -> PublicKeys {
    nodes
        .into_iter()
        .map(|node| (NodeId(node.node_id), node.public_key))
        .collect()
}

/// The result of a member probe.
pub(crate) struct ProbeResult {
    /// The members that have answered.
    pub(crate) answered: Vec<NodeId>,
    /// The number of members that have refused the call because this node was removed.
    pub(crate) refusals: usize,
    /// True if a member with a newer state lists other members than this node.
    is_outdated: bool,
}

/// Probes the other members now and at intervals.
pub(crate) async fn repeat(consensus: Consensus) {
    let mut was_removed = false;
    let mut is_in_doubt = true;
    for round in 0.. {
        let is_current = consensus.inner.directory.is_state_current();
        let result = if round == 0 || (is_in_doubt && !is_current) {
            ask(&consensus).await
        } else {
            ask_these(&consensus, choose_few(&consensus, round, is_current)).await
        };
        is_in_doubt = result.is_outdated
            || result.refusals > 0
            || (is_in_doubt && result.answered.is_empty());

        let is_removed = consensus.inner.directory.is_removed_itself();
        if is_removed && !was_removed {
            tracing::error!(
                "the other members say that this node was removed from the cluster. Confirm this \
                 with `gwctl cluster status` on another node. {REJOIN_ADVICE}"
            );
        }
        was_removed = is_removed;

        // Members that came back at new addresses may be needed to elect a leader.
        sleep(if consensus.status().quorum {
            INTERVAL
        } else {
            INTERVAL_WITHOUT_QUORUM
        })
        .await;
    }
}

/// Returns the voters. A node with an unconfirmed state adds other followers in each round, because
/// the voters that it knows may have been removed. The leader needs the distances of all followers.
fn choose_few(consensus: &Consensus, round: usize, is_current: bool) -> Vec<NodeId> {
    let status = consensus.status();
    let me = consensus.identity().node_id;
    let cluster = consensus.cluster().borrow().clone();
    // Each node begins after its own id, so that they don't all ask the same followers.
    let mut followers: Vec<NodeId> = cluster
        .serving()
        .filter(|id| *id != me && !status.voters.contains(id))
        .collect();
    let first =
        (followers.partition_point(|id| *id < me) + round * SAMPLE) % followers.len().max(1);
    followers.rotate_left(first);
    if status.role != Role::Leader {
        followers.truncate(if is_current { 0 } else { SAMPLE });
    }
    followers.extend(
        status
            .voters
            .iter()
            .filter(|id| cluster.nodes.contains_key(id)),
    );
    followers
}

/// Asks all other members that this node knows: see [`ask_these`].
pub(crate) async fn ask(consensus: &Consensus) -> ProbeResult {
    let cluster = consensus.cluster().borrow().clone();
    let listed = cluster
        .nodes
        .iter()
        .filter(|(id, _)| **id != consensus.identity().node_id);
    consensus
        .inner
        .addresses
        .set_listed(listed.map(|(_, node)| node.address.clone()).collect());
    ask_these(consensus, known_ids(consensus)).await
}

fn known_ids(consensus: &Consensus) -> Vec<NodeId> {
    let cluster = consensus.cluster().borrow().clone();
    match cluster.founding {
        Some(_) => cluster.nodes.keys().copied().collect(),
        // This node has joined and has no state yet.
        None => consensus.inner.directory.announced(),
    }
}

/// Asks these members for the list of members, and sends them this node's address. Updates the
/// directory if most of them agree.
async fn ask_these(consensus: &Consensus, mut asked: Vec<NodeId>) -> ProbeResult {
    let me = consensus.identity();
    let status = consensus.status();
    let own = consensus.own_lists();
    let (cluster, known) = (consensus.cluster().borrow().clone(), known_ids(consensus));
    asked.retain(|id| *id != me.node_id);

    let detail = ProbeDetail::Members.into();
    let members_digest = digest_of(&own).into();
    let request = &ProbeRequest {
        detail,
        members_digest,
        ..ProbeRequest::default()
    };
    let own = (public_keys(own.members), public_keys(own.leaving));
    let call = |id: NodeId| async move { (id, consensus.send_probe(id, request.clone()).await) };
    let mut calls: FuturesUnordered<_> = asked.iter().copied().map(call).collect();
    let mut answers = Vec::new();
    let mut answered = Vec::new();
    let mut refusals = 0;
    let mut is_outdated = false;
    let began = Instant::now();
    let mut round_trip = Duration::ZERO;
    loop {
        // Quick followers don't end the wait for the voters, nor removed voters that for the
        // others.
        let has_majority = status.has_majority(|id| id == me.node_id || answered.contains(&id))
            && 2 * answered.len() >= asked.len();
        let wait = if has_majority {
            ANSWER_TIMEOUT + consensus.distance_allowance()
        } else {
            MAJORITY_TIMEOUT
        };
        let Ok(Some((from, reply))) = timeout_at(began + wait, calls.next()).await else {
            break;
        };
        match reply.map(|reply| reply.members) {
            Ok(Some(Members {
                members,
                leaving,
                applied,
                may_lag,
                is_same,
            })) => {
                round_trip = began.elapsed();
                // Skip this node's own address, or the duplicate check would find the node itself
                // there.
                let is_third = |id: u64| id != from.0 && id != me.node_id.0;
                for member in members.iter().filter(|member| is_third(member.node_id)) {
                    consensus
                        .inner
                        .addresses
                        .set_relayed(NodeId(member.node_id), &member.address);
                }

                let lists = if is_same {
                    own.clone()
                } else {
                    (public_keys(members), public_keys(leaving))
                };
                is_outdated |= Some(applied) > status.applied_index && lists != own;

                let (members, leaving) = lists;
                answered.push(from);
                answers.push(MemberReport {
                    from,
                    applied,
                    may_lag,
                    members,
                    leaving,
                });
            }
            Err(refusal) if is_removal_refusal(&refusal) => refusals += 1,
            Ok(None) | Err(_) => {}
        }
    }

    consensus.set_longest_round_trip(round_trip);
    // A silent member can't be at the address of a member that still answers there.
    let has_left = |id: &NodeId, address: &String| {
        !answered.contains(id)
            || consensus
                .inner
                .addresses
                .own(*id)
                .is_some_and(|own| own != *address)
    };
    let left = cluster
        .nodes
        .iter()
        .filter(|(id, node)| asked.contains(id) && has_left(id, &node.address));
    consensus
        .inner
        .addresses
        .set_listed(left.map(|(_, node)| node.address.clone()).collect());
    consensus
        .inner
        .addresses
        .retain(|node| known.contains(&node));

    let is_known = |node| cluster.nodes.contains_key(&node) || cluster.leaving.contains_key(&node);
    consensus.inner.levels.retain(is_known);
    consensus.inner.directory.update(&answers, refusals);
    ProbeResult {
        answered,
        refusals,
        is_outdated,
    }
}

impl Consensus {
    /// Returns the answer to a member probe. Leaves out the lists if they have the caller's digest.
    pub(super) fn list_members(&self, callers_digest: &[u8]) -> Members {
        // Read this first, so that the member list is at least as new as the index.
        let applied = self.status().applied_index.unwrap_or_default();
        let lists = self.own_lists();
        let may_lag = !self.inner.directory.is_state_current();
        let is_same = digest_of(&lists) == callers_digest;
        let lists = if is_same { Members::default() } else { lists };
        Members {
            applied,
            may_lag,
            is_same,
            ..lists
        }
    }

    fn own_lists(&self) -> Members {
        // A node that is removed between these two reads is in both lists, not in neither.
        let members = self.known_members();
        let leaving = self.cluster().borrow().leaving.clone().into_iter();
        let leaving = leaving.map(|(id, public_key)| KnownMember {
            node_id: id.0,
            public_key,
            address: String::new(),
        });
        Members {
            members,
            leaving: leaving.collect(),
            ..Members::default()
        }
    }
}
