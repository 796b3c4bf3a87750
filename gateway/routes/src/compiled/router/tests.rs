//! Tests the router against a simple implementation that tries every route, and tests the
//! precedence rules of the Gateway API.

use std::cmp::Reverse;

use gateway_core::message::matcher::Arrival;
use http::{HeaderMap, HeaderValue, Method};
use model::{
    Config, Entry, HostPattern, Kind, Name, Revision, Route,
    config::StoredObject,
    route::{Listener, Match, PathMatch, Scheme, ValueMatch},
};
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::compiled::CompiledConfig;

fn put(config: &mut Config, name: &str, created: u64, doc: &str) {
    let stored = StoredObject::new(
        Kind::Route,
        Revision(created),
        Revision(created),
        doc.as_bytes().into(),
    );
    config.insert(Kind::Route, Name::new(name).unwrap(), stored);
}

fn compiled_config(routes: &[(&str, &str)]) -> CompiledConfig {
    let mut config = Config::default();
    for (created, (name, spec)) in (1..).zip(routes) {
        put(
            &mut config,
            name,
            created,
            &format!(r#"{{{spec},"respond":{{"status":200}}}}"#),
        );
    }
    CompiledConfig::empty().install(&config).unwrap()
}

fn route_for(
    compiled: &CompiledConfig,
    method: &str,
    host: &str,
    path: &str,
    headers: &[&'static str],
) -> Option<String> {
    let method = Method::from_bytes(method.as_bytes()).unwrap();
    let mut map = HeaderMap::new();
    for name in headers {
        map.insert(*name, HeaderValue::from_static("1"));
    }

    let head = Head {
        method: &method,
        host,
        path,
        query: Some("q=1"),
        headers: &map,
        arrival: Arrival::PLAIN,
    };
    compiled
        .route(&head)
        .map(|matched| matched.route.name.to_string())
}

#[test]
fn more_specific_routes_have_precedence() {
    // The precedence increases with each route.
    let h = r#""hosts":["h"]"#;
    let rows = [
        ("any", r#""hosts":[]"#.to_owned()),
        ("wild", r#""hosts":["*.h"]"#.to_owned()),
        ("longer-wild", r#""hosts":["*.b.h"]"#.to_owned()),
        (
            "root",
            format!(r#"{h},"match":[{{"path":{{"regex":"/a/.*|/nope"}},"methods":["PUT"]}}]"#),
        ),
        (
            "short",
            format!(r#"{h},"match":[{{"path":{{"prefix":"/a"}}}}]"#),
        ),
        (
            "regex",
            format!(r#"{h},"match":[{{"path":{{"regex":"(?i)^/a/.*x"}}}}]"#),
        ),
        (
            "long",
            format!(r#"{h},"match":[{{"path":{{"prefix":"/a/b/"}}}}]"#),
        ),
        (
            "query",
            format!(
                r#"{h},"match":[{{"path":{{"prefix":"/a/b"}},"query":{{"q":{{"exact":"1"}}}}}}]"#
            ),
        ),
        (
            "header",
            format!(
                r#"{h},"match":[{{"path":{{"prefix":"/a/b"}},"headers":{{"x":{{"exact":"1"}}}}}}]"#
            ),
        ),
        (
            "method",
            format!(r#"{h},"match":[{{"path":{{"prefix":"/a/b"}},"methods":["POST"]}}]"#),
        ),
        (
            "template",
            format!(r#"{h},"match":[{{"path":{{"template":"/a/{{x}}/c"}}}}]"#),
        ),
        (
            "exact",
            format!(r#"{h},"match":[{{"path":{{"exact":"/a/b/c/d"}}}}]"#),
        ),
    ];
    let routes: Vec<(&str, &str)> = rows.iter().map(|(name, spec)| (*name, &**spec)).collect();
    let compiled = compiled_config(&routes);
    for (method, host, path, headers, route) in [
        ("GET", "h", "/a/b/c/d", &["x"][..], "exact"),
        ("POST", "h", "/a/b/c", &["x"], "template"),
        ("POST", "h", "/a/b/x", &["x"], "method"),
        ("GET", "h", "/a/b/x", &["x"], "header"),
        ("GET", "h", "/a/b/x", &[], "query"),
        ("GET", "h", "/a/bc", &[], "short"),
        ("GET", "h", "/a/x", &[], "regex"),
        ("GET", "h", "/A/x", &[], "regex"),
        ("PUT", "h", "/a/bc", &[], "short"),
        ("PUT", "h", "/nope", &[], "root"),
        ("GET", "h", "/nope", &[], "any"),
        ("GET", "h", "/ab", &[], "any"),
        ("GET", "x.h", "/", &[], "wild"),
        ("GET", "y.x.h", "/", &[], "wild"),
        ("GET", "x.b.h", "/", &[], "longer-wild"),
        ("GET", "b.h", "/", &[], "wild"),
        ("GET", ".h", "/", &[], "any"),
        ("GET", "xh", "/", &[], "any"),
    ] {
        assert_eq!(
            route_for(&compiled, method, host, path, headers).as_deref(),
            Some(route),
            "{method} {host} {path}"
        );
    }
}

#[test]
fn among_equal_routes_the_older_one_wins_and_then_the_name() {
    let mut config = Config::default();
    let doc = r#"{"respond":{"status":200}}"#;
    put(&mut config, "b", 5, doc);
    put(&mut config, "c", 5, doc);
    put(&mut config, "a", 6, doc);
    let compiled = CompiledConfig::empty().install(&config).unwrap();
    assert_eq!(
        route_for(&compiled, "GET", "h", "/", &[]).as_deref(),
        Some("b")
    );
}

/// A simple implementation for comparison: tries every route, one after another.
fn naive(config: &Config, head: &Head<'_>) -> Option<String> {
    let mut best: Option<(Vec<i64>, u64, String, usize)> = None;
    for (name, Entry { created, spec, .. }) in &config.routes {
        let any = vec![String::new()];
        for host in if spec.hosts.is_empty() {
            &any
        } else {
            &spec.hosts
        } {
            let rank = match host.strip_prefix('*') {
                _ if host.is_empty() => 0,
                Some(suffix) if head.host.ends_with(suffix) && head.host.len() > suffix.len() => {
                    i64::try_from(suffix.len()).unwrap()
                }
                None if *host == head.host => 1000,
                _ => continue,
            };
            let default = vec![Match::default()];
            let matches = if spec.matches.is_empty() {
                &default
            } else {
                &spec.matches
            };
            for (index, one) in matches.iter().enumerate() {
                let Some(path) = naive_path(one.path.as_ref(), head.path) else {
                    continue;
                };
                let methods = one.methods.is_empty()
                    || one.methods.iter().any(|m| *m == head.method.as_str());
                let headers = one.headers.iter().all(|(name, value)| match value {
                    ValueMatch::Exact(want) => {
                        head.headers.get(name).is_some_and(|have| have == &**want)
                    }
                    ValueMatch::Present(want) => head.headers.contains_key(name) == *want,
                    ValueMatch::Regex(_) => unreachable!(),
                });
                let scheme = one
                    .scheme
                    .is_none_or(|want| want == head.arrival.scheme(head.headers));
                let listener = one
                    .listener
                    .is_none_or(|want| want == head.arrival.listener);
                if !methods || !headers || !scheme || !listener {
                    continue;
                }

                let mut order: Vec<i64> = vec![-rank];
                order.extend(path);
                order.push(-i64::from(one.scheme.is_some()) - i64::from(one.listener.is_some()));
                order.extend([
                    i64::from(one.methods.is_empty()),
                    -i64::try_from(one.headers.len()).unwrap(),
                ]);

                let this = (order, created.0, name.to_string(), index);
                if best.as_ref().is_none_or(|best| this < *best) {
                    best = Some(this);
                }
            }
        }
    }
    best.map(|(_, _, name, _)| name)
}

/// Returns the precedence of a path match as a list of fixed length. Lower lists come first.
fn naive_path(spec: Option<&PathMatch>, path: &str) -> Option<[i64; 6]> {
    let len = |text: &str| -i64::try_from(text.trim_end_matches('/').len()).unwrap();
    match spec {
        None => Some([2, 0, 0, 0, 0, 0]),
        Some(PathMatch::Exact(want)) => (want == path).then_some([0; 6]),
        Some(PathMatch::Prefix(want)) => {
            let want = want.trim_end_matches('/');
            let takes = path == want || path.starts_with(&format!("{want}/"));
            takes.then_some([2, len(want), 0, 0, 0, 0])
        }
        Some(PathMatch::Regex(regex)) => {
            let (start, end) = regex.split_once(".*").unwrap();
            let takes = path
                .strip_prefix(start)
                .is_some_and(|rest| rest.ends_with(end));
            takes.then_some([2, len(start), len(regex), 0, 0, 0])
        }
        Some(PathMatch::Template(template)) => {
            let want: Vec<&str> = template.split('/').collect();
            let have: Vec<&str> = path.split('/').collect();
            let mut order = [1, 0, 0, 0, 0, 0];
            for (position, want) in want.iter().enumerate() {
                let have = have.get(position)?;
                order[position + 1] = if want.ends_with("...}") {
                    return Some({
                        order[position + 1] = 3;
                        order
                    });
                } else if want.starts_with('{') {
                    if have.is_empty() {
                        return None;
                    }
                    2
                } else if want == have {
                    1
                } else {
                    return None;
                };
            }
            (want.len() == have.len()).then_some(order)
        }
    }
}

fn path_match() -> impl Strategy<Value = Option<PathMatch>> {
    prop_oneof![
        Just(None),
        r"(/[ab]){0,2}/?\.\*[ab]?".prop_map(|text| Some(PathMatch::Regex(text))),
        "(/[ab]){1,3}/?".prop_map(|text| Some(PathMatch::Exact(text))),
        "(/[ab]){1,3}/?".prop_map(|text| Some(PathMatch::Prefix(text))),
        (prop::collection::vec(0..4u8, 1..4), any::<bool>()).prop_map(|(kinds, rest)| {
            let mut text = String::new();
            for (position, kind) in kinds.iter().enumerate() {
                text.push_str(&match kind {
                    0 => "/a".to_owned(),
                    1 => "/b".to_owned(),
                    _ => format!("/{{x{position}}}"),
                });
            }
            if rest {
                text.push_str("/{rest...}");
            }
            Some(PathMatch::Template(text))
        }),
    ]
}

fn scheme() -> impl Strategy<Value = Scheme> {
    prop::sample::select(vec![Scheme::Http, Scheme::Https])
}

fn listener() -> impl Strategy<Value = Listener> {
    prop::sample::select(vec![Listener::Proxy, Listener::ProxyTls])
}

fn route() -> impl Strategy<Value = Route> {
    let hosts =
        prop::collection::btree_set(prop::sample::select(vec!["h", "x.h", "*.h", "*.x.h"]), 0..3);
    let connection = (prop::option::of(scheme()), prop::option::of(listener()));
    let one = (path_match(), connection, any::<bool>(), 0..4u8).prop_map(
        |(path, of, method, headers)| Match {
            path,
            scheme: of.0,
            listener: of.1,
            port: None,
            methods: if method {
                vec!["GET".to_owned()]
            } else {
                Vec::new()
            },
            headers: match headers {
                0 => [("x".to_owned(), ValueMatch::Exact("1".to_owned()))].into(),
                1 => [
                    ("x".to_owned(), ValueMatch::Present(true)),
                    ("y".to_owned(), ValueMatch::Present(false)),
                ]
                .into(),
                _ => Default::default(),
            },
            query: Default::default(),
        },
    );
    (hosts, prop::collection::vec(one, 0..3)).prop_map(|(hosts, matches)| Route {
        hosts: hosts.into_iter().map(str::to_owned).collect(),
        matches,
        respond: Some(Box::new(model::route::Respond {
            status: 200,
            ..Default::default()
        })),
        ..Route::default()
    })
}

proptest! {
    #[test]
    fn the_router_agrees_with_the_simple_implementation(
        changes in prop::collection::vec(
            (0..8u8, 1..4u64, prop::option::weighted(0.8, route())), 1..20,
        ),
        requests in prop::collection::vec(
            (
                any::<bool>(),
                prop::sample::select(vec!["h", "x.h", "y.h", "z.x.h", "k"]),
                "/|(/[abc]){1,4}/?",
                0..3u8,
                listener(),
            ),
            1..20,
        ),
    ) {
        let mut config = Config::default();
        let mut incremental = CompiledConfig::empty();
        for (name, created, route) in changes {
            let name = format!("r{name}");
            match route {
                Some(route) => put(
                    &mut config,
                    &name,
                    created,
                    &serde_json::to_string(&route).unwrap(),
                ),
                None => {
                    config.remove(Kind::Route, &Name::new(&name).unwrap());
                }
            }
            config.revision = config.revision.next();
            incremental = incremental.install(&config).unwrap();
        }
        let complete = CompiledConfig::empty().install(&config).unwrap();
        prop_assert_eq!(
            incremental.router.buckets.len(),
            complete.router.buckets.len()
        );
        prop_assert_eq!(incremental.router.hosts.len(), complete.router.hosts.len());
        for (get, host, path, headers, listener) in requests {
            let mut map = HeaderMap::new();
            for name in ["x", "y"].into_iter().take(headers.into()) {
                map.insert(name, HeaderValue::from_static("1"));
            }
            let method = if get { Method::GET } else { Method::POST };
            let arrival = Arrival {
                listener,
                port: 80,
                is_trusted: false,
            };
            let head = Head {
                method: &method,
                host,
                path: &path,
                query: None,
                headers: &map,
                arrival,
            };
            let want = naive(&config, &head);
            let name = |compiled: &CompiledConfig| {
                compiled.route(&head)
                    .map(|matched| matched.route.name.to_string())
            };
            prop_assert_eq!(&name(&complete), &want, "complete {} {}", host, path);
            prop_assert_eq!(&name(&incremental), &want, "incremental {} {}", host, path);
        }
    }
}

proptest! {
    #[test]
    fn host_patterns_match_and_rank_as_in_the_router(
        patterns in proptest::collection::vec(r"((\*\.)?([ab]\.)?[abA])?", 1..5),
        host in r"(([ab]{1,2}\.){0,2}[ab])?",
    ) {
        let mut config = Config::default();
        for (created, pattern) in (1..).zip(&patterns) {
            let hosts = if pattern.is_empty() { Vec::new() } else { vec![pattern] };
            let doc = serde_json::json!({"hosts": hosts, "respond": {"status": 200}});
            put(&mut config, &format!("r{created}"), created, &doc.to_string());
        }
        let compiled = CompiledConfig::empty().install(&config).unwrap();

        let expected = (1_u64..)
            .zip(&patterns)
            .filter(|(_, pattern)| HostPattern::new(pattern).contains(&host))
            .min_by_key(|(_, pattern)| Reverse(HostPattern::new(pattern).specificity()))
            .map(|(created, _)| format!("r{created}"));
        prop_assert_eq!(route_for(&compiled, "GET", &host, "/", &[]), expected);
    }
}

#[test]
fn a_request_tries_only_the_regexes_that_have_its_literals() {
    let forms = [
        "/repos/[^/]+/(?<repo>[^/]+)/resN",
        "(?i)/repos/[^/]+/resN-[^/]+(/.*)?",
    ];
    let mut config = Config::default();
    for (form, regex) in forms.into_iter().enumerate() {
        for number in 100..200 {
            let path = json!({"regex": regex.replace('N', &number.to_string())});
            let spec = json!({"match": [{"path": path}], "respond": {"status": 200}});
            put(
                &mut config,
                &format!("r{form}-{number}"),
                1,
                &spec.to_string(),
            );
        }
    }
    let compiled = CompiledConfig::empty().install(&config).unwrap();

    for (path, expected) in [
        ("/repos/a/b/res199", Some("r0-199")),
        ("/repos/a/RES150-x/y", Some("r1-150")),
        ("/repos/a/b/res200", None),
    ] {
        let head = Head {
            method: &Method::GET,
            host: "a",
            path,
            query: None,
            headers: &HeaderMap::new(),
            arrival: Arrival::PLAIN,
        };
        let tries = std::cell::Cell::new(0);
        let found = compiled
            .router
            .route_by(&head, &Reading::default(), |_, pattern| {
                tries.set(tries.get() + 1);
                pattern.matches(path)
            });
        assert_eq!(found.map(|(route, _)| route.name.as_str()), expected);
        assert_eq!(tries.get(), usize::from(expected.is_some()), "{path}");
    }
}
