//! Routes that match the same requests.

use super::*;

#[test]
fn routes_from_kubernetes_may_overlap_with_any_route() {
    let origin =
        json!({"kind": "HTTPRoute", "name": "a/b", "created_s": 1, "rule": 0, "listeners": []});
    let registry = json!({"type": "kubernetes", "gateway_api": {"uses": {"upstreams": ["u"]}}});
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
            let mut config = valid_config().with_ops(&[put(Kind::Registry, "p", &registry)]);
            config.apply(&change(&config, first));
            assert_eq!(check(&config, &change(&config, last)), []);
        }
        let paths = violation_paths(vec![put(kind, "x", &generated)]);
        assert_eq!(paths, [format!("{}.x.kubernetes", kind.plural())]);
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

#[test]
fn the_host_matches_of_old_route_versions_are_removed() {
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
    assert_eq!(
        (config.routes, config.host_matches),
        (fresh.routes, fresh.host_matches)
    );
}
