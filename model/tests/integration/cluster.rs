//! Properties of the cluster state that hold for all sequences of changes.

mod effects;

use std::collections::BTreeSet;

use base::clock::Timestamp;
use model::{
    Code, NodeId,
    cluster::{
        AdminToken, Cluster, ClusterChange, ClusterMember, ClusterOutcome, Founding, GossipKey,
        JoinToken, MemberSecrets, NODES_MAX, Role, Secret, TOKENS_MAX,
    },
};
use proptest::{collection::vec, prelude::*};

/// The log index of the entry that forms the cluster.
const FORMED_AT: u64 = 1;

fn node(number: u8, address: u8) -> ClusterMember {
    ClusterMember {
        name: format!("n{number}"),
        address: format!("10.0.0.{address}:7000"),
        admin: String::new(),
        public_key: number.to_string(),
        version: "1".into(),
        ..Default::default()
    }
}

fn form() -> ClusterChange {
    let text = String::new;
    ClusterChange::Form {
        founding: Founding {
            cluster_id: "c".into(),
            epoch: 1,
            ca_certificate: text(),
            ca_key: Secret(text()),
            pepper: Secret(text()),
            pepper_number: 0,
            restored_revision: 0,
        },
        node_id: NodeId(FORMED_AT),
        node: node(0, 0),
        admin_token_id: "a".into(),
        admin_token: AdminToken {
            digest: text(),
            role: Role::Admin,
            upstream: None,
            team: None,
            label: text(),
            expires_at_ms: None,
        },
        gossip_key: GossipKey {
            id: 1,
            secret: Secret(text()),
        },
    }
}

fn secrets() -> MemberSecrets {
    MemberSecrets {
        gossip: Secret("new".into()),
        tickets: Secret("new".into()),
    }
}

fn formed() -> Cluster {
    let mut cluster = Cluster::default();
    assert_eq!(
        cluster.apply(&form(), FORMED_AT, Timestamp::EPOCH),
        ClusterOutcome::Done
    );
    cluster
}

fn put_token(id: &str, uses_left: u32, expires_at_ms: u64) -> ClusterChange {
    let token = JoinToken {
        digest: format!("digest of {id}"),
        expires_at_ms,
        uses_left,
        used_by: BTreeSet::new(),
    };
    ClusterChange::PutJoinToken {
        id: id.into(),
        token,
    }
}

fn admit(token: &str, node: ClusterMember) -> ClusterChange {
    let token_digest = format!("digest of {token}");
    ClusterChange::Admit {
        token_id: token.into(),
        token_digest,
        node,
        feature_level: 0,
    }
}

fn code(outcome: &ClusterOutcome) -> Option<Code> {
    match outcome {
        ClusterOutcome::Refused { code, .. } => Some(*code),
        _ => None,
    }
}

/// Generates random changes. They use few different ids, so that they often affect each other.
fn changes() -> impl Strategy<Value = Vec<(ClusterChange, u64)>> {
    let token = || "[st]";
    let change = prop_oneof![
        1 => Just(form()),
        8 => (token(), 0..6_u8, 0..6_u8)
            .prop_map(|(token, number, address)| admit(&token, node(number, address))),
        1 => (token(), 0..6_u8).prop_map(|(id, number)| ClusterChange::Admit {
            token_id: id,
            token_digest: "wrong".into(),
            node: node(number, number),
            feature_level: 0,
        }),
        2 => (1..40_u64, 0..6_u8, 0..6_u8).prop_map(|(id, number, address)| ClusterChange::Update {
            node_id: NodeId(id),
            node: node(number, address),
        }),
        2 => (1..40_u64).prop_map(|id| ClusterChange::Remove { node_id: NodeId(id) }),
        4 => (token(), 0..4_u32, 0..40_u64)
            .prop_map(|(id, uses, expires_at_ms)| put_token(&id, uses, expires_at_ms)),
        1 => token().prop_map(|id| ClusterChange::DeleteJoinToken { id }),
        1 => vec(1..40_u64, 0..3).prop_map(|ids| ClusterChange::Release {
            node_ids: ids.into_iter().map(NodeId).collect(),
            secrets: secrets(),
        }),
        1 => Just(ClusterChange::ReplaceSecrets {
            ca_certificate: "new".into(),
            ca_key: Secret("new".into()),
            pepper: Secret("new".into()),
            secrets: secrets(),
            keeps_counts: true,
        }),
    ];
    vec((change, 0..40_u64), 0..40)
}

#[test]
fn a_node_that_is_too_old_for_a_used_feature_can_t_join() {
    let mut cluster = formed();
    cluster.apply(&put_token("t", 2, 100), 2, Timestamp::EPOCH);
    let join = |cluster: &mut Cluster, number: u8, level: u32| {
        let mut admit = admit("t", node(number, number));
        let ClusterChange::Admit { feature_level, .. } = &mut admit else {
            unreachable!()
        };
        *feature_level = level;
        cluster.apply(&admit, 10 + u64::from(number), Timestamp::EPOCH)
    };
    assert_eq!(
        join(&mut cluster, 1, 0),
        ClusterOutcome::Admitted(NodeId(11))
    );

    cluster.feature_level = model::feature::FeatureLevel::base();
    let refused = join(&mut cluster, 2, 2);
    assert!(
        matches!(&refused, ClusterOutcome::Refused { reason, .. } if reason.contains("install")),
        "{refused:?}"
    );
    assert_eq!(
        join(&mut cluster, 2, 3),
        ClusterOutcome::Admitted(NodeId(12))
    );
}

proptest! {
    #[test]
    fn invariants_hold_for_all_changes(changes in changes()) {
        let mut cluster = formed();
        let mut ids = BTreeSet::from([NodeId(FORMED_AT)]);
        for ((change, at_ms), index) in changes.iter().zip(FORMED_AT + 1..) {
            let before = cluster.clone();
            let outcome = cluster.apply(change, index, Timestamp::from_millis(*at_ms));
            if code(&outcome).is_some() {
                // A refused `PutJoinToken` may still have deleted expired tokens.
                prop_assert_eq!(&cluster.nodes, &before.nodes);
                prop_assert_eq!(&cluster.gossip_keys, &before.gossip_keys);
            }
            if let (ClusterChange::Admit { token_id, node, .. }, ClusterOutcome::Admitted(id)) =
                (change, &outcome)
            {
                let token = &before.join_tokens[token_id];
                let known = before
                    .nodes
                    .iter()
                    .find(|(_, known)| known.public_key == node.public_key);
                prop_assert_eq!(&cluster.nodes[id].public_key, &node.public_key);
                match known {
                    Some((known, _)) => {
                        prop_assert_eq!(id, known, "a node that asks again keeps its id");
                        prop_assert_eq!(cluster.join_tokens[token_id].uses_left, token.uses_left);
                    }
                    None => {
                        prop_assert!(ids.insert(*id), "an id was used twice");
                        prop_assert_eq!(*id, NodeId(index));
                        prop_assert!(token.expires_at_ms > *at_ms && token.uses_left > 0);
                        prop_assert_eq!(
                            cluster.join_tokens[token_id].uses_left,
                            token.uses_left - 1
                        );
                    }
                }
            }
            let addresses: BTreeSet<&String> =
                cluster.nodes.values().map(|node| &node.address).collect();
            prop_assert_eq!(
                addresses.len(),
                cluster.nodes.len(),
                "two nodes have one address"
            );
            prop_assert!(cluster.nodes.keys().all(|id| ids.contains(id)));
            let mut used_by = cluster
                .join_tokens
                .values()
                .flat_map(|token| &token.used_by);
            prop_assert!(
                used_by.all(|id| cluster.nodes.contains_key(id)),
                "a removed node has a valid token"
            );
            prop_assert_eq!(cluster.gossip_keys.len(), 1);
            prop_assert!(
                cluster
                    .leaving
                    .keys()
                    .all(|id| ids.contains(id) && !cluster.nodes.contains_key(id))
            );
            if cluster.leaving.len() < before.leaving.len() {
                prop_assert_ne!(
                    &cluster.gossip_keys,
                    &before.gossip_keys,
                    "a released node knows the gossip key"
                );
            }
            if !matches!(change, ClusterChange::ReplaceSecrets { .. }) {
                prop_assert_eq!(&cluster.founding, &before.founding);
            }
        }
    }

    #[test]
    fn replaying_the_log_has_the_same_result(changes in changes()) {
        let replay = || {
            let mut cluster = formed();
            let outcomes: Vec<_> = changes
                .iter()
                .zip(FORMED_AT + 1..)
                .map(|((change, at_ms), index)| {
                    cluster.apply(change, index, Timestamp::from_millis(*at_ms))
                })
                .collect();
            (cluster, outcomes)
        };
        let (cluster, outcomes) = replay();
        prop_assert_eq!(replay(), (cluster.clone(), outcomes));
        // Snapshots contain the state as JSON.
        let text = serde_json::to_string(&cluster).unwrap();
        prop_assert_eq!(serde_json::from_str::<Cluster>(&text).unwrap(), cluster);
    }
}

#[test]
fn a_cluster_can_only_be_formed_once() {
    let mut cluster = formed();
    assert_eq!(
        code(&cluster.apply(&form(), 2, Timestamp::EPOCH)),
        Some(Code::Conflict)
    );
    assert_eq!(cluster, formed());
}

#[test]
fn a_join_token_has_a_limited_number_of_uses_and_a_lifetime() {
    let mut cluster = formed();
    cluster.apply(&put_token("s", 2, 100), 2, Timestamp::EPOCH);
    assert_eq!(
        cluster.apply(&admit("s", node(1, 1)), 3, Timestamp::from_millis(99)),
        ClusterOutcome::Admitted(NodeId(3))
    );
    assert_eq!(
        code(&cluster.apply(&admit("s", node(2, 2)), 4, Timestamp::from_millis(100))),
        Some(Code::Unauthenticated)
    );
    assert_eq!(
        cluster.apply(&admit("s", node(2, 2)), 5, Timestamp::from_millis(99)),
        ClusterOutcome::Admitted(NodeId(5))
    );
    assert_eq!(
        code(&cluster.apply(&admit("s", node(3, 3)), 6, Timestamp::EPOCH)),
        Some(Code::Unauthenticated)
    );

    // A node that did not receive the response sends the request again, although the token is used
    // up and expired.
    assert_eq!(
        cluster.apply(&admit("s", node(2, 2)), 7, Timestamp::from_millis(1_000)),
        ClusterOutcome::Admitted(NodeId(5))
    );

    // A removed node gets a new id, even if it has the same key.
    cluster.apply(
        &ClusterChange::Remove { node_id: NodeId(5) },
        8,
        Timestamp::EPOCH,
    );
    cluster.apply(&put_token("t", 1, 100), 9, Timestamp::EPOCH);
    assert_eq!(
        cluster.apply(&admit("t", node(2, 2)), 10, Timestamp::EPOCH),
        ClusterOutcome::Admitted(NodeId(10))
    );
}

#[test]
fn a_removed_node_cannot_join_again_with_a_token_that_it_used() {
    let mut cluster = formed();
    for token in ["first", "second", "other"] {
        cluster.apply(&put_token(token, 3, 100), 2, Timestamp::EPOCH);
    }
    cluster.apply(&admit("first", node(1, 1)), 3, Timestamp::EPOCH);
    cluster.apply(&admit("second", node(1, 1)), 4, Timestamp::EPOCH);
    cluster.apply(&admit("other", node(2, 2)), 5, Timestamp::EPOCH);
    cluster.apply(
        &ClusterChange::Remove { node_id: NodeId(3) },
        6,
        Timestamp::EPOCH,
    );
    for token in ["first", "second"] {
        assert_eq!(
            code(&cluster.apply(&admit(token, node(1, 1)), 7, Timestamp::EPOCH)),
            Some(Code::Unauthenticated)
        );
    }
    assert_eq!(cluster.join_tokens.keys().collect::<Vec<_>>(), ["other"]);
}

#[test]
fn two_members_cannot_have_the_same_address() {
    let mut cluster = formed();
    cluster.apply(&put_token("s", 9, 100), 2, Timestamp::EPOCH);
    cluster.apply(&admit("s", node(1, 1)), 3, Timestamp::EPOCH);
    assert_eq!(
        code(&cluster.apply(&admit("s", node(2, 1)), 4, Timestamp::EPOCH)),
        Some(Code::Conflict)
    );
    assert_eq!(
        code(&cluster.apply(&admit("s", node(1, 0)), 5, Timestamp::EPOCH)),
        Some(Code::Conflict),
        "asking again"
    );

    let update = ClusterChange::Update {
        node_id: NodeId(3),
        node: node(1, 0),
    };
    assert_eq!(
        code(&cluster.apply(&update, 6, Timestamp::EPOCH)),
        Some(Code::Conflict)
    );
    assert_eq!(cluster.join_tokens["s"].uses_left, 8);
    assert_eq!(
        cluster.apply(&admit("s", node(1, 7)), 7, Timestamp::EPOCH),
        ClusterOutcome::Admitted(NodeId(3))
    );
    assert_eq!(cluster.nodes[&NodeId(3)].address, node(1, 7).address);
}

#[test]
fn only_an_evicted_member_may_join_again() {
    let mut cluster = formed();
    cluster.apply(&put_token("s", 9, 100), 2, Timestamp::EPOCH);
    cluster.apply(&admit("s", node(1, 1)), 3, Timestamp::EPOCH);
    cluster.apply(&admit("s", node(2, 2)), 4, Timestamp::EPOCH);
    cluster.apply(
        &ClusterChange::Evict { node_id: NodeId(3) },
        5,
        Timestamp::EPOCH,
    );
    assert!(cluster.leaving.contains_key(&NodeId(3)) && cluster.join_tokens.len() == 1);
    // An eviction that comes after the removal by an admin changes nothing.
    cluster.apply(
        &ClusterChange::Remove { node_id: NodeId(4) },
        6,
        Timestamp::EPOCH,
    );
    cluster.apply(
        &ClusterChange::Evict { node_id: NodeId(4) },
        7,
        Timestamp::EPOCH,
    );
    assert_eq!(cluster.evicted, [NodeId(3)]);
}

#[test]
fn nodes_and_tokens_are_limited() {
    let mut cluster = formed();
    cluster.apply(&put_token("s", u32::MAX, 100), 2, Timestamp::EPOCH);
    for number in 1..=u8::try_from(NODES_MAX - 1).unwrap() {
        let outcome = cluster.apply(
            &admit("s", node(number, number)),
            u64::from(number) + 10,
            Timestamp::EPOCH,
        );
        assert_eq!(code(&outcome), None);
    }

    let extra = ClusterMember {
        name: "extra".into(),
        address: "10.0.1.1:7000".into(),
        public_key: "extra".into(),
        ..node(0, 0)
    };
    assert_eq!(
        code(&cluster.apply(&admit("s", extra), 400, Timestamp::EPOCH)),
        Some(Code::Exhausted)
    );

    for number in 1..TOKENS_MAX {
        assert_eq!(
            cluster.apply(
                &put_token(&number.to_string(), 1, 100),
                500,
                Timestamp::EPOCH
            ),
            ClusterOutcome::Done
        );
    }
    assert_eq!(
        code(&cluster.apply(&put_token("x", 1, 100), 501, Timestamp::EPOCH)),
        Some(Code::Exhausted)
    );

    // Expired tokens make room for new ones.
    assert_eq!(
        cluster.apply(&put_token("x", 1, 200), 502, Timestamp::from_millis(100)),
        ClusterOutcome::Done
    );
    assert_eq!(cluster.join_tokens.len(), 1);
}

/// Replaces all secrets with this text.
fn replace_secrets(text: &str, keeps_counts: bool) -> ClusterChange {
    let secret = || Secret(text.to_owned());
    let secrets = MemberSecrets {
        gossip: secret(),
        tickets: secret(),
    };
    ClusterChange::ReplaceSecrets {
        ca_certificate: text.into(),
        ca_key: secret(),
        pepper: secret(),
        secrets,
        keeps_counts,
    }
}

#[test]
fn a_replacement_changes_every_secret() {
    let mut cluster = formed();
    cluster.apply(&put_token("s", 1, 100), 2, Timestamp::EPOCH);
    cluster.apply(&replace_secrets("new", true), 3, Timestamp::EPOCH);
    let founding = cluster.founding.as_ref().unwrap();
    let mut secrets = vec![
        &founding.ca_key,
        &founding.pepper,
        cluster.ticket_secret.as_ref().unwrap(),
    ];
    secrets.extend(cluster.gossip_keys.iter().map(|key| &key.secret));
    assert_eq!(
        secrets
            .iter()
            .map(|secret| secret.0.as_str())
            .collect::<Vec<_>>(),
        ["new"; 4]
    );
    assert!(founding.ca_certificate == "new" && cluster.join_tokens.is_empty());
}

#[test]
fn the_first_rotation_that_keeps_counts_pins_the_pepper_before_it() {
    let mut cluster = formed();
    cluster.apply(&replace_secrets("one", false), 2, Timestamp::EPOCH);
    assert_eq!(cluster.rate_pepper, None);

    for (index, pepper) in (3..).zip(["two", "three", "four"]) {
        cluster.apply(&replace_secrets(pepper, true), index, Timestamp::EPOCH);
        cluster.forget_old_peppers(&BTreeSet::new());
        assert_eq!(cluster.rate_pepper, Some(Secret("one".to_owned())));
    }
    assert!(cluster.old_peppers.values().all(|pepper| pepper.0 != "one"));
}

#[test]
fn a_stored_rotation_without_kept_counts_keeps_its_bytes() {
    let written = concat!(
        r#"{"replace_secrets":{"ca_certificate":"a","ca_key":"a","pepper":"a","#,
        r#""secrets":{"gossip":"a","tickets":"a"}}}"#
    );
    let change: ClusterChange = serde_json::from_str(written).unwrap();
    assert_eq!(change, replace_secrets("a", false));
    assert_eq!(serde_json::to_string(&change).unwrap(), written);
}

#[test]
fn an_old_pepper_stays_if_a_key_uses_it_or_if_it_is_the_last_one() {
    let mut cluster = formed();
    for (index, pepper) in (2..).zip(["one", "two", "three", "four"]) {
        cluster.apply(&replace_secrets(pepper, true), index, Timestamp::EPOCH);
    }
    cluster.forget_old_peppers(&BTreeSet::from([1]));
    let kept: Vec<&str> = cluster
        .old_peppers
        .values()
        .map(|pepper| pepper.0.as_str())
        .collect();
    assert_eq!(kept, ["one", "three"]);
}
