//! Rate limits with `failures`.

use http::StatusCode;
use policy::{Reason, host::build_override};
use serde_json::{Value, json};

use super::{support::*, *};

const GUESSER: &str = "address=203.0.113.7";

/// Returns a ban after two failures in a minute, with these fields.
fn ban(fields: &Value) -> Value {
    let spec = json!({
        "by": "address",
        "failures": ["rule_denied", 401],
        "limit": {"requests": 2, "per": "1m"},
    });
    rate_limit(&with(spec, fields))
}

/// Returns the errors for which a change with this policy is refused.
fn refusals(spec: &Value) -> String {
    let ops = [testkit::put(Kind::Policy, "p", spec)];
    let after = model::Config::default().with_ops(&ops);
    let mut violations = KIT.catalog().review(&after, &ops).refusals;
    violations.extend(KIT.policy(&spec.to_string()).err().unwrap_or_default());
    let lines: Vec<String> = violations
        .iter()
        .map(|violation| format!("{}: {}", violation.path, violation.message))
        .collect();
    lines.join("\n")
}

fn response(status: u16) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    response
}

impl Node {
    /// Sends a request, which a target answers with `status`. Returns false if it is refused.
    fn attempt(&self, policy: &CompiledPolicy, request: &'static str, status: u16) -> bool {
        let outcome = self.send(policy, request);
        let is_admitted = outcome.refused.is_none();
        self.run_hooks(Responder::Target, None, outcome, response(status));
        is_admitted
    }

    /// Returns how many of ten guesses are admitted.
    fn guesses(&self, policy: &CompiledPolicy, request: &'static str) -> usize {
        let admitted = (0..10).filter(|_| self.attempt(policy, request, 401));
        admitted.count()
    }

    fn subjects(&self) -> Vec<String> {
        let names = self.keys().into_iter().map(|(_, name)| name.unwrap());
        names.map(|name| name.by.into()).collect()
    }
}

#[test]
fn good_requests_are_never_refused_and_get_no_key_and_no_headers() {
    let node = Node::new();
    let policy = build(&ban(&json!({})));
    let open: Vec<Outcome> = (0..200).map(|_| node.send(&policy, GUESSER)).collect();
    for outcome in open {
        assert_eq!(outcome.code(), None);
        assert!(node.respond(outcome, &HeaderMap::new()).is_empty());
    }
    assert!(node.keys().is_empty());
}

#[test]
fn a_ban_lasts_until_retry_after_whatever_the_client_does() {
    let mut node = Node::new();
    let policy = build(&ban(&json!({})));
    assert!(node.attempt(&policy, GUESSER, 401));
    node.now_us += MINUTE_US / 4;
    assert!(node.attempt(&policy, GUESSER, 200));
    assert!(node.attempt(&policy, GUESSER, 401));

    let refused = node.send(&policy, GUESSER);
    assert_eq!(refused.code(), Some(Code::Exhausted));
    assert_eq!(refused.header("retry-after"), "45");
    assert_eq!(refused.header("ratelimit"), r#""p";r=0;t=45"#);
    assert!(node.attempt(&policy, "address=203.0.113.8", 200));

    node.now_us += MINUTE_US * 3 / 4 - 1;
    assert_eq!(node.guesses(&policy, GUESSER), 0);
    assert_eq!(node.keys()[0].0.refused, 11);
    node.now_us += 1;
    assert_eq!(node.guesses(&policy, GUESSER), 1);
}

#[test]
fn all_guesses_that_are_under_way_count_and_create_no_debt() {
    let mut node = Node::new();
    let policy = build(&ban(
        &json!({"by": {"header": "x-user"}, "failures": [401]}),
    ));
    let open: Vec<Outcome> = (0..200).map(|_| node.send(&policy, "x-user=a")).collect();
    for outcome in open {
        let headers = node.run_hooks(Responder::Target, None, outcome, response(401));
        assert!(headers.is_empty());
    }
    assert_eq!(node.used(), 200);
    assert_eq!(node.subjects(), ["x-user a"]);
    assert_eq!(node.send(&policy, "x-user=a").header("retry-after"), "60");

    node.now_us += MINUTE_US;
    assert_eq!(node.guesses(&policy, "x-user=a"), 2);
}

#[test]
fn a_failure_counts_in_all_limits_and_a_refusal_has_the_longest_wait() {
    let mut node = Node::new();
    let limits = json!({
        "short": {"requests": 2, "per": "1m"},
        "long": {"requests": 4, "per": "1h"},
    });
    let spec = json!({"type": "rate-limit", "by": "address", "failures": [401], "limits": limits});
    let policy = build(&spec);
    assert_eq!(node.guesses(&policy, GUESSER), 2);
    assert_eq!(node.send(&policy, GUESSER).header("retry-after"), "60");

    node.now_us += MINUTE_US;
    assert_eq!(node.guesses(&policy, GUESSER), 2);
    assert_eq!(node.send(&policy, GUESSER).header("retry-after"), "3540");
}

#[test]
fn a_status_matches_only_a_response_that_the_gateway_has_not_made() {
    let mut node = Node::new();
    let policy = build(&ban(&json!({"failures": ["rule_denied", 400, 401, 502]})));
    for (status, grpc_status, reason, counts) in [
        (401, None, None, true),
        (403, None, None, false),
        (403, None, Some(Reason::RuleDenied), true),
        (302, None, Some(Reason::RuleDenied), true),
        (401, None, Some(Reason::ScopeMissing), false),
        (502, None, Some(Reason::ConnectRefused), false),
        (200, Some(16_u16), None, true),
        (200, Some(7), None, false),
        (200, Some(16), Some(Reason::ScopeMissing), false),
        (401, Some(0), None, true),
        (401, None, Some(Reason::GrpcError), true),
        (401, None, Some(Reason::StepFailed), true),
        (400, None, Some(Reason::StepFailed), false),
        (502, None, Some(Reason::StepFailed), false),
    ] {
        node.clear();
        let mut response = response(status);
        if let Some(grpc_status) = grpc_status {
            let value = HeaderValue::from(grpc_status);
            response.headers_mut().insert("grpc-status", value);
        }
        let outcome = node.send(&policy, GUESSER);
        node.run_hooks(Responder::Target, reason, outcome, response);
        let case = format!("{status} {grpc_status:?} {reason:?}");
        assert_eq!(node.used(), u64::from(counts), "{case}");
    }
}

#[test]
fn a_failure_has_its_cost_and_a_free_request_is_neither_counted_nor_refused() {
    let node = Node::new();
    let value = "'x-office' in request.headers ? 0 : 2";
    let policy = build(&ban(&json!({
        "failures": [401],
        "limit": {"requests": 5, "per": "1m"},
        "cost": {"expression": {"value": value, "max": 2}},
    })));
    assert_eq!(node.guesses(&policy, "x-office=1"), 10);
    assert!(node.keys().is_empty());

    let open: Vec<Outcome> = (0..3).map(|_| node.send(&policy, "")).collect();
    for outcome in open {
        node.run_hooks(Responder::Target, None, outcome, response(401));
    }
    assert_eq!(node.used(), 6);
    assert_eq!(node.guesses(&policy, "x-office=1"), 10);
    assert_eq!(node.guesses(&policy, GUESSER), 2);
}

#[test]
fn a_client_that_leaves_before_the_head_counts_only_if_that_is_listed() {
    for (failures, used) in [(json!([401]), 0), (json!([401, "client_gone"]), 1)] {
        let mut node = Node::new();
        // Without a response, the policy reads the real clock.
        node.now_us = Timestamp::now().as_micros();
        let limit = json!({"requests": 2, "per": "1d"});
        let policy = build(&ban(&json!({"failures": failures, "limit": limit})));
        assert!(node.attempt(&policy, GUESSER, 200));
        assert!(node.attempt(&policy, GUESSER, 401));
        assert_eq!(node.used(), 1);

        drop(node.send(&policy, GUESSER));
        assert_eq!(node.used(), 1 + used);
    }
}

#[test]
fn a_ban_covers_an_ipv6_network_and_the_first_failure_names_its_key() {
    let mut node = Node::new();
    let policy = build(&ban(&json!({})));
    node.attempt(&policy, GUESSER, 401);
    assert_eq!(node.subjects(), ["address 203.0.113.7"]);

    node.clear();
    node.attempt(&policy, "address=2001:db8::1", 401);
    assert_eq!(node.subjects(), ["network 2001:db8::/64"]);
    assert_eq!(node.guesses(&policy, "address=2001:db8::2"), 1);
    assert_eq!(node.guesses(&policy, "address=2001:db8:0:1::1"), 2);
}

#[test]
fn a_request_names_a_key_that_the_node_knows_only_from_its_peers() {
    let mut node = Node::new();
    let policy = build(&ban(&json!({})));
    node.attempt(&policy, GUESSER, 401);
    let (usage, _) = node.keys().remove(0);

    node.clear();
    let request = Request {
        key: usage.key,
        rule: usage.rule,
        cost: 2,
    };
    let now = Timestamp::from_micros(node.now_us);
    assert!(node.rates().limiter().count_failure(request, now));
    assert!(!node.attempt(&policy, GUESSER, 200));
    assert_eq!(node.subjects(), ["address 203.0.113.7"]);
}

#[test]
fn the_addresses_that_an_unlisted_proxy_reports_lift_no_ban() {
    let node = Node::new();
    let policy = build(&ban(&json!({})));
    for (host, is_admitted) in [(1, true), (2, true), (3, false)] {
        let outcome = node.run(&policy, |exchange| {
            exchange.client = testkit::behind_unlisted_proxy([203, 0, 113, host]);
        });
        assert_eq!(outcome.refused.is_none(), is_admitted);
        node.run_hooks(Responder::Target, None, outcome, response(401));
    }
    assert_eq!(node.subjects(), ["address 10.0.0.5"]);
}

#[test]
fn a_ban_in_shadow_mode_counts_as_if_it_refused() {
    let node = Node::new();
    let policy = build(&ban(&json!({"shadow": true})));
    assert_eq!(node.guesses(&policy, GUESSER), 10);
    assert_eq!(node.used(), 2);
    assert_eq!(policy.stats().sums(), [2, 0, 8]);
}

#[test]
fn another_list_keeps_the_counts_and_a_limit_without_one_has_its_own() {
    let node = Node::new();
    assert_eq!(node.guesses(&build(&ban(&json!({}))), GUESSER), 2);
    let other_list = build(&ban(&json!({"failures": [404]})));
    assert!(!node.attempt(&other_list, GUESSER, 200));

    let plain = build(&rate_limit(&json!({"by": "address"})));
    assert!(node.attempt(&plain, GUESSER, 200));
}

#[test]
fn a_ban_that_would_hit_all_clients_or_none_is_refused() {
    let from_body = json!({"response_body": {"reserve": "1", "from": "usage", "value": "1"}});
    let from_header = json!({"response_header": {"name": "x-cost", "max": 2}});
    let by_header = json!({"request_header": {"name": "x-cost", "max": 2}});
    let list = |items: Value| json!({"failures": items});
    for (fields, expected) in [
        (list(json!([])), "failures: must not be empty"),
        (list(json!(vec![401; 33])), "failures: has 33 items"),
        (list(json!([200])), "failures[0]: must be from 400 to 599"),
        (list(json!([399])), "failures[0]: must be from 400 to 599"),
        (list(json!([600])), "failures[0]: must be from 400 to 599"),
        (list(json!(["4xx"])), "failures[0]: 4xx is not a reason"),
        (
            list(json!([401, "rate_limited"])),
            "[1]: rate_limited can't",
        ),
        (list(json!(["rule_denid"])), "did you mean rule_denied?"),
        (list(json!(["no_route"])), "a last route that responds"),
        (list(json!(["address_blocked"])), "before any limit runs"),
        (json!({"by": "all"}), "by: must tell clients apart"),
        (json!({"by": "route"}), "by: must tell clients apart"),
        (json!({"by": []}), "by: must tell clients apart"),
        (json!({"by": {"network": {"v4": 0}}}), "by: must tell"),
        (json!({"by": {"network": {"v6": 0}}}), "by: must tell"),
        (
            json!({"by": ["route", {"network": {"v4": 0}}]}),
            "by: must tell clients apart",
        ),
        (json!({"by": "consumer"}), "[0]: rule_denied would never"),
        (json!({"cost": by_header}), "[0]: rule_denied would never"),
        (json!({"cost": from_header}), "cost: can't come from the"),
        (json!({"cost": from_body}), "cost: can't come from the"),
        (
            json!({"limit": {"tokens": 9, "per": "1m"}}),
            "failures: is not possible with a limit of tokens",
        ),
        (
            json!({"limit": {"requests": 9, "per": "1m", "burst": 2}}),
            "failures: is not possible with burst",
        ),
        (
            json!({"type": "quota", "limit": {"requests": 9, "per": "day"}}),
            "failures: is not possible for a quota",
        ),
    ] {
        let found = refusals(&ban(&fields));
        assert!(found.starts_with("policies.p."), "{fields}: {found}");
        assert!(found.contains(expected), "{fields}: {found}");
    }

    for fields in [
        list(json!(vec![401; 32])),
        list(json!([400, 599, "too_many_in_flight"])),
        json!({"by": ["address", "route"], "cost": 2}),
        json!({"by": {"network": {"v4": 24, "v6": 48}}}),
        json!({"by": "consumer", "failures": [404, "body_too_large"]}),
    ] {
        assert_eq!(refusals(&ban(&fields)), "", "{fields}");
    }
}

#[test]
fn a_group_can_override_a_ban_only_if_it_still_sees_its_failures() {
    let limit = json!({"limit": {"requests": 9, "per": "1m"}});
    for (failures, fields, expected) in [
        (json!([401]), &limit, None),
        (json!(["rule_denied"]), &limit, Some("remove this override")),
        (
            json!([401]),
            &json!({"failures": [404]}),
            Some("groups can only override"),
        ),
    ] {
        let spec = ban(&json!({"failures": failures}));
        let spec: model::Policy = serde_json::from_value(spec).unwrap();
        let fields = fields.as_object().unwrap();
        let built = build_override(&name("p"), &spec, &name("gold"), fields, KIT.compiler());
        let Some(expected) = expected else {
            assert!(built.is_ok());
            continue;
        };
        let violation = built.unwrap_err().remove(0);
        assert!(
            violation
                .path
                .starts_with("groups.gold.policies.p.failures")
        );
        assert!(violation.message.contains(expected), "{violation}");
    }
}
