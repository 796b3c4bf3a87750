mod admission;
mod bans;
mod costs;
mod keys;
mod peers;
mod support;

use std::net::IpAddr;

use gateway_proxy::CompiledConfig;
use http::{HeaderMap, Response};
use model::{Kind, Violation};
use policy::{
    CompiledPolicy, ResponseBody, ResponseFacts,
    caller::Caller,
    host::{GroupedPolicy, HookQueue},
    support::RateLimits,
};
use testkit::{World, caller, config, run_under};

use super::*;
use crate::KIT;

const MINUTE_US: u64 = 60_000_000;

/// A node with counters, on which policies run.
struct Node {
    world: World,
    compiled: CompiledConfig,
    now_us: u64,
}

/// The origin of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Responder {
    Target,
    /// A later policy, such as a cache.
    Policy,
    /// The gateway, which reaches no target.
    FailedGateway,
}

/// The result of a request.
#[derive(Debug)]
struct Outcome {
    refused: Option<Refusal>,
    hooks: HookQueue,
}

impl Outcome {
    fn header(&self, name: &str) -> &str {
        let headers = self
            .refused
            .as_ref()
            .map_or(self.hooks.headers(), |refusal| &refusal.headers);
        let found = headers.iter().find(|(header, _)| header == name);
        found.map_or("", |(_, value)| value.to_str().unwrap())
    }
}

impl Node {
    fn new() -> Self {
        let world = World {
            rates: Some(RateLimits::standalone()),
            ..World::default()
        };
        let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
        Self {
            world,
            compiled,
            now_us: 20_000 * 86_400_000_000,
        }
    }

    fn rates(&self) -> &RateLimits {
        self.world.rates.as_ref().unwrap()
    }

    /// Returns the usage and the name of each key that is in use.
    fn keys(&self) -> Vec<(limits::Usage, Option<KeyName>)> {
        let mut keys = Vec::new();
        let now = Timestamp::from_micros(self.now_us);
        self.rates().limiter().for_each_key(
            now,
            |_| true,
            |usage, name| keys.push((usage, name.cloned())),
        );
        keys
    }

    fn run(&self, policy: &CompiledPolicy, prepare: impl FnOnce(&mut Exchange<'_>)) -> Outcome {
        let mut hooks = HookQueue::default();
        let prepared = |exchange: &mut Exchange<'_>| {
            exchange.now = Timestamp::from_micros(self.now_us);
            prepare(exchange);
        };
        let refused = run_under(&self.world, &self.compiled, policy, prepared, |exchange| {
            std::mem::swap(exchange.hooks, &mut hooks);
        });
        Outcome {
            refused: refused.err(),
            hooks,
        }
    }

    /// Returns the headers that the client gets with the response.
    fn respond(&self, outcome: Outcome, headers: &HeaderMap) -> HeaderMap {
        self.respond_from(Responder::Target, outcome, headers)
    }

    fn respond_from(
        &self,
        responder: Responder,
        outcome: Outcome,
        headers: &HeaderMap,
    ) -> HeaderMap {
        let mut response = Response::new(ResponseBody::empty());
        response.headers_mut().clone_from(headers);
        self.run_hooks(responder, None, outcome, response)
    }

    /// Returns the headers of a response after the hooks.
    fn run_hooks(
        &self,
        responder: Responder,
        reason: Option<policy::Reason>,
        mut outcome: Outcome,
        mut response: Response<ResponseBody>,
    ) -> HeaderMap {
        let facts = ResponseFacts {
            problem: None,
            reason,
            replaced: &[],
            id: &HeaderValue::from_static("id"),
            rates: self.rates(),
            now: &|| Timestamp::from_micros(self.now_us),
            memory: &testkit::MEMORY,
            worker: 0,
            is_from_policy: responder == Responder::Policy,
            is_failure: responder == Responder::FailedGateway,
            has_recovered: Default::default(),
            log_fields: Default::default(),
        };
        testkit::apply_hooks(&mut outcome.hooks, &mut response, &facts);
        response.into_parts().0.headers
    }

    /// Returns how many of the requests are admitted.
    fn admits(
        &self,
        policy: &CompiledPolicy,
        times: u32,
        prepare: impl Fn(&mut Exchange<'_>),
    ) -> u32 {
        (0..times)
            .map(|_| u32::from(self.run(policy, &prepare).refused.is_none()))
            .sum()
    }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn errors(doc: &str) -> Vec<String> {
    KIT.policy(doc)
        .unwrap_err()
        .into_iter()
        .map(|Violation { path, message, .. }| format!("{path}: {message}"))
        .collect()
}

#[test]
fn requests_above_the_limit_are_refused_with_headers() {
    let node = Node::new();
    let built = KIT
        .policy(r#"{"type":"rate-limit","limit":{"requests":3,"per":"1m"}}"#)
        .unwrap();
    let first = node.run(&built, |_| ());
    assert!(first.refused.is_none());
    assert_eq!(first.header("ratelimit-policy"), r#""p";q=3;w=60"#);
    assert_eq!(first.header("ratelimit"), r#""p";r=2;t=60"#);
    assert_eq!(node.admits(&built, 5, |_| ()), 2);

    let last = node.run(&built, |_| ());
    let refusal = last.refused.as_ref().unwrap();
    assert_eq!(
        (refusal.code, refusal.reason),
        (Code::Exhausted, reasons::RATE_LIMITED)
    );
    assert_eq!(last.header("retry-after"), "60");
    assert_eq!(last.header("ratelimit"), r#""p";r=0;t=60"#);
    assert_eq!(last.header("ratelimit-policy"), r#""p";q=3;w=60"#);

    let form = refusal.form.as_ref().unwrap();
    assert_eq!(form.members["violated-policies"], serde_json::json!(["p"]));
    assert_eq!(built.stats().sums(), [3, 4, 0]);
}

#[test]
fn a_refusal_has_the_longest_wait_of_all_limits() {
    let mut node = Node::new();
    let text = r#"{"type":"rate-limit","limits":{
        "short":{"requests":2,"per":"6s"},"long":{"requests":3,"per":"8s"}}}"#;
    let built = KIT.policy(text).unwrap();
    assert_eq!(node.admits(&built, 1, |_| ()), 1);
    node.now_us += 6_000_000;
    assert_eq!(node.admits(&built, 2, |_| ()), 2);

    let refused = node.run(&built, |_| ());
    assert_eq!(refused.header("retry-after"), "6");
    assert_eq!(refused.header("ratelimit"), r#""p/short";r=0;t=6"#);
}

#[test]
fn a_refusal_shows_the_remainder_that_is_too_small() {
    let node = Node::new();
    let text = r#"{"type":"rate-limit","limit":{"requests":100,"per":"1m"},"cost":70}"#;
    let built = KIT.policy(text).unwrap();
    assert_eq!(node.admits(&built, 1, |_| ()), 1);
    assert_eq!(
        node.run(&built, |_| ()).header("ratelimit"),
        r#""p";r=30;t=60"#
    );
}

#[test]
fn the_wait_for_a_quota_is_short_while_open_requests_may_be_refunded() {
    let node = Node::new();
    let text = r#"{"type":"quota","limit":{"requests":1,"per":"day"}}"#;
    let built = KIT.policy(text).unwrap();
    let open = node.run(&built, |_| ());
    assert_eq!(node.run(&built, |_| ()).header("retry-after"), "5");
    node.respond(open, &HeaderMap::new());
    assert_eq!(node.run(&built, |_| ()).header("retry-after"), "86400");
}

#[test]
fn the_longest_exceeded_limit_is_reported_and_the_others_are_not_charged() {
    let node = Node::new();
    let text = r#"{"type":"rate-limit","limits":{
        "burst":{"requests":2,"per":"1s"},"day":{"requests":3,"per":"1d"}}}"#;
    let built = KIT.policy(text).unwrap();
    let first = node.run(&built, |_| ());
    assert_eq!(
        first.header("ratelimit-policy"),
        r#""p/day";q=3;w=86400, "p/burst";q=2;w=1"#
    );
    assert_eq!(
        first.header("ratelimit"),
        r#""p/day";r=2;t=86400, "p/burst";r=1;t=1"#
    );
    assert_eq!(node.admits(&built, 2, |_| ()), 1, "two a second");

    // The request that the limit per second refused was not charged to the limit per day.
    let later = Node {
        now_us: node.now_us + 2_000_000,
        ..node
    };
    assert_eq!(later.admits(&built, 1, |_| ()), 1);

    let refused = later.run(&built, |_| ());
    let violated = &refused
        .refused
        .as_ref()
        .unwrap()
        .form
        .as_ref()
        .unwrap()
        .members["violated-policies"];
    assert_eq!(violated, &serde_json::json!(["p/day"]));
    assert!(refused.header("retry-after").parse::<u64>().unwrap() > 86_000);
}

#[test]
fn requests_are_counted_separately_by_their_properties() {
    let node = Node::new();
    let by = |by: &str| {
        KIT.policy(&format!(
            r#"{{"type":"rate-limit","by":{by},"limit":{{"requests":1,"per":"1m"}}}}"#
        ))
        .unwrap()
    };
    let consumer = |name: &'static str| {
        move |exchange: &mut Exchange<'_>| {
            exchange.caller = caller(name);
            exchange.client = IpAddr::from([10, 0, 0, 1]).into();
        }
    };
    let built = by(r#""consumer""#);
    assert_eq!(node.admits(&built, 2, consumer("a")), 1);
    assert_eq!(node.admits(&built, 2, consumer("b")), 1);

    // Unknown callers are counted by address, even if a consumer has the same one.
    let from = |address: &'static str| {
        move |exchange: &mut Exchange<'_>| {
            exchange.client = address.parse::<IpAddr>().unwrap().into()
        }
    };
    assert_eq!(node.admits(&built, 2, from("10.0.0.1")), 1);
    assert_eq!(node.admits(&built, 2, from("10.0.0.2")), 1);

    let node = Node::new();
    let built = by(r#"["address"]"#);
    assert_eq!(node.admits(&built, 2, from("2001:db8::1")), 1);
    assert_eq!(
        node.admits(&built, 1, from("2001:db8::ffff")),
        0,
        "the same /64"
    );
    assert_eq!(node.admits(&built, 2, from("2001:db8:0:1::1")), 1);
    let built = by(r#"{"network":{"v4":24}}"#);
    assert_eq!(node.admits(&built, 1, from("10.1.1.1")), 1);
    assert_eq!(node.admits(&built, 1, from("::ffff:10.1.1.2")), 0);
    assert_eq!(node.admits(&built, 1, from("10.1.2.1")), 1);

    let node = Node::new();
    let built = by(r#"[{"header":"x-tenant"},"key","group"]"#);
    let of = |tenant: &'static str, key: &'static str| {
        move |exchange: &mut Exchange<'_>| {
            exchange.headers.insert("x-tenant", tenant.parse().unwrap());
            exchange.caller = Some(Caller {
                key: Some(key.into()),
                ..caller("acme").unwrap()
            });
        }
    };
    assert_eq!(node.admits(&built, 2, of("one", "k")), 1);
    assert_eq!(node.admits(&built, 2, of("two", "k")), 1);
    assert_eq!(node.admits(&built, 2, of("two", "l")), 1);

    let pk = |outcome: Outcome| {
        outcome
            .header("ratelimit-policy")
            .split_once("pk=")
            .unwrap()
            .1
            .to_owned()
    };
    let first = pk(node.run(&built, of("one", "k")));
    assert_eq!(
        (first.len(), first == pk(node.run(&built, of("one", "k")))),
        (10, true)
    );
    assert_ne!(first, pk(node.run(&built, of("two", "k"))));
}

#[test]
fn shadow_mode_refuses_nothing_and_adds_no_headers() {
    let node = Node::new();
    let built = KIT
        .policy(r#"{"type":"rate-limit","shadow":true,"limit":{"requests":1,"per":"1m"}}"#)
        .unwrap();
    assert_eq!(node.admits(&built, 3, |_| ()), 3);
    assert_eq!(built.stats().sums(), [1, 0, 2]);
    assert!(node.run(&built, |_| ()).hooks.headers().is_empty());
}

#[test]
fn a_burst_limits_the_requests_at_once() {
    let node = Node::new();
    let built = KIT
        .policy(r#"{"type":"rate-limit","limit":{"requests":600,"per":"1m","burst":20}}"#)
        .unwrap();
    assert_eq!(
        node.run(&built, |_| ()).header("ratelimit-policy"),
        r#""p";q=20;w=2"#
    );
    assert_eq!(node.admits(&built, 30, |_| ()), 19);

    let built = KIT
        .policy(r#"{"type":"rate-limit","limit":{"requests":1,"per":"1s","burst":20}}"#)
        .unwrap();
    assert_eq!(
        node.run(&built, |_| ()).header("ratelimit-policy"),
        r#""p";q=20;w=20"#
    );
}

#[test]
fn expressions_choose_the_counter_and_the_cost() {
    let node = Node::new();
    let built = KIT.policy(
        r#"{"type":"rate-limit","by":{"expression":"request.headers['x-org'].lowerAscii()"},"limit":{"requests":10,"per":"1m"},
            "cost":{"expression":{"value":"int(request.headers['x-cost']) * 2","max":6}}}"#,
    )
    .unwrap();
    let of = |org: &'static str, cost: &'static str| {
        move |exchange: &mut Exchange<'_>| {
            exchange.headers.insert("x-org", org.parse().unwrap());
            exchange.headers.insert("x-cost", cost.parse().unwrap());
        }
    };
    for (org, cost, left) in [
        ("a", "2", 6),
        ("A", "-1", 6),
        ("b", "9", 4),
        ("a", "none", 5),
    ] {
        let outcome = node.run(&built, of(org, cost));
        let header = outcome.header("ratelimit");
        assert!(
            header.contains(&format!("r={left};")),
            "{org} {cost}: {header}"
        );
    }
}

#[test]
fn the_cost_is_fixed_or_read_from_a_header() {
    let node = Node::new();
    let with_cost = |cost: &str| {
        KIT.policy(&format!(
            r#"{{"type":"rate-limit","cost":{cost},"limit":{{"requests":10,"per":"1m"}}}}"#
        ))
        .unwrap()
    };
    assert_eq!(node.admits(&with_cost("4"), 5, |_| ()), 2);

    let node = Node::new();
    let built = with_cost(r#"{"request_header":{"name":"x-cost","default":2,"max":5}}"#);
    let of = |cost: &'static str| {
        move |exchange: &mut Exchange<'_>| {
            drop(exchange.headers.insert("x-cost", cost.parse().unwrap()))
        }
    };
    for (cost, left) in [("3", "7"), ("lots", "5"), ("900", "0")] {
        assert!(
            node.run(&built, of(cost))
                .header("ratelimit")
                .contains(&format!("r={left};")),
            "{cost}"
        );
    }

    let node = Node::new();
    let built = with_cost(r#"{"response_header":{"name":"x-cost","max":8}}"#);
    let mut headers = HeaderMap::new();
    headers.insert("x-cost", "7".parse().unwrap());
    headers.insert("ratelimit", "\"theirs\";r=1".parse().unwrap());

    let response = node.respond(node.run(&built, |_| ()), &headers);
    assert!(
        !response.contains_key("x-cost"),
        "the header is not forwarded"
    );
    assert_eq!(response["ratelimit"], r#""p";r=9;t=60"#);
    assert!(
        node.run(&built, |_| ())
            .header("ratelimit")
            .contains("r=2;")
    );

    headers.insert("x-cost", "0".parse().unwrap());
    node.respond(node.run(&built, |_| ()), &headers);
    assert!(
        node.run(&built, |_| ())
            .header("ratelimit")
            .contains("r=1;"),
        "the previous request cost nothing"
    );
}

#[test]
fn an_isolated_node_follows_on_partition() {
    for (kind, per) in [("rate-limit", "1m"), ("quota", "month")] {
        let admits = |field: &str| {
            let node = Node::new();
            let peers = limits::Peers {
                has_members: true,
                is_isolated: true,
                ..Default::default()
            };
            limits::Pusher::new(node.rates().limiter().clone()).set_peers(peers, Timestamp::EPOCH);
            let text =
                format!(r#"{{"type":"{kind}",{field}"limit":{{"requests":8,"per":"{per}"}}}}"#);
            let built = KIT.policy(&text).unwrap();
            let refused = node.run(&built, |_| ()).refused.map(|refusal| refusal.code);
            (1 + node.admits(&built, 20, |_| ()), refused)
        };
        assert_eq!(admits(""), (8, None), "{kind}");
        assert_eq!(admits(r#""on_partition":"local","#), (8, None), "{kind}");
        assert_eq!(
            admits(r#""on_partition":"deny","#),
            (1, Some(Code::Unavailable)),
            "{kind}"
        );
    }
}

#[test]
fn refusals_can_be_customized() {
    let node = Node::new();
    let text = r#"{"type":"rate-limit","limit":{"requests":1,"per":"1m"},"headers":false,
        "refusal":{"status":503,"body":"slow down","headers":{"x-docs":"https://docs.example"}}}"#;
    let built = KIT.policy(text).unwrap();
    assert!(node.run(&built, |_| ()).hooks.headers().is_empty());
    let outcome = node.run(&built, |_| ());
    assert_eq!(outcome.header("x-docs"), "https://docs.example");
    assert_eq!(
        (outcome.header("retry-after"), outcome.header("ratelimit")),
        ("60", "")
    );
    let form = outcome.refused.unwrap().form.unwrap();
    assert_eq!(form.status.unwrap(), 503);
    assert_eq!(form.body.unwrap().1, "slow down");
}

#[test]
fn groups_have_their_own_limits_and_config_changes_keep_the_counts() {
    let node = Node::new();
    let of = |limit: u32, gold: u32| {
        let objects = [
            (
                Kind::Policy,
                "p",
                format!(
                    r#"{{"type":"rate-limit","by":"consumer","limit":{{"requests":{limit},"per":"1m"}}}}"#
                ),
            ),
            (
                Kind::Group,
                "gold",
                format!(r#"{{"policies":{{"p":{{"limit":{{"requests":{gold},"per":"1m"}}}}}}}}"#),
            ),
        ];
        let objects = objects
            .each_ref()
            .map(|(kind, name, doc)| (*kind, *name, doc.as_str()));
        config(&objects)
    };
    let admits = |compiled: &CompiledConfig, groups: &[&str], times: u32| {
        let groups: Vec<Name> = groups.iter().map(|group| name(group)).collect();
        let policy: &GroupedPolicy = &compiled.policies[&name("p")];
        let form = policy.for_groups(&groups);
        node.admits(form, times, |exchange| {
            exchange.caller = caller(if groups.is_empty() { "a" } else { "b" })
        })
    };
    let compiled = KIT.compiled_config().install(&of(3, 5)).unwrap();
    assert_eq!(admits(&compiled, &[], 9), 3);
    assert_eq!(admits(&compiled, &["silver", "gold"], 9), 5);

    let compiled = compiled.install(&of(4, 8)).unwrap();
    assert_eq!(admits(&compiled, &[], 9), 1);
    assert_eq!(admits(&compiled, &["gold"], 9), 3);
    let without = config(&[(
        Kind::Policy,
        "p",
        r#"{"type":"rate-limit","by":"consumer","limit":{"requests":6,"per":"1m"}}"#,
    )]);
    let compiled = compiled.install(&without).unwrap();
    assert_eq!(
        (admits(&compiled, &[], 9), admits(&compiled, &["gold"], 9)),
        (2, 0)
    );
    let (_, stats) = compiled.stats().next().unwrap();
    assert_eq!(stats.sums()[0], 14, "of all forms, before and after");
}

#[test]
fn variants_for_groups_have_separate_counters_unless_consumers_are_counted() {
    let node = Node::new();
    let objects = [
        (
            Kind::Policy,
            "p",
            r#"{"type":"rate-limit","by":"address","limit":{"requests":2,"per":"1m"}}"#,
        ),
        (
            Kind::Group,
            "gold",
            r#"{"policies":{"p":{"limits":{"minute":{"requests":5,"per":"1m"}}}}}"#,
        ),
    ];
    let compiled = KIT.compiled_config().install(&config(&objects)).unwrap();
    let policy: &GroupedPolicy = &compiled.policies[&name("p")];
    assert_eq!(
        node.admits(policy.for_groups(&[name("gold")]), 9, |_| ()),
        5,
        "limits in the place of limit"
    );
    assert_eq!(node.admits(policy.for_groups(&[]), 9, |_| ()), 2);
}

#[test]
fn the_cost_is_capped_at_its_maximum() {
    let header = charges::CostHeader {
        name: http::HeaderName::from_static("x-cost"),
        default: 1,
        max: 9,
    };
    let mut headers = HeaderMap::new();
    for (text, cost) in [
        ("3", 3),
        ("99999999999", 9),
        ("-1", 1),
        ("1e3", 1),
        (" 4 ", 4),
    ] {
        headers.try_append("x-cost", text.parse().unwrap()).unwrap();
        assert_eq!(header.read(&headers), cost, "{text}, which is the last");
    }
}

#[test]
fn reported_names_hide_credentials() {
    let node = Node::new();
    let built = KIT.policy(
        r#"{"type":"rate-limit","by":["address","consumer",{"header":"x-api-token"},{"header":"x-t"}],"limit":{"requests":1,"per":"1m"}}"#,
    )
    .unwrap();
    let prepare = |exchange: &mut Exchange<'_>| {
        exchange.caller = caller("acme");
        exchange
            .headers
            .insert("x-api-token", "s3cret".parse().unwrap());
        exchange
            .headers
            .insert("x-t", "t".repeat(100).parse().unwrap());
    };
    assert_eq!(node.admits(&built, 2, prepare), 1);

    let named = node.keys().remove(0).1.unwrap();
    assert_eq!(
        *named.limit,
        LimitName {
            policy: "p".to_owned(),
            limit: None
        }
    );
    assert_eq!(
        &*named.by,
        format!(
            "address 127.0.0.1, consumer acme, x-api-token (hidden), x-t {}",
            "t".repeat(64)
        )
    );
}

#[test]
fn all_errors_are_reported_with_their_field() {
    let text = r#"{"type":"rate-limit","by":[{"header":"a b"},"route","route"],"scope":"node","on_partition":"local",
        "limits":{"b":{"requests":5,"per":"2d"},"c":{"requests":5,"per":"1m","burst":100000},
        "d":{"requests":5,"per":"1m"},"e":{"requests":6,"per":"1m"}},"cost":{"request_header":{"name":"","max":9}},
        "refusal":{"body":"x","detail":"y","headers":{"retry-after":"1","connection":"close"}}}"#;
    let found = errors(text);
    for path in [
        "policies.p.by: \"a b\"",
        "policies.p.by: has the same property twice",
        "policies.p.on_partition: ",
        "policies.p.limits.b.per: ",
        "policies.p.limits.c.burst: is refilled in",
        "policies.p.limits: has the same window as p/",
        "policies.p.cost: ",
        "policies.p.refusal.detail: ",
        "policies.p.refusal.headers.retry-after: ",
        "policies.p.refusal.headers.connection: ",
    ] {
        assert_eq!(
            found.iter().filter(|one| one.starts_with(path)).count(),
            1,
            "{path} in {found:#?}"
        );
    }
    assert_eq!(
        errors(r#"{"type":"rate-limit"}"#),
        ["policies.p: needs either limit or limits"]
    );

    let both = r#"{"type":"rate-limit","limit":{"requests":1,"per":"1s"},"limits":{"a":{"requests":1,"per":"1m"}}}"#;
    assert_eq!(errors(both), ["policies.p: needs either limit or limits"]);
    let dear = r#"{"type":"rate-limit","limit":{"requests":9,"per":"1s"},"cost":10}"#;
    assert_eq!(
        errors(dear),
        ["policies.p.cost: can exceed 9, the smallest limit"]
    );

    for (bad, expected) in [
        (r#""cost":-1"#, "policies.p.cost: "),
        (
            r#""by":["key",{"network":{"v4":33}}]"#,
            "policies.p.by[1].network.v4: must be from 0 to 32",
        ),
        (
            r#""limits":{"a":{"requests":0,"per":"1s"}}"#,
            "policies.p.limits.a.requests: must be from 1",
        ),
        (
            r#""refusal":{"status":200}"#,
            "policies.p.refusal.status: must be from 400 to 599",
        ),
        (r#""by":"colour""#, "policies.p.by: \"colour\" is not known"),
        (
            r#""limit":{"requests":1,"per":"soon"}"#,
            "policies.p.limit.per: \"soon\" is not a duration",
        ),
    ] {
        let found = errors(&format!(r#"{{"type":"rate-limit",{bad}}}"#));
        assert!(found[0].starts_with(expected), "{found:?}");
    }
}

#[test]
fn the_limit_recovers_with_time() {
    let mut node = Node::new();
    let built = KIT
        .policy(r#"{"type":"rate-limit","scope":"node","limit":{"requests":4,"per":"1m"}}"#)
        .unwrap();
    assert_eq!(node.admits(&built, 9, |_| ()), 4);

    node.now_us += MINUTE_US + MINUTE_US / 2;
    assert_eq!(node.admits(&built, 1, |_| ()), 1);
    // The headers describe the oldest request, and not the end of the minute.
    node.now_us += MINUTE_US / 4;
    assert_eq!(
        node.run(&built, |_| ()).header("ratelimit"),
        r#""p";r=2;t=45"#
    );
    assert_eq!(node.admits(&built, 9, |_| ()), 2);
    assert_eq!(node.run(&built, |_| ()).header("retry-after"), "45");
    node.now_us += 45_000_000;
    assert_eq!(node.admits(&built, 9, |_| ()), 1);
}

#[test]
fn a_quota_counts_by_calendar_period() {
    let mut node = Node::new();
    let text = r#"{"type":"quota","by":"consumer","limits":{
        "day":{"requests":2,"per":"day"},"month":{"requests":3,"per":"month","time_zone":"Europe/Berlin"}}}"#;
    let built = KIT.policy(text).unwrap();
    let first = node.run(&built, |_| ());
    assert!(
        first
            .header("ratelimit-policy")
            .starts_with(r#""p/month";q=3;pk="#),
        "{}",
        first.header("ratelimit-policy")
    );

    // The day with the number 20,000 is 2024-10-04, and this is its first second in UTC. October
    // has a day with 25 hours in Berlin.
    assert_eq!(
        first.header("ratelimit"),
        r#""p/month";r=2;t=2415600, "p/day";r=1;t=86400"#
    );

    let (month, named) = node
        .keys()
        .into_iter()
        .find(|(usage, _)| usage.rule.limit() == 3)
        .unwrap();
    assert_eq!(
        month.rule.period().unwrap().ends_at().as_micros(),
        node.now_us + 2_415_600_000_000
    );
    assert_eq!(named.unwrap().limit.limit.as_deref(), Some("month"));
    node.respond(first, &HeaderMap::new());
    assert_eq!(node.admits(&built, 5, |_| ()), 1);

    let refused = node.run(&built, |_| ());
    assert_eq!(
        (refused.header("retry-after"), refused.header("ratelimit")),
        ("86400", r#""p/day";r=0;t=86400"#)
    );

    // The next day starts with an unused quota. The month continues.
    node.now_us += 86_400_000_000;
    assert_eq!(node.admits(&built, 5, |_| ()), 1);
    let used: u64 = node.keys().iter().map(|(usage, _)| usage.used).sum();
    assert_eq!(used, 6, "three of the month, and three of both days");
}

#[test]
fn a_request_in_another_period_does_not_change_the_usage_of_this_one() {
    for days in [1, -1, 400] {
        let mut node = Node::new();
        let built = KIT
            .policy(r#"{"type":"quota","limit":{"requests":5,"per":"day"}}"#)
            .unwrap();
        assert_eq!(node.admits(&built, 3, |_| ()), 3);
        let now_us = node.now_us;
        node.now_us = now_us.saturating_add_signed(days * 86_400_000_000);
        assert_eq!(node.admits(&built, 1, |_| ()), 1);
        node.now_us = now_us;
        assert_eq!(node.admits(&built, 9, |_| ()), 2, "{days} days");
    }
}

#[test]
fn errors_in_quotas_are_reported_with_their_field() {
    let text = r#"{"type":"quota","limit":{"requests":1,"per":"day","time_zone":"Mars/Base"},"scope":"node"}"#;
    let found = errors(text);
    for path in [
        "policies.p.limit: is not possible for a quota",
        "policies.p.limit.time_zone: \"Mars/Base\" is not a time zone",
    ] {
        assert_eq!(
            found.iter().filter(|one| one.starts_with(path)).count(),
            1,
            "{path} in {found:?}"
        );
    }

    let none = errors(r#"{"type":"quota","limit":{"requests":0,"per":"day"}}"#);
    assert!(
        none[0].starts_with("policies.p.limit.requests: "),
        "{none:?}"
    );
    assert!(
        errors(r#"{"type":"quota","limit":{"requests":1,"per":"30d"}}"#)[0]
            .starts_with("policies.p.limit.per: must be day (1d), week (7d) or month")
    );
    let twice = r#"{"type":"quota","limits":{"a":{"requests":1,"per":"week"},"b":{"requests":2,"per":"week"}}}"#;
    assert!(errors(twice)[0].contains("has the same window"));
}

#[test]
fn a_period_can_be_a_word_or_a_duration() {
    for (kind, word, duration) in [
        ("rate-limit", "minute", "60s"),
        ("rate-limit", "day", "1d"),
        ("quota", "day", "24h"),
        ("quota", "week", "7d"),
    ] {
        let limits = serde_json::json!({
            "a": {"requests": 1, "per": word},
            "b": {"requests": 2, "per": duration},
        });
        let found = errors(&serde_json::json!({"type": kind, "limits": limits}).to_string());
        assert!(found[0].contains("has the same window"), "{found:?}");
    }
}
