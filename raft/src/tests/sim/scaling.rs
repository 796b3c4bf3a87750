//! A cluster with few voters loses many nodes at once.

use std::time::Duration;

use model::{NodeId, cluster::ClusterChange};
use tokio::time::{sleep, timeout};

use super::{disk::End, group::Group, net::Uplink, runtime::seed};
use crate::Settings;

/// The simulated time in which a cluster must reach an expected state.
const PATIENCE: Duration = Duration::from_secs(120);

fn simulate(number: u64, test: impl Future<Output = ()>) {
    seed(number);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(Box::pin(test));
}

/// Forms a cluster in one zone, and waits until its voters are final.
async fn form(nodes: usize, voters_max: u32) -> Group {
    let group = Group::new(Settings {
        promote_after: Duration::from_secs(1),
        ..Settings::default()
    });
    group.voters_max.set(Some(voters_max));
    group.form().await;
    while group.ids().len() < nodes {
        let founder = group.running()[0].1.consensus.clone();
        group.join(&founder).await;
        settle(&group).await;
    }
    for member in group.members.borrow().values() {
        member.disk.stop_failures();
    }
    group
}

/// Starts all nodes, and waits until they agree on the voters.
async fn settle(group: &Group) {
    let settling = async {
        while !group.has_final_voters() {
            for id in group.ids() {
                group.restart(id, true).await;
            }
            group.announce_starts().await;
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(
        timeout(PATIENCE, settling).await.is_ok(),
        "{:#?}",
        group.trace()
    );
}

fn voters(group: &Group) -> Vec<NodeId> {
    group.running()[0].1.consensus.status().voters
}

async fn assert_changes_work(group: &Group) {
    for (id, process) in group.running() {
        let changed = process
            .consensus
            .cluster_change(ClusterChange::Record, "sim", None, PATIENCE)
            .await;
        assert!(
            changed.is_ok(),
            "node {id}: {changed:?}\n{:#?}",
            group.trace()
        );
    }
}

#[test]
fn any_three_of_six_nodes_can_shut_down_at_once() {
    // A bit for each node that stops. The lowest one is the leader, and the next ones vote.
    for (mask, voters_max) in [
        (0b00_0111_u64, 3),
        (0b00_1110, 3),
        (0b01_1001, 3),
        (0b00_0111, 5),
    ] {
        simulate(mask, async {
            let group = form(6, voters_max).await;
            let ids = group.ids();
            let stopping: Vec<NodeId> = (0..6_usize)
                .filter(|at| (mask >> *at) & 1 == 1)
                .map(|at| ids[at])
                .collect();
            group.shut_down(&stopping).await;
            assert_changes_work(&group).await;
            assert!(
                voters(&group).iter().all(|id| !stopping.contains(id)),
                "{:#?}",
                group.trace()
            );
            group.net.close();
        });
    }
}

#[test]
fn voters_that_crash_one_after_another_are_replaced() {
    simulate(1, async {
        let group = form(6, 3).await;
        for _ in 0..3 {
            let lost = voters(&group)[0];
            group.end(lost, End::Power);
            sleep(Duration::from_secs(15)).await;
            assert!(!voters(&group).contains(&lost), "{:#?}", group.trace());
            assert_changes_work(&group).await;
        }
        group.net.close();
    });
}

#[test]
fn a_voter_whose_disk_hangs_is_replaced() {
    simulate(3, async {
        let group = form(4, 3).await;
        let faulty = voters(&group)[2];
        group.members.borrow()[&faulty].disk.set_hanging(true);
        let founder = group.running()[0].1.consensus.clone();
        founder
            .cluster_change(ClusterChange::Record, "sim", None, PATIENCE)
            .await
            .unwrap();
        sleep(Duration::from_secs(30)).await;
        assert!(!voters(&group).contains(&faulty), "{:#?}", group.trace());
        group.net.close();
    });
}

#[test]
fn members_whose_disks_have_just_begun_to_hang_get_no_vote() {
    simulate(4, async {
        let group = form(5, 3).await;
        let before = voters(&group);
        // The announcements of the shutdown are the first entries that these disks can't store.
        for id in group.ids().into_iter().filter(|id| !before.contains(id)) {
            group.members.borrow()[&id].disk.set_hanging(true);
        }
        group.shut_down(&before[1..]).await;
        assert_eq!(voters(&group), before, "{:#?}", group.trace());
        group.net.close();
    });
}

#[test]
fn a_rolling_restart_moves_only_the_vote_of_the_node_that_stops() {
    for (nodes, voters_max) in [(3, 3), (5, 3), (5, 5)] {
        simulate(2, async {
            let group = form(nodes, voters_max).await;
            for id in group.ids() {
                let before = voters(&group);
                group.shut_down(&[id]).await;
                assert_changes_work(&group).await;
                let during = voters(&group);
                assert_eq!(during.len(), before.len());
                assert!(
                    before
                        .iter()
                        .all(|voter| *voter == id || during.contains(voter))
                );
                settle(&group).await;
                assert_eq!(voters(&group), during);
            }
            group.net.close();
        });
    }
}

/// Moves each node to the zone with the same position in `zones`.
async fn set_zones(group: &Group, zones: &[&str]) {
    for ((node_id, process), zone) in group.running().into_iter().zip(zones) {
        let mut node = process.consensus.cluster().borrow().nodes[&node_id].clone();
        node.voting.zone = (*zone).to_owned();
        let change = ClusterChange::Update { node_id, node };
        process
            .consensus
            .cluster_change(change, "sim", None, PATIENCE)
            .await
            .unwrap();
    }
    sleep(Duration::from_secs(5)).await;
    settle(group).await;
}

#[test]
fn a_site_may_lose_first_its_link_and_then_its_power() {
    for voters_max in [3, 5] {
        simulate(5, async {
            let group = form(5, voters_max).await;
            set_zones(&group, &["east", "east", "west", "west", "witness"]).await;
            let ids = group.ids();
            let east = &ids[..2];
            let west = &ids[2..4];
            let leader = voters(&group).into_iter().find(|id| east.contains(id));
            let founder = group.running()[0].1.consensus.clone();
            founder.transfer(leader, PATIENCE).await.unwrap();

            let status = founder.status();
            let cluster = founder.cluster().borrow().clone();
            assert_eq!(status.tolerates_zone(&cluster, |_| true), Some(true));
            assert_eq!(
                status.tolerates_zone(&cluster, |id| !west.contains(&id)),
                Some(false)
            );

            group.net.cut(east, west);
            group.net.cut(west, east);
            sleep(Duration::from_secs(15)).await;
            for id in east {
                group.end(*id, End::Power);
            }
            assert_changes_work(&group).await;
            group.net.close();
        });
    }
}

/// Returns the bytes that a node receives in a minute.
async fn bytes_per_minute(group: &Group, id: NodeId) -> u64 {
    group.net.set_uplink(
        id,
        Uplink {
            bytes_per_s: 1 << 30,
            round_trip_ms: 0,
        },
    );
    sleep(Duration::from_secs(60)).await;
    group.net.bytes_to(id)
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn the_traffic_of_a_follower_does_not_grow_with_the_cluster() {
    let measure = async |nodes: usize| {
        let group = form(nodes, 3).await;
        let voters = voters(&group);
        let follower = group
            .ids()
            .into_iter()
            .find(|id| !voters.contains(id))
            .unwrap();
        sleep(Duration::from_secs(20)).await;
        let idle = bytes_per_minute(&group, follower).await;
        group.end(voters[0], End::Kill);
        group.end(voters[1], End::Kill);
        let without_quorum = bytes_per_minute(&group, follower).await;
        group.net.close();
        (idle, without_quorum)
    };
    simulate(5, async {
        let small = Box::pin(measure(6)).await;
        let large = Box::pin(measure(15)).await;
        assert!(
            2 * large.0 < 3 * small.0 && 2 * large.1 < 3 * small.1,
            "{small:?} {large:?}"
        );
    });
}

#[test]
fn a_stopped_member_is_hardly_called_and_is_served_as_soon_as_it_starts() {
    simulate(6, async {
        let group = form(5, 3).await;
        let voters = voters(&group);
        let follower = group
            .ids()
            .into_iter()
            .find(|id| !voters.contains(id))
            .unwrap();
        let running = bytes_per_minute(&group, follower).await;
        group.shut_down(&[follower]).await;
        sleep(Duration::from_secs(30)).await;

        let stopped = bytes_per_minute(&group, follower).await;
        assert!(10 * stopped < running, "{stopped} of {running} bytes");
        group.start(follower).await;
        sleep(Duration::from_secs(2)).await;
        assert!(
            group
                .running()
                .iter()
                .all(|(_, process)| process.consensus.status().quorum)
        );
        group.net.close();
    });
}
