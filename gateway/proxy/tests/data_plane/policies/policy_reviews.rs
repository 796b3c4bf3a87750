//! Fields of policies that would not do what they say are refused, or cause a warning.

use gateway_proxy::CompiledConfig;
use model::{Change, Config, document::Document};

const LOGIN: &str = "type: login, issuer: 'https://a.example', client: {id: a, secret: s}";
const CORS: &str = "type: cors, origins: ['https://a.example']";
const FORWARD: &str = "type: forward-auth, upstream: u";
const JWT: &str = "type: jwt, issuer: a, keys: {secret: s}";
const LIMIT: &str = "type: rate-limit, by: all, limit: {requests: 9, per: 1s}";
const CAPPED_COST: &str = "cost: {request_header: {name: a, default: 5, max: 2}}";

fn change(config: &Config, yaml: &str) -> Change {
    Document::read(&format!("version: 1\n{yaml}"))
        .unwrap()
        .change(config)
}

fn review(common: &str, fields: &str) -> policy::Review {
    let config = Config::default();
    let ops = change(&config, &format!("policies: {{p: {{{common}, {fields}}}}}")).ops;
    policies_standard::standard().review(&config.with_ops(&ops), &ops)
}

#[test]
fn a_fault_whose_regex_now_matches_other_requests_causes_a_warning() {
    for (regex, count) in [(r"\w+", 1), (r"(?u)\w+", 0), ("[[:word:]]+", 0)] {
        for field in ["headers", "query"] {
            let fields = format!("match: {{{field}: {{a: {{regex: '{regex}'}}}}}}");
            let warnings = review("type: fault, abort: {status: 403}", &fields).warnings;
            assert_eq!(warnings.len(), count, "{fields}");
        }
    }
}

#[test]
fn a_fixed_limit_needs_by() {
    for common in [
        "type: rate-limit, limit: {requests: 9, per: 1s}",
        "type: quota, limit: {requests: 9, per: day}",
        "type: concurrency, limit: 9",
    ] {
        for (fields, expected) in [
            ("scope: cluster", Some("policies.p.by")),
            ("by: []", Some("policies.p.by")),
            ("by: all", None),
            ("by: address", None),
        ] {
            let refusals = review(common, fields).refusals;
            let path = refusals.first().map(|refusal| refusal.path.as_str());
            assert_eq!(path, expected, "{common}, {fields}");
        }
    }
    let adaptive = review("type: concurrency", "adaptive: {min: 1}");
    assert!(adaptive.refusals.is_empty());
}

#[test]
fn a_field_without_effect_is_refused() {
    for (common, fields, path) in [
        (CORS, "methods: [patch]", "methods[0]"),
        ("type: cors", "origins: ['*'], foreign: refuse", "foreign"),
        (
            "type: cors, credentials: true",
            "origins: ['null']",
            "credentials",
        ),
        (
            "type: cors, credentials: true",
            "origins: [{regex: 'https://a|nul+'}]",
            "credentials",
        ),
        (
            "type: waf, shadow: false",
            "except: [{rules: [941100], target: 'ARGS:/a[ab]{400}c/'}]",
            "except[0].target",
        ),
        ("type: ip", "allow: [], deny: [10.0.0.1]", "allow"),
        (
            "type: ip",
            "allow: [10.0.0.0/8, '::1'], deny: [0.0.0.0/0]",
            "allow",
        ),
        ("type: fault", "match: {methods: [ANY]}", "match.methods[0]"),
        (
            "type: compress",
            "encodings: [gzip], levels: {br: 6}",
            "levels.br",
        ),
        (
            "type: authorize",
            "deny: [{methods: ['*']}]",
            "deny[0].methods[0]",
        ),
        (
            "type: authorize",
            "allow: [{methods: ['GET|PUT']}]",
            "allow[0].methods[0]",
        ),
        (
            "type: authorize",
            "deny: [{scopes: ['guest:*']}]",
            "deny[0].scopes",
        ),
        (
            "type: authorize",
            "deny: [{scopes: ['guest trial']}]",
            "deny[0].scopes",
        ),
        ("type: api-key", "partition_after: 5s", "partition_after"),
        (JWT, "tls: {ca: a}", "tls.ca"),
        (LOGIN, "session: {idle: 7d}", "session.idle"),
        (
            LOGIN,
            "groups: claims.roles, session: {claims: [email]}",
            "session.claims",
        ),
        (
            LOGIN,
            "headers: {a: '{claims.name}'}, session: {claims: []}",
            "session.claims",
        ),
        (FORWARD, "take: ['x-auth-*']", "take[0]"),
        (FORWARD, "groups: claims.roles", "take"),
        (FORWARD, "take: [Roles], groups: claims.Roles", "take"),
        (
            FORWARD,
            "send: [], cache: {by: [address], ttl: 1m}",
            "cache.by",
        ),
        ("type: cache", "query: {only: []}", "query.only"),
        ("type: cache", "query: {ignore: ['*_id']}", "query.ignore"),
        ("type: cache", "by: {header: 'x-*'}", "by"),
        (
            "type: cache",
            "ttl: 1m, override: true, heuristic: 0.1",
            "heuristic",
        ),
        ("type: cache", "partition_after: 5s", "partition_after"),
        (LIMIT, CAPPED_COST, "cost"),
        (
            "type: transform",
            "request: {query: {remove: ['utm_*']}}",
            "request.query.remove[0]",
        ),
        (
            "type: transform",
            "response: {headers: {remove: ['x-*']}}",
            "response.headers.remove[0]",
        ),
        (
            "type: transform",
            "response: {edit: {remove: [$.password]}}",
            "response.edit",
        ),
        (
            "type: transform",
            "request: {edit: {remove: ['users.*.role']}}",
            "request.edit",
        ),
        ("type: soap", "request: {to: json}", "request.to"),
        ("type: validate", "schema: s, base: '/v1/*'", "base"),
        ("type: transcode", "schema: s, base: '/v1/*'", "base"),
    ] {
        let refusals = review(common, fields).refusals;
        assert_eq!(refusals.len(), 1, "{fields}: {refusals:?}");
        assert_eq!(refusals[0].path, format!("policies.p.{path}"));
    }
}

#[test]
fn a_rule_of_access_with_a_constant_that_never_matches_is_refused() {
    for (when, count) in [
        ("request.method == 'delete'", 1),
        ("request.method == 'DELETE'", 0),
        ("request.path != '/admin/*'", 1),
        ("request.path in ['/a', 'admin']", 1),
        ("'x-*' in request.headers", 1),
        ("secureEquals(secret('s'), 'a') && request.port == '80'", 1),
        ("secureEquals(secret('s'), 'a') && request.port == 80", 0),
        ("request.path.matches('[.]php($|[?])')", 0),
    ] {
        for list in ["allow", "deny"] {
            let fields = format!(r#"{list}: [{{when: "{when}"}}]"#);
            let refusals = review("type: authorize", &fields).refusals;
            let path = format!("policies.p.{list}[0].when");
            assert_eq!(refusals.len(), count, "{fields}: {refusals:?}");
            assert!(refusals.iter().all(|refusal| refusal.path == path));
        }
    }
}

#[test]
fn a_value_that_is_rarely_meant_literally_causes_a_warning() {
    for (common, fields, path) in [
        ("type: cors", "origins: ['*']", "headers"),
        (CORS, "expose: ['x-*']", "expose"),
        (JWT, "audience: ['*']", "audience"),
        (
            "type: authorize",
            "allow: [{scopes: ['guest:*']}]",
            "allow[0].scopes",
        ),
        ("type: body-limit", "max: 0", "max"),
    ] {
        let warnings = review(common, fields).warnings;
        assert_eq!(warnings.len(), 1, "{fields}: {warnings:?}");
        assert_eq!(warnings[0].path, format!("policies.p.{path}"));
    }
}

#[test]
fn a_comparison_that_never_matches_causes_a_warning_in_each_kind_of_field() {
    let yaml = r#"
upstreams:
  a: {targets: [{address: 'a.example:80'}]}
  b: {targets: [{address: 'b.example:80'}]}
policies:
  rule: {type: authorize, deny: [{when: "request.method.matches('delete')"}]}
  edit: {type: transform, request: {when: "request.port=='80'", body: body}}
routes:
  split:
    upstreams: [{upstream: a}, {upstream: b, when: "'A' in caller.groups"}]
    request: {headers: {set: {x-a: "{request.host == 'A'}"}}}
    access_log: status == '500'
  steps:
    hosts: [steps.example]
    compose:
      steps: {one: {upstream: a, path: "/{request.scheme == 'ws'}"}}
sinks:
  logs: {type: otlp, upstream: a, logs: {when: "method == 'get'"}}
"#;
    let config = Config::default();
    let ops = change(&config, yaml).ops;
    let warnings = gateway_check::warnings(
        &CompiledConfig::new(policies_standard::standard()),
        &config.with_ops(&ops),
        &ops,
    );
    let paths: Vec<&str> = warnings
        .iter()
        .filter(|warning| warning.contains("never matches"))
        .filter_map(|warning| warning.split(':').next())
        .collect();
    assert_eq!(
        paths,
        [
            "policies.edit.request.when",
            "policies.rule.deny[0].when",
            "routes.split.access_log",
            "routes.split.request.headers.set.x-a",
            "routes.split.upstreams[1].when",
            "routes.steps.compose.steps.one.path",
            "sinks.logs.logs.when"
        ]
    );
}

#[test]
fn similar_fields_that_work_are_accepted() {
    for (common, fields) in [
        (CORS, "methods: ['*'], headers: ['*']"),
        ("type: cors", "origins: ['*'], headers: []"),
        (
            "type: ip",
            "allow: [10.0.0.0/8, '::1'], deny: [10.0.0.1, '::1']",
        ),
        ("type: authorize", "deny: [{scopes: ['guest:read']}]"),
        (
            "type: authorize",
            r#"deny: [{when: "'guest:*' in caller.scopes"}]"#,
        ),
        ("type: api-key", "on_partition: deny, partition_after: 5s"),
        (
            LOGIN,
            "consumer: claims.sub, session: {claims: [], lifetime: 5m}",
        ),
        (FORWARD, "take: [Roles], groups: claims.roles"),
        ("type: cache", "query: {ignore: ['utm_*']}"),
        ("type: cors, headers: []", "origins: ['null']"),
        (
            "type: cors, headers: []",
            "origins: [{regex: '.*'}], credentials: true",
        ),
        (
            "type: transform",
            r#"response: {edit: {remove: [$schema, "['*']"]}}"#,
        ),
    ] {
        let review = review(common, fields);
        assert!(
            review.refusals.is_empty() && review.warnings.is_empty(),
            "{fields}: {review:?}"
        );
    }
}

#[test]
fn only_the_policies_and_overrides_that_a_change_puts_are_reviewed() {
    let refused_paths = |config: &Config, yaml: &str| -> Vec<String> {
        let violations = gateway_check::check(
            &policies_standard::standard(),
            config,
            &change(config, yaml),
        );
        violations
            .into_iter()
            .map(|violation| violation.path)
            .collect()
    };
    let mut config = Config::default();
    let stored = format!("policies: {{good: {{{LIMIT}}}, bad: {{{LIMIT}, {CAPPED_COST}}}}}");
    assert_eq!(refused_paths(&config, &stored), ["policies.bad.cost"]);

    config.apply(&change(&config, &stored));
    assert!(
        CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .is_ok()
    );

    let overrides = format!("good: {{{CAPPED_COST}}}, bad: {{headers: false}}");
    let group = format!("groups: {{g: {{policies: {{{overrides}}}}}}}");
    assert_eq!(
        refused_paths(&config, &group),
        ["groups.g.policies.good.cost"]
    );
}
