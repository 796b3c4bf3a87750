//! Elections while every sync of a disk takes longer than the election timeout.

use std::time::Duration;

use model::NodeId;

use super::{disk::End, group::Group, runtime::seed};
use crate::{Role, Settings};

/// Kills the leader of three nodes whose syncs take up to `sync_ms`. Returns how long it took until
/// the others could commit again, in simulated time.
async fn failover(sync_ms: u64) -> Duration {
    let group = Group::new(Settings { promote_after: Duration::from_secs(1), ..Settings::default() });
    group.form().await;
    while group.ids().len() < 3 {
        group.update_members().await;
        let Some((_, member)) = group.running().into_iter().next() else { continue };
        group.join(&member.consensus).await;
    }
    let leader = loop {
        for id in group.ids() {
            group.restart(id, true).await;
        }
        let running = group.running();
        let leads = |id: NodeId| {
            let status = running.iter().find(|(running, _)| *running == id)?.1.consensus.status();
            (status.role == Role::Leader && status.voters.len() == 3).then_some(id)
        };
        if let Some(leader) = group.ids().into_iter().find_map(leads) {
            break leader;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    for member in group.members.borrow().values() {
        member.disk.stop_failures();
        member.disk.set_sync_ms(sync_ms);
    }
    group.end(leader, End::Power);
    let killed = tokio::time::Instant::now();
    let (_, survivor) = group.running().into_iter().next().expect("two nodes run");
    while survivor.consensus.read_barrier(Duration::from_secs(5)).await.is_err() {}
    group.net.close();
    killed.elapsed()
}

#[test]
fn a_new_leader_is_elected_however_slow_the_disks_are() {
    for (sync_ms, limit_s) in [(8, 6), (500, 15), (1_000, 30), (2_000, 60)] {
        let mut longest = Duration::ZERO;
        for number in 0..10 {
            seed(number);
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
            longest = longest.max(runtime.unwrap().block_on(failover(sync_ms)));
        }
        println!("syncs of up to {sync_ms} ms: {longest:?}");
        assert!(longest.as_secs() < limit_s, "syncs of up to {sync_ms} ms: {longest:?}");
    }
}
