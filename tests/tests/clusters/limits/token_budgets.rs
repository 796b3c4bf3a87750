//! Quotas whose cost is known only from the response: reservations and refunds reach all nodes.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Barrier, RwLock},
    thread,
};

use phalanx_tests::{Cluster, http, until, until_true};
use serde_json::{Value, json};

/// What each request reserves.
const RESERVED: u64 = 400;
/// The budget in requests that cost as much as they reserve.
const REQUESTS: u64 = 20;

/// The ways to find the cost of a request. Each has a quota and a route of this name.
const SOURCES: [&str; 3] = ["tokens", "body", "header"];

/// Three nodes with quotas for each tenant, in front of a server that reports costs.
struct Budget {
    cluster: Cluster,
    /// The server responds only while no test holds this lock for writing.
    gate: Arc<RwLock<()>>,
}

/// Answers a request for `/SOURCE/N/messages` with the cost N, in a header and in the body.
fn serve(stream: TcpStream, gate: &RwLock<()>) {
    let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let Some(request) = lines.next() else { return };
    // The body is one line.
    for line in lines {
        if line.starts_with('{') {
            break;
        }
    }
    drop(gate.read());
    let cost = request.split('/').nth(2).unwrap();
    let body = format!(r#"{{"usage":{{"total_tokens":{cost}}}}}"#);
    let head = format!(
        "HTTP/1.1 200 OK\r\nconnection: close\r\nx-cost: {cost}\r\ncontent-length: {}",
        body.len()
    );
    let _ = (&stream).write_all(format!("{head}\r\n\r\n{body}").as_bytes());
}

/// Returns the fields of a quota that counts this cost.
fn by_cost(cost: &Value) -> Value {
    json!({"limit": {"requests": REQUESTS * RESERVED, "per": "month"}, "cost": cost})
}

fn by_tokens() -> Value {
    json!({"limit": {"tokens": REQUESTS * RESERVED, "per": "month"}})
}

fn by_body() -> Value {
    by_cost(&json!({
        "response_body": {
            "reserve": RESERVED.to_string(),
            "from": ["usage"],
            "value": "usage.total_tokens",
        },
    }))
}

fn by_header() -> Value {
    by_cost(
        &json!({"response_header": {"name": "x-cost", "default": RESERVED, "max": 2 * RESERVED}}),
    )
}

/// Sends a request with this final cost to the route of `source`. Returns `true` if it is admitted.
fn send(proxy: SocketAddr, source: &str, tenant: &str, cost: u64) -> bool {
    // The body itself counts as 4 tokens.
    let body = format!("{{\"max_tokens\":{}}}\n", RESERVED - 4);
    let path = format!("/{source}/{cost}/messages");
    let headers = [("x-tenant", tenant)];
    let answer = http::exchange(
        &mut http::connect(proxy).unwrap(),
        "POST",
        &path,
        &headers,
        body.as_bytes(),
    );
    let answer = answer.expect("the node responds");
    assert!(matches!(answer.status, 200 | 429), "{answer:?}");
    answer.status == 200
}

impl Budget {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let gate = Arc::new(RwLock::new(()));
        let shared = gate.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let gate = shared.clone();
                thread::spawn(move || serve(stream, &gate));
            }
        });

        let cluster = Cluster::form(3);
        let mut document = json!({
            "version": 1,
            "upstreams": {"llm": {"targets": [{"address": address.to_string()}]}},
        });
        for (source, mut policy) in SOURCES
            .into_iter()
            .zip([by_tokens(), by_body(), by_header()])
        {
            policy["type"] = json!("quota");
            policy["by"] = json!({"header": "x-tenant"});
            document["policies"][source] = policy;
            document["routes"][source] = json!({
                "match": [{"path": {"prefix": format!("/{source}")}}],
                "policies": [source],
                "upstream": "llm",
            });
        }
        let apply = json!({"document": document.to_string()});
        cluster.admin(0).must("POST", "/v1/apply?wait=all", &apply);

        let budget = Self { cluster, gate };
        budget.wait_until_connected();
        budget
    }

    fn proxy(&self, turn: usize) -> SocketAddr {
        self.cluster.nodes[turn % 3].proxy
    }

    fn get(&self, index: usize, path: &str) -> Option<Value> {
        Some(
            self.cluster
                .admin(index)
                .ask("GET", path, &Value::Null)
                .ok()?
                .json(),
        )
    }

    fn wait_until_connected(&self) {
        for index in 0..3 {
            until("the node reaches the others", || {
                (self.get(index, "/v1/limits")?["nodes"] == 3).then_some(())
            });
        }
    }

    /// Returns the usage of the only tenant of a quota.
    fn usage(&self, index: usize, source: &str) -> Option<Value> {
        let usage = self.get(index, &format!("/v1/usage?policy={source}"))?;
        usage["items"].get(0).cloned()
    }

    /// Sends a request with this final cost to each route, through this node.
    fn send_to_all_routes(&self, index: usize, cost: u64) {
        for source in SOURCES {
            assert!(send(self.proxy(index), source, "a", cost), "{source}");
        }
    }

    /// Waits until all nodes report this amount as `used` and as `replicated`, for each quota.
    fn wait_for_usage(&self, expected: u64) {
        for source in SOURCES {
            for index in 0..3 {
                let what = format!("node {index} knows that {expected} of {source} are used");
                until(&what, || {
                    let item = self.usage(index, source)?;
                    (item["used"] == expected && item["replicated"] == expected).then_some(())
                });
            }
        }
    }

    /// Sends requests one by one until a refusal, and returns how many were admitted.
    fn drain(&self, tenant: &str) -> u64 {
        (0..100)
            .take_while(|turn| send(self.proxy(*turn), "tokens", tenant, RESERVED))
            .count() as u64
    }
}

#[test]
fn a_burst_on_all_nodes_keeps_to_the_budget() {
    let budget = Budget::start();
    let mut round = 0;
    let mut exact_rounds = 0;
    // A node that stalls on a busy machine counts as silent, and its peers then admit too much.
    until_true("three bursts keep to the budget", || {
        round += 1;
        let tenant = &format!("t{round}");
        let start = &Barrier::new(90);
        let at_once: u64 = thread::scope(|scope| {
            let clients: Vec<_> = (0..90)
                .map(|turn| {
                    let proxy = budget.proxy(turn);
                    scope.spawn(move || {
                        start.wait();
                        send(proxy, "tokens", tenant, RESERVED)
                    })
                })
                .collect();
            clients
                .into_iter()
                .map(|client| u64::from(client.join().unwrap()))
                .sum()
        });
        let later = budget.drain(tenant);
        assert!(
            at_once + later >= REQUESTS,
            "round {round}: {at_once} at once, and {later} later"
        );
        exact_rounds += u32::from(at_once + later == REQUESTS);
        exact_rounds == 3
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn final_costs_from_each_source_reach_all_nodes_and_survive_a_restart() {
    let mut budget = Budget::start();
    for index in 0..3 {
        budget.send_to_all_routes(index, 10);
    }
    budget.wait_for_usage(30);

    // An open reservation counts, but is not in the Raft log.
    let closed = budget.gate.write().unwrap();
    let proxy = budget.proxy(1);
    let clients = SOURCES.map(|source| thread::spawn(move || send(proxy, source, "a", 5)));
    for source in SOURCES {
        let open = until("the node counts the reservation", || {
            budget
                .usage(1, source)
                .filter(|usage| usage["used"] == 30 + RESERVED)
        });
        assert_eq!(open["replicated"], 30, "{source}");
    }
    drop(closed);
    for client in clients {
        assert!(client.join().unwrap());
    }
    budget.wait_for_usage(35);

    budget.send_to_all_routes(2, RESERVED + 100);
    budget.wait_for_usage(RESERVED + 135);
    for node in &mut budget.cluster.nodes {
        node.kill();
    }
    for node in &mut budget.cluster.nodes {
        node.start();
    }
    budget.wait_for_usage(RESERVED + 135);
    budget.wait_until_connected();
    budget.send_to_all_routes(0, 1);
    budget.wait_for_usage(RESERVED + 136);
}
