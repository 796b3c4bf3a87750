//! The data for `gwctl cluster status`: whether writes work, and which members take part.
//!
//! A member's health combines two views: whether this node hears its gossip, and whether the leader
//! can replicate to it. A member gossips *metadata* about itself, such as its version.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use base::clock::millis;
use futures::future::join_all;
use model::{
    NodeId,
    api::{ClusterStatus, GetCluster, MemberStatus},
    cluster::Cluster,
    feature::{BASE_LEVEL, supported_level},
};
use raft::{Fault, Followers, Status};

use crate::{
    admin::{
        allowance::ALLOWANCES,
        server::{Answer, Call, reply},
    },
    cluster::{
        handle::ClusterHandle,
        reachability::{Quorum, Reachability, SILENCE_MAX},
    },
    node::Node,
};

endpoints!(status);

/// Time limit for fetching the follower status from the leader.
const FOLLOWERS_TIMEOUT: Duration = Duration::from_secs(1);

async fn status(node: Arc<Node>, call: Call<GetCluster>) -> Answer<ClusterStatus> {
    let cluster = &*node.cluster()?;
    let (followers, pings) = tokio::join!(
        cluster.consensus.followers(FOLLOWERS_TIMEOUT),
        ping_all(cluster)
    );
    let mut status = describe_cluster(&node, cluster, followers.as_ref());
    for (id, ping) in pings {
        if let Some(entry) = status.members.iter_mut().find(|entry| entry.id == id) {
            entry.round_trip_ms = Some(millis(ping.round_trip));
            entry.transfer = ping.transfer;
        }
    }
    if !call.caller.visibility.is_all() {
        // An open change is always the platform's.
        status.unconfirmed = None;
    }
    reply::json(&status)
}

/// Pings this node, and the members that gossip has not found to be down.
async fn ping_all(cluster: &ClusterHandle) -> Vec<(NodeId, raft::Ping)> {
    let mut ids = vec![cluster.identity.node_id];
    for peer in cluster.gossip.peers() {
        let has_recent_contact = peer
            .last_contact
            .is_some_and(|time| time.elapsed() <= SILENCE_MAX);
        if has_recent_contact && !ids.contains(&peer.node_id) {
            ids.push(peer.node_id);
        }
    }

    let ping = |id: NodeId| async move { cluster.consensus.ping(id).await.map(|ping| (id, ping)) };
    join_all(ids.into_iter().map(ping))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// The members as this node sees them.
struct Members {
    /// The status of each member, still without its role.
    members: Vec<MemberStatus>,
    /// The members that are reachable and have no fault.
    reached: BTreeSet<NodeId>,
}

fn describe_members(
    node: &Node,
    cluster: &ClusterHandle,
    cluster_state: &Cluster,
    status: &Status,
    followers: Option<&Followers>,
) -> Members {
    let peers = cluster.gossip.peers();
    let newest_revision = cluster.newest_revision();
    let me = cluster.identity.node_id;

    let mut members = Vec::new();
    let mut reached = BTreeSet::new();
    for (id, record) in &cluster_state.nodes {
        let peer = peers.iter().find(|peer| peer.node_id == *id);
        let local_metadata = (*id == me).then(|| node.metadata(Some(cluster)));
        let metadata = local_metadata.as_ref().or_else(|| peer?.metadata.as_ref());
        let since_contact = match local_metadata {
            Some(_) => Some(Duration::ZERO),
            None => peer
                .and_then(|peer| peer.last_contact)
                .map(|last_contact| last_contact.elapsed()),
        };
        let reachability = Reachability::new(*id, since_contact, status, followers, SILENCE_MAX);

        // The last report of a member outlives its process by some seconds.
        let is_running = reachability.gossips || reachability.replicates == Some(true);
        let fault = if is_running {
            cluster.consensus.fault(*id)
        } else {
            None
        };
        if fault.is_none() && reachability.is_reached() {
            reached.insert(*id);
        }

        let (health, problem) = match fault {
            Some(fault @ Fault::Behind) => ("behind", fault.to_string()),
            Some(fault) => ("faulty", fault.to_string()),
            None => assess_health(reachability, &record.address),
        };
        members.push(MemberStatus {
            id: *id,
            name: record.name.clone(),
            address: record.address.clone(),
            admin: record.admin.clone(),
            zone: record.voting.zone.clone(),
            role: String::new(),
            health: health.to_owned(),
            problem,
            phase: metadata
                .map_or("", |metadata| present_phase(&metadata.phase, health))
                .to_owned(),
            last_contact_ms: since_contact.map(millis),
            applied: metadata.map(|metadata| metadata.applied),
            installed: metadata.map(|metadata| metadata.installed),
            lag: metadata.map(|metadata| newest_revision.0.saturating_sub(metadata.installed.0)),
            round_trip_ms: None,
            transfer: None,
            version: metadata
                .map_or(&record.version, |metadata| &metadata.version)
                .clone(),
            feature_level: cluster.consensus.feature_level(*id),
            certificate_expires_at_ms: metadata.map(|metadata| metadata.certificate_expires_at_ms),
            floating_ips: node.floating.held_by(*id),
        });
    }
    Members { members, reached }
}

/// Returns the status without the results of pings. `followers` is the leader's view of the
/// members.
fn describe_cluster(
    node: &Node,
    cluster: &ClusterHandle,
    followers: Option<&Followers>,
) -> ClusterStatus {
    let mut status = cluster.consensus.status();
    let revision = cluster.consensus.config().borrow().revision;
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    let me = cluster.identity.node_id;
    let Members {
        mut members,
        mut reached,
    } = describe_members(node, cluster, &cluster_state, &status, followers);

    // Raft remembers a dead leader until another one is elected.
    status.leader = status
        .leader
        .filter(|id| status.quorum || *id == me || reached.contains(id));

    let planned_voters = cluster
        .consensus
        .planned_voters(|id| id == me || reached.contains(&id));
    let scaled_in = cluster.scaled_in(node.settings.cluster_size);
    for entry in &mut members {
        entry.role = role(entry.id, &status, &planned_voters).to_owned();
        // Without a quorum, a member can't announce that it has started again.
        let has_started = entry.id == me || entry.phase == "starting";
        if cluster_state.is_stopped(entry.id) && !has_started {
            reached.remove(&entry.id);
            let is_scaled_in = scaled_in.contains(&entry.id);
            describe_stopped(entry, is_scaled_in);
        }
    }

    let quorum = Quorum::judge(cluster, &status, followers, |id| reached.contains(&id));
    ClusterStatus {
        is_busy: ALLOWANCES.is_busy(),
        cluster_id: Some(cluster.identity.cluster_id.clone()),
        epoch: cluster.identity.epoch,
        node_id: Some(me),
        leader: status.leader,
        term: status.term,
        quorum: quorum == Quorum::Held,
        is_electing: quorum == Quorum::Electing,
        removed: cluster.consensus.was_removed_itself(),
        tolerates: if status.quorum {
            status.tolerates(|id| reached.contains(&id))
        } else {
            0
        },
        tolerates_zone: status.tolerates_zone(&cluster_state, |id| reached.contains(&id)),
        revision,
        leader_contact_ms: status.leader_contact.map(millis),
        confirmed_ms: node.freshness.age().map(millis),
        feature_level: cluster_state.feature_level.level,
        held_back_by: find_outdated(&cluster_state, &members),
        freeze: cluster_state.freeze.clone(),
        unconfirmed: cluster
            .consensus
            .unconfirmed()
            .filter(|open| open.change.guard.is_none())
            .map(|open| open.change.revision),
        leaving: cluster_state.leaving.keys().copied().collect(),
        members,
    }
}

/// Returns the members that keep the cluster below this node's feature level. A level can only be
/// in use if every member supports it.
fn find_outdated(cluster: &Cluster, members: &[MemberStatus]) -> Vec<NodeId> {
    if cluster.feature_level.level.max(BASE_LEVEL) >= supported_level() {
        return Vec::new();
    }
    // `None` is less than any `Some`, so a member with an unknown level counts as outdated.
    members
        .iter()
        .filter(|member| member.feature_level < Some(supported_level()))
        .map(|member| member.id)
        .collect()
}

/// Returns the member's health, and a description of its problem.
fn assess_health(reachability: Reachability, address: &str) -> (&'static str, String) {
    // `replicates` is `None` if the leader's view of the member is unknown.
    match (reachability.replicates, reachability.gossips) {
        (Some(true) | None, true) => ("healthy", String::new()),
        (Some(false), true) => (
            "unreachable",
            format!("the leader gets no answer from it at {address} over TCP"),
        ),
        (Some(true), false) => (
            "unreachable",
            format!("this node hears no gossip from it; is UDP to {address} blocked?"),
        ),
        (Some(false) | None, false) => ("down", format!("it does not answer at {address}")),
    }
}

/// Returns the phase that a member has reported last, or an empty one if the member has died since.
fn present_phase<'a>(reported: &'a str, health: &str) -> &'a str {
    if health == "down" && reported != "stopped" {
        ""
    } else {
        reported
    }
}

/// Describes a member that has shut down gracefully. That is a problem unless the cluster has
/// scaled in.
fn describe_stopped(member: &mut MemberStatus, is_scaled_in: bool) {
    let (health, problem) = if is_scaled_in {
        ("stopped", "")
    } else {
        ("down", "it was shut down")
    };
    member.health = health.to_owned();
    member.problem = problem.to_owned();
    member.phase = "stopped".to_owned();
}

/// Returns the role to show. A learner is about to get a vote, and a non-voter is not.
fn role(id: NodeId, status: &Status, planned_voters: &BTreeSet<NodeId>) -> &'static str {
    // During joint consensus, a node is only shown as a voter once it is in both voter sets: users
    // may stop another node as soon as they see the new voter.
    let is_voter = status.voter_sets.iter().all(|voters| voters.contains(&id));
    if status.leader == Some(id) {
        "leader"
    } else if is_voter {
        "voter"
    } else if planned_voters.contains(&id) || status.voters.contains(&id) {
        "learner"
    } else {
        "non-voter"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_healthy_only_if_both_ways_work() {
        let health = |replicates, gossips| {
            assess_health(
                Reachability {
                    replicates,
                    gossips,
                },
                "a:1",
            )
            .0
        };
        assert_eq!(health(Some(true), true), "healthy");
        assert_eq!(health(Some(false), true), "unreachable");
        assert_eq!(health(Some(true), false), "unreachable");
        assert_eq!(health(Some(false), false), "down");

        // Without a leader, only gossip shows whether a member runs.
        assert_eq!(health(None, true), "healthy");
        assert_eq!(health(None, false), "down");
    }
}
