//! A group forms, changes its leader, and survives failures.

use journal::DataDir;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_write_anywhere_and_survive_their_leader() {
    let ca = Ca::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &second, dirs[2].path()).await;

    // A linearizable read on one follower sees a write through another.
    let revision = applied(third.consensus.change(edit("orders"), LONG).await);
    second.consensus.read_barrier(LONG).await.unwrap();
    assert!(
        second
            .consensus
            .config()
            .borrow()
            .upstreams
            .contains_key("orders")
    );
    assert_eq!(
        second
            .consensus
            .config()
            .borrow()
            .cluster_secrets
            .as_ref()
            .unwrap()
            .pepper,
        [0xab; 32]
    );

    // The leader returns violations and failed expectations, and changes nothing.
    let invalid = third.consensus.change(edit("bad-one"), LONG).await;
    assert!(
        matches!(&invalid, Err(Error::Invalid(violations)) if violations.len() == 1),
        "{invalid:?}"
    );

    let expect = vec![Expect {
        kind: Kind::Upstream,
        name: Name::new("orders").unwrap(),
        changed: None,
    }];
    let conflict = second
        .consensus
        .change(
            Edit {
                expect,
                ..edit("orders")
            },
            LONG,
        )
        .await;
    assert!(
        matches!(conflict, Err(Error::Conflict { current, .. }) if current == revision),
        "{conflict:?}"
    );

    // A second edit with the same idempotency key returns the same outcome and is not applied
    // again.
    let keyed = Edit {
        idempotency_key: Some("k".into()),
        ..edit("once")
    };
    let once = applied(first.consensus.change(keyed.clone(), LONG).await);
    assert_eq!(applied(third.consensus.change(keyed, LONG).await), once);

    // Concurrent edits of different objects do not conflict.
    let edits = (0..64).map(|n| {
        let consensus = [&first, &second, &third][n % 3].consensus.clone();
        async move { applied(consensus.change(edit(&format!("u{n}")), LONG).await) }
    });
    let mut revisions = futures::future::join_all(edits).await;
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(revisions.len(), 64);

    let newest = *revisions.last().unwrap();
    for node in [&first, &second, &third] {
        node.until_revision(newest).await;
    }
    assert_eq!(
        *first.consensus.config().borrow(),
        *third.consensus.config().borrow()
    );

    // The leader stops. A change that is requested now waits until the others have elected a new
    // one, and nothing is lost.
    first.stop().await;
    let revision = applied(second.consensus.change(edit("after"), LONG).await);
    third.until_revision(revision).await;

    // The old leader restarts from its disk and catches up.
    let first = Running::start(
        &ca,
        1,
        dirs[0].path(),
        Some(first_address(&second)),
        settings(),
    )
    .await;
    first.until_revision(revision).await;

    for node in [first, second, third] {
        node.stop().await;
    }
}

fn first_address(other: &Running) -> SocketAddr {
    other.consensus.cluster().borrow().nodes[&NodeId(1)]
        .address
        .parse()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_proposed_and_the_config_stays() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let revision = applied(first.consensus.change(edit("orders"), LONG).await);
    second.stop().await;
    // No majority confirms that this node's config is the newest, so the expectation can't be
    // rejected for certain either.
    let expect = vec![Expect {
        kind: Kind::Upstream,
        name: Name::new("orders").unwrap(),
        changed: None,
    }];
    let conflict = first
        .consensus
        .change(
            Edit {
                expect,
                ..edit("orders")
            },
            Duration::from_secs(2),
        )
        .await;
    assert!(matches!(conflict, Err(Error::NoQuorum)), "{conflict:?}");

    first
        .until("the majority is lost", |status| !status.quorum)
        .await;
    let refused = first
        .consensus
        .change(edit("more"), Duration::from_secs(2))
        .await;
    assert!(matches!(refused, Err(Error::NoQuorum)), "{refused:?}");

    // The outcome is also known if the time ends while the proposer looks at the change.
    for micros in 1..1_000 {
        let refused = first
            .consensus
            .change(edit("more"), Duration::from_micros(micros))
            .await;
        assert!(matches!(refused, Err(Error::NoQuorum)), "{refused:?}");
    }
    assert_eq!(first.consensus.config().borrow().revision, revision);

    first.stop().await;
    // The config on the disk is available before the node uses the network.
    let opening = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            // The old process releases the lock when its last task ends.
            if let Ok(storage) = Storage::open(&DataDir::plain(dirs[0].path())) {
                return storage;
            }
        }
    };
    let storage = tokio::time::timeout(LONG, opening)
        .await
        .expect("the store is let go");
    assert!(storage.config().borrow().upstreams.contains_key("orders"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_leadership_transfer_leaves_the_old_leader() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let id = NodeId(second.id);
    let address = second.address;

    // The other node stops and lacks entries, so it can't become leader. The transfer to it gets
    // lost. On a busy machine, the first node can notice the loss of the majority before it
    // proposes anything. Then this is tried again.
    let mut second = second;
    loop {
        let before = first.consensus.status().last_log_index;
        second.stop().await;
        let changed = first
            .consensus
            .change(edit("unknown"), Duration::from_millis(300))
            .await;
        if matches!(changed, Err(Error::TimedOut(_)))
            && first.consensus.status().last_log_index > before
        {
            break;
        }
        second = Running::start(&ca, id.0, dirs[1].path(), Some(address), settings()).await;
        first
            .until("the majority is back", |status| {
                status.quorum && status.applied_index == status.last_log_index
            })
            .await;
    }

    first
        .consensus
        .transfer(Some(id), Duration::from_millis(100))
        .await
        .unwrap_err();

    let second = Running::start(&ca, id.0, dirs[1].path(), Some(address), settings()).await;
    let revision = applied(second.consensus.change(edit("after"), LONG).await);
    first.until_revision(revision).await;
    let config = first.consensus.config().borrow().clone();
    assert!(config.upstreams.contains_key("unknown"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
async fn a_new_node_receives_a_snapshot() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let settings = Settings {
        snapshot_after_entries: 50,
        ..settings()
    };
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings).await;
    form(&first).await;

    // The snapshot has more than one chunk, and there are more entries than the log keeps after a
    // snapshot.
    let ops = (0..5_000).map(|n| put(&format!("bulk-{n}"))).collect();
    applied(
        first
            .consensus
            .change(
                Edit {
                    ops,
                    ..Edit::default()
                },
                LONG,
            )
            .await,
    );

    for n in 0..1_200 {
        applied(first.consensus.change(edit(&format!("u{n}")), LONG).await);
    }
    first.consensus.read_barrier(LONG).await.unwrap();

    let second = join(&ca, &first, dirs[1].path()).await;
    let revision = first.consensus.config().borrow().revision;
    second.until_revision(revision).await;
    assert_eq!(
        *second.consensus.config().borrow(),
        *first.consensus.config().borrow()
    );
    assert_eq!(
        *second.consensus.cluster().borrow(),
        *first.consensus.cluster().borrow()
    );
    second.stop().await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_few_large_changes_are_compacted() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let settings = Settings {
        snapshot_after_bytes: 8 << 20,
        log_kept_bytes: 1 << 20,
        ..settings()
    };
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings).await;
    form(&first).await;

    // Files have no old versions, so the state stays small. The log gets a second segment.
    for letter in ["a", "b", "c", "d", "e", "f"] {
        let doc = format!(r#"{{"packed":"{}"}}"#, letter.repeat(3 << 20));
        let put = Op::Put {
            kind: Kind::Schema,
            name: Name::new("shop").unwrap(),
            doc: doc.as_bytes().into(),
        };
        applied(
            first
                .consensus
                .change(
                    Edit {
                        ops: vec![put],
                        ..Edit::default()
                    },
                    LONG,
                )
                .await,
        );

        // Otherwise it would depend on timing which entries a snapshot covers.
        let has_snapshot = |_: &raft::Status| first.consensus.disk_usage().snapshot_bytes > 3 << 20;
        if letter == "c" {
            first.until("it has a snapshot", has_snapshot).await;
        }
    }

    first
        .until("its log is small", |_| {
            first.consensus.disk_usage().log_bytes < 8 << 20
        })
        .await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let revision = first.consensus.config().borrow().revision;
    second.until_revision(revision).await;
    assert!(second.consensus.disk_usage().snapshot_bytes > 3 << 20);
    second.stop().await;
    first.stop().await;
}

/// Freezes the config through this node once the cluster allows that. Before, the cluster must
/// refuse it for `reason`.
async fn freeze_when_allowed(through: &Running, reason: &str) {
    let freeze = ClusterChange::Freeze {
        reason: "a migration".into(),
        by: "test".into(),
    };
    let freezing = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            match through
                .consensus
                .cluster_change(freeze.clone(), "test", None, LONG)
                .await
            {
                Ok(outcome) => break assert_eq!(outcome, ClusterOutcome::Done),
                Err(Error::Refused { reason: found, .. }) => {
                    assert!(found.contains(reason), "{found}")
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    tokio::time::timeout(LONG, freezing)
        .await
        .expect("the cluster allows it in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feature_is_used_once_every_member_supports_it() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let id = second.id;
    let address = Some(second.address);
    second.stop().await;

    let older = Settings {
        feature_level: 0,
        ..settings()
    };
    let second = Running::start(&ca, id, dirs[1].path(), address, older).await;
    second.until("it follows", |status| status.quorum).await;

    let is_known = |_: &raft::Status| first.consensus.feature_level(NodeId(id)) == Some(0);
    first
        .until("the older node says what it supports", is_known)
        .await;

    let freeze = ClusterChange::Freeze {
        reason: "too early".into(),
        by: "test".into(),
    };
    for through in [&first, &second] {
        let refused = through
            .consensus
            .cluster_change(freeze.clone(), "test", None, LONG)
            .await;
        let Err(Error::Refused {
            code: Code::Unavailable,
            reason,
        }) = refused
        else {
            panic!("{refused:?}")
        };
        assert!(
            reason.contains(&format!("upgrade node {}", second.address)),
            "{reason}"
        );

        let refused = through.consensus.change(edit("new-field"), LONG).await;
        assert!(matches!(
            &refused,
            Err(Error::Refused { reason, .. }) if reason.contains("upgrade node")
        ));
    }
    assert_eq!(first.consensus.cluster().borrow().feature_level.level, 0);
    second.stop().await;

    let second = Running::start(&ca, id, dirs[1].path(), address, settings()).await;
    freeze_when_allowed(&second, &format!("upgrade node {}", second.address)).await;
    let refused = second.consensus.change(edit("frozen"), LONG).await;
    assert!(
        matches!(&refused, Err(Error::Refused { reason, .. }) if reason.contains("a migration"))
    );
    second.stop().await;
    first.stop().await;

    // The feature level survives a restart of all nodes.
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    assert_eq!(
        first.consensus.cluster().borrow().feature_level,
        FeatureLevel::base()
    );
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_without_an_effect_does_not_wait_for_a_confirmation() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    let ops = vec![
        put("brief"),
        Op::Delete {
            kind: Kind::Upstream,
            name: Name::new("brief").unwrap(),
        },
    ];
    let brief = Edit {
        ops,
        confirm_within: Some(LONG),
        ..Edit::default()
    };
    applied(node.consensus.change(brief, LONG).await);
    applied(node.consensus.change(edit("after"), LONG).await);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_raised_to_the_base_level_unless_a_member_lacks_it() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let id = second.id;
    let address = Some(second.address);
    second.stop().await;

    let older = Settings {
        feature_level: BASE_LEVEL - 1,
        ..settings()
    };
    let second = Running::start(&ca, id, dirs[1].path(), address, older).await;
    let is_known =
        |_: &raft::Status| first.consensus.feature_level(NodeId(id)) == Some(BASE_LEVEL - 1);
    first.until("the older node reports", is_known).await;

    let error = first.consensus.raise_to_base_level().await.unwrap_err();
    let message = error.to_string();
    let names_member = message.contains(&format!("with node {}", second.address));
    assert!(
        names_member && message.contains("version 0.4.0"),
        "{message}"
    );
    assert_eq!(first.consensus.cluster().borrow().feature_level.level, 0);
    second.stop().await;

    let second = Running::start(&ca, id, dirs[1].path(), address, settings()).await;
    second.consensus.raise_to_base_level().await.unwrap();
    assert_eq!(
        first.consensus.cluster().borrow().feature_level,
        FeatureLevel::base()
    );
    second.stop().await;
    first.stop().await;
}
