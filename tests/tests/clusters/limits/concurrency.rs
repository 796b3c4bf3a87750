//! Limits of concurrent requests, shared by the nodes of a cluster.

use std::{
    io,
    thread::{self, JoinHandle},
};

use phalanx_tests::{Cluster, Origin, http, origin::HELD, until, until_true};
use serde_json::{Value, json};

const LIMIT: u32 = 6;

fn apply_limits(cluster: &Cluster, origin: &Origin) {
    let document = json!({
        "version": 1,
        "upstreams": {
            "origin": {
                "targets": [{"address": origin.address.to_string()}],
                "timeout": {"response": "60s"},
            },
        },
        "policies": {
            "few": {"type": "concurrency", "by": "address", "limit": LIMIT},
            "daily": {
                "type": "rate-limit",
                "by": "address",
                "limit": {"requests": 1_000_000, "per": "1d"},
            },
            "fewer": {"type": "concurrency", "by": "all", "scope": "node", "limit": 1},
        },
        "routes": {
            "all": {"policies": ["daily", "few"], "upstream": "origin"},
            "each": {
                "match": [{"path": {"exact": "/each"}}],
                "policies": ["fewer"],
                "upstream": "origin",
            },
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    // Until then, a node does not count the requests at the others.
    let limits = |index: usize| cluster.admin(index).ask("GET", "/v1/limits", &Value::Null);
    for index in 0..3 {
        until("the node reaches the others", || {
            (limits(index).ok()?.json()["nodes"] == 3).then_some(())
        });
    }
}

/// Sends a request that the origin delays, in the background. Returns the status later.
fn send_delayed(cluster: &Cluster, index: usize) -> JoinHandle<u16> {
    let proxy = cluster.nodes[index].proxy;
    thread::spawn(move || {
        http::get(proxy, HELD, &[])
            .expect("the node responds")
            .status
    })
}

fn status(cluster: &Cluster, index: usize) -> u16 {
    http::get(cluster.nodes[index].proxy, "/", &[])
        .expect("the node responds")
        .status
}

#[test]
fn three_nodes_share_a_limit_of_concurrent_requests() {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    apply_limits(&cluster, &origin);
    let limits = |index: usize| cluster.admin(index).ask("GET", "/v1/limits", &Value::Null);
    let clients = (0..LIMIT).map(|at| {
        let client = send_delayed(&cluster, at as usize % 3);
        until_true("the origin has the request", || {
            origin.held() == at as usize + 1
        });
        client
    });
    let clients: Vec<_> = clients.collect();
    for index in 0..3 {
        until_true("the node knows that the limit is reached", || {
            status(&cluster, index) == 429
        });
    }

    let charged = || {
        let report = limits(1).expect("the node responds").json();
        let nodes = report["items"][0]["nodes"]
            .as_array()
            .expect("the rate limit has counts");
        nodes
            .iter()
            .find(|node| node["node_id"] == report["node_id"])
            .cloned()
    };
    let charged_before = charged();
    let answer = http::get(cluster.nodes[1].proxy, "/", &[]).expect("the node responds");
    assert_eq!(
        (answer.status, answer.header("retry-after")),
        (429, Some("1"))
    );
    assert_eq!(answer.json()["violated-policies"], json!(["few"]));

    // A refusal refunds the rate limit, also if the node has asked the others first.
    assert_eq!(charged(), charged_before);
    // The limit with the scope `node` allows one more request on each node.
    assert_eq!(
        http::get(cluster.nodes[1].proxy, "/each", &[])
            .expect("the node responds")
            .status,
        200
    );

    let shown = until("the node reports the name of the policy", || {
        let shown = limits(1).ok()?.json();
        (shown["in_flight"][0]["policy"] == "few").then_some(shown)
    });
    let shown = &shown["in_flight"][0];
    assert_eq!(
        (&shown["limit"], &shown["here"], &shown["elsewhere"]),
        (&json!(LIMIT), &json!(2), &json!(4))
    );
    assert_eq!(shown["by"], "address 127.0.0.1");

    origin.release();
    for client in clients {
        assert_eq!(client.join().expect("the thread does not panic"), 200);
    }
    for index in 0..3 {
        until_true("the node accepts requests again", || {
            status(&cluster, index) == 200
        });
    }
}

/// Sends as many delayed requests through a node as the limit allows, and waits until the origin
/// has all of them.
fn fill_limit(
    cluster: &Cluster,
    index: usize,
    origin: &Origin,
) -> Vec<JoinHandle<io::Result<u16>>> {
    let proxy = cluster.nodes[index].proxy;
    let send = || thread::spawn(move || http::get(proxy, HELD, &[]).map(|answer| answer.status));
    let mut clients = Vec::new();
    for held in 1..=LIMIT as usize {
        let mut client = send();
        until_true("the origin has the request", || {
            // A slow node may not have raised its share of the limit yet.
            if client.is_finished() {
                let refused = std::mem::replace(&mut client, send());
                let status = refused.join().expect("the thread does not panic");
                assert_eq!(status.expect("the node responds"), 429);
            }
            origin.held() == held
        });
        clients.push(client);
    }
    clients
}

#[test]
fn the_last_of_three_nodes_admits_the_whole_limit() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    apply_limits(&cluster, &origin);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    until("the node notices that it is isolated", || {
        let limits = cluster
            .admin(0)
            .ask("GET", "/v1/limits", &Value::Null)
            .ok()?
            .json();
        (limits["partitioned"] == true).then_some(())
    });

    let clients = fill_limit(&cluster, 0, &origin);
    assert_eq!(status(&cluster, 0), 429);
    origin.release();
    for client in clients {
        assert_eq!(client.join().unwrap().unwrap(), 200);
    }
}

#[test]
fn requests_of_a_dead_node_no_longer_count() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    apply_limits(&cluster, &origin);
    let clients = fill_limit(&cluster, 2, &origin);
    until_true("another node rejects requests", || {
        status(&cluster, 0) == 429
    });
    cluster.nodes[2].kill();
    until_true("the other node accepts requests again", || {
        status(&cluster, 0) == 200
    });
    origin.release();
    for client in clients {
        drop(client.join());
    }
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_client_with_as_many_workers_as_its_limit_is_never_refused() {
    let cluster = Cluster::form(3);
    let origin = Origin::start();
    apply_limits(&cluster, &origin);

    let proxies: Vec<_> = cluster.nodes.iter().map(|node| node.proxy).collect();
    thread::scope(|scope| {
        for worker in 0..LIMIT as usize {
            let proxies = &proxies;
            scope.spawn(move || {
                for proxy in proxies.iter().cycle().skip(worker).take(60) {
                    assert_eq!(
                        http::get(*proxy, "/", &[])
                            .expect("the node responds")
                            .status,
                        200
                    );
                }
            });
        }
    });
}
