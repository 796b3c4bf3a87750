//! A bad change undoes itself: guards, one node first, and canaries.

mod canaries;
mod causes;
mod first_node;
mod guards;
mod plan_changes;
mod traffic;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use phalanx_tests::{
    Admin, Cluster,
    gwctl::{Gwctl, GwctlOutput},
    links::Links,
    member::is_whole,
    until, until_true,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::traffic::{Backend, Traffic, fetch, fetch_with};

/// The latency of the origins. It is so high that a busy machine does not double it, which would
/// count as slow.
const LATENCY: Duration = Duration::from_millis(400);

/// The responses of the upstreams `v1` and `v2`.
const OLD: &str = "200 v1";
const NEW: &str = "200 v2";

/// A cluster whose route `orders` goes to the upstream `v1`. It also has the upstreams `v2`,
/// `broken` and `slow`, and the route `private`, which needs an API key and has an upstream of
/// its own.
struct Shop {
    cluster: Cluster,
    /// The target of the upstream `v1`.
    v1: Backend,
    /// The config at the start.
    document: Value,
    dir: TempDir,
}

impl Shop {
    /// Forms a cluster with three nodes.
    fn form() -> Self {
        Self::form_with(BTreeMap::new(), None)
    }

    fn form_with(environment: BTreeMap<String, String>, links: Option<Links>) -> Self {
        Self::configure(
            Cluster::form_named(3, environment, links),
            TempDir::new().unwrap(),
        )
    }

    /// Forms a cluster with one node, which sees the users at different addresses.
    fn form_single() -> Self {
        let environment = [(
            "PHALANX_TRUSTED_PROXIES".to_owned(),
            "127.0.0.0/8".to_owned(),
        )];
        Self::configure(
            Cluster::form_named(1, environment.into(), None),
            TempDir::new().unwrap(),
        )
    }

    fn configure(cluster: Cluster, dir: TempDir) -> Self {
        let upstream = |name, status, latency| upstream_of(&Backend::start(name, status, latency));
        let v1 = Backend::start("v1", 200, LATENCY);
        let document = json!({
            "version": 1,
            "upstreams": {
                "v1": upstream_of(&v1),
                "v2": upstream("v2", 200, LATENCY),
                "broken": upstream("broken", 500, LATENCY),
                "slow": upstream("slow", 200, LATENCY * 8),
                "private": upstream("private", 200, LATENCY),
            },
            "policies": {"keys": {"type": "api-key", "in": {"header": "x-api-key"}}},
            "routes": {
                "orders": {"match": [{"path": {"prefix": "/orders"}}], "upstream": "v1"},
                "private": {
                    "match": [{"path": {"prefix": "/private"}}],
                    "policies": ["keys"],
                    "upstream": "private",
                },
            },
        });
        let shop = Self {
            cluster,
            v1,
            document,
            dir,
        };
        shop.apply();
        shop.wait_until_all_serve(OLD);
        shop
    }

    /// Applies `document`.
    fn apply(&self) {
        let body = json!({"document": self.document.to_string()});
        self.cluster
            .admin(0)
            .must("POST", "/v1/apply?wait=all", &body);
    }

    /// Adds an upstream to `document`, and returns its target.
    fn add_upstream(&mut self, name: &'static str) -> Backend {
        let backend = Backend::start(name, 200, LATENCY);
        self.document["upstreams"][name] = upstream_of(&backend);
        backend
    }

    /// Adds a route for the path `/NAME` to `document`, with an upstream of the same name. Returns
    /// the target of that upstream.
    fn add_route(&mut self, name: &'static str, mut route: Value) -> Backend {
        route["match"] = json!([{"path": {"prefix": format!("/{name}")}}]);
        route["upstream"] = json!(name);
        self.document["routes"][name] = route;
        self.add_upstream(name)
    }

    /// Runs `gwctl` with the admin socket of a node.
    fn run_on(&self, index: usize, line: &str) -> GwctlOutput {
        let socket = self.cluster.admin(index).socket().display();
        Gwctl::new(self.dir.path()).run(&format!("--socket {socket} {line}"))
    }

    /// Runs a command that must succeed on the node with the index 0, and returns its output.
    fn must(&self, line: &str) -> String {
        let ran = self.run_on(0, line);
        assert_eq!(ran.code, 0, "{line}: {}{}", ran.out, ran.err);
        ran.out
    }

    /// Like [`Shop::must`], with the output as JSON.
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.must(&format!("{line} -o json"))).unwrap()
    }

    /// Runs a command that must change nothing, with an error message that contains `why`.
    fn refuses(&self, line: &str, why: &str) {
        let before = self.revision();
        let ran = self.run_on(0, line);
        assert!(ran.code != 0 && ran.err.contains(why), "{line}: {ran:?}");
        assert_eq!(self.revision(), before, "{line}");
    }

    /// Writes a document to a file, and returns the command that applies it.
    fn apply_command(&self, document: &Value) -> String {
        let file = self.dir.path().join("config.yaml");
        std::fs::write(&file, document.to_string()).unwrap();
        format!("apply -f {}", file.display())
    }

    /// Makes a change with a guard that outlasts the test, and returns its revision.
    fn open_change(&self, line: &str) -> u64 {
        self.json(&format!("{line} --guard 1h --detach"))["revision"]
            .as_u64()
            .unwrap()
    }

    /// Returns the newest revision.
    fn revision(&self) -> u64 {
        self.cluster.admin(0).routes().0
    }

    /// Starts requests for `orders`, and waits until there are enough for a baseline.
    fn start_traffic(&self) -> Traffic {
        let traffic = self.send(40, fetch);
        traffic.wait_for_responses(120);
        traffic
    }

    /// Starts requests to all nodes. `request` gets a proxy and a user.
    fn send(
        &self,
        per_second: u32,
        request: impl Fn(SocketAddr, usize) -> String + Clone + Send + 'static,
    ) -> Traffic {
        Traffic::start(
            self.cluster.nodes.iter().map(|node| node.proxy).collect(),
            per_second,
            request,
        )
    }

    /// Starts requests with a new API key of this consumer.
    fn send_as(&self, consumer: &str, per_second: u32, target: &'static str) -> Traffic {
        let issued = self.json(&format!("key create --consumer {consumer} --wait all"));
        let key = issued["key"].as_str().unwrap().to_owned();
        self.send(per_second, move |proxy, user| {
            fetch_with(proxy, user, target, &[("x-api-key", key.as_str())])
        })
    }

    /// Returns the problems that affect this route, and have not ended.
    fn problems_of(&self, route: &str) -> Vec<Value> {
        let report = self
            .cluster
            .admin(0)
            .must("GET", "/v1/problems", &Value::Null);
        let is_wanted = |found: &&Value| {
            let is_affected = found["routes"]
                .as_array()
                .is_some_and(|routes| routes.contains(&json!(route)));
            (is_affected || found["subject"] == route) && found["ended_ms"].is_null()
        };
        report["problems"]
            .as_array()
            .unwrap()
            .iter()
            .filter(is_wanted)
            .cloned()
            .collect()
    }

    /// Waits until a node gives this response for `orders`.
    fn wait_until_serves(&self, index: usize, response: &str) {
        until_true(&format!("node {index} responds with {response}"), || {
            fetch(self.cluster.nodes[index].proxy, 0) == response
        });
    }

    fn wait_until_all_serve(&self, response: &str) {
        for index in 0..self.cluster.nodes.len() {
            self.wait_until_serves(index, response);
        }
    }

    /// Waits until all nodes are ready, and see each other as healthy.
    fn wait_until_whole(&self) {
        let nodes = &self.cluster.nodes;
        until_true("all nodes are healthy", || {
            let is_healthy =
                |admin: &Admin| admin.is_ready() && is_whole(&admin.status(), nodes.len());
            nodes.iter().all(|node| is_healthy(&node.admin))
        });
    }
}

fn upstream_of(backend: &Backend) -> Value {
    json!({"targets": [{"address": backend.address.to_string()}]})
}

/// Returns the guard's report about a revision, if this node has one.
fn find_report(admin: &Admin, revision: u64) -> Option<Value> {
    let change = admin
        .ask("GET", &format!("/v1/history/{revision}"), &Value::Null)
        .ok()?
        .json();
    change
        .get("guard")
        .filter(|report| report.is_object())
        .cloned()
}

/// Waits for the verdict about a revision, and asserts it and its reason. Returns the sentence.
fn expect_verdict(admin: &Admin, revision: u64, verdict: &str, reason: Option<&str>) -> String {
    let report = until(&format!("revision {revision} has a verdict"), || {
        find_report(admin, revision)
    });
    assert_eq!(
        (report["verdict"].as_str(), report["reason"].as_str()),
        (Some(verdict), reason),
        "{report}"
    );
    report["message"].as_str().unwrap().to_owned()
}

/// Waits for the status of the rollouts, which may be missing during an election.
fn rollouts(admin: &Admin) -> Value {
    until("the node reports the rollouts", || {
        let answer = admin.ask("GET", "/v1/rollouts", &Value::Null).ok()?;
        (answer.status == 200).then(|| answer.json())
    })
}
