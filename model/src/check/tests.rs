mod no_effect;

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{Revision, document::canonical, policy::TestCatalog};

fn check(config: &Config, change: &Change) -> Vec<Violation> {
    super::check(config, change, &TestCatalog)
}

fn put(kind: Kind, name: &str, value: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: canonical(value),
    }
}

fn change(config: &Config, ops: Vec<Op>) -> Change {
    Change {
        base: config.revision,
        ops,
    }
}

#[test]
fn an_authorization_header_that_a_token_would_replace_is_refused() {
    let token = json!({"issuer": "https://idp.example", "client": {"id": "a", "secret": "s"}});
    let upstream = json!({"targets": [{"address": "10.0.0.1:80"}], "token": token});
    let route = json!({"upstream": "t", "request": {"headers": {"set": {"Authorization": "a"}}}});
    let paths = violation_paths(vec![
        put(Kind::Upstream, "t", &upstream),
        put(Kind::Route, "x", &route),
    ]);
    assert!(
        paths
            .iter()
            .any(|path| path == "routes.x.request.headers.set.Authorization"),
        "{paths:?}"
    );
}

#[test]
fn a_setting_that_all_its_upstreams_replace_is_refused_whichever_comes_last() {
    let host = json!({"host": "b.example"});
    let team = json!({"headers": {"set": {"X-Team": "b"}}});
    let both = json!([{"upstream": "t"}, {"upstream": "u"}]);
    let step = |field: &str, value: Value| {
        json!({
            "compose": {"steps": {"a": {"upstream": "t", field: value}}},
        })
    };
    let fixing = upstream_with(json!({"headers": {"x-key": {"secret": "s"}, "x-team": "a"}}));
    for (route, location) in [
        (
            json!({"upstream": "t", "request": host}),
            Some("request.host"),
        ),
        (
            json!({"upstream": "t", "request": team}),
            Some("request.headers.set.X-Team"),
        ),
        (
            json!({"upstreams": [{"upstream": "t", "request": host}]}),
            Some("upstreams[0].request.host"),
        ),
        (
            json!({"upstream": "u", "mirror": [{"upstream": "t", "request": team}]}),
            Some("mirror[0].request.headers.set.X-Team"),
        ),
        (
            step("headers", json!({"x-team": "b"})),
            Some("compose.steps.a.headers.x-team"),
        ),
        (
            step("send", json!(["x-key"])),
            Some("compose.steps.a.send[0]"),
        ),
        (json!({"upstreams": both, "request": team}), None),
        (
            json!({"upstream": "t", "request": host, "mirror": [{"upstream": "u"}]}),
            None,
        ),
    ] {
        let expected = Vec::from_iter(location.map(|location| format!("routes.x.{location}")));
        let ops = [
            put(Kind::Upstream, "t", &fixing),
            put(Kind::Route, "x", &route),
        ];
        for (first, last) in [(&ops[0], &ops[1]), (&ops[1], &ops[0])] {
            let mut config = valid_config();
            config.apply(&change(
                &config,
                vec![
                    put(Kind::Secret, "s", &json!({"value": "a"})),
                    first.clone(),
                ],
            ));
            let violations = check(&config, &change(&config, vec![last.clone()]));
            assert_eq!(
                Vec::from_iter(violations.into_iter().map(|violation| violation.path)),
                expected
            );
        }
    }
}

/// Returns the paths of all violations when these operations are applied to a small valid
/// configuration.
fn violation_paths(ops: Vec<Op>) -> Vec<String> {
    let config = valid_config();
    let violations = check(&config, &change(&config, ops));
    violations
        .into_iter()
        .map(|violation| violation.path)
        .collect()
}

fn valid_config() -> Config {
    let mut config = Config::default();
    let good = change(
        &config,
        vec![
            put(
                Kind::Upstream,
                "u",
                &json!({"targets": [{"address": "10.0.0.1:80"}]}),
            ),
            put(Kind::Policy, "p", &json!({"type": "api-key"})),
            put(Kind::Group, "g", &json!({})),
            put(Kind::Consumer, "c", &json!({"groups": ["g"]})),
            put(
                Kind::Route,
                "r",
                &json!({
                    "hosts": ["a.example"],
                    "match": [{"path": {"prefix": "/a"}}],
                    "policies": ["p"],
                    "upstream": "u",
                }),
            ),
        ],
    );
    assert_eq!(check(&config, &good), []);
    config.apply(&good);
    config
}

/// Returns an upstream with one target and these fields.
fn upstream_with(fields: Value) -> Value {
    let mut upstream = json!({"targets": [{"address": "a:1"}]});
    upstream
        .as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    upstream
}

#[test]
fn errors_in_upstreams_are_reported() {
    let http2 = |http2: Value| upstream_with(json!({"protocol": "http2", "http2": http2}));
    let cases = [
        (json!({"targets": []}), "upstreams.x.targets"),
        (
            json!({"targets": [{"address": "nowhere"}]}),
            "upstreams.x.targets[0].address",
        ),
        (
            json!({"targets": [{"address": "a:0"}]}),
            "upstreams.x.targets[0].address",
        ),
        (
            json!({"targets": [{"address": "a:1", "weight": 0}]}),
            "upstreams.x.targets",
        ),
        (
            json!({"targets": [{"address": "a:1"}, {"address": "a:1"}]}),
            "upstreams.x.targets[1].address",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "retry": {"attempts": 11}}),
            "upstreams.x.retry.attempts",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "timeout": {"connect": "0ms"}}),
            "upstreams.x.timeout.connect",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "timeout": {"response": "2h"}}),
            "upstreams.x.timeout.response",
        ),
        (
            upstream_with(json!({"timeout": {"idle": "25h"}})),
            "upstreams.x.timeout.idle",
        ),
        (
            upstream_with(json!({"timeout": {"attempt": "2h"}})),
            "upstreams.x.timeout.attempt",
        ),
        (
            upstream_with(json!({"retry": {"methods": ["post"]}})),
            "upstreams.x.retry.methods[0]",
        ),
        (
            upstream_with(json!({"retry": {"budget": {"percent": 101}}})),
            "upstreams.x.retry.budget.percent",
        ),
        (
            upstream_with(json!({"retry": {"backoff": {"base": "1s"}}})),
            "upstreams.x.retry.backoff.base",
        ),
        (
            upstream_with(json!({"retry": {"body_bytes_max": 2_000_000}})),
            "upstreams.x.retry.body_bytes_max",
        ),
        (
            upstream_with(json!({"hedge": {"after": "0ms"}})),
            "upstreams.x.hedge.after",
        ),
        (
            upstream_with(json!({"hedge": {"after": "15s"}})),
            "upstreams.x.hedge.after",
        ),
        (
            upstream_with(json!({"hedge": {"after": "2s"}, "timeout": {"attempt": "1s"}})),
            "upstreams.x.hedge.after",
        ),
        (
            upstream_with(json!({"hedge": {"after": "soon"}})),
            "upstreams.x",
        ),
        (
            upstream_with(json!({"hedge": {"after": "1s", "max": 5}, "retry": {"attempts": 5}})),
            "upstreams.x.hedge.max",
        ),
        (
            upstream_with(json!({"hedge": {"after": "1s"}, "retry": {"attempts": 0}})),
            "upstreams.x.hedge.max",
        ),
        (
            upstream_with(json!({"limits": {"connections": 1_000_001}})),
            "upstreams.x.limits.connections",
        ),
        (upstream_with(json!({"http2": {}})), "upstreams.x.http2"),
        (
            upstream_with(json!({"protocol": "auto", "http2": {}})),
            "upstreams.x.http2",
        ),
        (
            http2(json!({"streams_max": 0})),
            "upstreams.x.http2.streams_max",
        ),
        (
            http2(json!({"streams_max": 1_025})),
            "upstreams.x.http2.streams_max",
        ),
        (
            http2(json!({"stream_window": "8KiB"})),
            "upstreams.x.http2.stream_window",
        ),
        (
            http2(json!({"stream_window": "16MiB"})),
            "upstreams.x.http2.stream_window",
        ),
        (
            http2(json!({"frame_max": "16383B"})),
            "upstreams.x.http2.frame_max",
        ),
        (
            http2(json!({"frame_max": "2MiB"})),
            "upstreams.x.http2.frame_max",
        ),
        (
            http2(json!({"ping_interval": "500ms"})),
            "upstreams.x.http2.ping_interval",
        ),
        (
            http2(json!({"ping_timeout": "0s"})),
            "upstreams.x.http2.ping_timeout",
        ),
        (
            upstream_with(json!({"health": {"passive": {"max_ejected": 101}}})),
            "upstreams.x.health.passive.max_ejected",
        ),
        (
            upstream_with(json!({"health": {"passive": {"rate": {"percent": 1, "requests": 0}}}})),
            "upstreams.x.health.passive.rate.requests",
        ),
        (
            upstream_with(json!({"health": {"active": {}}})),
            "upstreams.x.health.active",
        ),
        (
            upstream_with(json!({"health": {"active": {"tcp": {}, "checkers": 65}}})),
            "upstreams.x.health.active.checkers",
        ),
        (
            upstream_with(json!({"health": {"active": {"http": {}, "tcp": {}}}})),
            "upstreams.x.health.active",
        ),
        (
            upstream_with(json!({"health": {"active": {"tcp": {}, "timeout": "9s"}}})),
            "upstreams.x.health.active.timeout",
        ),
        (
            upstream_with(json!({"health": {"active": {"http": {"path": "x"}}}})),
            "upstreams.x.health.active.http.path",
        ),
        (
            upstream_with(json!({"health": {"active": {"grpc": {}}}})),
            "upstreams.x.health.active.grpc",
        ),
        (json!({"targets": 7}), "upstreams.x"),
        (
            json!({
                "targets": [{"address": "a:1"}],
                "balance": {"maglev": {"by": {"header": "a b"}}},
            }),
            "upstreams.x.balance.maglev.by.header",
        ),
        (
            json!({
                "targets": [{"address": "a:1"}],
                "balance": {"maglev": {"by": {"cookie": "a=b"}}},
            }),
            "upstreams.x.balance.maglev.by.cookie",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "balance": {"maglev": {"by": {"query": ""}}}}),
            "upstreams.x.balance.maglev.by.query",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "balance": "magic"}),
            "upstreams.x",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "sticky": {"cookie": "a;b"}}),
            "upstreams.x.sticky.cookie",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "sticky": {"cookie": "a", "ttl": "401d"}}),
            "upstreams.x.sticky.ttl",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "sticky": {"cookie": "a", "path": "/;"}}),
            "upstreams.x.sticky.path",
        ),
        (
            json!({
                "targets": [{"address": "a:1"}],
                "sticky": {"cookie": "a", "same_site": "none"},
            }),
            "upstreams.x.sticky.same_site",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "slow_start": "2h"}),
            "upstreams.x.slow_start",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "dns_refresh": "0s"}),
            "upstreams.x.dns_refresh",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "panic_percent": 101}),
            "upstreams.x.panic_percent",
        ),
        (
            json!({"targets": [{"address": "a:1", "priority": 128}]}),
            "upstreams.x.targets[0].priority",
        ),
        (
            json!({"targets": [{"address": "a:1", "zone": ""}]}),
            "upstreams.x.targets[0].zone",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"sni": "10.0.0.1"}}),
            "upstreams.x.tls.sni",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"sni": "A.example"}}),
            "upstreams.x.tls.sni",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"sni": "a", "sni_from": "host"}}),
            "upstreams.x.tls.sni_from",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"name": "a:1"}}),
            "upstreams.x.tls.name",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"verify": false, "name": "a"}}),
            "upstreams.x.tls.name",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"min_version": "1.1"}}),
            "upstreams.x",
        ),
        (
            json!({"targets": [{"address": "a:1"}], "tls": {"certificate": "gone"}}),
            "upstreams.x.tls.certificate",
        ),
    ];
    for (value, path) in cases {
        assert_eq!(
            violation_paths(vec![put(Kind::Upstream, "x", &value)]),
            [path],
            "{value}"
        );
    }
    for address in ["10.0.0.1:80", "[::1]:80", "some-host.example:65535"] {
        assert!(
            violation_paths(vec![put(
                Kind::Upstream,
                "x",
                &json!({"targets": [{"address": address}]})
            )])
            .is_empty(),
            "{address}"
        );
    }
}

#[test]
fn limits_are_checked_for_all_kinds() {
    let sink = json!({"type": "syslog", "upstream": "u", "audit": true, "buffer": "4KiB"});
    let revocation =
        json!({"issuer": "a", "tokens": {"token": ""}, "issued_before_s": 1, "ends_at_s": 2});
    for (kind, object, path) in [
        (Kind::Sink, sink, "sinks.x.buffer"),
        (Kind::Secret, json!({"value": ""}), "secrets.x.value"),
        (Kind::Revocation, revocation, "revocations.x.tokens.token"),
        (
            Kind::Consumer,
            json!({"labels": {"a": ""}}),
            "consumers.x.labels.a",
        ),
    ] {
        assert_eq!(violation_paths(vec![put(kind, "x", &object)]), [path]);
    }
}

#[test]
fn routes_from_kubernetes_may_overlap_with_any_route() {
    let origin =
        json!({"kind": "HTTPRoute", "name": "a/b", "created_s": 1, "rule": 0, "listeners": []});
    for kind in [Kind::Route, Kind::TcpRoute] {
        let own = put(
            kind,
            "x",
            &json!({"hosts": ["moved.example"], "upstream": "u"}),
        );
        let generated = json!({"hosts": ["moved.example"], "upstream": "u", "kubernetes": origin});
        let both = vec![
            put(kind, "k8s.p.a", &generated),
            put(kind, "k8s.p.b", &generated),
        ];
        for (first, last) in [(vec![own.clone()], both.clone()), (both, vec![own])] {
            let mut config = valid_config();
            config.apply(&change(&config, first));
            assert_eq!(check(&config, &change(&config, last)), []);
        }
        let paths = violation_paths(vec![put(kind, "x", &generated)]);
        assert_eq!(paths, [format!("{}.x.kubernetes", kind.plural())]);
    }
}

#[test]
fn errors_in_routes_are_reported() {
    let cases = [
        (json!({}), "routes.x"),
        (
            json!({"upstream": "u", "respond": {"status": 200}}),
            "routes.x",
        ),
        (json!({"upstream": "v"}), "routes.x.upstream"),
        (
            json!({"upstream": "u", "policies": ["q"]}),
            "routes.x.policies[0]",
        ),
        (
            json!({"upstreams": [{"upstream": "u", "weight": 0}]}),
            "routes.x.upstreams",
        ),
        (
            json!({"upstreams": [{"weight": 1}]}),
            "routes.x.upstreams[0]",
        ),
        (
            json!({"upstreams": [{"upstream": "u", "respond": {"status": 500}}]}),
            "routes.x.upstreams[0]",
        ),
        (
            json!({"upstreams": [{"respond": {"status": 204, "body": "a"}}]}),
            "routes.x.upstreams[0].respond.body",
        ),
        (
            json!({"upstreams": [{"respond": {"status": 500}}, {"upstream": "v"}]}),
            "routes.x.upstreams[1].upstream",
        ),
        (
            json!({"upstream": "u", "mirror": [{"upstream": "v"}]}),
            "routes.x.mirror[0].upstream",
        ),
        (
            json!({"upstream": "u", "mirror": [{"upstream": "u", "percent": 0}]}),
            "routes.x.mirror[0].percent",
        ),
        (
            json!({"redirect": {"host": "a"}, "mirror": [{"upstream": "u"}]}),
            "routes.x.mirror",
        ),
        (
            json!({"upstream": "u", "timeout": {"request": "25h"}}),
            "routes.x.timeout.request",
        ),
        (
            json!({"upstream": "u", "hosts": ["A.example"]}),
            "routes.x.hosts[0]",
        ),
        (
            json!({"upstream": "u", "hosts": ["a.example:80"]}),
            "routes.x.hosts[0]",
        ),
        (
            json!({"upstream": "u", "hosts": ["a.*.example"]}),
            "routes.x.hosts[0]",
        ),
        (
            json!({"upstream": "u", "match": [{"path": {"prefix": "a"}}]}),
            "routes.x.match[0].path.prefix",
        ),
        (
            json!({"upstream": "u", "match": [{"path": {"exact": "/a/../b"}}]}),
            "routes.x.match[0].path.exact",
        ),
        (
            json!({"upstream": "u", "match": [{"path": {"regex": "("}}]}),
            "routes.x.match[0].path.regex",
        ),
        (
            json!({"upstream": "u", "match": [{"path": {"template": "/a/{id"}}]}),
            "routes.x.match[0].path.template",
        ),
        (
            json!({"upstream": "u", "match": [{"path": {"template": "/{a...}/b"}}]}),
            "routes.x.match[0].path.template",
        ),
        (
            json!({"upstream": "u", "match": [{"methods": ["get"]}]}),
            "routes.x.match[0].methods[0]",
        ),
        (
            json!({"upstream": "u", "match": [{"headers": {"a b": {"exact": "1"}}}]}),
            "routes.x.match[0].headers.a b",
        ),
        (
            json!({"upstream": "u", "request": {"headers": {"set": {"host": "b"}}}}),
            "routes.x.request.headers.set.host",
        ),
        (
            json!({"upstream": "u", "response": {"headers": {"remove": ["content-length"]}}}),
            "routes.x.response.headers.remove[0]",
        ),
        (
            json!({
                "upstream": "u",
                "match": [{"path": {"exact": "/e"}}],
                "request": {"path": {"prefix": "/b"}},
            }),
            "routes.x.request.path.prefix",
        ),
        (
            json!({"redirect": {"status": 200, "scheme": "https"}}),
            "routes.x.redirect.status",
        ),
        (
            json!({"respond": {"status": 200}, "request": {"host": "b"}}),
            "routes.x.request",
        ),
        (json!({"redirect": {}}), "routes.x.redirect"),
        (json!({"redirect": {"status": 303}}), "routes.x.redirect"),
        (
            json!({"match": [{"methods": ["POST", "GET"]}], "redirect": {"status": 303}}),
            "routes.x.redirect",
        ),
        (
            json!({"match": [{"methods": ["POST"]}], "redirect": {"status": 307}}),
            "routes.x.redirect",
        ),
        (
            json!({"match": [{"scheme": "https"}], "redirect": {"scheme": "https"}}),
            "routes.x.redirect",
        ),
        (
            json!({"hosts": ["a"], "redirect": {"host": "a"}}),
            "routes.x.redirect",
        ),
        (
            json!({"match": [{"path": {"exact": "/a"}}], "redirect": {"path": {"full": "/a"}}}),
            "routes.x.redirect",
        ),
        (
            json!({"redirect": {"path": {"prefix": "/"}}}),
            "routes.x.redirect",
        ),
        (
            json!({"upstream": "u", "https_redirect": true, "match": [{"scheme": "http"}]}),
            "routes.x.https_redirect",
        ),
        (
            json!({"respond": {"status": 99}}),
            "routes.x.respond.status",
        ),
        (
            json!({"respond": {"status": 204, "body": "x"}}),
            "routes.x.respond.body",
        ),
    ];
    for (value, path) in cases {
        assert_eq!(
            violation_paths(vec![put(Kind::Route, "x", &value)]),
            [path],
            "{value}"
        );
    }
}

#[test]
fn a_canary_needs_another_upstream_and_rising_steps() {
    let next = || {
        put(
            Kind::Upstream,
            "v",
            &json!({"targets": [{"address": "a:1"}]}),
        )
    };
    let with = |canary: Value| json!({"hosts": ["x.example"], "upstream": "u", "canary": canary});
    for (route, path) in [
        (
            json!({"upstreams": [{"upstream": "u"}], "canary": {"upstream": "v"}}),
            "routes.x.canary",
        ),
        (with(json!({"upstream": "u"})), "routes.x.canary.upstream"),
        (
            with(json!({"upstream": "gone"})),
            "routes.x.canary.upstream",
        ),
        (
            with(json!({"upstream": "v", "steps": []})),
            "routes.x.canary.steps",
        ),
        (
            with(json!({"upstream": "v", "steps": [0, 100]})),
            "routes.x.canary.steps[0]",
        ),
        (
            with(json!({"upstream": "v", "steps": [5, 50]})),
            "routes.x.canary.steps",
        ),
        (
            with(json!({"upstream": "v", "steps": [5, 5, 100]})),
            "routes.x.canary.steps",
        ),
        (
            with(json!({"upstream": "v", "every": "9s"})),
            "routes.x.canary.every",
        ),
        (
            with(json!({"upstream": "v", "every": "25h"})),
            "routes.x.canary.every",
        ),
        (
            with(json!({"upstream": "v", "by": {"header": "a b"}})),
            "routes.x.canary.by.header",
        ),
    ] {
        assert_eq!(
            violation_paths(vec![next(), put(Kind::Route, "x", &route)]),
            [path],
            "{route}"
        );
    }

    let both = || {
        vec![
            next(),
            put(Kind::Route, "x", &with(json!({"upstream": "v"}))),
        ]
    };
    assert!(violation_paths(both()).is_empty());

    let mut config = valid_config();
    config.apply(&change(&config, both()));
    let gone = Op::Delete {
        kind: Kind::Upstream,
        name: Name::new("v").unwrap(),
    };
    let used = check(&config, &change(&config, vec![gone]));
    assert!(
        used[0].message.contains("routes.x.canary.upstream"),
        "{used:?}"
    );
}

#[test]
fn a_redirect_that_leads_elsewhere_is_accepted() {
    for route in [
        json!({"match": [{"methods": ["POST"]}], "redirect": {"status": 303}}),
        json!({"match": [{"methods": ["POST"]}], "redirect": {"status": 302}}),
        json!({"redirect": {"scheme": "https"}}),
        json!({"hosts": ["a"], "redirect": {"scheme": "https", "host": "a"}}),
        json!({"match": [{"scheme": "https"}], "redirect": {"port": 8443}}),
        json!({"redirect": {"host": "a"}}),
        json!({"hosts": ["a", "b"], "redirect": {"host": "a"}}),
        json!({"redirect": {"path": {"full": "/a"}}}),
    ] {
        assert_eq!(
            violation_paths(vec![put(Kind::Route, "x", &route)]),
            [""; 0],
            "{route}"
        );
    }
}

#[test]
fn routes_for_different_schemes_and_listeners_do_not_overlap() {
    let upstream = || {
        put(
            Kind::Upstream,
            "u",
            &json!({"targets": [{"address": "a:1"}]}),
        )
    };
    let both = |one: Value, other: Value| {
        violation_paths(vec![
            upstream(),
            put(Kind::Route, "a", &one),
            put(Kind::Route, "b", &other),
        ])
    };
    let all = json!({"upstream": "u"});
    let on = |matching: Value| json!({"match": [matching], "upstream": "u"});
    assert_eq!(
        both(json!({"redirect": {"scheme": "https"}}), all.clone()),
        [""; 0]
    );
    assert_eq!(both(on(json!({"scheme": "https"})), all.clone()), [""; 0]);
    assert_eq!(
        both(
            on(json!({"listener": "proxy"})),
            on(json!({"listener": "proxy-tls"}))
        ),
        [""; 0]
    );
    assert_eq!(
        both(
            on(json!({"scheme": "http"})),
            json!({"redirect": {"scheme": "https"}})
        ),
        ["routes.b.match"]
    );
}

#[test]
fn all_errors_are_reported_at_once() {
    let upstream = put(Kind::Upstream, "x", &json!({"targets": []}));
    let route = put(
        Kind::Route,
        "x",
        &json!({"hosts": ["B"], "upstream": "gone", "policies": ["none"]}),
    );
    assert_eq!(violation_paths(vec![upstream, route]).len(), 4);
}

#[test]
fn a_referenced_object_cannot_be_deleted_alone() {
    let delete = |kind, name| Op::Delete {
        kind,
        name: Name::new(name).unwrap(),
    };
    assert_eq!(
        violation_paths(vec![delete(Kind::Upstream, "u")]),
        ["upstreams.u"]
    );
    assert_eq!(
        violation_paths(vec![delete(Kind::Policy, "p")]),
        ["policies.p"]
    );
    assert_eq!(
        violation_paths(vec![delete(Kind::Group, "g")]),
        ["groups.g"]
    );
    assert!(
        violation_paths(vec![delete(Kind::Upstream, "u"), delete(Kind::Route, "r")]).is_empty()
    );
    assert!(violation_paths(vec![delete(Kind::Consumer, "c")]).is_empty());
}

#[test]
fn a_policy_that_another_one_names_exists_and_stays() {
    let any_of = |names: Value| {
        put(
            Kind::Policy,
            "any",
            &json!({"type": "any-of", "policies": names}),
        )
    };
    assert_eq!(
        violation_paths(vec![any_of(json!(["p", "gone"]))]),
        ["policies.any.policies[1]"]
    );

    let mut config = valid_config();
    config.apply(&change(
        &config,
        vec![
            any_of(json!(["p"])),
            Op::Delete {
                kind: Kind::Route,
                name: Name::new("r").unwrap(),
            },
        ],
    ));

    let delete = |names: &[&str]| {
        let ops = names.iter().map(|name| Op::Delete {
            kind: Kind::Policy,
            name: Name::new(name).unwrap(),
        });
        check(&config, &change(&config, ops.collect()))
    };
    let violations = delete(&["p"]);
    assert!(
        violations
            .iter()
            .any(|one| one.message.contains("policies.any.policies[0]")),
        "{violations:?}"
    );
    assert!(
        !delete(&["p", "any"])
            .iter()
            .any(|one| one.message.contains("policies.any"))
    );
}

#[test]
fn objects_stay_if_a_policy_that_can_not_be_parsed_may_name_them() {
    let secret = |name| put(Kind::Secret, name, &json!({"value": "hush"}));
    let policy = put(
        Kind::Policy,
        "new",
        &json!({"type": "unknown", "client": [{"key": "used"}]}),
    );
    let mut config = Config::default();
    config.apply(&change(
        &config,
        vec![secret("used"), secret("unused"), policy],
    ));

    let delete = |name| {
        let op = Op::Delete {
            kind: Kind::Secret,
            name: Name::new(name).unwrap(),
        };
        check(&config, &change(&config, vec![op]))
    };
    assert!(
        delete("used")[0]
            .message
            .starts_with("is still used by policies.new.client")
    );
    assert_eq!(delete("unused"), []);
}

#[test]
fn an_alias_belongs_to_one_consumer_or_group() {
    let consumer = |name, aliases: Value| put(Kind::Consumer, name, &json!({"aliases": aliases}));
    let group = |name, aliases: Value| put(Kind::Group, name, &json!({"aliases": aliases}));
    for (ops, paths) in [
        (
            vec![
                consumer("x", json!(["7F9C", "a b"])),
                group("x", json!(["7F9C"])),
            ],
            vec![],
        ),
        (
            vec![
                consumer("x", json!(["a"])),
                consumer("y", json!(["b", "a"])),
            ],
            vec!["consumers.x.aliases[0]", "consumers.y.aliases[1]"],
        ),
        (
            vec![consumer("x", json!(["c"]))],
            vec!["consumers.x.aliases[0]"],
        ),
        (
            vec![consumer("x", json!(["y"])), consumer("y", json!([]))],
            vec!["consumers.x.aliases[0]", "consumers.y"],
        ),
        (vec![group("x", json!(["g"]))], vec!["groups.x.aliases[0]"]),
        (
            vec![group("x", json!(["", "a".repeat(257), "a\nb"]))],
            vec![
                "groups.x.aliases[0]",
                "groups.x.aliases[1]",
                "groups.x.aliases[2]",
            ],
        ),
        (
            vec![group(
                "x",
                (0..101).map(|number| number.to_string()).collect(),
            )],
            vec!["groups.x.aliases"],
        ),
    ] {
        assert_eq!(violation_paths(ops), paths);
    }
}

#[test]
fn routes_for_the_same_requests_are_refused() {
    let route = |path: &str| {
        json!({
            "hosts": ["a.example", "b.example"],
            "match": [{"path": {"prefix": path}}],
            "upstream": "u",
        })
    };
    assert_eq!(
        violation_paths(vec![put(Kind::Route, "x", &route("/a/"))]),
        ["routes.x.match"]
    );
    assert!(violation_paths(vec![put(Kind::Route, "x", &route("/b"))]).is_empty());
    assert_eq!(
        violation_paths(vec![
            put(Kind::Route, "x", &route("/b")),
            put(Kind::Route, "y", &route("/b"))
        ])
        .len(),
        2
    );

    // A route does not overlap with its own previous version.
    assert!(
        violation_paths(vec![put(
            Kind::Route,
            "r",
            &json!({"hosts": ["a.example"], "match": [{"path": {"prefix": "/a"}}], "upstream": "u"})
        )])
        .is_empty()
    );
}

fn any_op() -> impl Strategy<Value = Op> {
    let name =
        prop_oneof![Just("a"), Just("b"), Just("c")].prop_map(|name| Name::new(name).unwrap());
    let doc = prop_oneof![
        Just(r#"{"targets":[]}"#),
        Just("{}"),
        Just("[]"),
        Just(r#"{"upstream":"a"}"#),
        Just("?")
    ];
    (0..Kind::ALL.len(), name, prop::option::of(doc)).prop_map(|(kind, name, doc)| match doc {
        Some(doc) => Op::Put {
            kind: Kind::ALL[kind],
            name,
            doc: Arc::from(doc.as_bytes()),
        },
        None => Op::Delete {
            kind: Kind::ALL[kind],
            name,
        },
    })
}

proptest! {
    /// Applying a change always succeeds with the same result, increases the revision by at most
    /// one, and does nothing on a conflict.
    #[test]
    fn apply_is_total_and_deterministic(changes in prop::collection::vec(prop::collection::vec(any_op(), 0..6), 0..12)) {
        let mut one = Config::default();
        let mut other = Config::default();
        for ops in changes {
            let before = one.clone();
            let stale = Change { base: Revision(before.revision.0 + 1), ops: ops.clone() };
            prop_assert_eq!(one.apply(&stale), crate::Outcome::Conflict(before.revision));
            prop_assert_eq!(&one, &before);
            let change = Change { base: one.revision, ops };
            let _ = check(&one, &change);
            let outcome = one.apply(&change);
            prop_assert_eq!(outcome, other.apply(&change));
            prop_assert_eq!(&one, &other);
            match outcome {
                crate::Outcome::Applied(revision) => prop_assert_eq!(revision, before.revision.next()),
                crate::Outcome::Unchanged(revision) => {
                    prop_assert_eq!(revision, before.revision);
                    prop_assert_eq!(&one, &before);
                }
                crate::Outcome::Conflict(_) => prop_assert!(false),
            }
        }
    }
}

#[test]
fn the_claims_of_old_route_versions_are_removed() {
    let route = |path: &str| json!({"match": [{"path": {"prefix": path}}], "upstream": "u"});
    let mut config = valid_config();
    let overlaps = |config: &Config| {
        let new = change(config, vec![put(Kind::Route, "new", &route("/one/"))]);
        check(config, &new)
            .into_iter()
            .map(|violation| violation.path)
            .collect::<Vec<_>>()
    };
    config.apply(&change(
        &config,
        vec![put(Kind::Route, "old", &route("/one"))],
    ));
    assert_eq!(overlaps(&config), ["routes.new.match"]);

    config.apply(&change(
        &config,
        vec![put(Kind::Route, "old", &route("/two"))],
    ));
    assert_eq!(overlaps(&config), [""; 0]);

    config.apply(&change(
        &config,
        vec![put(Kind::Route, "old", &route("/one"))],
    ));

    let gone = Op::Delete {
        kind: Kind::Route,
        name: Name::new("old").unwrap(),
    };
    config.apply(&change(&config, vec![gone]));
    assert_eq!(overlaps(&config), [""; 0]);
    let fresh = valid_config();
    assert_eq!((config.routes, config.claims), (fresh.routes, fresh.claims));
}

#[test]
fn errors_in_tcp_routes_are_reported() {
    let tcp = |spec: serde_json::Value| violation_paths(vec![put(Kind::TcpRoute, "t", &spec)]);
    for good in [
        json!({"hosts": ["db.example", "*.db.example"], "upstream": "u"}),
        json!({
            "listeners": ["postgres"],
            "upstreams": [{"upstream": "u"}, {"upstream": "u", "weight": 0}],
        }),
        json!({
            "listeners": ["proxy-tls"],
            "upstream": "u",
            "idle_timeout": "0s",
            "connections_max": 10,
        }),
    ] {
        assert!(tcp(good.clone()).is_empty(), "{good}");
    }
    for (bad, paths) in [
        (json!({"upstream": "u"}), &["tcp_routes.t"][..]),
        (json!({"hosts": ["a.example"]}), &["tcp_routes.t"]),
        (
            json!({"hosts": ["a.example"], "upstream": "nope"}),
            &["tcp_routes.t.upstream"],
        ),
        (
            json!({"hosts": ["A.example", "192.0.2.1", "a.*"], "upstream": "u"}),
            &[
                "tcp_routes.t.hosts[0]",
                "tcp_routes.t.hosts[1]",
                "tcp_routes.t.hosts[2]",
            ],
        ),
        (
            json!({"listeners": ["a", "a"], "upstream": "u", "upstreams": [{"upstream": "u"}]}),
            &["tcp_routes.t.listeners[1]", "tcp_routes.t"],
        ),
        (
            json!({"hosts": ["a.b"], "upstream": "u", "idle_timeout": "2d"}),
            &["tcp_routes.t.idle_timeout"],
        ),
    ] {
        assert_eq!(tcp(bad.clone()), paths, "{bad}");
    }
}

#[test]
fn tcp_routes_for_the_same_connections_are_refused() {
    let tcp = |listener: &str, hosts: &[&str]| {
        json!({
            "listeners": [listener],
            "hosts": hosts,
            "upstream": "u",
        })
    };
    let mut config = valid_config();
    let first = json!({"hosts": ["a.example", "*.example"], "upstream": "u"});
    config.apply(&change(&config, vec![put(Kind::TcpRoute, "first", &first)]));

    let overlaps = |config: &Config, listener: &str, hosts: &[&str]| {
        let new = change(
            config,
            vec![put(Kind::TcpRoute, "new", &tcp(listener, hosts))],
        );
        check(config, &new)
            .into_iter()
            .map(|violation| violation.path)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        overlaps(&config, "proxy-tls", &["a.example"]),
        ["tcp_routes.new.hosts"]
    );
    assert_eq!(overlaps(&config, "proxy-tls", &["b.example"]), [""; 0]);
    assert_eq!(overlaps(&config, "postgres", &["a.example"]), [""; 0]);
    assert_eq!(overlaps(&config, "proxy-tls", &[]), [""; 0]);

    let gone = Op::Delete {
        kind: Kind::TcpRoute,
        name: Name::new("first").unwrap(),
    };
    config.apply(&change(&config, vec![gone]));
    assert_eq!(overlaps(&config, "proxy-tls", &["a.example"]), [""; 0]);
    assert_eq!(config.tcp_claims, valid_config().tcp_claims);
}

#[test]
fn tcp_routes_cannot_use_an_upstream_with_tls() {
    let tls = json!({"targets": [{"address": "a:1"}], "tls": {}});
    let plain = json!({"targets": [{"address": "a:1"}]});
    let route = json!({"hosts": ["a.example"], "upstream": "x"});
    let both = |upstream| {
        vec![
            put(Kind::Upstream, "x", upstream),
            put(Kind::TcpRoute, "t", &route),
        ]
    };
    assert!(violation_paths(both(&plain)).is_empty());
    assert_eq!(
        violation_paths(both(&tls)),
        ["upstreams.x.tls", "tcp_routes.t.upstream"]
    );

    let mut config = valid_config();
    config.apply(&change(&config, both(&plain)));
    let later = check(
        &config,
        &change(&config, vec![put(Kind::Upstream, "x", &tls)]),
    );
    assert_eq!(
        later
            .iter()
            .map(|violation| &*violation.path)
            .collect::<Vec<_>>(),
        ["upstreams.x.tls"]
    );

    let gone = Op::Delete {
        kind: Kind::Upstream,
        name: Name::new("x").unwrap(),
    };
    let used = check(&config, &change(&config, vec![gone]));
    assert_eq!(used[0].path, "upstreams.x");
}
