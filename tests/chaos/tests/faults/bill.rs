//! Promise 13 for the monthly bill, with changes of plans, orderly stops and a lost machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use chaos::{
    fault,
    nodes::Platform,
    quotas::{QuotaClients, QuotaRoutes, read_bills},
};
use phalanx_tests::{
    Cluster, Member,
    bill::{Bill, Split},
    invariant::{AcceptedLoss, LossReason, Observed},
    member::installed,
    try_until_true, until_true,
};
use serde_json::Value;

/// The index of the node that is stopped, and later lost.
const LOST: usize = 2;

/// Changes the plan of a consumer, and sends requests to each node once it uses the change.
fn serve_next_plan(clients: &mut QuotaClients, members: &[Member]) {
    let revision = clients.change_plan(members);
    for member in members {
        until_true("the node is ready, and has the plan", || {
            member.admin.is_ready() && installed(&member.admin.status()) >= Some(revision)
        });
        clients.send_round(member);
    }
}

/// Waits until the bills of this member pass the oracle, and returns the one with the most rows.
fn check_bills(observed: &mut Observed, member: &Member) -> Bill {
    // Any other failure would leave open how many requests the bill must have.
    for (request, status) in &observed.usage.failed {
        assert_eq!(*status, Some(429), "{request:?}");
    }
    try_until_true(|| {
        observed.usage.bills = read_bills(std::slice::from_ref(member));
        observed.bill_mismatches().is_empty()
    });
    assert_eq!(observed.bill_mismatches(), Vec::<String>::new());

    let mut reports = observed.usage.bills.iter();
    let report = reports.find(|report| report.split == Split::GroupAndRoute);
    let bill = report.expect("each split has a report").bill.clone();
    bill.expect("the oracle has accepted the report")
}

#[test]
fn the_bill_is_exact_after_orderly_stops_and_warns_of_a_lost_machine() {
    let mut cluster = Cluster::form_named(3, BTreeMap::new(), None);
    let members = cluster.members();
    let routes = QuotaRoutes::create(cluster.admin(0), Ipv4Addr::LOCALHOST.into());
    let mut clients = QuotaClients::new(routes, Instant::now());

    for index in [0, LOST] {
        serve_next_plan(&mut clients, &members);
        assert!(cluster.nodes[index].stop().success());
        cluster.nodes[index].start();
    }
    until_true("all nodes contribute to the bill", || {
        Bill::read(&members[0].admin, Split::Consumer).is_ok_and(|bill| bill.warnings.is_empty())
    });
    let mut observed = Observed {
        usage: clients.usage(),
        ..Observed::default()
    };
    let exact = check_bills(&mut observed, &members[0]);
    let plans: BTreeSet<String> = exact
        .admitted
        .keys()
        .map(|row| row.groups.join("+"))
        .collect();
    assert!(
        plans.contains("paid") && plans.contains("extra+paid"),
        "{exact:?}"
    );

    serve_next_plan(&mut clients, &members);
    let target = format!("/v1/cluster/members/{}", cluster.admin(LOST).id());
    cluster.nodes[LOST].kill();
    until_true("the lost node is removed", || {
        let answer = cluster.admin(0).ask("DELETE", &target, &Value::Null);
        answer.is_ok_and(|answer| answer.status < 300)
    });
    observed.usage = clients.stop();
    observed.usage.losses.push(AcceptedLoss {
        node: members[LOST].name.clone(),
        reason: LossReason::Killed,
        from_us: 0,
        to_us: u64::MAX,
    });
    let incomplete = check_bills(&mut observed, &members[1]);
    let warnings = incomplete.warnings.concat();
    assert!(warnings.contains(&members[LOST].name), "{warnings}");

    // The whole run is shorter than a minute. But at its stop, the node has handed over its counts.
    for (row, admitted) in &exact.admitted {
        let kept = incomplete.admitted.get(row).copied().unwrap_or_default();
        assert!(kept >= *admitted, "{row:?} has {kept} of {admitted}");
    }
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test --long`"]
fn a_lost_machine_takes_only_its_last_minute_from_the_bill() {
    let fault = fault::all()
        .find(|fault| fault.name == "wiped disk, same address")
        .expect("a fault with this name");
    let mut experiment = fault
        .start_experiment(Platform::Processes, 3, 1)
        .expect("a cluster");

    // The oracle accepts no loss of the first 20 s.
    experiment.wait(Duration::from_secs(80));
    fault.run(&mut experiment);
    assert_eq!(experiment.end().violations, []);
}
