//! Promise 1 after power failures of all nodes.

use chaos::{
    nodes::Platform,
    power::{self, DiskMode},
};
use phalanx_tests::history;

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn acknowledged_writes_survive_a_power_failure_of_all_nodes() {
    for disks in [DiskMode::LosesUnsynced, DiskMode::KeepsSomeUnsynced] {
        let outages =
            power::lose_all(Platform::Processes, 3, 2, 1, disks).expect("disks are mounted");
        assert_eq!(history::judge(&outages.history), [], "{disks:?}");
    }
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn writes_lost_by_ignored_syncs_are_found() {
    let outages = power::lose_all(Platform::Processes, 3, 1, 1, DiskMode::IgnoresSyncs)
        .expect("disks are mounted");
    assert_ne!(history::judge(&outages.history), []);
}
