//! The rules that rate limits, quotas and concurrency limits have in common.

use limits::{Peers, PolicyId, Pusher, Scope};
use policy::{Verdict, caller::CallerFact, host::build_override};
use serde_json::{Value, json};

use super::{support::*, *};

fn isolate(node: &Node) {
    let peers = Peers {
        has_members: true,
        is_isolated: true,
        ..Peers::default()
    };
    Pusher::new(node.rates().limiter().clone()).set_peers(peers, Timestamp::EPOCH);
}

fn parse(spec: &Value) -> model::Policy {
    serde_json::from_str(&spec.to_string()).unwrap()
}

#[test]
fn only_an_isolated_node_with_deny_refuses_all_requests() {
    let mut node = Node::new();
    for (fields, denies) in [
        (json!({}), false),
        (json!({"on_partition": "local"}), false),
        (json!({"on_partition": "deny"}), true),
    ] {
        for spec in each_type(&fields) {
            let policy = build(&spec);
            node.clear();
            assert_eq!(node.send(&policy, "").code(), None, "{spec}");

            node.clear();
            isolate(&node);
            let reason = node.send(&policy, "").refused.map(|refusal| refusal.reason);
            assert_eq!(reason, denies.then_some(reasons::PARTITIONED), "{spec}");
            assert_eq!(
                KIT.catalog().refuses_in(&parse(&spec)),
                denies.then_some(Isolation::NoDatagrams),
                "{spec}"
            );
        }
    }
}

#[test]
fn a_leaving_node_refuses_only_quotas_and_only_during_its_lease() {
    let limit = json!({"requests": 9, "per": "day"});
    let quota = build(&json!({"type": "quota", "limit": limit}));
    let rate = build(&json!({"type": "rate-limit", "limit": limit}));
    let node = Node::new();

    node.world
        .freshness
        .begin_leaving(std::time::Duration::from_hours(1));
    assert_eq!(node.send(&quota, "").code(), Some(Code::Unavailable));
    assert_eq!(node.send(&rate, "").code(), None);

    node.world.freshness.cancel_leaving();
    assert_eq!(node.send(&quota, "").code(), None);
    node.world
        .freshness
        .begin_leaving(std::time::Duration::ZERO);
    assert_eq!(node.send(&quota, "").code(), None);
}

#[test]
fn a_removed_node_enforces_only_the_limits_of_each_node() {
    let mut node = Node::new();
    node.world.freshness.set_removed(true);
    for spec in each_type(&json!({})) {
        let code = node.send(&build(&spec), "").code();
        assert_eq!(code, Some(Code::Unavailable), "{spec}");
    }

    let fields = json!({"scope": "node"});
    for spec in [
        rate_limit(&fields),
        reserving(&fields),
        concurrency(&fields),
    ] {
        node.clear();
        let open = node.send(&build(&spec), "");
        assert_eq!(open.code(), None, "{spec}");
        assert_eq!(node.keys()[0].0.rule.scope(), Scope::Node, "{spec}");
    }
}

#[test]
fn a_counter_belongs_to_the_cluster_and_to_its_policy() {
    let mut node = Node::new();
    let id = PolicyId::from_name("p");
    let shadow = (rate_limit(&json!({"shadow": true})), id.in_shadow());
    let enforced = each_type(&json!({})).map(|spec| (spec, id));
    for (spec, id) in enforced.into_iter().chain([shadow]) {
        node.clear();
        let _open = node.send(&build(&spec), "");
        let rule = node.keys()[0].0.rule;
        assert_eq!(
            (rule.scope(), rule.policy()),
            (Scope::Cluster, id),
            "{spec}"
        );
    }
}

#[test]
fn a_request_that_has_waited_counts_at_the_end_of_its_wait() {
    let mut node = Node::new();
    let tomorrow = Timestamp::from_micros(node.now_us) + Duration::from_hours(24);
    let fields = json!({});
    for spec in [rate_limit(&fields), quota(&fields), reserving(&fields)] {
        node.clear();
        let policy = build(&spec);
        let _open = node.send(&policy, "");
        let late = node.run(&policy, |exchange| exchange.resumed_at = Some(tomorrow));
        assert_eq!(late.code(), None, "{spec}");
    }
}

#[test]
fn a_refusal_refunds_the_earlier_limits_of_any_type() {
    let mut node = Node::new();
    let earlier_limits = each_type(&json!({})).map(|spec| build_as("earlier", None, &spec));
    for spec in each_type(&json!({})) {
        node.clear();
        let refusing = build(&spec);
        let _open = node.send(&refusing, "");
        for earlier in &earlier_limits {
            let code = node
                .run(&refusing, |exchange| {
                    assert!(matches!(
                        earlier.inner().request(exchange),
                        Ok(Verdict::Pass)
                    ));
                })
                .code();
            assert_eq!((code, node.used()), (Some(Code::Exhausted), 1), "{spec}");
        }
    }
}

#[test]
fn each_type_customizes_its_refusal() {
    let mut node = Node::new();
    let fields = json!({"refusal": {"detail": "Ask for more."}});
    let adaptive = json!({"type": "concurrency", "adaptive": {"min": 1, "max": 1}});
    for spec in each_type(&fields)
        .into_iter()
        .chain([with(adaptive, &fields)])
    {
        node.clear();
        let policy = build(&spec);
        let _open = node.send(&policy, "");
        let refusal = node.send(&policy, "").refused.unwrap();
        assert_eq!(refusal.detail, "Ask for more.", "{spec}");
        assert!(refusal.form.unwrap().problem.is_some(), "{spec}");
    }
}

#[test]
fn each_rate_limit_and_quota_reports_its_remainder_unless_headers_are_off() {
    let mut node = Node::new();
    for has_headers in [true, false] {
        let fields = json!({"headers": has_headers});
        for spec in [rate_limit(&fields), quota(&fields), reserving(&fields)] {
            node.clear();
            let policy = build(&spec);
            let open = node.send(&policy, "");
            assert_eq!(
                open.header("ratelimit").contains("r=0;"),
                has_headers,
                "{spec}"
            );
            assert_eq!(
                policy.declaration().response_headers.is_empty(),
                !has_headers
            );
        }
    }
}

#[test]
fn an_adaptive_limit_counts_each_route_separately() {
    let node = Node::new();
    let policy = build(&json!({"type": "concurrency", "adaptive": {"min": 1}}));
    let _open = node.send(&policy, "route=a");
    assert_eq!(
        node.send(&policy, "route=a").code(),
        Some(Code::Unavailable)
    );
    assert_eq!(node.send(&policy, "route=b").code(), None);
    assert!(node.send(&policy, "route=a").refused.is_some());
}

#[test]
fn only_a_limit_by_address_that_needs_no_caller_and_no_body_runs_before_authentication() {
    let is_early = |spec: &Value| build(spec).declaration().is_early_limit;
    let expression = |text: &str| json!({"expression": text});
    for (other, expected) in [
        (json!("route"), true),
        (expression("request.path"), true),
        (json!("consumer"), false),
        (json!("group"), false),
        (json!("key"), false),
        (json!({"header": "x-a"}), false),
        (expression("caller.consumer"), false),
        (expression("request.headers['x-a']"), false),
        (expression("request.cookies['a']"), false),
        (expression("body.a"), false),
        (expression("raw_body.size()"), false),
    ] {
        let fields = json!({"by": ["address", other]});
        for spec in [rate_limit(&fields), concurrency(&fields)] {
            assert_eq!(is_early(&spec), expected, "{spec}");
        }
    }

    let from_body = |reserve: &str, value: &str| {
        let body = json!({"reserve": reserve, "from": "usage", "value": value});
        json!({"response_body": body})
    };
    for (cost, expected) in [
        (json!({"response_header": {"name": "x-a", "max": 1}}), true),
        (json!({"request_header": {"name": "x-a", "max": 1}}), false),
        (json!({"expression": {"value": "body.a", "max": 1}}), false),
        (from_body("1", "usage.n"), true),
        (from_body("body.a", "usage.n"), false),
        (from_body("1", "caller.consumer == 'a' ? 1 : 2"), false),
    ] {
        let spec = rate_limit(&json!({"by": "address", "cost": cost}));
        assert_eq!(is_early(&spec), expected, "{spec}");
    }

    for fields in [
        json!({}),
        json!({"by": "route"}),
        json!({"by": "address", "limit": {"tokens": 9, "per": "1m"}}),
    ] {
        assert!(!is_early(&rate_limit(&fields)), "{fields}");
    }
}

#[test]
fn a_limit_declares_the_parts_of_the_request_that_it_reads() {
    let declare = |fields: Value| build(&rate_limit(&fields)).declaration().clone();
    let declaration = declare(json!({
        "by": ["consumer", "group", "key", {"header": "x-a"}],
        "cost": {"request_header": {"name": "x-cost", "max": 1}},
    }));
    assert_eq!(
        declaration.needs,
        [CallerFact::Consumer, CallerFact::Groups, CallerFact::Key]
    );
    assert_eq!(declaration.reads, ["x-cost", "x-a"]);

    for (fields, parses_body) in [
        (json!({"by": {"expression": "raw_body.size()"}}), false),
        (json!({"by": {"expression": "body.a"}}), true),
        (
            json!({"cost": {"expression": {"value": "body.a", "max": 1}}}),
            true,
        ),
        (json!({"limit": {"tokens": 9, "per": "1m"}}), true),
    ] {
        let declaration = declare(fields.clone());
        assert_eq!(declaration.parses_request_body, parses_body, "{fields}");
    }
}

#[test]
fn a_group_can_override_neither_the_key_nor_the_scope() {
    let accepts = |spec: &Value, fields: &Value| {
        let fields = fields.as_object().unwrap();
        build_override(
            &name("p"),
            &parse(spec),
            &name("gold"),
            fields,
            KIT.compiler(),
        )
        .is_ok()
    };
    for spec in each_type(&json!({})) {
        let allowed = json!({"limit": spec["limit"], "shadow": true, "refusal": {"status": 503}});
        assert!(accepts(&spec, &allowed), "{spec}");
        assert_eq!(
            accepts(&spec, &json!({"cost": 1, "headers": false})),
            spec["type"] != "concurrency",
            "{spec}"
        );
        for fields in [
            json!({"by": "route"}),
            json!({"scope": "cluster"}),
            json!({"on_partition": "local"}),
        ] {
            assert!(!accepts(&spec, &fields), "{spec}: {fields}");
        }
    }
}

#[test]
fn the_first_group_with_an_override_sets_the_limit() {
    let mut node = Node::new();
    let objects = [
        (
            Kind::Policy,
            "p",
            r#"{"type":"rate-limit","limits":{"a":{"requests":1,"per":"1m"}}}"#,
        ),
        (
            Kind::Group,
            "gold",
            r#"{"policies":{"p":{"limit":{"requests":3,"per":"1m"}}}}"#,
        ),
        (
            Kind::Group,
            "silver",
            r#"{"policies":{"p":{"limit":{"requests":2,"per":"1m"}}}}"#,
        ),
    ];
    let compiled = KIT.compiled_config().install(&config(&objects)).unwrap();
    let policy: &GroupedPolicy = &compiled.policies[&name("p")];
    for (groups, limit) in [
        (["gold", "silver"], 3),
        (["silver", "gold"], 2),
        (["bronze", "silver"], 2),
        (["bronze", "iron"], 1),
    ] {
        node.clear();
        let variant = policy.for_groups(&groups.map(name));
        assert_eq!(node.admits(variant, 4, |_| ()), limit, "{groups:?}");
    }
}
