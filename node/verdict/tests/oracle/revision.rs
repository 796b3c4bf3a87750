//! The configs before and after the change of a scenario.

use std::collections::BTreeSet;

use gateway_routes::CompiledConfig;
use model::{
    Config, Kind, Name, Op,
    api::Reroute,
    config::Difference,
    document,
    event::{Action, Event, Subject},
};
use serde_json::{Value, json};
use verdict::Change;

use crate::{
    cluster::timestamp,
    random::{Random, floor},
    scenario::{DeadUpstream, Edit, Scenario, Url, Watch},
};

const SHOP_HOSTS: [&str; 2] = ["shop.example", "www.shop.example"];

fn put(kind: Kind, name: &str, spec: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: document::canonical(spec),
    }
}

fn delete_route(name: &str) -> Op {
    Op::Delete {
        kind: Kind::Route,
        name: Name::new(name).unwrap(),
    }
}

fn upstream(name: &str, address: &str) -> Op {
    let spec = json!({"targets": [{"address": address}]});
    put(Kind::Upstream, name, &spec)
}

fn rate_limit(name: &str, requests: u32) -> Op {
    let limit = json!({"requests": requests, "per": "1s"});
    let spec = json!({"type": "rate-limit", "by": "address", "limit": limit});
    put(Kind::Policy, name, &spec)
}

fn match_prefixes(prefixes: &[&str]) -> Value {
    prefixes
        .iter()
        .map(|prefix| json!({"path": {"prefix": prefix}}))
        .collect()
}

/// Returns the route `shop`, with another value for one field.
fn shop(field: &str, value: Value) -> Op {
    let mut route = json!({
        "hosts": SHOP_HOSTS,
        "match": match_prefixes(&["/shop"]),
        "policies": ["keys", "limit", "login"],
        "upstream": "app",
    });
    route[field] = value;
    put(Kind::Route, "shop", &route)
}

fn receiver(scenario: &Scenario, prefixes: &[&str]) -> Op {
    let route = json!({
        "hosts": SHOP_HOSTS,
        "match": match_prefixes(prefixes),
        "policies": ["partners", "keys", "limit", "login"],
        "upstream": scenario.receiver_upstream,
    });
    put(Kind::Route, "receiver", &route)
}

fn make_old_config(scenario: &Scenario) -> Config {
    let keys = json!({"type": "api-key"});
    let login = json!({"type": "forward-auth", "upstream": "sessions"});
    let side = json!({"hosts": ["side.example"], "upstream": "legacy"});
    let news = json!({"hosts": ["news.example"], "policies": ["readers"], "upstream": "blog"});
    let idle = json!({"hosts": ["idle.example"], "upstream": "archive"});

    let mut ops = vec![
        put(Kind::Policy, "keys", &keys),
        put(Kind::Policy, "partners", &keys),
        put(Kind::Policy, "login", &login),
        rate_limit("limit", 100),
        rate_limit("readers", 100),
        shop("upstream", json!("app")),
        put(Kind::Route, "side", &side),
        put(Kind::Route, "news", &news),
        put(Kind::Route, "idle", &idle),
    ];
    for name in ["app", "next", "legacy", "blog", "archive", "sessions"] {
        ops.push(upstream(name, &format!("{name}.example:80")));
    }
    match scenario.edit {
        Edit::WidenMatch => ops.push(receiver(scenario, &["/home"])),
        Edit::NarrowMatch | Edit::DeleteWithFallback => ops.push(receiver(scenario, &["/"])),
        _ => {}
    }
    Config::default().with_ops(&ops)
}

fn make_ops(scenario: &Scenario) -> Vec<Op> {
    let office = json!({"type": "ip", "allow": ["10.0.0.0/8"]});
    let keys = json!({"type": "api-key", "in": "bearer"});
    let mut ops = match scenario.edit {
        Edit::NewPolicy => vec![
            put(Kind::Policy, "office", &office),
            shop("policies", json!(["office", "keys", "limit", "login"])),
        ],
        Edit::Keys => vec![put(Kind::Policy, "keys", &keys)],
        Edit::Limit => vec![rate_limit("limit", 10)],
        Edit::Hosts => vec![shop("hosts", json!(["shop.example"]))],
        Edit::Rewrite => vec![shop("request", json!({"host": "app.internal"}))],
        Edit::Targets => vec![upstream("app", "new.example:80")],
        Edit::AddRoute => vec![receiver(scenario, &["/shop/parcels"])],
        Edit::WidenMatch => vec![receiver(scenario, &["/home", "/shop/parcels"])],
        Edit::NarrowMatch => vec![shop("match", match_prefixes(&["/shop/cart"]))],
        Edit::DeleteWithFallback | Edit::DeleteWithoutFallback => vec![delete_route("shop")],
        Edit::DeleteIdle => vec![delete_route("idle")],
    };
    if let Some(DeadUpstream::OfOtherRoute { .. }) = scenario.dead_upstream {
        ops.push(upstream("legacy", "repaired.example:80"));
    }
    ops
}

/// The change of a scenario, as the history of a node has it.
pub(crate) struct TestedRevision {
    pub(crate) old: Config,
    pub(crate) new: Config,
    pub(crate) ops: Vec<Op>,
    pub(crate) event: Event,
}

impl TestedRevision {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let old = make_old_config(scenario);
        let ops = make_ops(scenario);
        let new = old.with_ops(&ops);
        assert!(old.unreadable.is_empty() && new.unreadable.is_empty());

        let objects = ops.iter().map(|op| Subject::object(op.kind(), op.name()));
        let event = Event {
            number: 1,
            at_ms: timestamp(0).as_millis() + u64::from(floor(1_000.0 * scenario.change_s)),
            author: String::new(),
            action: Action::of_cluster("POST /v1/apply", String::new()),
            objects: objects.collect(),
            objects_total: ops.len(),
            revision: Some(new.revision),
        };
        Self {
            old,
            new,
            ops,
            event,
        }
    }

    /// Returns the change, without its moves.
    pub(crate) fn change(&self) -> Change {
        let differences = self.ops.iter().map(|op| Difference {
            kind: op.kind(),
            name: op.name().clone(),
            before: self.old.get(op.kind(), op.name()),
            after: self.new.get(op.kind(), op.name()),
        });
        Change::new(&self.event, differences.collect(), true, &self.new).unwrap()
    }
}

/// Returns what the router reports for samples with these URLs. Compiling both configs in each run
/// would take too long.
pub(crate) fn reroutes(edit: Edit, urls: &BTreeSet<Url>) -> Vec<Reroute> {
    let pairs: BTreeSet<_> = urls
        .iter()
        .map(|url| (edit.route_of(*url, false), edit.route_of(*url, true)))
        .filter(|(from, to)| from != to)
        .collect();

    let to_name = |route: &str| Name::new(route).unwrap();
    pairs
        .into_iter()
        .map(|(from, to)| Reroute {
            from: from.map(to_name),
            to: to.map(to_name),
            samples: 1,
            share: 1.0,
            is_upper_bound: false,
            examples: Vec::new(),
        })
        .collect()
}

#[test]
fn the_router_moves_the_same_requests_as_the_scenarios() {
    let urls = [
        (Url::Cart, "shop.example", "/shop/cart"),
        (Url::Parcels, "www.shop.example", "/shop/parcels"),
        (Url::Home, "shop.example", "/home"),
        (Url::Side, "side.example", "/"),
        (Url::News, "news.example", "/"),
        (Url::Idle, "idle.example", "/"),
        (Url::Unknown, "unknown.example", "/"),
    ];
    let names = |reroutes: Vec<Reroute>| {
        Vec::from_iter(reroutes.into_iter().map(|moved| (moved.from, moved.to)))
    };

    let compiled = CompiledConfig::new(policies_standard::standard());
    for edit in [Edit::IN_PLACE, Edit::OF_ROUTES].concat() {
        let scenario = Scenario::generate(&mut Random(0), Watch::Guard, &[edit]);
        let TestedRevision { old, new, .. } = TestedRevision::new(&scenario);
        let compiled = compiled.with_routes_of(&old);
        for (url, host, path) in urls {
            let sample = json!({
                "method": "GET", "host": host, "path": path, "query": "", "headers": [],
                "listener": "proxy", "port": 80, "is_trusted": false, "weight": 1.0,
            });
            let samples = [serde_json::from_value(sample).unwrap()];
            assert_eq!(
                names(gateway_check::reroutes(&compiled, &old, &new, &samples)),
                names(reroutes(edit, &BTreeSet::from([url]))),
                "{edit:?}: {url:?}"
            );
        }
    }
}
