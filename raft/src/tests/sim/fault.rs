//! Random faults of the simulation, and their repair.

use std::time::Duration;

use model::NodeId;

use super::{
    disk::End,
    fuse::{Fuse, STEPS},
    net::{Quality, Uplink},
    run::Simulation,
    runtime::{below, ms, percent},
};

/// How long clients send requests and faults happen, in simulated milliseconds.
const BUSY_MS: u64 = 60_000;

impl Simulation {
    /// Causes and repairs random faults for [`BUSY_MS`].
    pub(super) async fn faults(&self) {
        let busy = tokio::time::sleep(Duration::from_millis(BUSY_MS));
        let mut busy = std::pin::pin!(busy);
        loop {
            tokio::select! {
                biased;
                () = &mut busy => return,
                () = tokio::time::sleep(ms(200, 4_000)) => {}
            }
            tokio::select! {
                biased;
                () = &mut busy => return,
                () = self.fault() => {}
            }
        }
    }

    async fn fault(&self) {
        let ids = self.group.ids();
        let one = ids[usize::try_from(below(ids.len() as u64)).unwrap_or_default()];
        self.group.announce_starts().await;
        if percent(8) {
            let stopping: Vec<NodeId> = ids.iter().copied().filter(|_| percent(40)).collect();
            return self.group.shut_down(&stopping).await;
        }
        match below(19) {
            0 => self.group.end(one, self.group.random_end()),
            1..=4 => {
                let fuse = random_fuse();
                self.group.log(format!("node {one} has a fuse: {fuse:?}"));
                self.group.members.borrow()[&one].disk.set_fuse(fuse);
            }
            5 => {
                self.group.log("all power fails");
                for id in &ids {
                    self.group.end(*id, End::Power);
                }
            }
            6 => self.fill(one),
            7 | 8 => self.partition(&ids),
            9 | 10 => {
                self.group.log("the network heals");
                self.group.net.heal();
            }
            11 if percent(40) => {
                let uplink = Uplink {
                    bytes_per_s: 20_000 << below(8),
                    round_trip_ms: below(601),
                };
                self.group.log(format!("node {one} has {uplink:?}"));
                self.group.net.set_uplink(one, uplink);
            }
            11 => {
                let quality = Quality {
                    loss: below(15),
                    delay_ms: 1 + below(200),
                };
                self.group.log(format!("{quality:?}"));
                self.group.net.set_quality(quality);
            }
            12 | 13 => {
                self.group.net.set_quality(Quality::default());
                self.group.net.clear_uplinks();
                if let Some(consensus) = self.random_node() {
                    let moved = consensus.transfer(None, Duration::from_secs(5)).await;
                    self.group.log(format!("leadership moves: {moved:?}"));
                }
            }
            16 => {
                let sync_ms = below(2_000);
                self.group
                    .log(format!("a sync takes up to {sync_ms} ms on every disk"));
                self.set_sync_ms(sync_ms);
            }
            17 => {
                self.group.log("all disks are fast");
                self.set_sync_ms(0);
            }
            18 => {
                self.group.log(format!("the disk of node {one} hangs"));
                self.group.members.borrow()[&one].disk.set_hanging(true);
            }
            14 if ids.len() < 7 => {
                if let Some(through) = self.random_node() {
                    self.group.join(&through).await;
                }
            }
            14 | 15 if ids.len() > 3 => {
                if let Some(through) = self.random_node() {
                    self.group.remove(&through, one).await;
                }
            }
            _ => {}
        }
    }

    fn set_sync_ms(&self, sync_ms: u64) {
        for member in self.group.members.borrow().values() {
            member.disk.set_sync_ms(sync_ms);
            member.disk.set_hanging(false);
        }
    }

    /// Fills the disk of a node, or frees its space if it is full.
    fn fill(&self, id: NodeId) {
        let members = self.group.members.borrow();
        let full = !members[&id].disk.is_full();
        members[&id].disk.set_full(full);
        self.group.log(format!(
            "the disk of node {id} is {}",
            if full { "full" } else { "no longer full" }
        ));
    }

    fn partition(&self, ids: &[NodeId]) {
        let (some, others): (Vec<NodeId>, Vec<NodeId>) = ids.iter().partition(|_| percent(50));
        match below(5) {
            0 => {
                self.group
                    .log(format!("messages from {some:?} to {others:?} are lost"));
                self.group.net.cut(&some, &others);
            }
            1 => {
                self.group
                    .log(format!("{some:?} and {others:?} are separated"));
                self.group.net.cut(&some, &others);
                self.group.net.cut(&others, &some);
            }
            2 => {
                self.group.log(format!("calls to {some:?} are lost"));
                for id in some.iter() {
                    self.group.net.block_port(*id);
                }
            }
            3 => {
                self.group
                    .log(format!("large messages from {some:?} are lost"));
                for id in some.iter() {
                    self.group.net.drop_large_messages(*id);
                }
            }
            // Two nodes can't reach each other, but all others reach both.
            _ => {
                let Some(a) = some.first() else {
                    return;
                };
                let Some(b) = others.first() else {
                    return;
                };
                self.group.log(format!("{a} and {b} are separated"));
                self.group.net.cut(&[*a], &[*b]);
                self.group.net.cut(&[*b], &[*a]);
            }
        }
    }

    /// Restarts crashed nodes after a random time.
    pub(super) async fn restarts(&self) {
        loop {
            tokio::time::sleep(ms(10, 100)).await;
            for id in self.group.ids() {
                self.group.restart(id, self.over.get() || percent(4)).await;
            }
        }
    }

    /// Repairs all faults and stops the clients.
    pub(super) fn heal(&self) {
        self.over.set(true);
        self.group.net.heal();
        self.group.net.set_quality(Quality::default());
        self.group.net.clear_uplinks();
        for member in self.group.members.borrow().values() {
            member.disk.stop_failures();
            member.disk.set_full(false);
        }
        self.set_sync_ms(0);
    }
}

/// Returns a random fuse. Most blow at a given step, because random operations would hardly ever
/// hit the rare steps.
fn random_fuse() -> Fuse {
    if percent(30) {
        return Fuse::Operation(1 + below(60));
    }
    let step = STEPS[usize::try_from(below(STEPS.len() as u64)).unwrap_or_default()];
    Fuse::Step(step, 1 + below(3))
}
