//! A leader whose heartbeats arrive is replaced if it can't commit or can't be called, unless no
//! other node would do better. All times are simulated.

use std::time::Duration;

use model::NodeId;
use tokio::time::{Instant, sleep};

use super::{
    disk::End,
    elections::{count_elections, leader_among, separate, time_to_leader, worst_of},
    group::Group,
    links::{add, node},
};

/// Waits until a node in `others` leads, and checks that it commits and stays the leader.
async fn assert_replaced(group: &Group, others: &[NodeId]) {
    let began = Instant::now();
    let replacing = tokio::time::timeout(Duration::from_secs(60), time_to_leader(group, others));
    replacing.await.expect("another node leads");
    add(&node(group, others[0]), "small", 1).await;
    assert!(
        began.elapsed() < Duration::from_secs(9),
        "{:?}",
        began.elapsed()
    );
    assert_eq!(count_elections(group).await, 0);
    assert!(leader_among(group, others).is_some());
}

#[test]
fn a_leader_that_reaches_only_a_minority_is_replaced() {
    worst_of(5, 5, async |group, leader, followers| {
        group.end(followers[3], End::Kill);
        separate(group, &[leader], &followers[1..3]);
        assert_replaced(group, &followers[..3]).await;
    });
}

#[test]
fn a_leader_that_cannot_be_called_is_replaced() {
    worst_of(5, 3, async |group, leader, followers| {
        group.net.block_port(leader);
        assert_replaced(group, followers).await;
    });
}

#[test]
fn a_leader_whose_large_messages_are_lost_is_replaced() {
    worst_of(5, 3, async |group, leader, followers| {
        group.net.drop_large_messages(leader);
        let leader = node(group, leader);
        tokio::select! {
            biased;
            () = assert_replaced(group, followers) => {}
            () = async {
                // The change is given up once it is in the leader's log.
                let adding =
                    tokio::time::timeout(Duration::from_secs(1), add(&leader, "large", 80_000));
                adding.await.unwrap_err();
                std::future::pending::<()>().await;
            } => {}
        }
    });
}

#[test]
fn a_failing_leader_stays_and_is_reported_if_the_others_are_no_majority() {
    worst_of(3, 3, async |group, leader, followers| {
        group.end(followers[1], End::Kill);
        group.net.block_port(leader);
        assert_eq!(count_elections(group).await, 0);
        let follower = node(group, followers[0]);
        assert!(follower.is_leader_failing());
        group.net.heal();
        sleep(Duration::from_secs(10)).await;
        assert!(!follower.is_leader_failing());
    });
}
