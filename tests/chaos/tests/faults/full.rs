//! Promise 9: full disks, and disks whose syncs fail.

use chaos::{disk::Disk, disks::Disks, nodes::Platform};
use phalanx_tests::{
    Load,
    history::{self, Pace, Recording},
    until, until_true,
};
use serde_json::Value;

/// Breaks the disk of a follower and then of the leader, and repairs it. Asserts that acknowledged
/// writes survive, that the other nodes continue, and that the node serves clients until it
/// restarts and catches up.
fn test_broken_disks(
    break_disk: impl Fn(&Disk),
    repair_disk: impl Fn(&Disk),
    is_broken: impl Fn(&Disk) -> bool,
) {
    let disks = Disks::mount(3).expect("disks are mounted");
    let mut nodes = Platform::Processes.form(3, disks.paths(), 1);
    let _origin = nodes.route_to_origin();
    let recording = Recording::start(&nodes.members(), "r", 1, &Pace::STEADY);
    for role in ["follower", "leader"] {
        let affected = if role == "leader" {
            nodes.leader()
        } else {
            nodes.follower()
        };
        let others = nodes.others(affected);
        let load = Load::start(
            &others
                .iter()
                .map(|index| nodes.member(*index).proxy)
                .collect::<Vec<_>>(),
            2,
            300,
            "/load",
        );
        let affected_load = Load::start(&[nodes.member(affected).proxy], 2, 100, "/load");
        recording.wait_for_writes(20);
        break_disk(disks.get(affected));
        until_true("the node has noticed", || is_broken(disks.get(affected)));

        let new = nodes.leader_among(&others);
        recording.wait_for_writes(40);
        affected_load.wait_for_requests(100);
        affected_load.stop_without_failure();

        let read = nodes.admin(affected).ask("GET", "/v1/routes", &Value::Null);
        assert_eq!(read.expect("the node responds").status, 200);
        repair_disk(disks.get(affected));
        // The node exits, and must be restarted, as a supervisor would do.
        assert_ne!(nodes.wait_for_exit(affected), 0);

        nodes.start(affected);
        let (newest, _) = nodes.admin(new).routes();
        until("the node has caught up", || {
            let seen = nodes
                .admin(affected)
                .ask("GET", "/v1/routes?limit=1", &Value::Null)
                .ok()?;
            (seen.json()["revision"].as_u64() >= Some(newest)).then_some(())
        });
        load.stop_without_failure();
    }
    assert_eq!(history::judge(&recording.stop()), []);
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn a_node_with_a_full_disk_serves_clients_and_catches_up_later() {
    test_broken_disks(
        |disk| disk.set_room(Some(0)),
        |disk| disk.set_room(None),
        |disk| disk.counters().full > 0,
    );
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn a_node_with_failing_syncs_serves_clients_and_catches_up_later() {
    test_broken_disks(
        |disk| disk.fail_fsync(Some(libc::EIO)),
        |disk| disk.fail_fsync(None),
        |disk| disk.counters().failed_fsyncs > 0,
    );
}
