//! The decisions that only a leader makes, and the requests that followers forward to it.

use std::time::Duration;

use model::{
    Code, Kind, Name, NodeId, Op, Revision,
    cluster::{ClusterChange, MemberSecrets, Secret},
    event::Action,
    rollout::{Guard, GuardReport},
    usage::QuotaUsage,
};

use super::{callers::form_pair, disk::End, group::Group};
use crate::{
    Command, Consensus, Edit, Expect, Request,
    consensus::{USAGE_ITEMS_MAX, forward::ForwardError, proposer::Conditions},
};

const LONG: Duration = Duration::from_secs(60);

/// Returns a group with its leader and its follower.
async fn start() -> (Group, Consensus, Consensus) {
    let (group, leader, second) = form_pair().await;
    // Some nodes crash during their first start.
    group.restart(second, true).await;
    let follower = group.running().remove(1).1.consensus;
    follower.read_barrier(LONG).await.unwrap();
    (group, leader, follower)
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn put_consumer(consumer: &str, doc: &str) -> Edit {
    let op = Op::Put {
        kind: Kind::Consumer,
        name: name(consumer),
        doc: doc.as_bytes().into(),
    };
    Edit {
        ops: vec![op],
        ..Edit::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_reverts_only_a_change_without_a_guard_and_a_guard_enables_no_consumer() {
    let (group, leader, follower) = start().await;
    let is_disabled = |consumer: &str| {
        let config = leader.past().config;
        let entry = config.consumers.get(consumer)?;
        Some(entry.spec.disabled)
    };
    let confirm_within = Some(Duration::from_secs(3));
    leader.change(put_consumer("a", "{}"), LONG).await.unwrap();

    let tentative = Edit {
        confirm_within,
        ..put_consumer("b", "{}")
    };
    follower.change(tentative, LONG).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(is_disabled("b"), Some(false));
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(is_disabled("b"), None);

    group
        .obstacle
        .send_replace(Some("it would harm clients".into()));
    let kept = Edit {
        confirm_within,
        ..put_consumer("c", "{}")
    };
    follower.change(kept, LONG).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(leader.unconfirmed().is_none());
    assert_eq!(is_disabled("c"), Some(false));

    let guarded = Edit {
        confirm_within,
        guard: Some(Guard {
            duration_ms: 10_000,
            first_node: None,
            moves: Vec::new(),
        }),
        ..put_consumer("a", r#"{"aliases":["x"],"disabled":true}"#)
    };
    follower.change(guarded, LONG).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let revision = leader.unconfirmed().unwrap().change.revision;

    let reverted = GuardReport::reverted_by("guard", revision);
    leader.end_guard(revision, reverted).await.unwrap();
    assert!(leader.unconfirmed().is_none());
    assert_eq!(is_disabled("a"), Some(true));

    let late = GuardReport::confirmed_by("guard", revision);
    let refused = leader.end_guard(revision, late).await.unwrap_err();
    assert_eq!(refused.code(), Code::Conflict);
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn the_preconditions_of_an_edit_reach_the_leader_also_in_an_upload() {
    let (group, leader, follower) = start().await;
    leader.change(put_consumer("a", "{}"), LONG).await.unwrap();
    let expect = |changed| {
        vec![Expect {
            kind: Kind::Consumer,
            name: name("a"),
            changed,
        }]
    };

    for padding in [0, crate::peer::transfer::INLINE_BYTES_MAX] {
        let edit = || put_consumer("b", &format!("{{{}}}", " ".repeat(padding)));
        for (edit, expected) in [
            (
                Edit {
                    base: Some(Revision(0)),
                    ..edit()
                },
                "made for revision 0",
            ),
            (
                Edit {
                    expect: expect(None),
                    ..edit()
                },
                "already exists",
            ),
            (
                Edit {
                    expect: expect(Some(Revision(2))),
                    ..edit()
                },
                "not 2",
            ),
            (
                Edit {
                    unrevoked: vec![(Kind::Consumer, name("c"))],
                    ..edit()
                },
                "was deleted",
            ),
            (
                Edit {
                    reverts_unconfirmed: Some(Revision(1)),
                    ..edit()
                },
                "does not wait",
            ),
        ] {
            let refused = follower.change(edit, LONG).await.unwrap_err();
            assert!(refused.to_string().contains(expected), "{refused}");
        }
    }

    let keeping = Edit {
        base: Some(Revision(0)),
        keep: vec![Kind::Consumer],
        ..put_consumer("b", "{}")
    };
    follower.change(keeping, LONG).await.unwrap();
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_follower_can_not_make_the_changes_that_belong_to_the_leader() {
    let (group, leader, follower) = start().await;
    let update = |node: &Consensus| {
        let node_id = node.identity().node_id;
        let node = leader.cluster().borrow().nodes[&node_id].clone();
        ClusterChange::Update { node_id, node }
    };
    let release = ClusterChange::Release {
        node_ids: Vec::new(),
        secrets: MemberSecrets {
            gossip: Secret(String::new()),
            tickets: Secret(String::new()),
        },
    };
    let expire = ClusterChange::ExpireLeases {
        upstream: name("a"),
        addresses: Vec::new(),
        is_held: false,
    };
    let delivered = ClusterChange::AuditDelivered {
        sinks: [(name("siem"), 1)].into(),
    };
    for (change, expected) in [
        (update(&leader), "may only change its own entry"),
        (release, "only the leader may complete a removal"),
        (expire, "only the leader expires leases"),
        (delivered, "only the leader sends the audit log"),
    ] {
        let refused = follower.cluster_change(change, "test", None, LONG).await;
        let refused = refused.unwrap_err();
        assert!(refused.to_string().contains(expected), "{refused}");
    }
    let own = update(&follower);
    follower
        .cluster_change(own, "test", None, LONG)
        .await
        .unwrap();

    for (count, is_accepted) in [(USAGE_ITEMS_MAX, true), (USAGE_ITEMS_MAX + 1, false)] {
        let report = vec![QuotaUsage::default(); count];
        assert_eq!(
            follower.report_usage(report, LONG).await.is_ok(),
            is_accepted
        );
    }
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_majority_neither_proposes_nor_refuses_an_edit() {
    let (group, leader, follower) = start().await;
    while leader.status().voters.len() < 2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let valid = || put_consumer("a", "{}");
    let invalid = || Edit {
        base: Some(Revision(9)),
        ..valid()
    };
    let is_retried = async |node: &Consensus, edit: Edit| {
        let proposed = node.proposer().change(edit, Conditions::default(), LONG);
        matches!(proposed.await, Err(ForwardError::NotReady))
    };
    assert!(!is_retried(&leader, invalid()).await);
    assert!(is_retried(&follower, invalid()).await);

    let ids = group.ids();
    group.net.cut(&ids[..1], &ids[1..]);
    group.net.cut(&ids[1..], &ids[..1]);
    // The lease is still valid, but another leader might have made revision 9.
    assert!(is_retried(&leader, invalid()).await);
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!(is_retried(&leader, valid()).await);
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn only_a_voter_gets_the_leadership_and_a_removal_ends_with_fresh_secrets() {
    let (group, leader, follower) = start().await;
    let refused = leader.transfer(Some(NodeId(99)), LONG).await.unwrap_err();
    assert!(refused.to_string().contains("has no vote"), "{refused}");

    let id = follower.identity().node_id;
    leader.remove(id, "test", None, None, LONG).await.unwrap();
    let cluster = leader.cluster().borrow().clone();
    assert!(cluster.leaving.is_empty());
    let tickets = cluster.ticket_secret.as_ref().unwrap();
    assert_ne!(*tickets, cluster.gossip_keys[0].secret);
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn the_token_and_the_idempotency_key_of_a_request_reach_the_leader() {
    let (group, _, follower) = start().await;
    let action = Some(Action {
        token_id: "deleted".into(),
        ..Action::of_cluster("", String::new())
    });
    let edit = Edit {
        action: action.clone(),
        ..put_consumer("a", "{}")
    };
    let refused = follower.change(edit, LONG).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated);
    let acting = follower.act(ClusterChange::Unfreeze, "test", action, None, LONG);
    assert_eq!(acting.await.unwrap_err().code(), Code::Unauthenticated);

    let key = || Some("once".to_owned());
    let first = follower.cluster_change(ClusterChange::Unfreeze, "test", key(), LONG);
    first.await.unwrap();
    let edit = Edit {
        idempotency_key: key(),
        ..put_consumer("a", "{}")
    };
    let refused = follower.change(edit, LONG).await.unwrap_err();
    assert!(refused.to_string().contains("already used"), "{refused}");
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn forwarded_calls_have_no_effect_behind_the_removal_of_their_node() {
    let (group, leader, follower) = start().await;
    let leader_id = leader.identity().node_id;
    let node_id = follower.identity().node_id;
    // The calls arrive while the leader stores the removal.
    group.members.borrow()[&leader_id].disk.set_sync_ms(500);
    let removal = Request::new("test", Command::Cluster(ClusterChange::Remove { node_id }));
    let freeze = ClusterChange::Freeze {
        reason: String::new(),
        by: String::new(),
    };
    let reset = QuotaUsage {
        resets: 1,
        ..QuotaUsage::default()
    };
    let timeout = Duration::from_secs(5);
    let (removed, ..) = tokio::join!(
        biased;
        Box::pin(leader.proposer().request(removal, Conditions::default(), LONG)),
        Box::pin(follower.change(put_consumer("a", "{}"), timeout)),
        Box::pin(follower.cluster_change(freeze, "test", None, timeout)),
        Box::pin(follower.report_usage(vec![reset], timeout)),
    );
    removed.unwrap();

    tokio::time::sleep(timeout).await;
    let state = leader.state();
    assert_eq!(state.config.revision, Revision(0));
    assert!(state.cluster.freeze.is_none() && state.usage.key_count() == 0);
    group.net.close();
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_extend_the_time_for_a_confirmation() {
    let (group, leader, follower) = start().await;
    let tentative = Edit {
        confirm_within: Some(LONG),
        ..put_consumer("a", "{}")
    };
    leader.change(tentative, LONG).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;

    let id = follower.identity().node_id;
    group.end(id, End::Kill);
    group.start(id).await;
    let restarted = group.running().remove(1).1.consensus;
    assert!(restarted.unconfirmed().unwrap().time_left <= Duration::from_secs(55));
    group.net.close();
}
