//! The rules for upstreams.

use super::*;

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
            upstream_with(json!({"hedge": {"after": "60s"}})),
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
