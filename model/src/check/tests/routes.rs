//! The rules for routes, and for their canaries and redirects.

use super::*;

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
