//! Checks whether the members reach each other.

use std::{sync::LazyLock, time::Duration};

use model::{
    NodeId,
    api::{FoundProblem, ProblemKind},
    cluster,
};

use super::CheckContext;

/// A member that was silent for longer has a problem. Tests shorten the time in debug builds.
static SILENCE_MAX: LazyLock<Duration> = LazyLock::new(|| {
    let shortened = std::env::var("PHALANX_TEST_SILENCE_S").ok().filter(|_| cfg!(debug_assertions));
    Duration::from_secs(shortened.and_then(|seconds| seconds.parse().ok()).unwrap_or(60))
});

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let member = visit.member;
    let status = member.consensus.status();
    // An election takes a few seconds.
    let without_quorum = status.quorum_contact.unwrap_or_else(|| member.since.elapsed());
    let mut found = Vec::new();
    // A node with a fault may not notice the leader of the others.
    let has_fault = member.consensus.fault(member.identity.node_id).is_some();
    if member.consensus.is_blocked_by_faults(visit.followers.as_ref()) {
        found.push(FoundProblem::new(
            ProblemKind::NoQuorum,
            "",
            "no majority of the nodes can store changes, so the config can't be changed",
            "not affected; each node serves its last config",
            "gwctl cluster status shows which disks are faulty",
        ));
    } else if !status.quorum && !has_fault && without_quorum > Duration::from_secs(15) {
        found.push(FoundProblem::new(
            ProblemKind::NoQuorum,
            "",
            "no majority of the voters answers, so the config can't be changed",
            "not affected; each node serves its last config",
            "gwctl cluster status shows which nodes are missing",
        ));
    }
    let (me, cluster) = (member.identity.node_id, member.consensus.cluster().borrow().clone());
    let peers = member.gossip.peers();
    let scaled_in = member.scaled_in(visit.node.settings.cluster_size);
    for (id, node) in cluster.nodes.iter().filter(|(id, _)| **id != me && !scaled_in.contains(*id)) {
        let heard = peers.iter().find(|peer| peer.node_id == *id).and_then(|peer| peer.last_contact);
        // If the member was never heard from, count from the start of this process.
        let gossip = heard.map_or_else(|| member.since.elapsed(), |at| at.elapsed());
        let answers = visit.followers.as_ref().map(|followers| match followers.get(id) {
            Some(silence) => silence.is_some_and(|silence| silence <= *SILENCE_MAX),
            // The leader is not among its own followers.
            None => status.leader == Some(*id),
        });
        found.extend(diagnose(*id, node, gossip, answers));
    }
    found
}

/// `gossip` is the time since the last datagram of the member arrived. `answers` says whether the
/// leader reaches it.
fn diagnose(
    id: NodeId,
    node: &cluster::Node,
    gossip: Duration,
    answers: Option<bool>,
) -> Option<FoundProblem> {
    let cluster::Node { name, address, .. } = node;
    match (gossip > *SILENCE_MAX, answers) {
        (false, _) => None,
        (true, Some(true)) => Some(FoundProblem::new(
            ProblemKind::LimitsCutOff,
            id,
            format!("no datagrams arrive from node {id} ({name}), mostly because UDP is blocked"),
            "rate limits may let more requests pass than they should",
            format!("allow UDP from {address} to the peer port of this node"),
        )),
        (true, _) => Some(FoundProblem::new(
            ProblemKind::NodeDown,
            id,
            format!("node {id} ({name}) has not been heard for a minute"),
            "not affected if the load balancer leaves the node out",
            format!("start the node at {address}, or remove it: gwctl cluster remove {id}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_member_is_down_unless_only_udp_is_blocked() {
        let node = cluster::Node {
            name: "b".into(),
            address: "10.0.0.2:7000".into(),
            admin: String::new(),
            public_key: String::new(),
            version: String::new(),
            ..Default::default()
        };
        let problem = |silence_s, answers| {
            diagnose(NodeId(2), &node, Duration::from_secs(silence_s), answers).map(|found| found.problem)
        };
        assert_eq!(problem(59, Some(false)), None);
        assert_eq!(problem(61, Some(true)), Some(ProblemKind::LimitsCutOff));
        assert_eq!(problem(61, Some(false)), Some(ProblemKind::NodeDown));
        assert_eq!(problem(61, None), Some(ProblemKind::NodeDown));
    }
}
