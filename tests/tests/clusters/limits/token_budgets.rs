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

/// Three nodes with a quota for each tenant, in front of a server that reports costs.
struct Budget {
    cluster: Cluster,
    /// The server responds only while no test holds this lock for writing.
    gate: Arc<RwLock<()>>,
}

/// Answers a request for `/N/messages` with the cost N, in a header and in the body.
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
    let cost = request.split('/').nth(1).unwrap();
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

/// Sends a request with this final cost. Returns `true` if it is admitted.
fn send(proxy: SocketAddr, tenant: &str, cost: u64) -> bool {
    // The body itself counts as 4 tokens.
    let body = format!("{{\"max_tokens\":{}}}\n", RESERVED - 4);
    let path = format!("/{cost}/messages");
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
    fn start(fields: &Value) -> Self {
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
        let mut policy = fields.clone();
        policy["type"] = json!("quota");
        policy["by"] = json!({"header": "x-tenant"});

        let document = json!({
            "version": 1,
            "policies": {"tokens": policy},
            "upstreams": {"llm": {"targets": [{"address": address.to_string()}]}},
            "routes": {"all": {"policies": ["tokens"], "upstream": "llm"}},
        });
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

    fn usage(&self, index: usize, tenant: &str) -> Option<Value> {
        let by = format!("x-tenant {tenant}");
        let usage = self.get(index, "/v1/usage?policy=tokens")?;
        usage["items"]
            .as_array()?
            .iter()
            .find(|item| item["by"] == by)
            .cloned()
    }

    /// Waits until all nodes report this amount as `used` and as `replicated`.
    fn wait_for_usage(&self, tenant: &str, expected: u64) {
        for index in 0..3 {
            until(
                &format!("node {index} knows that {tenant} has used {expected}"),
                || {
                    let item = self.usage(index, tenant)?;
                    (item["used"] == expected && item["replicated"] == expected).then_some(())
                },
            );
        }
    }

    /// Sends requests one by one until a refusal, and returns how many were admitted.
    fn drain(&self, tenant: &str) -> u64 {
        (0..100)
            .take_while(|turn| send(self.proxy(*turn), tenant, RESERVED))
            .count() as u64
    }
}

#[test]
fn a_burst_on_all_nodes_keeps_to_the_budget() {
    let budget = Budget::start(&by_tokens());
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
                        send(proxy, tenant, RESERVED)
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

fn refunds_reach_all_nodes_and_survive_a_restart(fields: &Value) {
    let mut budget = Budget::start(fields);
    for turn in 0..3 {
        assert!(send(budget.proxy(turn), "a", 10));
    }
    budget.wait_for_usage("a", 30);

    // An open reservation counts, but is not in the Raft log.
    let closed = budget.gate.write().unwrap();
    let proxy = budget.proxy(1);
    let client = thread::spawn(move || send(proxy, "a", 5));
    let open = until("the node counts the reservation", || {
        budget
            .usage(1, "a")
            .filter(|usage| usage["used"] == 30 + RESERVED)
    });
    assert_eq!(open["replicated"], 30);
    drop(closed);
    assert!(client.join().unwrap());
    budget.wait_for_usage("a", 35);

    assert!(send(budget.proxy(2), "a", RESERVED + 100));
    budget.wait_for_usage("a", RESERVED + 135);
    for index in 0..3 {
        budget.cluster.nodes[index].kill();
    }
    for index in 0..3 {
        budget.cluster.nodes[index].start();
    }
    budget.wait_for_usage("a", RESERVED + 135);
    budget.wait_until_connected();
    assert!(send(budget.proxy(0), "a", 1));
    budget.wait_for_usage("a", RESERVED + 136);
}

#[test]
fn tokens_reach_all_nodes_and_survive_a_restart() {
    refunds_reach_all_nodes_and_survive_a_restart(&by_tokens());
}

#[test]
fn final_costs_from_the_body_reach_all_nodes_and_survive_a_restart() {
    refunds_reach_all_nodes_and_survive_a_restart(&by_body());
}

#[test]
fn final_costs_from_a_header_reach_all_nodes_and_survive_a_restart() {
    refunds_reach_all_nodes_and_survive_a_restart(&by_header());
}
