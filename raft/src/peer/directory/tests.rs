use futures::FutureExt;
use model::cluster::{ClusterMember, Founding, Secret};

use super::*;

pub(crate) fn certificate(node: u64, key: &str) -> PeerCertificate {
    PeerCertificate {
        node_id: NodeId(node),
        public_key: key.into(),
    }
}

fn node(key: &str) -> ClusterMember {
    ClusterMember {
        name: String::new(),
        address: key.into(),
        admin: String::new(),
        public_key: key.into(),
        version: String::new(),
        ..Default::default()
    }
}

/// Node 1 is a member, node 3 is leaving, and entries up to 10 are applied.
pub(crate) fn directory(announced: PublicKeys) -> Directory {
    let founding = Founding {
        cluster_id: "c".into(),
        epoch: 1,
        ca_certificate: String::new(),
        ca_key: Secret(String::new()),
        pepper: Secret(String::new()),
        pepper_number: 0,
        restored_revision: 0,
    };
    let cluster = Cluster {
        founding: Some(founding),
        nodes: BTreeMap::from([(NodeId(1), node("one"))]),
        leaving: BTreeMap::from([(NodeId(3), "three".into())]),
        ..Cluster::default()
    };
    let (_, cluster) = watch::channel(Arc::new(cluster));
    let (_, applied) = watch::channel(Some(10));
    Directory::new(cluster, applied, announced)
}

#[test]
fn only_the_key_that_the_cluster_knows_makes_a_member() {
    let directory = directory(PublicKeys::new());
    assert_eq!(directory.status(&certificate(1, "one")), PeerStatus::Member);
    assert_eq!(
        directory.status(&certificate(3, "three")),
        PeerStatus::RaftOnly
    );

    for (node, key) in [
        (1, "new"),
        (1, "three"),
        (3, "one"),
        (2, "two"),
        (10, "one"),
    ] {
        let status = directory.status(&certificate(node, key));
        let is_refused = matches!(status, PeerStatus::Impostor(_) | PeerStatus::Removed(_));
        assert!(is_refused, "node {node} with key {key}: {status:?}");
    }
}

pub(crate) fn answer(from: u64, applied: u64, members: &[(u64, &str)]) -> MemberReport {
    let members = members
        .iter()
        .map(|(node, key)| (NodeId(*node), (*key).to_owned()));
    MemberReport {
        from: NodeId(from),
        applied,
        may_lag: false,
        members: members.collect(),
        leaving: PublicKeys::new(),
    }
}

#[test]
fn a_node_calls_no_removed_member_from_its_join_reply() {
    let reply = [(1, "old"), (2, "two"), (11, "eleven")];
    let directory = directory(answer(1, 0, &reply).members);
    let keys = [1, 2, 3, 11, 12].map(|node| directory.public_key(NodeId(node)));
    assert_eq!(
        keys.each_ref().map(Option::as_deref),
        [Some("one"), None, Some("three"), Some("eleven"), None]
    );
    assert_eq!(
        directory.status(&certificate(11, "eleven")),
        PeerStatus::RaftOnly
    );
}

#[test]
fn most_of_the_other_members_decide_who_was_removed() {
    let directory = directory(PublicKeys::new());
    let is_member = || directory.status(&certificate(1, "one")) == PeerStatus::Member;
    let with = [(1, "one"), (4, "four")];
    let without = [(4, "four")];
    directory.update(
        &[
            answer(4, 20, &without),
            answer(5, 20, &without),
            answer(6, 20, &with),
        ],
        0,
    );
    assert!(!is_member());

    directory.update(&[answer(4, 20, &without), answer(5, 20, &with)], 0);
    assert!(is_member(), "one member alone can't exclude another");
    directory.update(&[answer(1, 20, &with), answer(4, 20, &without)], 0);
    assert!(!is_member(), "answers of a node about itself don't count");

    directory.update(&[answer(4, 0, &without)], 0);
    assert!(
        is_member(),
        "that member has not applied the entry that admitted the node"
    );
}

#[test]
fn a_node_admitted_after_the_applied_state_needs_to_be_announced() {
    let directory = directory(PublicKeys::new());
    assert_eq!(
        directory.status(&certificate(11, "eleven")),
        PeerStatus::Unknown
    );

    directory.update(&[answer(1, 11, &[(11, "eleven"), (2, "two")])], 0);
    assert_eq!(
        directory.status(&certificate(11, "eleven")),
        PeerStatus::RaftOnly
    );
    assert!(matches!(
        directory.status(&certificate(11, "new")),
        PeerStatus::Impostor(_)
    ));

    // The applied state knows better about a node that was admitted before it.
    assert!(matches!(
        directory.status(&certificate(2, "two")),
        PeerStatus::Removed(_)
    ));
}

#[test]
fn a_node_that_has_missed_the_end_of_a_removal_learns_it_from_the_others() {
    let directory = directory(PublicKeys::new());
    directory.update(&[answer(1, 20, &[(1, "one")])], 0);
    assert!(matches!(
        directory.status(&certificate(3, "three")),
        PeerStatus::Removed(_)
    ));
}

/// A refusal would tell the leaving node that it may stop.
#[test]
fn nodes_that_others_list_as_leaving_may_still_call_raft() {
    let directory = directory(PublicKeys::new());
    let leaving = PublicKeys::from([(NodeId(1), "one".into()), (NodeId(11), "eleven".into())]);
    directory.update(
        &[MemberReport {
            leaving,
            ..answer(3, 20, &[])
        }],
        0,
    );
    assert_eq!(
        directory.status(&certificate(1, "one")),
        PeerStatus::RaftOnly
    );
    assert_eq!(
        directory.status(&certificate(11, "eleven")),
        PeerStatus::RaftOnly
    );

    directory.update(&[answer(4, 20, &[])], 0);
    assert!(matches!(
        directory.status(&certificate(1, "one")),
        PeerStatus::Removed(_)
    ));
}

#[test]
fn a_member_that_lags_can_t_outvote_the_announcement_of_a_later_node() {
    let directory = directory(PublicKeys::new());
    let announcer = answer(1, 20, &[(1, "one"), (15, "new")]);
    let lagging = |applied, members| MemberReport {
        may_lag: true,
        ..answer(4, applied, members)
    };
    for (other, status) in [
        (lagging(14, &[(1, "one")]), PeerStatus::RaftOnly),
        (lagging(15, &[(1, "one")]), PeerStatus::Unknown),
        (answer(4, 14, &[(1, "one")]), PeerStatus::Unknown),
        // The announcer was removed.
        (lagging(14, &[]), PeerStatus::Unknown),
    ] {
        directory.update(&[announcer.clone(), other.clone()], 0);
        assert_eq!(
            directory.status(&certificate(15, "new")),
            status,
            "{other:?}"
        );
    }
}

#[test]
fn a_single_member_can_t_invent_others() {
    let directory = directory(PublicKeys::new());
    let invented: Vec<(u64, &str)> = (0..300).map(|n| ((1 << 40) + n, "invented")).collect();
    let liar = answer(4, 1 << 62, &invented);
    let honest = answer(5, 20, &[(5, "five")]);
    directory.update(&[liar.clone(), honest], 0);
    assert_eq!(
        directory.status(&certificate(1 << 40, "invented")),
        PeerStatus::Unknown
    );
    directory.update(&[liar], 0);
    assert_eq!(directory.reports.lock().joined.len(), NODES_MAX);
}

#[test]
fn an_announced_member_is_forgotten_when_its_announcer_is_removed_or_the_state_is_confirmed() {
    let mut directory = directory(PublicKeys::new());
    let (sender, cluster) = watch::channel(directory.cluster.borrow().clone());
    directory.cluster = cluster;
    let invented = certificate(1 << 40, "invented");
    for inventor in [3, 1] {
        directory.update(
            &[answer(inventor, 20, &[(1, "one"), (1 << 40, "invented")])],
            0,
        );
        directory.update(&[], 0);
        assert_eq!(directory.status(&invented), PeerStatus::RaftOnly);

        let mut removal = Box::pin(directory.wait_for_removal(&invented));
        assert_eq!((&mut removal).now_or_never(), None);
        if inventor == 3 {
            sender.send_modify(|cluster| Arc::make_mut(cluster).leaving.clear());
        } else {
            directory.confirm_state();
            directory.update(&[], 0);
        }
        assert_eq!(directory.status(&invented), PeerStatus::Unknown);
        assert_eq!(
            removal.now_or_never(),
            Some(Some(())),
            "its connections are closed"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn while_the_state_is_current_others_can_t_exclude_a_member() {
    let directory = directory(PublicKeys::new());
    directory.update(&[answer(4, 20, &[])], 2);
    let is_excluded = || {
        let is_member = directory.status(&certificate(1, "one")) == PeerStatus::Member;
        (!is_member, directory.is_removed_itself())
    };
    assert_eq!(is_excluded(), (true, true));
    directory.confirm_state();
    assert_eq!(is_excluded(), (false, false));
    tokio::time::advance(CONFIRMATION_TTL).await;
    assert_eq!(is_excluded(), (true, true));
}

#[test]
fn a_node_that_most_members_refuse_was_removed() {
    let directory = directory(PublicKeys::new());
    let answers = [answer(4, 20, &[]), answer(5, 20, &[])];
    for (count, refusals, is_removed) in [
        (0, 0, false),
        (1, 1, false),
        (0, 1, true),
        (0, 0, true),
        (1, 2, true),
        (2, 1, false),
    ] {
        directory.update(&answers[..count], refusals);
        assert_eq!(
            directory.is_removed_itself(),
            is_removed,
            "{count} answers, {refusals} refusals"
        );
    }
}
