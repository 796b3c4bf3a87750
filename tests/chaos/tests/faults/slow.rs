//! Slow disks.

use std::time::Duration;

use chaos::{disks::Disks, nodes::Platform};
use phalanx_tests::{
    Load,
    history::{self, Pace, Recording},
};

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn slow_syncs_cause_no_elections_and_no_failed_requests() {
    let disks = Disks::mount(3).expect("disks are mounted");
    let nodes = Platform::Processes.form(3, disks.paths(), 1);
    let _origin = nodes.route_to_origin();
    let load = Load::start(&nodes.proxies(), 2, 300, "/load");
    let recording = Recording::start(&nodes.members(), "r", 1, &Pace::BUSY);
    recording.wait_for_writes(20);

    let term = nodes.term();
    let set_sync_time = |ms| {
        for disk in disks.iter() {
            disk.set_fsync_delay(Duration::from_millis(ms));
        }
    };
    for ms in [100, 500] {
        set_sync_time(ms);
        recording.wait_for_writes(5);
        assert_eq!(nodes.term(), term, "at {ms} ms");
    }
    set_sync_time(0);
    recording.wait_for_writes(20);
    assert_eq!(history::judge(&recording.stop()), []);

    // Each write waits for several syncs, which takes longer than the timeout of the recorded
    // clients.
    set_sync_time(2_000);
    let admin = nodes.admin(0).within(Duration::from_secs(60));
    assert_eq!(admin.put_route("slow", "55s").status, 200);
    assert_eq!(nodes.term(), term, "at 2,000 ms");
    load.stop_without_failure();
}
