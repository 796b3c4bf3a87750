//! Runs some faults of the matrix, and checks the promises. Time limits are not checked here, but
//! by `chaos matrix`.

use std::panic::{AssertUnwindSafe, catch_unwind};

use chaos::{compose::NetworkMode, fault, nodes::Platform};

fn assert_promises_hold(platform: Platform, name: &str) {
    let fault = fault::all()
        .find(|fault| fault.name == name)
        .expect("a fault with this name");
    let mut experiment = fault.start_experiment(platform, 3, 1).expect("a cluster");
    let injected = catch_unwind(AssertUnwindSafe(|| fault.run(&mut experiment)));
    let ended = experiment.end();
    assert!(injected.is_ok(), "{:#?}", ended.logs);
    assert_eq!(ended.violations, []);
    assert_eq!(
        ended.observed.unexpected_failures().collect::<Vec<_>>(),
        Vec::<&_>::new()
    );
    assert!(!ended.observed.reports.samples.is_empty() && !ended.observed.reports.views.is_empty());
    assert!(!ended.observed.revoked.is_empty() && ended.observed.restored.is_some());
    assert!(!ended.observed.usage.served.is_empty() && !ended.observed.usage.reports.is_empty());
    assert!(!ended.observed.usage.bills.is_empty());
    assert_eq!(
        ended.observed.floating_ips.is_empty(),
        platform == Platform::Processes
    );
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn killing_the_leader_keeps_all_promises() {
    assert_promises_hold(Platform::Processes, "kill -9 of the leader");
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn isolating_the_leader_keeps_all_promises() {
    assert_promises_hold(Platform::Processes, "partition: the leader alone");
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn wiping_a_node_keeps_all_promises() {
    assert_promises_hold(Platform::Processes, "wiped disk, same address");
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn stopping_all_nodes_at_once_keeps_all_promises() {
    assert_promises_hold(Platform::Processes, "counts: SIGTERM of all nodes at once");
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn rotating_the_secrets_keeps_all_promises() {
    assert_promises_hold(Platform::Processes, "counts: rotate-secrets");
}

mod containers {
    use super::*;

    #[test]
    #[ignore = "needs Docker: run `cargo xtask test`"]
    fn a_rolling_restart_of_containers_keeps_all_promises() {
        assert_promises_hold(
            Platform::Containers(NetworkMode::Relayed),
            "rolling restart",
        );
    }

    #[test]
    #[ignore = "needs Docker: run `cargo xtask test`"]
    fn isolating_the_container_of_the_leader_keeps_all_promises() {
        assert_promises_hold(
            Platform::Containers(NetworkMode::Direct),
            "partition: the leader alone",
        );
    }
}
