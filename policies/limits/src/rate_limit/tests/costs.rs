//! The costs of requests, their corrections, and the bounds of costs and windows.

use limits::Reader;
use model::Op;
use serde_json::{Value, json};

use super::{support::*, *};

/// Returns the fields of a policy with this cost, and with a limit of 100 in a day.
fn with_cost(cost: &Value) -> Value {
    json!({"cost": cost, "limit": {"requests": 100, "per": "day"}})
}

/// Returns a cost from each source that has a `default` and a `max`.
fn dynamic_costs(default: u32, max: u32) -> [Value; 3] {
    let header = json!({"name": "x-cost", "default": default, "max": max});
    let value = "int(request.headers['x-cost'])";
    [
        json!({"request_header": header}),
        json!({"expression": {"value": value, "default": default, "max": max}}),
        json!({"response_header": header}),
    ]
}

fn cost_header(cost: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert("x-cost", HeaderValue::from_static(cost));
    headers
}

#[test]
fn a_request_costs_at_most_the_maximum_which_an_ambiguous_header_costs() {
    let mut node = Node::new();
    let [header, expression, _] = dynamic_costs(3, 9);
    for cost in [header, expression] {
        let policy = build(&rate_limit(&with_cost(&cost)));
        for (request, expected) in [
            ("x-cost=2", 2),
            ("x-cost=0", 0),
            ("x-cost=10", 9),
            ("x-cost=4294967297", 9),
            ("", 3),
            ("x-cost=two", 3),
            ("x-cost=2;x-cost=1", 9),
            ("x-cost=1;x_cost=2", 9),
        ] {
            node.clear();
            assert_eq!(node.send(&policy, request).code(), None);
            assert_eq!(node.used(), expected, "{cost}: {request}");
        }
    }
}

#[test]
fn a_default_above_the_maximum_is_refused_and_counts_as_the_maximum_if_it_is_stored() {
    let refusals = |spec: &Value| {
        let ops = [Op::Put {
            kind: Kind::Policy,
            name: name("p"),
            doc: spec.to_string().as_bytes().into(),
        }];
        let after = config(&[]).with_ops(&ops);
        KIT.catalog().review(&after, &ops).refusals.len()
    };

    let mut node = Node::new();
    for (default, expected) in [(9, 0), (10, 1)] {
        for cost in dynamic_costs(default, 9) {
            for spec in [rate_limit(&with_cost(&cost)), quota(&with_cost(&cost))] {
                assert_eq!(refusals(&spec), expected, "{spec}");
                node.clear();
                node.send(&build(&spec), "");
                assert_eq!(node.used(), 9, "{spec}");
            }
        }
    }
}

#[test]
fn the_highest_cost_must_fit_into_the_smallest_limit() {
    let limits = json!({"a": {"requests": 9, "per": "1h"}, "b": {"requests": 99, "per": "1m"}});
    for max in [9, 10] {
        for cost in dynamic_costs(1, max).into_iter().chain([json!(max)]) {
            let spec = json!({"type": "rate-limit", "limits": limits, "cost": cost}).to_string();
            if max == 9 {
                KIT.policy(&spec).unwrap();
            } else {
                let expected = "policies.p.cost: can exceed 9, the smallest limit";
                assert_eq!(errors(&spec), [expected]);
            }
        }
    }
}

#[test]
fn the_final_cost_depends_on_who_has_responded() {
    let mut node = Node::new();
    let [_, _, cost] = dynamic_costs(3, 9);
    let policies = [rate_limit(&with_cost(&cost)), quota(&with_cost(&cost))].map(|it| build(&it));
    for (responder, headers, expected) in [
        (Responder::Target, cost_header("1"), [1, 1]),
        (Responder::Target, cost_header("10"), [9, 9]),
        (Responder::Target, HeaderMap::new(), [3, 3]),
        (Responder::Policy, cost_header("1"), [3, 3]),
        (Responder::FailedGateway, HeaderMap::new(), [3, 0]),
    ] {
        let used = policies.each_ref().map(|policy| {
            node.clear();
            // The header of the request has no effect.
            let open = node.send(policy, "x-cost=0");
            assert_eq!(node.used(), 3);
            assert!(
                !node
                    .respond_from(responder, open, &headers)
                    .contains_key("x-cost")
            );
            node.used()
        });
        assert_eq!(used, expected, "{responder:?} {headers:?}");
    }
}

#[test]
fn a_cost_that_a_response_can_lower_is_final_only_when_the_exchange_ends() {
    // The snapshot for the next process has no provisional costs.
    let has_final_cost = |node: &Node| {
        let now = Timestamp::from_micros(node.now_us);
        let limiter = node.rates().limiter();
        let snapshot = limiter.snapshot(Reader::Successor, 0, usize::MAX, now);
        !snapshot.parts.is_empty()
    };

    let mut node = Node::new();
    let [_, _, from_response] = dynamic_costs(1, 9);
    for (spec, is_final_at_once) in [
        (rate_limit(&json!({})), true),
        (rate_limit(&with_cost(&from_response)), false),
        (quota(&json!({})), false),
    ] {
        let policy = build(&spec);
        for has_response in [false, true] {
            node.clear();
            let open = node.send(&policy, "");
            assert_eq!(has_final_cost(&node), is_final_at_once, "{spec}");
            if has_response {
                node.respond(open, &HeaderMap::new());
            } else {
                drop(open);
            }
            assert!(has_final_cost(&node), "{spec}");
            assert_eq!(node.used(), 1, "{spec}");
        }
    }
}

#[test]
fn a_request_that_passes_only_in_shadow_mode_is_not_counted_and_shows_no_cost() {
    let node = Node::new();
    let [_, _, cost] = dynamic_costs(1, 1);
    let policy = build(&rate_limit(&json!({"cost": cost, "shadow": true})));
    for _ in 0..2 {
        let headers = node.respond(node.send(&policy, ""), &cost_header("1"));
        assert!(headers.is_empty(), "{headers:?}");
        assert_eq!(node.used(), 1);
    }
}

#[test]
fn a_window_is_rounded_up_and_lasts_from_100_ms_to_a_day() {
    let mut node = Node::new();
    for (limit, length_ms) in [
        (json!({"requests": 1, "per": "100ms"}), Some(100)),
        (json!({"requests": 1, "per": "99ms"}), None),
        (json!({"requests": 1, "per": "second"}), Some(1_000)),
        (json!({"requests": 1, "per": "hour"}), Some(3_600_000)),
        (json!({"requests": 1, "per": "86400s"}), Some(86_400_000)),
        (json!({"requests": 1, "per": "86401s"}), None),
        (json!({"requests": 3, "per": "1s", "burst": 1}), Some(334)),
        (json!({"requests": 11, "per": "1s", "burst": 1}), None),
    ] {
        let spec = rate_limit(&json!({"limit": limit}));
        let window = KIT.policy(&spec.to_string()).ok().map(|policy| {
            node.clear();
            node.send(&policy, "");
            window_ms(node.keys()[0].0.rule)
        });
        assert_eq!(window, length_ms, "{limit}");
    }
}

#[test]
fn retry_after_is_rounded_up() {
    let mut node = Node::new();
    let policy = build(&rate_limit(&json!({})));
    node.send(&policy, "");
    node.now_us += MINUTE_US - 1;
    assert_eq!(node.send(&policy, "").header("retry-after"), "1");
}
