//! Failures of targets and their effect on requests, with gwnode, gwctl and the targets as
//! processes.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    thread,
};

use phalanx_tests::{
    Cluster, Load, Origin, http, node::free_port, origin::HELD, until, until_true,
};
use serde_json::Value;

/// A target process: `gwnode origin`. Dropping this kills it.
struct Target {
    name: String,
    address: SocketAddr,
    child: Option<Child>,
}

impl Target {
    fn start(program: &Path, name: &str) -> Self {
        let mut target = Self {
            name: name.to_owned(),
            address: free_port(),
            child: None,
        };
        target.start_again(program);
        target
    }

    fn start_again(&mut self, program: &Path) {
        let child = Command::new(program)
            .args([
                "origin",
                "--name",
                &self.name,
                "--listen",
                &self.address.to_string(),
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        self.child = Some(child.expect("gwnode starts"));
        until("the target responds", || {
            http::get(self.address, "/", &[]).ok()
        });
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs gwctl on the first node.
fn gwctl(cluster: &Cluster, words: &str) -> String {
    let socket = cluster.admin(0).socket().display().to_string();
    let words: Vec<&str> = ["--socket", &socket]
        .into_iter()
        .chain(words.split(' '))
        .collect();
    cluster.gwctl(&words)
}

fn apply(cluster: &Cluster, document: &Value) {
    let applied = cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &serde_json::json!({"document": document.to_string()}),
    );
    assert_eq!(applied["lagging"], Value::Null, "{applied}");
}

/// Sends a request, and returns the name of the target that responded.
fn responding_target(proxy: SocketAddr) -> String {
    let answer = http::get(proxy, "/", &[]).expect("the node responds");
    assert_eq!(
        answer.status,
        200,
        "{}",
        String::from_utf8_lossy(&answer.body)
    );
    answer.json()["origin"].as_str().expect("a name").to_owned()
}

fn metric(cluster: &Cluster, name: &str) -> f64 {
    let answer = cluster
        .admin(0)
        .ask("GET", "/metrics", &Value::Null)
        .expect("the node responds");
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
        .unwrap_or_default()
}

#[test]
fn a_dead_target_is_ejected_without_failed_requests_and_returns() {
    let cluster = Cluster::form(1);
    let program = cluster.nodes[0].program.clone();
    let mut dying = Target::start(&program, "dying");
    let staying = Target::start(&program, "staying");
    let to = format!("--to {} --to {}", dying.address, staying.address);
    gwctl(
        &cluster,
        &format!(
            "upstream add u {to} --retries 2 --set health.passive.failures=3 --set \
             health.passive.eject=1s"
        ),
    );
    gwctl(&cluster, "route add all --upstream u --wait all");

    let proxy = cluster.nodes[0].proxy;
    until_true("both targets respond", || {
        responding_target(proxy) != responding_target(proxy)
    });

    let load = Load::start(&[proxy], 2, 100, "/");
    dying.kill();
    until_true(
        "the target is ejected, and gwctl reports the reason",
        || {
            let output = gwctl(&cluster, "targets");
            output.contains("ejected for") && output.contains("could not connect")
        },
    );
    for _ in 0..10 {
        assert_eq!(responding_target(proxy), "staying");
    }

    // Requests in flight at the target were reset, and later ones could not connect.
    let retried = ["connect", "reset"].map(|reason| {
        metric(
            &cluster,
            &format!("phalanx_upstream_retries_total{{upstream=\"u\",reason=\"{reason}\"}}"),
        )
    });
    assert!(
        retried[0] >= 1.0 && retried[0] + retried[1] >= 3.0,
        "{retried:?}"
    );
    assert!(metric(&cluster, "phalanx_upstream_ejections_total{upstream=\"u\"}") >= 1.0);

    dying.start_again(&program);
    until_true("the target responds again", || {
        responding_target(proxy) == "dying"
    });
    until_true("gwctl reports that the target is healthy", || {
        gwctl(&cluster, "targets").contains("0 of 2 targets are unavailable")
    });
    // Requests in flight at the killed target were retried, like all others.
    load.stop_without_failure();
}

#[test]
fn health_checks_remove_a_dead_target() {
    let cluster = Cluster::form(1);
    let program = cluster.nodes[0].program.clone();
    let mut dying = Target::start(&program, "dying");
    let staying = Target::start(&program, "staying");
    let to = format!("--to {} --to {}", dying.address, staying.address);
    gwctl(
        &cluster,
        &format!(
            "upstream add u {to} --retries 0 --set health.passive.failures=0 --health-path / \
             --set health.active.interval=1s"
        ),
    );
    gwctl(&cluster, "route add all --upstream u --wait all");
    dying.kill();
    until_true("the health checks fail", || {
        gwctl(&cluster, "targets").contains("unhealthy")
    });
    for _ in 0..10 {
        assert_eq!(responding_target(cluster.nodes[0].proxy), "staying");
    }
    dying.start_again(&program);
    until_true("the health checks succeed", || {
        responding_target(cluster.nodes[0].proxy) == "dying"
    });
}

#[test]
fn requests_above_the_limit_of_an_upstream_fail_immediately() {
    let cluster = Cluster::form(1);
    let origin = Origin::start();
    apply(
        &cluster,
        &serde_json::json!({
            "version": 1,
            "upstreams": {"u": {
                "targets": [{"address": origin.address.to_string()}],
                "limits": {"requests": 2},
            }},
            "routes": {"all": {"upstream": "u"}},
        }),
    );

    let proxy = cluster.nodes[0].proxy;
    let held: Vec<_> = (0..2)
        .map(|_| thread::spawn(move || http::get(proxy, HELD, &[])))
        .collect();
    until_true("two requests are in flight", || origin.held() == 2);

    let refused = http::get(proxy, "/", &[]).expect("the node responds");
    assert_eq!(
        (refused.status, &refused.json()["code"]),
        (503, &"overflow".into())
    );
    assert_eq!(
        metric(&cluster, "phalanx_upstream_overflows_total{upstream=\"u\"}"),
        1.0
    );

    origin.release();
    for held in held {
        assert_eq!(
            held.join()
                .expect("the thread does not panic")
                .expect("the node responds")
                .status,
            200
        );
    }

    until_true("the upstream accepts requests again", || {
        http::get(proxy, "/", &[])
            .expect("the node responds")
            .status
            == 200
    });
}

#[test]
fn an_unreachable_mirror_does_not_affect_requests() {
    let cluster = Cluster::form(1);
    let origin = Origin::start();
    let shadow = free_port();
    apply(
        &cluster,
        &serde_json::json!({
            "version": 1,
            "upstreams": {
                "u": {"targets": [{"address": origin.address.to_string()}]},
                "shadow": {
                    "targets": [{"address": shadow.to_string()}],
                    "health": {"passive": {"failures": 0}},
                },
            },
            "routes": {"all": {"upstream": "u", "mirror": [{"upstream": "shadow"}]}},
        }),
    );

    let proxy = cluster.nodes[0].proxy;
    for _ in 0..10 {
        assert_eq!(
            http::get(proxy, "/", &[])
                .expect("the node responds")
                .status,
            200
        );
    }

    until_true("sending copies has failed", || {
        metric(
            &cluster,
            "phalanx_upstream_attempt_failures_total{upstream=\"shadow\"}",
        ) >= 10.0
    });

    let mirror = Origin::start_on(shadow);
    until_true("the mirror receives copies", || {
        assert_eq!(
            http::get(proxy, "/", &[])
                .expect("the node responds")
                .status,
            200
        );
        mirror.served() > 0
    });
}

/// Sends a request with this method in the background. The slow target delays its response.
fn send_delayed(proxy: SocketAddr, method: &'static str) -> thread::JoinHandle<u16> {
    thread::spawn(move || {
        let mut stream = http::connect(proxy).expect("the node listens");
        http::exchange(&mut stream, method, HELD, &[], b"")
            .expect("the node responds")
            .status
    })
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn slow_requests_are_hedged_only_if_they_can_be_repeated() {
    let cluster = Cluster::form(1);
    let slow = Origin::start();
    let fast = Origin::start();
    fast.hold_none();

    let to = format!("--to http://{} --to http://{}", slow.address, fast.address);
    gwctl(
        &cluster,
        &format!("upstream add u {to} --set hedge.after=20ms --set health.passive.failures=1"),
    );
    gwctl(&cluster, "route add all --upstream u --wait all");

    let proxy = cluster.nodes[0].proxy;
    let upstream_metric = |what: &str| {
        metric(
            &cluster,
            &format!("phalanx_upstream_{what}{{upstream=\"u\"}}"),
        )
    };

    let mut posts = Vec::new();
    until_true("a POST waits at the slow target", || {
        posts.push(send_delayed(proxy, "POST"));
        slow.held() > 0
    });
    until_true(
        "the fast target has won a GET, and the request to the slow one is cancelled",
        || {
            assert_eq!(
                send_delayed(proxy, "GET")
                    .join()
                    .expect("the thread does not panic"),
                200
            );
            slow.left() > 0
        },
    );
    assert_eq!(slow.served(), 0);
    assert!(upstream_metric("hedges_won_total") >= 1.0);
    assert_eq!(
        upstream_metric("attempt_failures_total"),
        0.0,
        "a lost hedge does not count as a failure"
    );

    let waiting = |all: &[thread::JoinHandle<u16>]| {
        all.iter().filter(|request| !request.is_finished()).count()
    };
    until_true("only POST requests still wait at the slow target", || {
        slow.held() > 0 && slow.held() == waiting(&posts)
    });

    let finish = |all: Vec<thread::JoinHandle<u16>>| {
        until_true("all requests have a response", || {
            slow.release();
            waiting(&all) == 0
        });
        assert!(
            all.into_iter()
                .all(|request| request.join().expect("the thread does not panic") == 200)
        );
    };
    finish(posts);

    apply(
        &cluster,
        &serde_json::json!({
            "version": 1,
            "upstreams": {
                "u": {
                    "targets": [
                        {"address": slow.address.to_string()},
                        {"address": fast.address.to_string()},
                    ],
                    "hedge": {"after": "20ms"},
                    "retry": {"budget": {"percent": 0, "min_per_s": 0}},
                },
            },
            "routes": {"all": {"upstream": "u"}},
        }),
    );

    let mut gets = Vec::new();
    until_true("a hedge is refused for lack of budget", || {
        gets.push(send_delayed(proxy, "GET"));
        slow.held() > 0 && upstream_metric("hedges_refused_total") > 0.0
    });
    assert!(
        slow.held() > 0,
        "without a hedge, the request waits for the slow target"
    );
    finish(gets);
}
