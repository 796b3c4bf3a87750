//! Disks that hang or are rolled back, and nodes with an old config. All times are simulated.

use std::{sync::Arc, time::Duration};

use cluster_proto::raft::{LogId, ProbeDetail, ProbeRequest, raft_client::RaftClient};
use model::{Kind, Name, NodeId, Op, Revision};
use tokio::time::{Instant, sleep};

use super::{
    disk::{Disk, End},
    elections::{leader_among, separate, term, time_to_leader, worst_of},
    group::Group,
};
use crate::{Consensus, Edit, Error, Fault, Outdated};

const SEEDS: u64 = 2;

fn node(group: &Group, id: NodeId) -> Consensus {
    group.members.borrow()[&id]
        .process
        .as_ref()
        .expect("the node runs")
        .consensus
        .clone()
}

fn disk(group: &Group, id: NodeId) -> Arc<Disk> {
    group.members.borrow()[&id].disk.clone()
}

fn revision(group: &Group, id: NodeId) -> Revision {
    node(group, id).config().borrow().revision
}

/// Changes the config through this node.
async fn change(group: &Group, through: NodeId) {
    let name = Name::new(format!("u{}", group.now()).as_str()).unwrap();
    let doc = br#"{"targets":[{"address":"10.0.0.1:80"}]}"#.as_slice().into();
    let edit = Edit {
        ops: vec![Op::Put {
            kind: Kind::Upstream,
            name,
            doc,
        }],
        ..Edit::default()
    };
    node(group, through)
        .change(edit, Duration::from_secs(60))
        .await
        .unwrap();
}

/// Waits for a condition, at most this many seconds.
async fn within(seconds: u64, what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(
            began.elapsed().as_secs() < seconds,
            "not within {seconds} s: {what}"
        );
        sleep(Duration::from_millis(20)).await;
    }
}

fn is_stalled(group: &Group, id: NodeId) -> bool {
    group
        .ids()
        .into_iter()
        .all(|at| matches!(node(group, at).fault(id), Some(Fault::Stalled(_))))
}

/// True if all nodes have the same config, and none knows of a problem.
fn is_well(group: &Group) -> bool {
    let ids = group.ids();
    ids.iter().all(|at| {
        let consensus = node(group, *at);
        revision(group, *at) == revision(group, ids[0])
            && consensus.outdated().is_none()
            && ids.iter().all(|id| consensus.fault(*id).is_none())
    })
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_and_is_outdated() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        disk(group, leader).set_hanging(true);
        let (_, took) = tokio::join!(
            change(group, followers[0]),
            time_to_leader(group, followers)
        );
        assert!(took < Duration::from_secs(4), "{took:?}");

        within(5, "all know of the disk", || is_stalled(group, leader)).await;
        let stalled = node(group, leader);
        within(2, "it is outdated", || {
            matches!(stalled.outdated(), Some(Outdated::Faulty(..)))
        })
        .await;
        assert_ne!(stalled.status().leader, Some(leader));
        disk(group, leader).set_hanging(false);
        within(5, "it recovers", || is_well(group)).await;
    });
}

#[test]
fn a_leader_whose_disk_is_much_slower_than_the_others_steps_down() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        disk(group, leader).set_sync_ms(4_000);
        change(group, leader).await;
        within(20, "another node leads", || {
            leader_among(group, followers).is_some()
        })
        .await;
    });
}

#[test]
fn an_idle_disk_that_hangs_is_found_and_its_node_is_not_outdated_before_a_change() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        disk(group, followers[0]).set_hanging(true);
        within(18, "all know of the disk", || {
            is_stalled(group, followers[0])
        })
        .await;
        assert_eq!(node(group, followers[0]).outdated(), None);

        let consensus = node(group, leader);
        let timeout = Duration::from_secs(10);
        assert!(!consensus.lacks_majority(None));
        // The node answers heartbeats, but the cluster must not come to depend on it.
        let removed = consensus
            .remove(followers[1], "sim", None, None, timeout)
            .await
            .map(drop);
        let transferred = consensus
            .transfer(Some(followers[0]), timeout)
            .await
            .map(drop);
        for result in [removed, transferred] {
            assert!(matches!(result, Err(Error::Refused { .. })), "{result:?}");
        }
        change(group, leader).await;
        within(3, "it is outdated", || {
            node(group, followers[0]).outdated().is_some()
        })
        .await;
    });
}

#[test]
fn a_voter_whose_disk_hangs_is_not_the_candidate_after_the_leader_is_killed() {
    worst_of(SEEDS, 5, async |group, leader, followers| {
        // Among equal logs, the lowest id would be chosen.
        disk(group, followers[0]).set_hanging(true);
        let stalled = node(group, followers[0]);
        within(18, "it knows of its disk", || {
            stalled.fault(followers[0]).is_some()
        })
        .await;
        group.end(leader, End::Kill);
        let took = time_to_leader(group, followers).await;
        assert!(took < Duration::from_secs(1), "{took:?}");
    });
}

#[test]
fn disks_that_are_all_slow_or_all_hang_cause_no_election_and_no_outdated_node() {
    worst_of(SEEDS, 3, async |group, leader, _| {
        let before = term(group);
        let ids = group.ids();
        let faults = async {
            for id in ids.iter() {
                disk(group, *id).set_sync_ms(2_000);
            }
            sleep(Duration::from_secs(25)).await;
            for _ in 0..5 {
                change(group, leader).await;
            }
            for id in ids.iter() {
                disk(group, *id).set_sync_ms(0);
            }
            sleep(Duration::from_secs(25)).await;
            for id in ids.iter() {
                disk(group, *id).set_hanging(true);
            }
            sleep(Duration::from_secs(25)).await;
        };
        let any_outdated = || ids.iter().any(|id| node(group, *id).outdated().is_some());
        tokio::select! {
            () = faults => {}
            () = within(600, "", any_outdated) => panic!("a node is outdated"),
        }
        assert_eq!(term(group), before);
        assert!(node(group, leader).lacks_majority(None));
    });
}

#[test]
fn a_node_is_outdated_while_it_knows_of_newer_revisions_but_not_when_it_is_alone() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        let lagging = node(group, followers[0]);
        let others = [leader, followers[1]];
        let (install, installed) = tokio::sync::watch::channel(revision(group, leader));
        lagging.follow_installed(installed);
        change(group, leader).await;
        sleep(Duration::from_secs(9)).await;
        assert_eq!(lagging.outdated(), None);

        let expected = Some(Outdated::Behind(revision(group, leader)));
        within(5, "it is outdated", || lagging.outdated() == expected).await;
        separate(group, &followers[..1], &others);
        within(12, "it serves alone", || lagging.outdated().is_none()).await;

        let gossip = || {
            let newest = revision(group, leader);
            let now = Instant::now().into_std();
            for id in &others {
                lagging.record_gossip(*id, newest, now);
            }
            lagging.outdated() == expected
        };
        within(12, "gossip alone shows that it is outdated", gossip).await;
        group.net.heal();
        install.send_replace(revision(group, leader));
        within(20, "it recovers", || is_well(group)).await;
    });
}

#[test]
fn a_voter_that_cannot_reach_the_leader_learns_from_another_member_that_it_is_outdated() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        separate(group, &followers[..1], &[leader]);
        change(group, leader).await;
        let expected = Some(Outdated::Behind(revision(group, leader)));
        within(20, "it is outdated", || {
            node(group, followers[0]).outdated() == expected
        })
        .await;
    });
}

#[test]
fn the_leadership_is_not_offered_to_a_dead_voter() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        let before = term(group);
        group.end(followers[0], End::Kill);
        let refused = node(group, leader)
            .transfer(Some(followers[0]), Duration::from_secs(10))
            .await;
        assert!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
        assert_eq!(term(group), before);
    });
}

#[test]
fn a_restarted_node_that_hears_a_leader_is_outdated_until_it_has_caught_up() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        group.end(followers[0], End::Kill);
        change(group, leader).await;
        disk(group, followers[0]).set_sync_ms(3_000);
        group.start(followers[0]).await;
        let restarted = node(group, followers[0]);
        within(10, "it catches up", || {
            restarted.outdated() == Some(Outdated::CatchingUp)
        })
        .await;
        within(20, "it has caught up", || restarted.outdated().is_none()).await;
        assert_eq!(revision(group, followers[0]), revision(group, leader));
    });
}

#[test]
fn a_restarted_node_is_outdated_until_the_leader_of_the_others_reaches_it() {
    worst_of(SEEDS, 3, async |group, _, followers| {
        group.end(followers[0], End::Kill);
        group.net.block_port(followers[0]);
        group.start(followers[0]).await;
        let restarted = node(group, followers[0]);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(restarted.outdated(), Some(Outdated::NotReached));

        group.net.heal();
        within(60, "it follows", || restarted.outdated().is_none()).await;
    });
}

#[test]
fn a_new_node_is_outdated_until_it_has_the_config_however_long_that_takes() {
    worst_of(SEEDS, 3, async |group, leader, _| {
        change(group, leader).await;
        let old = group.ids();
        let new = group.join(&node(group, leader)).await.unwrap();
        separate(group, &[new], &old);
        disk(group, new).stop_failures();
        group.restart(new, true).await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(node(group, new).outdated(), Some(Outdated::New));
        group.net.heal();
        within(60, "it is up to date", || {
            node(group, new).outdated().is_none()
        })
        .await;
        assert_eq!(revision(group, new), revision(group, leader));
    });
}

#[test]
fn a_member_whose_disk_is_rolled_back_is_faulty_until_it_has_its_entries_again() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        let before = term(group);
        let member = followers[0];
        let copy = disk(group, member).copy();
        for _ in 0..20 {
            change(group, leader).await;
        }
        sleep(Duration::from_secs(1)).await;
        group.end(member, End::Kill);
        disk(group, member).roll_back(copy);
        disk(group, member).set_sync_ms(1_000);
        group.start(member).await;
        within(10, "the leader knows", || {
            node(group, leader).fault(member) == Some(Fault::RolledBack)
        })
        .await;
        within(20, "it recovers", || is_well(group)).await;
        assert_eq!(term(group), before);
    });
}

#[test]
fn a_rolled_back_member_helps_elect_no_leader_that_lacks_its_lost_entries() {
    worst_of(SEEDS, 3, async |group, leader, followers| {
        let consensus = node(group, leader);
        let member = followers[0];
        let status = consensus.status();
        let lost = Some(LogId {
            term: status.term,
            index: status.last_log_index.unwrap() + 1,
        });
        let request = ProbeRequest {
            header: Some(consensus.header(member)),
            lost,
            ..ProbeRequest::default()
        };
        RaftClient::new(consensus.channel(member).unwrap())
            .probe(request)
            .await
            .unwrap();
        group.end(leader, End::Kill);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(leader_among(group, followers), None);
        group.start(leader).await;
        within(30, "it recovers", || is_well(group)).await;
    });
}

/// Such a request is answered before the receiver knows whether the caller is still a member.
#[test]
fn a_request_for_the_members_cannot_report_lost_entries() {
    worst_of(1, 3, async |group, leader, followers| {
        let consensus = node(group, leader);
        let member = followers[0];
        let status = consensus.status();
        let request = ProbeRequest {
            header: Some(consensus.header(member)),
            detail: ProbeDetail::Members.into(),
            lost: Some(LogId {
                term: status.term,
                index: status.last_log_index.unwrap() + 1,
            }),
            ..ProbeRequest::default()
        };
        let reply = RaftClient::new(consensus.channel(member).unwrap())
            .probe(request)
            .await
            .unwrap();
        assert_eq!(reply.into_inner().members.unwrap().members.len(), 3);
        assert_eq!(node(group, member).fault(member), None);
    });
}
