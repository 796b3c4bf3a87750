//! Webhooks get each problem once, also without a leader or a quorum.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
};

use phalanx_tests::{Cluster, dns::Dns, gwnode, node::free_port, until, until_true};
use serde_json::{Value, json};

/// Accepts notifications at `/alerts`, records but refuses them at `/busy`, and answers other paths
/// with 404.
struct Receiver {
    address: SocketAddr,
    notifications: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver = Self {
            address: listener.local_addr().unwrap(),
            notifications: Arc::default(),
        };
        let notifications = receiver.notifications.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let notifications = notifications.clone();
                std::thread::spawn(move || respond(&stream, &notifications));
            }
        });
        receiver
    }

    fn count(&self, key: &str, state: &str) -> usize {
        let all = self.notifications.lock().unwrap();
        all.iter()
            .filter(|one| one["key"] == key && one["state"] == state)
            .count()
    }

    fn wait_for(&self, key: &str, state: &str) {
        until_true(&format!("{key} arrives as {state}"), || {
            self.count(key, state) > 0
        });
    }
}

fn respond(mut stream: &TcpStream, notifications: &Mutex<Vec<Value>>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let Some(length) = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))
    else {
        return Ok(());
    };

    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body)?;
    let is_busy = head.starts_with("POST /busy ");
    let status = if is_busy || head.starts_with("POST /alerts ") {
        let body: Value = serde_json::from_slice(&body)?;
        notifications
            .lock()
            .unwrap()
            .extend(body["notifications"].as_array().unwrap().iter().cloned());
        if is_busy {
            "429 Too Many Requests\r\nretry-after: 600"
        } else {
            "200 OK"
        }
    } else {
        "404 Not Found"
    };
    stream.write_all(
        format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").as_bytes(),
    )
}

fn put(cluster: &Cluster, path: &str, spec: Value) -> Value {
    cluster
        .admin(0)
        .must("PUT", &format!("/v1/{path}?wait=all"), &spec)
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn each_problem_arrives_once_while_the_leader_and_the_quorum_are_lost() {
    let mut cluster = Cluster::form(3);
    let receiver = Receiver::start();
    let active =
        json!({"http": {"path": "/"}, "interval": "250ms", "timeout": "250ms", "unhealthy": 2});
    let targets = json!([{"address": free_port().to_string()}]);
    for name in ["orders", "carts"] {
        put(
            &cluster,
            &format!("upstreams/{name}"),
            json!({"targets": targets, "health": {"active": active}}),
        );
        let route = json!({"match": [{"path": {"prefix": format!("/{name}")}}], "upstream": name});
        put(&cluster, &format!("routes/{name}"), route);
    }

    put(
        &cluster,
        "upstreams/pager",
        json!({"targets": [{"address": receiver.address.to_string()}]}),
    );
    put(
        &cluster,
        "sinks/ops",
        json!({"type": "webhook", "upstream": "pager", "path": "/alerts"}),
    );
    receiver.wait_for("TargetsOut/orders", "found");
    receiver.wait_for("TargetsOut/carts", "found");
    for path in ["/v1/routes/carts", "/v1/upstreams/carts"] {
        cluster.admin(0).must("DELETE", path, &Value::Null);
    }

    // A sender that dies during a delivery may cause a duplicate. The next round begins with an
    // exchange of the ledger, so a later notification shows that all nodes know the first.
    let change = cluster
        .admin(0)
        .must("PUT", "/v1/consumers/ana?confirm_within=1s", &json!({}));
    receiver.wait_for(&format!("Reverted/{}", change["revision"]), "found");
    receiver.wait_for("TargetsOut/carts", "resolved");

    let ids: Vec<u64> = (0..3).map(|index| cluster.admin(index).id()).collect();
    let leader = cluster.leader();
    let second = cluster
        .others(leader)
        .into_iter()
        .min_by_key(|index| ids[*index])
        .unwrap();
    let mut keys = vec![
        "TargetsOut/orders".to_owned(),
        "NoQuorum/cluster".to_owned(),
    ];
    for index in [leader, second] {
        cluster.nodes[index].kill();
        keys.push(format!("NodeDown/{}", ids[index]));
    }
    for key in &keys {
        receiver.wait_for(key, "found");
    }
    for key in &keys {
        assert_eq!(receiver.count(key, "found"), 1, "{key}");
    }

    // Only the last node knows that this problem is open, and the problem ends while no node runs.
    let key = format!("NodeDown/{}", ids[leader]);
    let last = cluster
        .others(leader)
        .into_iter()
        .find(|index| *index != second)
        .unwrap();
    until("the ledger is stored", || {
        let stored = std::fs::read(cluster.nodes[last].data.join("notifications")).ok()?;
        String::from_utf8_lossy(&stored)
            .contains(&key)
            .then_some(())
    });
    cluster.nodes[last].kill();
    for index in [leader, second, last] {
        cluster.nodes[index].start();
    }
    receiver.wait_for(&key, "resolved");
    receiver.wait_for(&format!("NodeCrashed/{}", ids[leader]), "found");
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_receiver_that_asks_for_a_pause_gets_one_request() {
    let cluster = Cluster::form(2);
    let busy = Receiver::start();
    let other = Receiver::start();
    for (name, receiver) in [("busy", &busy), ("alerts", &other)] {
        let targets = json!([{"address": receiver.address.to_string()}]);
        put(
            &cluster,
            &format!("upstreams/{name}"),
            json!({"targets": targets}),
        );
        let sink = json!({"type": "webhook", "upstream": name, "path": format!("/{name}")});
        put(&cluster, &format!("sinks/{name}"), sink);
    }

    let revert = |name: &str| {
        let change = cluster.admin(0).must(
            "PUT",
            &format!("/v1/consumers/{name}?confirm_within=1s"),
            &json!({}),
        );
        let key = format!("Reverted/{}", change["revision"]);
        other.wait_for(&key, "found");
        key
    };
    revert("ana");

    let first = until("the busy receiver gets a request", || {
        busy.notifications.lock().unwrap().first().cloned()
    });
    // The other receiver shows that another round has passed.
    let second = revert("bob");
    assert_eq!(
        (
            busy.count(first["key"].as_str().unwrap(), "found"),
            busy.count(&second, "found")
        ),
        (1, 0)
    );
}

#[test]
fn a_test_notification_is_relayed_uses_the_secret_path_and_reports_the_status() {
    // Only the name server of the third node has the receiver's address.
    let [wrong, right] = ["127.0.0.2", "127.0.0.1"].map(|address| {
        let dns = Dns::start();
        dns.set_ttl(3_600);
        dns.set_addresses("pager.test", &[address]);
        BTreeMap::from([("PHALANX_DNS_SERVERS".to_owned(), dns.address.to_string())])
    });
    let mut cluster = Cluster::form_of(gwnode(), wrong, 3);
    let receiver = Receiver::start();
    cluster.nodes[2].stop();
    cluster.nodes[2].environment = right;
    cluster.nodes[2].start();
    until_true("all nodes are ready", || {
        (0..3).all(|index| cluster.admin(index).is_ready())
    });
    put(&cluster, "secrets/hook", json!({"value": "/alerts"}));

    let address = format!("pager.test:{}", receiver.address.port());
    put(
        &cluster,
        "upstreams/pager",
        json!({"targets": [{"address": address}]}),
    );
    put(
        &cluster,
        "sinks/ops",
        json!({"type": "webhook", "upstream": "pager", "path": {"secret": "hook"}}),
    );
    put(
        &cluster,
        "sinks/wrong",
        json!({"type": "webhook", "upstream": "pager"}),
    );

    let test = |index: usize, sink: &str| {
        let socket = cluster.admin(index).socket().to_str().unwrap();
        cluster
            .gwctl_command()
            .args(["--socket", socket, "sink", "test", sink])
            .output()
            .unwrap()
    };

    // A failure has the reason of the asked node. Until its name server answers, a node may use the
    // address that another member knows.
    for (index, reason) in [(2, "404"), (0, "connect_refused"), (1, "connect_refused")] {
        let failed = until(&format!("node {index} reports {reason}"), || {
            Some(test(index, "wrong"))
                .filter(|output| String::from_utf8_lossy(&output.stderr).contains(reason))
        });
        assert_eq!(failed.status.code(), Some(1));
    }
    until_true("the third node relays the request", || {
        test(0, "ops").status.success()
    });
    assert_eq!(receiver.count("test", "test"), 1);
    assert!(
        cluster
            .admin(0)
            .ask("DELETE", "/v1/secrets/hook", &Value::Null)
            .unwrap()
            .status
            >= 400
    );
}
