//! Gives the requests of a scenario to the real statistics of each node, and runs a guard as the
//! leader does.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use base::clock::Timestamp;
use model::{
    Config, Kind, Name, Op,
    config::Difference,
    document,
    event::{Action, Event},
    policy::NoPolicyTypes,
    rollout::NO_ROUTE,
};
use serde_json::{Value, json};
use traffic::{
    Counts, Fault, History, Measurement, NONE, Parts, Record, Recorder, Responses, Summary,
    Verdict, Watcher,
};
use verdict::{Change, Conclusion, Evidence, Judge, Meaning, Row, Rows, WayBack};

use crate::{
    random::{Random, floor},
    scenario::{Answer, DeadUpstream, Edit, Scenario},
    world::Request,
};

/// The start of each run, in seconds since the Unix epoch.
const START_S: u64 = 1_800_000_000;
/// A guard lasts at most this much longer than its duration.
pub(crate) const OVERTIME_S: f64 = 2.0;
const CODES: &[&str] = &["refused", "no_route", "unreachable"];
const OLD_REVISION: u64 = 1;
const NEW_REVISION: u64 = 2;

/// How a guard ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Reverted,
    /// The change has done harm, but stays.
    Kept,
    Undecided,
    Passed,
}

fn put(kind: Kind, name: &str, spec: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: document::canonical(spec),
    }
}

fn upstream(name: &str, address: &str) -> Op {
    put(
        Kind::Upstream,
        name,
        &json!({"targets": [{"address": address}]}),
    )
}

/// Returns the route `shop`, with another value for one field.
fn shop(field: &str, value: Value) -> Op {
    let mut route = json!({
        "hosts": ["shop.example", "www.shop.example"],
        "policies": ["keys", "limit", "login"],
        "upstream": "app",
    });
    route[field] = value;
    put(Kind::Route, "shop", &route)
}

fn policy(name: &str, version: u32) -> Op {
    put(
        Kind::Policy,
        name,
        &json!({"type": name, "version": version}),
    )
}

/// Returns the old config, the new config and the change between them.
fn make_change(scenario: &Scenario) -> (Config, Config, Change) {
    let side = json!({"hosts": ["side.example"], "upstream": "legacy"});
    let old = Config::default().with_ops(&[
        upstream("app", "old:80"),
        upstream("legacy", "gone:80"),
        policy("keys", 1),
        policy("limit", 1),
        policy("login", 1),
        shop("upstream", json!("app")),
        put(Kind::Route, "side", &side),
    ]);

    let mut ops = match scenario.edit {
        Edit::NewPolicy => vec![
            policy("office", 1),
            shop("policies", json!(["office", "keys", "limit", "login"])),
        ],
        Edit::Keys => vec![policy("keys", 2)],
        Edit::Limit => vec![policy("limit", 2)],
        Edit::Hosts => vec![shop("hosts", json!(["shop.example"]))],
        Edit::Rewrite => vec![shop("request", json!({"host": "app.internal"}))],
        Edit::Targets => vec![upstream("app", "new:80")],
    };
    if let Some(DeadUpstream::OfOtherRoute { .. }) = scenario.dead_upstream {
        ops.push(upstream("legacy", "repaired:80"));
    }
    let new = old.with_ops(&ops);
    assert!(new.unreadable.is_empty());

    let differences = ops.iter().map(|op| Difference {
        kind: op.kind(),
        name: op.name().clone(),
        before: old.get(op.kind(), op.name()),
        after: new.get(op.kind(), op.name()),
    });
    let event = Event {
        number: 1,
        at_ms: 0,
        author: String::new(),
        action: Action::of_cluster("POST /v1/apply", String::new()),
        objects: Vec::new(),
        objects_total: ops.len(),
        revision: Some(new.revision),
    };
    let change = Change::new(&event, differences.collect(), true, &new).unwrap();
    (old, new, change)
}

/// Returns the routes of each row.
fn rows_of(scenario: &Scenario) -> Vec<Vec<&'static str>> {
    // The samples of recent requests show the cluster that some requests lose their route.
    let has_moves = scenario.edit == Edit::Hosts && scenario.damage.is_some();
    let mut rows = vec![if has_moves {
        vec!["shop", NONE]
    } else {
        vec!["shop"]
    }];
    if let Some(DeadUpstream::OfOtherRoute { .. }) = scenario.dead_upstream {
        rows.push(vec!["side"]);
    }
    rows
}

/// Returns the upstreams that fail their check in the old config.
fn dead_upstreams(scenario: &Scenario) -> BTreeSet<Name> {
    let name = scenario.dead_upstream.map(|dead| match dead {
        DeadUpstream::OfOtherRoute { .. } => "legacy",
        DeadUpstream::OfShop => "app",
    });
    name.into_iter()
        .map(|name| Name::new(name).unwrap())
        .collect()
}

fn timestamp(second: u32) -> Timestamp {
    Timestamp::from_secs(START_S + u64::from(second))
}

/// The statistics of one node.
struct Node {
    recorder: Recorder,
    history: History,
    /// The requests of the current minute, and its first second.
    minute: (Counts, u32),
    /// The minutes on the disk.
    stored: Vec<Summary>,
}

impl Node {
    fn new() -> Self {
        Self {
            recorder: Recorder::new(CODES),
            history: History::default(),
            minute: (Counts::default(), 0),
            stored: Vec::new(),
        }
    }

    fn record(&mut self, request: &Request) {
        let recorder = &mut self.recorder;
        let (route, upstream) = if request.is_for_shop {
            ("shop", "app")
        } else {
            ("side", "legacy")
        };
        let forwarded = Record {
            route: recorder.route_id(route),
            upstream: recorder.key_id(upstream),
            address: Some(request.address),
            status: 200,
            duration: Duration::from_secs_f64(request.latency_ms / 1_000.0),
            revision: if request.has_change {
                NEW_REVISION
            } else {
                OLD_REVISION
            },
            ..Record::default()
        };
        let refused = Record {
            upstream: 0,
            verdict: Verdict::Refused,
            fault: Some(Fault::Client),
            ..forwarded
        };
        let failed = Record {
            code: 3,
            verdict: Verdict::Failed,
            fault: Some(Fault::Unreachable),
            ..forwarded
        };

        let record = match request.answer {
            Answer::Served | Answer::Slow => forwarded,
            Answer::Target(status) => Record {
                status,
                ..forwarded
            },
            Answer::Refused(policy, status) => Record {
                status,
                code: 1,
                policy: recorder.key_id(policy),
                ..refused
            },
            Answer::NoRoute => Record {
                status: 404,
                code: 2,
                route: 0,
                ..refused
            },
            Answer::Unreachable => Record {
                status: 502,
                ..failed
            },
            Answer::LoginDown => Record {
                status: 503,
                upstream: 0,
                policy: recorder.key_id("login"),
                ..failed
            },
        };
        recorder.record(recorder.epoch(), record);
    }

    /// Adds up the recorded requests. Only a node that will restart needs to store its minutes.
    fn collect(&mut self, second: u32, stores: bool) {
        let batch = self.recorder.take();
        self.history.add(timestamp(second), Some(&batch));
        if stores {
            self.minute.0.add_batch(&batch);
            if (second + 1).is_multiple_of(60) {
                self.store_minute(second + 1);
            }
        }
    }

    fn store_minute(&mut self, end: u32) {
        let (counts, start) = std::mem::replace(&mut self.minute, (Counts::default(), end));
        self.stored
            .push(counts.summary(timestamp(start)..timestamp(end), Parts::ALL));
    }

    fn restart(&mut self, stopped: u32, started: u32) {
        self.store_minute(stopped);
        self.history = History::default();
        self.history.restore(&self.stored, timestamp(started));
    }
}

/// The nodes of a run, with their clock.
struct Cluster<'s> {
    scenario: &'s Scenario,
    nodes: Vec<Node>,
    /// The requests that are still to come.
    requests: &'s [Request],
    random: Random,
    second: u32,
}

impl Cluster<'_> {
    /// Lets the nodes serve all requests before `end_s`.
    fn serve_until(&mut self, end_s: f64) {
        let stop = self.scenario.stop.as_ref();
        let stores = stop.is_some_and(|stop| end_s <= stop.start);
        loop {
            let step_end_s = end_s.min(f64::from(self.second + 1));
            let count = self
                .requests
                .partition_point(|request| request.at_s < step_end_s);
            for request in self.requests.split_off(..count).unwrap() {
                let index = self.random.below(self.nodes.len());
                self.nodes[index].record(request);
            }
            let load = self.scenario.load_at(f64::from(self.second));
            for node in &mut self.nodes {
                node.history.record_load(timestamp(self.second), load);
                node.collect(self.second, stores);
            }

            self.second = floor(step_end_s);
            if step_end_s >= end_s {
                return;
            }
        }
    }

    /// Adds up the recent responses of each route on all nodes.
    fn recent_traffic(&self) -> BTreeMap<String, Responses> {
        let mut traffic = BTreeMap::<String, Responses>::new();
        for route in ["shop", "side"] {
            for series in self
                .nodes
                .iter()
                .filter_map(|node| node.history.series(route))
            {
                traffic.entry(route.to_owned()).or_default().merge(&series);
            }
        }
        traffic
    }

    /// Adds up the measurements of all nodes.
    fn measure(&mut self, routes: &[Vec<&str>]) -> Rows {
        let mut rows = Rows::new();
        for (index, routes) in routes.iter().enumerate() {
            let mut sum = Measurement::default();
            for node in &mut self.nodes {
                node.history.flush();
                sum.merge(
                    &node
                        .history
                        .measurement(Watcher::Guard, routes.iter().copied()),
                );
            }
            let names = routes
                .iter()
                .map(|route| if *route == NONE { NO_ROUTE } else { route });
            let row = Row {
                routes: names.map(str::to_owned).collect(),
                is_neighbour: false,
            };
            rows.insert(index, (row, sum));
        }
        rows
    }
}

/// Runs the guard of a scenario. Returns its ending, and the sentence for users.
pub(crate) fn run_guard(
    scenario: &Scenario,
    requests: &[Request],
    random: Random,
) -> (Ending, String) {
    let mut cluster = Cluster {
        scenario,
        nodes: (0..scenario.nodes).map(|_| Node::new()).collect(),
        requests,
        random,
        second: 0,
    };
    if let Some(stop) = &scenario.stop {
        cluster.serve_until(stop.start);
        for node in &mut cluster.nodes {
            node.restart(cluster.second + 1, floor(stop.end));
        }
        cluster.second = floor(stop.end);
    }
    cluster.serve_until(scenario.change_s);

    let routes = rows_of(scenario);
    for node in &mut cluster.nodes {
        node.history
            .begin_measurements(Watcher::Guard, routes.iter().flatten().copied());
    }
    let (old, new, change) = make_change(scenario);
    let judge = Judge {
        change: Some(&change),
        config: &new,
        catalog: &NoPolicyTypes,
        have_targets_changed: &|_| false,
    };

    loop {
        cluster.serve_until(f64::from(cluster.second + 1));
        let is_over = f64::from(cluster.second) >= scenario.end_s();
        let rows = cluster.measure(&routes);
        let harms = judge.find_harms(&rows, None, timestamp(cluster.second), is_over);

        if let Some(worst) = harms
            .first()
            .filter(|worst| worst.meaning == Meaning::Caused)
        {
            let evidence = Evidence {
                traffic: &cluster.recent_traffic(),
                changed_at: timestamp(floor(scenario.change_s)),
                rows: &rows,
                harms: &harms,
            };
            let way_back = WayBack::of_change(&old, &new, &[], &NoPolicyTypes);
            let ending = match way_back.find_obstacle(&dead_upstreams(scenario), &evidence) {
                Some(_) => Ending::Kept,
                None => Ending::Reverted,
            };
            return (ending, worst.sentence.clone());
        }
        if is_over {
            return match judge.conclude(&rows, &harms) {
                Conclusion::Passed(sentence) => (Ending::Passed, sentence),
                Conclusion::Undecided(sentence) => (Ending::Undecided, sentence),
            };
        }
    }
}
