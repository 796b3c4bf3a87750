//! Checks whether the disk has space, and writes fast enough.

use std::sync::PoisonError;

use model::api::ProblemKind;
use raft::SyncCounts;

use super::{CheckContext, Doctor, Finding};
use crate::cluster::member::Member;

/// A problem is reported below this many free bytes.
const FREE_BYTES_MIN: u64 = 1 << 30;
/// The minimum number of syncs per minute for judging the share of slow syncs.
const SYNCS_MIN: u64 = 100;

/// The disk sync counters at the last two full checks.
#[derive(Debug, Default)]
pub(super) struct SyncWindow {
    before: SyncCounts,
    last: SyncCounts,
}

impl SyncWindow {
    /// True if at least 1 % of the recent syncs took over 100 ms.
    fn is_slow(&self, now: SyncCounts) -> bool {
        let (all, slow) = (now.all - self.before.all, now.slow - self.before.slow);
        all >= SYNCS_MIN && slow * 100 >= all
    }
}

/// Begins the next minute of syncs.
pub(super) fn advance_window(doctor: &Doctor, member: &Member) {
    let mut window = doctor.syncs.lock().unwrap_or_else(PoisonError::into_inner);
    *window = SyncWindow { before: window.last, last: member.consensus.syncs() };
}

/// True if less than 10 % or 1 GiB of the disk is free.
fn is_full(free_bytes: u64, total_bytes: u64) -> bool {
    free_bytes < FREE_BYTES_MIN || free_bytes < total_bytes / 10
}

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<Finding> {
    let data = &visit.node.settings.data;
    let mut found = Vec::new();
    if let Ok(disk) = rustix::fs::statvfs(data) {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let (free, total) = (bytes(disk.f_bavail), bytes(disk.f_blocks));
        if is_full(free, total) {
            found.push(Finding::new(
                ProblemKind::DiskFull,
                "",
                format!("only {} MiB of {} MiB are free at {}", free >> 20, total >> 20, data.display()),
                "not affected; the node leaves the cluster when the disk is full, and serves its last config",
                "free some space, or move the data directory to a larger disk",
            ));
        }
    }
    let window = visit.doctor.syncs.lock().unwrap_or_else(PoisonError::into_inner);
    if window.is_slow(visit.member.consensus.syncs()) {
        found.push(Finding::new(
            ProblemKind::DiskSlow,
            "",
            "1 % of the writes to the disk take over 100 ms",
            "not affected; changes of the config take longer",
            "use a faster disk for the data directory, or one that other programs don't use",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_space_is_a_share_or_an_amount() {
        assert!(is_full(900 << 20, 2 << 30) && is_full(5 << 30, 100 << 30));
        assert!(!is_full(11 << 30, 100 << 30));
    }

    #[test]
    fn a_disk_is_slow_if_one_percent_of_the_syncs_are() {
        let window = SyncWindow { before: SyncCounts { all: 1_000, slow: 50 }, last: SyncCounts::default() };
        assert!(window.is_slow(SyncCounts { all: 1_200, slow: 52 }));
        assert!(!window.is_slow(SyncCounts { all: 1_200, slow: 51 }));
        assert!(!window.is_slow(SyncCounts { all: 1_050, slow: 60 }), "too few to tell");
    }
}
