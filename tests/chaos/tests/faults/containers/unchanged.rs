//! Starts `docker-compose.cluster.yml` as users do, and tests the promises of its cluster.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    process::Command,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use chaos::compose::Compose;
use phalanx_tests::{
    Load, docker::must, floating::FloatingIpState, gwctl::GwctlOutput, http, until, until_true,
};

fn wait_for_leader_among(compose: &Compose, indexes: &[usize]) {
    until("the others elect a leader", || compose.find_leader(indexes));
}

/// Waits until exactly one node has the floating IP and the address answers. Returns that node.
fn holder(compose: &Compose) -> usize {
    let ip = compose.floating_ips()[0];
    let pids = [0, 1, 2].map(|index| compose.pid(index));
    until(
        "exactly one node has the floating IP, and the address answers",
        || FloatingIpState::observe(ip, &pids).serving_holder(),
    )
}

fn a_new_cluster_has_a_route_with_a_shared_limit_and_no_root(compose: &Compose) {
    assert_eq!(compose.users(), ["65532:65532"; 5]);

    let proxies = [0, 1, 2].map(|index| compose.member(index).proxy);
    let status = |proxy| {
        http::get(proxy, "/", &[])
            .expect("the node responds")
            .status
    };
    assert_eq!(proxies.map(status), [200; 3]);

    // The other nodes get fewer requests than the limit, so they can't reach it alone.
    for other in &proxies[1..] {
        let is_shared = (0..15).any(|_| {
            until_true("the first node reaches the limit", || {
                status(proxies[0]) == 429
            });
            status(*other) == 429
        });
        assert!(is_shared);
    }
}

/// Also removes the limit, which the load of the other tests would exceed.
fn new_containers_keep_a_change(compose: &mut Compose) {
    let change = ["route", "set", "example", "--remove", "policies", "--yes"];
    let output = compose.gwctl(1, &change);
    assert_eq!(output.code, 0, "{output:?}");

    compose.recreate_with_announcers();
    let route = compose.gwctl(0, &["route", "get", "example"]);
    assert!(
        route.code == 0 && !route.out.contains("shared-limit"),
        "{route:?}"
    );
}

/// Adds a route that responds with its own name.
fn add(compose: &Compose, index: usize, name: &str) -> GwctlOutput {
    let path = format!("/{name}");
    let answer = format!("200:{name}");
    compose.gwctl(
        index,
        &["route", "add", name, "--exact", &path, "--respond", &answer],
    )
}

fn serves(proxy: SocketAddr, name: &str) -> bool {
    http::get(proxy, &format!("/{name}"), &[]).is_ok_and(|answer| answer.body == name.as_bytes())
}

/// Waits until every node serves all of these routes.
fn wait_until_all_serve(compose: &Compose, names: &[String]) {
    for index in 0..3 {
        let proxy = compose.member(index).proxy;
        let mut remaining = names.iter().peekable();
        until_true("the node serves all acknowledged routes", || {
            while remaining.next_if(|name| serves(proxy, name)).is_some() {}
            remaining.peek().is_none()
        });
    }
}

fn assert_none_failed(load: Load) {
    let (done, failures) = load.stop();
    let first = failures.first();
    assert!(
        failures.is_empty(),
        "{} of {done} failed, the first: {first:?}",
        failures.len()
    );
}

/// Controls a thread that writes continuously. All nodes must serve the acknowledged writes in the
/// end.
struct Writer<'a> {
    stop: &'a AtomicBool,
    done: &'a AtomicUsize,
}

impl Writer<'_> {
    /// Waits until `more` more writes are acknowledged.
    fn wait_for_writes(&self, more: usize) {
        let so_far = self.done.load(Ordering::Relaxed);
        until_true("writes are acknowledged", || {
            self.done.load(Ordering::Relaxed) >= so_far + more
        });
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Adds routes through this node while `during` runs. Returns the names of the acknowledged routes.
fn while_writing(
    compose: &Compose,
    index: usize,
    prefix: &str,
    during: impl FnOnce(&Writer<'_>),
) -> Vec<String> {
    let stop = AtomicBool::new(false);
    let done = AtomicUsize::new(0);
    thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let mut acknowledged = Vec::new();
            for name in (0..).map(|n| format!("{prefix}-{n}")) {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                if add(compose, index, &name).code == 0 {
                    acknowledged.push(name);
                    done.fetch_add(1, Ordering::Relaxed);
                }
            }
            acknowledged
        });
        let writer = Writer {
            stop: &stop,
            done: &done,
        };
        writer.wait_for_writes(3);
        during(&writer);
        drop(writer);
        writing.join().expect("the writer does not panic")
    })
}

fn each_node_reaches_both_origins(compose: &Compose) {
    for index in 0..3 {
        let proxy = compose.member(index).proxy;
        let mut seen = BTreeSet::new();
        until_true("both origins respond", || {
            let answer = http::get(proxy, "/x", &[]).expect("the node responds");
            assert_eq!(answer.status, 200);
            seen.insert(
                answer.json()["origin"]
                    .as_str()
                    .expect("an origin's name")
                    .to_owned(),
            );
            seen.len() == 2
        });
        assert_eq!(
            seen,
            BTreeSet::from(["origin1".to_owned(), "origin2".to_owned()])
        );
    }
}

fn killing_the_leader_fails_no_requests_at_other_nodes_and_it_returns(compose: &Compose) {
    let leader = compose.leader();
    let id = compose.status(leader)["node_id"].clone();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let load = Load::start(&compose.proxies(&others), 4, 300, "/load");
    let acknowledged = while_writing(compose, others[0], "killed", |writer| {
        compose.kill(leader);
        writer.wait_for_writes(3);
        wait_for_leader_among(compose, &others);
        compose.start(leader);
        compose.wait_until_whole();
        writer.wait_for_writes(1);
    });
    assert_none_failed(load);
    assert_eq!(compose.status(leader)["node_id"], id);
    wait_until_all_serve(compose, &acknowledged);
}

fn an_isolated_node_serves_clients_rejects_writes_and_catches_up(compose: &Compose) {
    let load = Load::start(&compose.proxies(&[0, 1, 2]), 4, 300, "/load");
    let mut acknowledged = Vec::new();
    for role in ["follower", "leader"] {
        let leader = compose.leader();
        let cut = if role == "leader" {
            leader
        } else {
            (leader + 1) % 3
        };
        let others = [(cut + 1) % 3, (cut + 2) % 3];
        acknowledged.extend(while_writing(compose, others[0], role, |writer| {
            let proxy = compose.member(cut).proxy;
            let first = format!("{role}-0");
            until_true("the node has the first route", || serves(proxy, &first));
            compose.disconnect(cut);
            writer.wait_for_writes(3);
            wait_for_leader_among(compose, &others);

            // The first write may have been sent on a connection that still worked, so its outcome
            // is unknown.
            until_true("the isolated node reports that it has no quorum", || {
                let output = add(compose, cut, &format!("refused-{role}"));
                assert_ne!(output.code, 0, "{output:?}");
                output.code == 5 && output.err.contains("no quorum")
            });
            assert!(serves(proxy, &first));

            compose.connect(cut);
            compose.wait_until_whole();
            writer.wait_for_writes(1);
        }));
        wait_until_all_serve(compose, &acknowledged);
    }
    assert_none_failed(load);
}

fn a_paused_leader_is_replaced_and_catches_up_when_it_resumes(compose: &Compose) {
    let leader = compose.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let load = Load::start(&compose.proxies(&others), 4, 300, "/load");
    let acknowledged = while_writing(compose, others[0], "frozen", |writer| {
        compose.pause(leader);
        writer.wait_for_writes(3);
        wait_for_leader_among(compose, &others);
        compose.resume(leader);
        compose.wait_until_whole();
        writer.wait_for_writes(1);
    });
    assert_none_failed(load);
    wait_until_all_serve(compose, &acknowledged);
}

/// Requests `url` with the options of docs/start/containers.md, and more retries for slow machines.
fn curl(url: &str) {
    let options = [
        "--connect-timeout",
        "1",
        "--retry",
        "30",
        "--retry-delay",
        "1",
        "--retry-all-errors",
    ];
    let checks = [
        "--fail",
        "--silent",
        "--show-error",
        "--max-time",
        "10",
        "--noproxy",
        "*",
    ];
    let body = must(Command::new("curl").args(options).args(checks).arg(url));
    assert!(body.contains("origin"), "{body}");
}

/// Runs curl again and again while `fault` runs, and once more after it.
fn while_curl_runs(url: &str, fault: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let fault = scope.spawn(fault);
        while !fault.is_finished() {
            curl(url);
        }
    });
    curl(url);
}

fn curl_keeps_working_while_the_holder_of_the_floating_ip_is_killed(compose: &Compose) {
    let ip = compose.floating_ips()[0].to_string();
    let output = compose.gwctl(0, &["floating-ip", "add", "public", "--ip", &ip]);
    assert_eq!(output.code, 0, "{output:?}");
    let url = format!("http://{ip}:8080/");
    let first = holder(compose);

    while_curl_runs(&url, || compose.kill(first));
    assert_ne!(holder(compose), first);

    // The restarted node has a new network namespace, and its announcer must follow it there. The
    // last node needs no quorum.
    compose.start(first);
    compose.wait_until_whole();
    while_curl_runs(&url, || {
        compose.kill((first + 1) % 3);
        compose.kill((first + 2) % 3);
    });
    assert_eq!(holder(compose), first);
}

/// Forming a cluster in containers takes longer than most faults, so all faults share one.
#[test]
#[ignore = "needs Docker and curl: run `cargo xtask test`"]
fn the_compose_cluster_serves_clients_while_nodes_are_killed_isolated_and_paused() {
    let mut compose = Compose::up_unchanged();
    a_new_cluster_has_a_route_with_a_shared_limit_and_no_root(&compose);
    new_containers_keep_a_change(&mut compose);

    each_node_reaches_both_origins(&compose);
    killing_the_leader_fails_no_requests_at_other_nodes_and_it_returns(&compose);
    an_isolated_node_serves_clients_rejects_writes_and_catches_up(&compose);
    a_paused_leader_is_replaced_and_catches_up_when_it_resumes(&compose);
    // This leaves only one node.
    curl_keeps_working_while_the_holder_of_the_floating_ip_is_killed(&compose);
}
