//! The parts of the cluster that single changes clear, keep and bound.

use std::time::Duration;

use model::{Name, drain::DRAINS_MAX};

use super::*;

/// Applies a change at the time 0, and returns the code of its refusal.
fn refusal(cluster: &mut Cluster, change: &ClusterChange) -> Option<Code> {
    code(&cluster.apply(change, 99, Timestamp::EPOCH))
}

/// Returns a cluster that the nodes 3 and 4 have joined with the token `s`.
fn with_three_members() -> Cluster {
    let mut cluster = formed();
    cluster.apply(&put_token("s", 9, 100), 2, Timestamp::EPOCH);
    cluster.apply(&admit("s", node(1, 1)), 3, Timestamp::from_millis(7));
    cluster.apply(&admit("s", node(2, 2)), 4, Timestamp::from_millis(8));
    cluster
}

#[test]
fn a_wrong_secret_or_a_deleted_token_admits_neither_a_new_node_nor_a_member() {
    let mut cluster = with_three_members();
    for node in [node(1, 1), node(5, 5)] {
        let guessed = ClusterChange::Admit {
            token_id: "s".into(),
            token_digest: "wrong".into(),
            node,
            feature_level: 0,
        };
        assert_eq!(refusal(&mut cluster, &guessed), Some(Code::Unauthenticated));
    }

    let delete = ClusterChange::DeleteJoinToken { id: "s".into() };
    assert_eq!(refusal(&mut cluster, &delete), None);
    assert_eq!(refusal(&mut cluster, &delete), Some(Code::NotFound));
    for node in [node(1, 1), node(5, 5)] {
        let refused = refusal(&mut cluster, &admit("s", node));
        assert_eq!(refused, Some(Code::Unauthenticated));
    }
}

#[test]
fn a_repeated_join_keeps_the_time_of_the_first() {
    let mut cluster = with_three_members();
    cluster.apply(&admit("s", node(1, 1)), 5, Timestamp::from_millis(50));
    assert_eq!(cluster.nodes[&NodeId(3)].joined_at_ms, 7);
}

#[test]
fn an_update_neither_changes_a_key_nor_adds_a_member() {
    let update = |id| ClusterChange::Update {
        node_id: NodeId(id),
        node: node(9, 9),
    };
    let mut cluster = with_three_members();
    assert_eq!(refusal(&mut cluster, &update(5)), Some(Code::NotFound));
    assert_eq!(refusal(&mut cluster, &update(3)), None);

    let expected = ClusterMember {
        public_key: node(1, 1).public_key,
        ..node(9, 9)
    };
    assert_eq!(cluster.nodes[&NodeId(3)], expected);
    assert_eq!(cluster.nodes.len(), 3);
}

#[test]
fn the_cluster_remembers_only_the_newest_evictions() {
    let mut cluster = with_three_members();
    cluster.evicted = (100..1_124).map(NodeId).collect();
    refusal(&mut cluster, &ClusterChange::Evict { node_id: NodeId(3) });
    assert_eq!(cluster.evicted.len(), 1_024);
    assert_eq!(cluster.evicted[..2], [NodeId(3), NodeId(100)]);
    assert_eq!(
        cluster.join_tokens["s"].used_by,
        BTreeSet::from([NodeId(4)])
    );
}

#[test]
fn a_release_rotates_the_secrets_once_and_keeps_the_other_leaving_nodes() {
    let release = |secret: &str| ClusterChange::Release {
        node_ids: vec![NodeId(3)],
        secrets: MemberSecrets {
            gossip: Secret(format!("gossip {secret}")),
            tickets: Secret(format!("tickets {secret}")),
        },
    };
    let mut cluster = with_three_members();
    for node_id in [NodeId(3), NodeId(4)] {
        refusal(&mut cluster, &ClusterChange::Remove { node_id });
    }
    refusal(&mut cluster, &release("first"));
    refusal(&mut cluster, &release("repeated"));

    let gossip_key = GossipKey {
        id: 2,
        secret: Secret("gossip first".into()),
    };
    assert_eq!(cluster.gossip_keys, [gossip_key]);
    assert_eq!(cluster.ticket_secret, Some(Secret("tickets first".into())));
    assert_eq!(cluster.leaving.keys().collect::<Vec<_>>(), [&NodeId(4)]);
}

#[test]
fn a_cluster_that_is_not_formed_has_no_secrets_to_replace() {
    let refused = refusal(&mut Cluster::default(), &replace_secrets("new", true));
    assert_eq!(refused, Some(Code::Unavailable));
}

#[test]
fn a_full_list_of_join_tokens_takes_replacements_and_drops_used_up_tokens() {
    let mut cluster = with_three_members();
    let token = cluster.join_tokens["s"].clone();
    for number in 1..TOKENS_MAX {
        cluster
            .join_tokens
            .insert(number.to_string(), token.clone());
    }
    let new = put_token("new", 1, 100);
    assert_eq!(refusal(&mut cluster, &new), Some(Code::Exhausted));
    assert_eq!(refusal(&mut cluster, &put_token("s", 0, 100)), None);
    assert_eq!(refusal(&mut cluster, &new), None);
    assert!(!cluster.join_tokens.contains_key("s"));
}

#[test]
fn a_full_list_of_admin_tokens_takes_only_replacements() {
    let mut cluster = formed();
    let token = cluster.admin_tokens["a"].clone();
    let put = |id: &str| ClusterChange::PutAdminToken {
        id: id.into(),
        token: token.clone(),
    };
    for number in 1..TOKENS_MAX {
        assert_eq!(refusal(&mut cluster, &put(&number.to_string())), None);
    }
    assert_eq!(refusal(&mut cluster, &put("new")), Some(Code::Exhausted));
    assert_eq!(refusal(&mut cluster, &put("a")), None);

    let delete = ClusterChange::DeleteAdminToken { id: "a".into() };
    assert_eq!(refusal(&mut cluster, &delete), None);
    assert_eq!(refusal(&mut cluster, &delete), Some(Code::NotFound));
    assert_eq!(refusal(&mut cluster, &put("new")), None);
}

#[test]
fn a_full_list_of_drains_takes_only_repetitions() {
    let name = |text: &str| Name::new(text).unwrap();
    let drain = |upstream: &str, address: &str| ClusterChange::Drain {
        upstream: name(upstream),
        address: address.into(),
    };
    let mut cluster = formed();
    for number in 1..DRAINS_MAX {
        cluster
            .switches
            .drains
            .insert(name("a"), number.to_string());
    }
    assert_eq!(refusal(&mut cluster, &drain("b", "1")), None);
    assert_eq!(
        refusal(&mut cluster, &drain("b", "2")),
        Some(Code::Exhausted)
    );
    assert_eq!(refusal(&mut cluster, &drain("a", "2")), None);
}

#[test]
fn a_registration_beyond_the_limit_is_refused() {
    let mut cluster = formed();
    for port in 0..=1_000_u16 {
        let register = ClusterChange::Register {
            upstream: Name::new("a").unwrap(),
            address: ([10, 0, 0, 1], port).into(),
            ttl: Duration::from_secs(30),
        };
        let expected = (port == 1_000).then_some(Code::Exhausted);
        assert_eq!(refusal(&mut cluster, &register), expected);
    }
}
