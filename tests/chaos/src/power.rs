//! Simulates power failures of all nodes while clients are recorded.

use std::{
    io,
    time::{Duration, Instant},
};

use phalanx_tests::{
    history::{History, Pace, Recording},
    http, until,
};

use crate::{disk::Loss, disks::Disks, nodes::Platform};

/// Acknowledged writes before each power failure.
const WRITES: usize = 60;

/// The results of the power failures.
pub struct Outages {
    /// The operations of all clients, from before the first power failure until after the last.
    pub history: History,
    /// For each power failure: the time from starting the processes until every node served a
    /// request.
    pub proxying: Vec<Duration>,
    /// For each power failure: the time from starting the processes until a write was acknowledged.
    pub writing: Vec<Duration>,
}

/// How the disks handle unsynced writes and syncs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskMode {
    /// Unsynced writes are lost.
    LosesUnsynced,
    /// Some unsynced writes survive, incomplete or without earlier ones.
    KeepsSomeUnsynced,
    /// Syncs have no effect once the cluster has formed. The check of the history must notice that.
    IgnoresSyncs,
}

/// Simulates several power failures of all nodes.
///
/// # Errors
/// Fails if this machine can't mount simulated disks.
pub fn lose_all(
    platform: Platform,
    nodes: usize,
    losses: u64,
    seed: u64,
    disk_mode: DiskMode,
) -> io::Result<Outages> {
    let disks = Disks::mount(nodes)?;
    let mut nodes = platform.form(nodes, disks.paths(), seed);
    let _origin = nodes.route_to_origin();
    let recording = Recording::start(&nodes.members(), "r", seed, &Pace::BUSY);
    let mut outages = Outages {
        history: History::default(),
        proxying: Vec::new(),
        writing: Vec::new(),
    };
    for number in 0..losses {
        // Forming the cluster is not part of the test, so syncs work until now.
        for disk in disks.iter() {
            disk.ignore_fsync(disk_mode == DiskMode::IgnoresSyncs);
        }
        recording.wait_for_writes(WRITES);
        if number % 2 == 1 {
            // Data written by a killed process is visible to the next one, but still not durable.
            nodes.kill(&nodes.indexes());
            nodes.start_all(&nodes.indexes());
            recording.wait_for_writes(5);
        }

        let loss_seed = seed.wrapping_mul(1_000).wrapping_add(number);
        let loss = match (disk_mode, number % 2) {
            (DiskMode::LosesUnsynced | DiskMode::IgnoresSyncs, _) => Loss::All,
            (DiskMode::KeepsSomeUnsynced, 0) => Loss::Any(loss_seed),
            (DiskMode::KeepsSomeUnsynced, _) => Loss::Tail(loss_seed),
        };
        disks.lose_power(&mut *nodes, loss);

        let began = Instant::now();
        nodes.start_all(&nodes.indexes());
        for proxy in nodes.proxies() {
            until("the node serves requests", || {
                http::get(proxy, "/x", &[])
                    .ok()
                    .filter(|answer| answer.status == 200)
            });
        }
        outages.proxying.push(began.elapsed());
        recording.wait_for_writes(1);
        outages.writing.push(began.elapsed());
    }

    recording.wait_for_writes(WRITES);
    outages.history = recording.stop();
    Ok(outages)
}
