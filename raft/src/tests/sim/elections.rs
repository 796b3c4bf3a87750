//! How soon a failed leader is replaced, and that a working leader is not. All times are simulated.

use std::time::Duration;

use model::NodeId;
use tokio::time::{Instant, sleep};

use super::{
    disk::End,
    group::{Group, Process},
    net::Quality,
    runtime::{ms, seed},
};
use crate::{Role, Settings};

/// Runs a scenario on a new group of `voters` for each of ten seeds, and returns the highest
/// result. The scenario gets the group, its leader and its followers.
pub(super) fn worst<T: Ord>(
    voters: usize,
    scenario: impl AsyncFn(&Group, NodeId, &[NodeId]) -> T,
) -> T {
    worst_of(10, voters, scenario)
}

/// Like [`worst`], with this number of seeds.
pub(super) fn worst_of<T: Ord>(
    seeds: u64,
    voters: usize,
    scenario: impl AsyncFn(&Group, NodeId, &[NodeId]) -> T,
) -> T {
    let run = async || {
        let group = Group::new(Settings {
            promote_after: Duration::from_secs(1),
            ..Settings::default()
        });
        let leader = form(&group, voters).await;
        let followers: Vec<_> = group.ids().into_iter().filter(|id| *id != leader).collect();
        let result = scenario(&group, leader, &followers).await;
        group.net.close();
        result
    };
    let results = (0..seeds).map(|number| {
        seed(number);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(run())
    });
    results.max().unwrap()
}

/// Forms a group with this number of voters, and returns its leader.
pub(super) async fn form(group: &Group, voters: usize) -> NodeId {
    group.form().await;
    while group.ids().len() < voters {
        group.update_members().await;
        let Some((_, member)) = group.running().into_iter().next() else {
            continue;
        };
        group.join(&member.consensus).await;
    }
    for member in group.members.borrow().values() {
        member.disk.stop_failures();
    }
    loop {
        for id in group.ids() {
            group.restart(id, true).await;
        }
        let has_all_voters = |(_, process): &(_, Process)| {
            process
                .consensus
                .status()
                .voter_sets
                .iter()
                .all(|set| set.len() == voters)
        };

        // Faults begin at a random time between two heartbeats.
        sleep(ms(1_000, 1_250)).await;
        if let Some(leader) = leader_among(group, &group.ids())
            && group
                .running()
                .iter()
                .filter(|node| has_all_voters(node))
                .count()
                == voters
        {
            return leader;
        }
    }
}

pub(super) fn leader_among(group: &Group, nodes: &[NodeId]) -> Option<NodeId> {
    group.running().into_iter().find_map(|(id, process)| {
        let status = process.consensus.status();
        (nodes.contains(&id) && status.role == Role::Leader && status.quorum).then_some(id)
    })
}

pub(super) fn term(group: &Group) -> u64 {
    group
        .running()
        .iter()
        .map(|(_, process)| process.consensus.status().term)
        .max()
        .unwrap()
}

pub(super) fn separate(group: &Group, some: &[NodeId], others: &[NodeId]) {
    group.net.cut(some, others);
    group.net.cut(others, some);
}

/// Returns the time until any of these nodes leads.
pub(super) async fn time_to_leader(group: &Group, nodes: &[NodeId]) -> Duration {
    let began = Instant::now();
    while leader_among(group, nodes).is_none() {
        sleep(Duration::from_millis(5)).await;
    }
    began.elapsed()
}

/// Returns the number of elections in 20 s.
pub(super) async fn count_elections(group: &Group) -> u64 {
    let before = term(group);
    sleep(Duration::from_secs(20)).await;
    term(group) - before
}

#[test]
fn a_killed_leader_is_replaced_after_one_missing_heartbeat() {
    for voters in [3, 5] {
        let longest = worst(voters, async |group, leader, followers| {
            group.end(leader, End::Kill);
            time_to_leader(group, followers).await
        });
        assert!(
            longest < Duration::from_millis(600),
            "{voters} voters: {longest:?}"
        );
    }
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_silent_leader_is_replaced_by_any_majority_after_one_probe() {
    for (voters, silent_followers) in [(3, 0), (5, 0), (5, 1)] {
        let longest = worst(voters, async |group, leader, followers| {
            let (silent, majority) = followers.split_at(silent_followers);
            separate(group, &[silent, &[leader]].concat(), majority);
            time_to_leader(group, majority).await
        });
        assert!(
            longest < Duration::from_millis(1_400),
            "{voters} voters: {longest:?}"
        );
    }
}

#[test]
fn a_call_to_a_silent_leader_is_repeated_with_the_next_leader() {
    let longest = worst(3, async |group, leader, followers| {
        separate(group, &[leader], followers);
        let began = Instant::now();
        let (_, follower) = group
            .running()
            .into_iter()
            .find(|(id, _)| *id != leader)
            .unwrap();
        follower
            .consensus
            .read_barrier(Duration::from_secs(30))
            .await
            .unwrap();
        began.elapsed()
    });
    assert!(longest < Duration::from_millis(1_500), "{longest:?}");
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_minority_that_has_lost_the_leader_starts_no_election() {
    for voters in [3, 5] {
        let elections = worst(voters, async |group, leader, followers| {
            separate(group, &[leader], &followers[..voters / 2]);
            count_elections(group).await
        });
        assert_eq!(elections, 0, "{voters} voters");
    }
}

#[test]
fn a_slow_network_causes_no_election() {
    let elections = worst(3, async |group, _, _| {
        group.net.set_quality(Quality {
            delay_ms: 600,
            ..Quality::default()
        });
        count_elections(group).await
    });
    assert_eq!(elections, 0);
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn a_new_leader_is_elected_however_slow_the_disks_are() {
    for (sync_ms, limit_s) in [(8, 6), (500, 15), (1_000, 30), (2_000, 60)] {
        let longest = worst(3, async |group, leader, _| {
            for member in group.members.borrow().values() {
                member.disk.set_sync_ms(sync_ms);
            }
            group.end(leader, End::Power);

            let killed = Instant::now();
            let (_, survivor) = group.running().into_iter().next().expect("two nodes run");
            while survivor
                .consensus
                .read_barrier(Duration::from_secs(5))
                .await
                .is_err()
            {}
            killed.elapsed()
        });
        assert!(
            longest.as_secs() < limit_s,
            "syncs of up to {sync_ms} ms: {longest:?}"
        );
    }
}

#[test]
fn background_read_barriers_cause_no_extra_heartbeats() {
    let has_extra_heartbeats = worst(3, async |group, _, followers| {
        let (_, follower) = group
            .running()
            .into_iter()
            .find(|(id, _)| *id == followers[0])
            .unwrap();
        let start = Instant::now();
        for _ in 0..10 {
            follower
                .consensus
                .background_read_barrier(Duration::from_secs(5))
                .await
                .unwrap();
        }
        // Each barrier needs a heartbeat of its own.
        start.elapsed() < 8 * Settings::default().heartbeat
    });
    assert!(!has_extra_heartbeats);
}
