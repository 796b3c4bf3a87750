//! Records histories of concurrent clients on real clusters during faults, and checks them.

use phalanx_tests::{
    Cluster,
    history::{self, ClientFault, Pace, Recording},
};

/// Enough operations for violations to show.
const OPERATIONS: usize = 1_500;

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn operations_are_linearizable_while_leaders_are_killed_and_paused() {
    let mut cluster = Cluster::form(3);
    let recording = Recording::start(&cluster.members(), "r", 1, &Pace::BUSY);
    recording.wait_for_writes(100);
    let killed = cluster.leader();
    cluster.nodes[killed].kill();
    recording.wait_for_writes(100);
    cluster.nodes[killed].start();
    recording.wait_for_writes(100);

    let paused = cluster.leader();
    cluster.nodes[paused].pause();
    recording.wait_for_writes(100);
    cluster.nodes[paused].resume();
    recording.wait_for_operations(OPERATIONS);

    let history = recording.stop();
    let violations = history::judge(&history);
    assert!(
        violations.is_empty(),
        "{} violations: {:#?}",
        violations.len(),
        &violations[..1]
    );
}

/// Returns the violations found if the clients have this fault, while a follower is isolated.
fn violations_with(fault: ClientFault) -> Vec<history::Violation> {
    let cluster = Cluster::form_linked(3);
    let recording = Recording::start_with(fault, &cluster.members(), "r", 1, &Pace::BUSY);
    recording.wait_for_writes(30);
    cluster.isolate((cluster.leader() + 1) % 3);
    recording.wait_for_writes(30);
    cluster.heal();
    recording.wait_for_writes(30);
    history::judge(&recording.stop())
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn injected_stale_reads_and_lost_acknowledgements_are_found() {
    assert_eq!(violations_with(ClientFault::Nothing), []);
    for fault in [ClientFault::StaleRead, ClientFault::LostAcknowledgement] {
        assert!(!violations_with(fault).is_empty(), "{fault:?} is not found");
    }
}
