//! Members are removed without the loss of the quorum.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_leader_transfers_the_leadership() {
    let ca = Ca::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &first, dirs[2].path()).await;
    assert_eq!(
        first
            .consensus
            .transfer(Some(NodeId(1)), LONG)
            .await
            .unwrap(),
        NodeId(1)
    );

    let removed = second
        .consensus
        .cluster_change(
            ClusterChange::Remove { node_id: NodeId(1) },
            "test",
            None,
            LONG,
        )
        .await;
    assert_eq!(removed.unwrap(), ClusterOutcome::Done);

    for node in [&second, &third] {
        node.until("two voters are left", |status| {
            status.voters.len() == 2 && status.leader.is_some()
        })
        .await;
        assert!(!node.consensus.status().voters.contains(&NodeId(1)));
    }
    applied(third.consensus.change(edit("after"), LONG).await);
    for node in [first, second, third] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_would_lose_the_quorum_is_refused() {
    let ca = Ca::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &first, dirs[2].path()).await;
    let running = NodeId(second.id);
    let stopped = NodeId(third.id);
    let address = third.address;
    third.stop().await;

    let remove = |node_id| {
        first
            .consensus
            .cluster_change(ClusterChange::Remove { node_id }, "test", None, LONG)
    };
    let refused = remove(running).await.unwrap_err();
    assert!(
        refused
            .to_string()
            .ends_with(&format!("can't store changes: {address}")),
        "{refused}"
    );

    for node_id in [stopped, running] {
        assert_eq!(remove(node_id).await.unwrap(), ClusterOutcome::Done);
    }
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_stays_if_the_last_two_are_removed_at_once() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let remove = |id| {
        first.consensus.cluster_change(
            ClusterChange::Remove {
                node_id: NodeId(id),
            },
            "test",
            None,
            LONG,
        )
    };
    let outcomes = <[_; 2]>::from(tokio::join!(remove(second.id), remove(first.id)));
    let is_refused = |outcome: &Result<_, _>| {
        matches!(
            outcome,
            Err(Error::Refused {
                code: Code::Conflict,
                ..
            })
        )
    };
    assert!(outcomes.iter().any(is_refused), "{outcomes:?}");
    assert_eq!(first.consensus.cluster().borrow().nodes.len(), 1);
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_stop_as_soon_as_its_removal_is_acknowledged() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let change = ClusterChange::Remove {
        node_id: NodeId(second.id),
    };
    let removed = first
        .consensus
        .cluster_change(change, "test", None, LONG)
        .await;
    assert_eq!(removed.unwrap(), ClusterOutcome::Done);

    // With two voters, both are needed for a majority. So the removed node must leave the voters
    // before it may stop.
    assert_eq!(first.consensus.status().voters, [NodeId(1)]);
    second.stop().await;
    applied(first.consensus.change(edit("after"), LONG).await);
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_may_stop_as_soon_as_it_has_removed_itself() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    for _ in 0..2 {
        let removed = first
            .consensus
            .remove(NodeId(1), "test", None, None, LONG)
            .await;
        assert_eq!(removed.unwrap(), ClusterOutcome::Done);
        assert!(second.consensus.cluster().borrow().leaving.is_empty());
    }

    first.stop().await;
    applied(second.consensus.change(edit("after"), LONG).await);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_removals_keep_the_quorum() {
    let ca = Ca::new();
    let dirs = [(); 5].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let mut others = Vec::new();
    for dir in &dirs[1..] {
        others.push(join(&ca, &first, dir.path()).await);
    }
    others.pop().unwrap().stop().await;

    // The last removal is refused, unless the silent node has lost its vote by then.
    let remove = |node: &Running| {
        first
            .consensus
            .remove(NodeId(node.id), "test", None, None, LONG)
    };
    let outcomes = futures::future::join_all(others.iter().map(remove)).await;
    let mut staying = Vec::new();
    for (node, outcome) in others.into_iter().zip(outcomes) {
        match outcome {
            Ok(_) => node.stop().await,
            Err(Error::Refused {
                code: Code::Conflict,
                ..
            }) => staying.push(node),
            Err(error) => panic!("{error}"),
        }
    }
    assert!(staying.len() <= 1);

    applied(first.consensus.change(edit("after"), LONG).await);
    for node in staying.into_iter().chain([first]) {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_return_together_accept_a_leader_that_they_do_not_know() {
    let ca = Ca::new();
    let dirs = [(); 7].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let mut old = Vec::new();
    for dir in &dirs[1..5] {
        old.push(join(&ca, &first, dir.path()).await);
    }

    let mut absent = Vec::new();
    for (node, dir) in old.drain(..2).zip(&dirs[1..]) {
        absent.push((node.id, dir.path(), node.address));
        node.consensus
            .announce(model::cluster::Presence::Stopped)
            .await
            .unwrap();
        node.stop().await;
    }

    // Of the members that the absent nodes know, only the first one stays.
    let new = [
        join(&ca, &first, dirs[5].path()).await,
        join(&ca, &first, dirs[6].path()).await,
    ];
    for node in old {
        first
            .consensus
            .remove(NodeId(node.id), "test", None, None, LONG)
            .await
            .unwrap();
        node.stop().await;
    }

    first
        .until("the new node has a vote", |status| {
            status.voters.contains(&NodeId(new[0].id))
        })
        .await;
    first
        .consensus
        .transfer(Some(NodeId(new[0].id)), LONG)
        .await
        .unwrap();
    let revision = applied(first.consensus.change(edit("missed"), LONG).await);

    let starting = absent
        .into_iter()
        .map(|(id, dir, address)| Running::start(&ca, id, dir, Some(address), settings()));
    let returned = futures::future::join_all(starting).await;
    for node in &returned {
        node.until_revision(revision).await;
    }
    for node in returned.into_iter().chain(new).chain([first]) {
        node.stop().await;
    }
}
