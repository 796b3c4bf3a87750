//! Tests of the effects of a change on requests.

use model::document::Document;
use serde_json::{Value, json};

use super::*;

/// Returns the config with only the objects of this document, and the operations that lead to it.
fn apply(config: &Config, document: &Value) -> (Config, Vec<Op>) {
    let mut config = config.clone();
    let mut document = document.clone();
    document["version"] = json!(1);
    let document = Document::read(&document.to_string()).unwrap();
    let mut change = document.change(&config);
    change
        .ops
        .extend(document.prune(&config, model::Owner::Platform, &[]));
    config.apply(&change);
    (config, change.ops)
}

fn effects(before: &Value, after: &Value, requests: &[RecentRequest]) -> Effects {
    let (before, _) = apply(&Config::default(), before);
    let (after, ops) = apply(&before, after);
    let compiled = CompiledConfig::new(policies_standard::standard())
        .install(&before)
        .unwrap();
    let found = crate::effects(&compiled, &Visibility::ALL, &before, &after, &ops, requests);

    // After a write, the node may already serve the new routes.
    assert_eq!(
        crate::effects(
            &compiled.with_routes_of(&after),
            &Visibility::ALL,
            &before,
            &after,
            &ops,
            requests
        ),
        found
    );
    found
}

/// Describes what loses its protection, without any recent request.
fn unprotected(before: &Value, after: &Value) -> Vec<String> {
    let Effects {
        reroutes,
        unprotected,
        ..
    } = effects(before, after, &[]);
    assert!(reroutes.is_empty() && unprotected.iter().all(|one| one.share == 0.0));
    let describe = |one: &Unprotected| {
        format!(
            "{} {} {} {}",
            one.from, one.to, one.policies[0], one.examples[0]
        )
    };
    unprotected.iter().map(describe).collect()
}

fn route(prefix: &str, policies: &[&str]) -> Value {
    json!({
        "match": [{"path": {"prefix": prefix}}],
        "policies": policies,
        "respond": {"status": 200},
    })
}

fn with_keys(routes: Value) -> Value {
    json!({
        "policies": {"keys": {"type": "api-key"}, "other": {"type": "api-key"}},
        "routes": routes,
    })
}

#[test]
fn shares_come_from_the_weights_of_requests() {
    let request = |path: &str, weight: f64| -> RecentRequest {
        let json = json!({
            "method": "GET", "host": "h", "path": path, "query": "", "headers": [],
            "listener": "proxy", "port": 80, "is_trusted": false, "weight": weight,
        });
        serde_json::from_value(json).unwrap()
    };
    let requests = [
        request("/pay/cards/a", 1.0),
        request("/pay/cards/b", 3.0),
        request("/pay", 12.0),
    ];
    let before = with_keys(json!({"pay": route("/pay", &["keys"])}));
    let after =
        with_keys(json!({"pay": route("/pay", &["keys"]), "cards": route("/pay/cards", &[])}));
    let Effects {
        reroutes,
        unprotected,
        ..
    } = effects(&before, &after, &requests);
    assert_eq!(
        (reroutes.len(), reroutes[0].samples, reroutes[0].share),
        (1, 2, 0.25)
    );
    assert_eq!(
        reroutes[0].examples,
        ["GET h/pay/cards/b", "GET h/pay/cards/a"]
    );
    assert_eq!((unprotected.len(), unprotected[0].share), (1, 0.25));
}

/// Returns the moves of a request with a withheld `api-key`, as `FROM TO` with `?` for an upper
/// bound. Routes are regexes for that key. The request has got `route`, before or after the change.
fn moves_of_a_credential(
    routes: [&[(&str, &str)]; 2],
    is_after: bool,
    route: Option<&str>,
) -> Vec<String> {
    let [by_header, by_query] = ["headers", "query"].map(|place| {
        let [before, after] = routes.map(|routes| {
            let routes = routes.iter().map(|(name, regex)| {
                let matches = json!([{place: {"api-key": {"regex": regex}}}]);
                (*name, json!({"match": matches, "respond": {"status": 200}}))
            });
            json!({"routes": Value::from_iter(routes)})
        });
        let (before, _) = apply(&Config::default(), &before);
        let (after, _) = apply(&before, &after);
        let sample = json!({
            "method": "GET", "host": "h", "path": "/", "route": route,
            "query": if place == "query" { "api-key" } else { "" },
            "headers": if place == "query" { json!([]) } else { json!([["api-key", ""]]) },
            "listener": "proxy", "port": 80, "is_trusted": false, "weight": 1.0,
        });

        let compiled = CompiledConfig::new(policies_standard::standard());
        let serving = if is_after { &after } else { &before };
        let compiled = compiled.install(serving).unwrap();
        let samples = [serde_json::from_value(sample).unwrap()];
        let found = reroutes(&compiled, &before, &after, &samples);
        Vec::from_iter(found.iter().map(|moved| {
            let [from, to] =
                [&moved.from, &moved.to].map(|name| name.as_ref().map_or("none", Name::as_str));
            format!("{from} {to}{}", if moved.is_upper_bound { "?" } else { "" })
        }))
    });
    assert_eq!(by_header, by_query);
    by_header
}

#[test]
fn a_plan_counts_the_moves_that_depend_on_a_value_that_samples_lack() {
    const OTHER: (&str, &str) = ("other", "other");
    let before = [("gold", "gold-[a-z]+"), OTHER];
    let plan = |after: &[_], route| moves_of_a_credential([&before, after], false, route);

    assert_eq!(plan(&[OTHER], Some("gold")), ["gold none"]);
    assert_eq!(plan(&[OTHER], Some("other")), [""; 0]);
    assert_eq!(plan(&[("top", "gold-.+")], Some("gold")), ["gold top"]);
    // The simplest value of the old regex meets the first of these, but not the second.
    for narrowed in ["gold-[a-m]+", "gold-[n-z]+"] {
        assert_eq!(plan(&[("gold", narrowed)], Some("gold")), ["gold none?"]);
    }

    let split = [("low", "gold-[a-m].*"), ("high", "gold-[n-y].*")];
    let all_three = ["gold none?", "gold high?", "gold low?"];
    assert_eq!(plan(&split, Some("gold")), all_three);
    let with_new_route = [before[0], ("silver", "silver-.+")];
    assert_eq!(plan(&with_new_route, None), ["none silver?"]);

    let widened = [("gold", "gold-.+"), OTHER];
    assert_eq!(plan(&widened, Some("gold")), [""; 0]);
    assert_eq!(plan(&widened, None), ["none gold?"]);
}

/// Returns a sample that has had an `api-key` and this route, at this second.
fn with_credential(path: &str, route: &str, at_s: u64) -> RecentRequest {
    let sample = json!({
        "method": "GET", "host": "h", "path": path, "route": route, "at_s": at_s, "query": "",
        "headers": [["api-key", ""]], "listener": "proxy", "port": 80, "is_trusted": false,
        "weight": 1.0,
    });
    serde_json::from_value(sample).unwrap()
}

fn route_for_credential(path: &str, regex: &str) -> Value {
    let matches = json!([{"path": {"prefix": path}, "headers": {"Api-Key": {"regex": regex}}}]);
    json!({"match": matches, "respond": {"status": 200}})
}

#[test]
fn a_plan_sees_the_same_narrowing_on_two_routes() {
    let [before, after] = ["gold-[a-z]+", "gold-[a-m]+"].map(|regex| {
        let [a, b] = ["/a", "/b"].map(|path| route_for_credential(path, regex));
        json!({"routes": {"a": a, "b": b}})
    });
    let (before, _) = apply(&Config::default(), &before);
    let (after, _) = apply(&before, &after);
    let compiled = CompiledConfig::new(policies_standard::standard());
    let compiled = compiled.install(&before).unwrap();

    let samples = [with_credential("/a", "a", 1), with_credential("/b", "b", 1)];
    let found = reroutes(&compiled, &before, &after, &samples);
    let sources = Vec::from_iter(
        found
            .iter()
            .map(|moved| moved.from.as_ref().unwrap().as_str()),
    );
    assert_eq!(sources, ["a", "b"]);
}

#[test]
fn the_deletion_of_an_idle_route_for_a_credential_has_moved_nothing() {
    let api = json!({"respond": {"status": 200}});
    let routes = json!({"api": api, "legacy": route_for_credential("/", "old-.+")});
    let (before, _) = apply(&Config::default(), &json!({"routes": routes}));
    let (after, _) = apply(&before, &json!({"routes": {"api": api}}));
    let compiled = CompiledConfig::new(policies_standard::standard());
    let compiled = compiled.install(&after).unwrap();

    for (earlier_route, moves) in [("api", 0), ("legacy", 1)] {
        let samples = vec![
            with_credential("/", earlier_route, 9),
            with_credential("/", "api", 10),
        ];
        let found = reroutes_since(&compiled, [&before, &after], samples, 10);
        assert_eq!(found.len(), moves, "{earlier_route}");
    }
}

#[test]
fn requests_are_seen_to_have_left_a_route_for_a_value_that_samples_lack() {
    const OTHER: (&str, &str) = ("other", "other");
    let before = [("gold", "gold-.+"), OTHER];
    let seen = |after: &[_], route| moves_of_a_credential([&before, after], true, route);

    let narrowed = [("gold", "gold-[a-m]+"), OTHER];
    assert_eq!(seen(&narrowed, Some("gold")), [""; 0]);
    for after in [&narrowed[..], &[OTHER]] {
        assert_eq!(seen(after, None), ["gold none?"]);
        assert_eq!(seen(after, Some("other")), [""; 0]);
    }
}

#[test]
fn a_new_route_with_conditions_is_found_without_traffic() {
    let before = with_keys(json!({"pay": route("/pay", &["keys"])}));
    let mut after = before.clone();
    after["routes"]["cards"] = json!({
        "hosts": ["*.example"],
        "match": [{
            "path": {"template": "/pay/cards/{card}"}, "methods": ["POST"], "scheme": "http",
            "headers": {"X-Beta": {"present": true}}, "query": {"v": {"exact": "a b"}},
        }],
        "respond": {"status": 200},
    });
    assert_eq!(
        unprotected(&before, &after),
        [
            "pay cards keys POST any.example/pay/cards/1 with header x-beta with parameter v over \
             plain HTTP"
        ]
    );
}

#[test]
fn an_equal_policy_or_no_route_is_no_loss() {
    let before = with_keys(json!({"pay": route("/pay", &["keys"])}));
    assert!(
        unprotected(
            &before,
            &with_keys(json!({"pay": route("/pay", &["other"])}))
        )
        .is_empty()
    );
    assert!(unprotected(&before, &with_keys(json!({}))).is_empty());
}

#[test]
fn a_policy_that_lets_anonymous_requests_pass_is_a_loss() {
    let document = |policy: Value| {
        let mut document = with_keys(json!({"pay": route("/pay", &["gate"])}));
        document["policies"]["gate"] = policy;
        document
    };
    let before = document(json!({"type": "any-of", "policies": ["keys"]}));
    for open in [
        json!({"type": "any-of", "policies": ["keys"], "otherwise": "anonymous"}),
        json!({"type": "api-key", "shadow": true}),
    ] {
        assert_eq!(
            unprotected(&before, &document(open)),
            ["pay pay gate GET /pay"]
        );
    }
}

#[test]
fn the_last_allow_or_deny_list_of_a_stage_is_a_loss() {
    let document = |policies: &[&str]| {
        let mut document = with_keys(json!({"pay": route("/pay", policies)}));
        document["policies"]["office"] = json!({"type": "ip", "allow": ["10.0.0.0/8"]});
        document["policies"]["vpn"] = json!({"type": "ip", "allow": ["10.8.0.0/16"]});
        document["policies"]["trial"] =
            json!({"type": "ip", "allow": ["10.8.0.0/16"], "shadow": true});
        document["policies"]["blocked"] = json!({"type": "ip", "deny": ["10.0.0.1"]});
        document["policies"]["reads"] =
            json!({"type": "authorize", "allow": [{"methods": ["GET"]}]});
        document
    };
    let lost = |before: &[&str], after: &[&str]| unprotected(&document(before), &document(after));
    for other in ["keys", "trial", "blocked", "reads"] {
        assert_eq!(
            lost(&["office", other], &[other]),
            ["pay pay office GET /pay"]
        );
    }
    assert_eq!(
        lost(&["keys", "reads"], &["keys"]),
        ["pay pay reads GET /pay"]
    );
    assert_eq!(lost(&["blocked"], &[]), ["pay pay blocked GET /pay"]);
    assert!(lost(&["office"], &["vpn"]).is_empty());
}

#[test]
fn each_policy_that_keeps_requests_out_needs_a_replacement() {
    let document = |policies: &[&str]| {
        let mut document = with_keys(json!({"pay": route("/pay", policies)}));
        document["groups"] = json!({"gold": {}});
        for (name, policy) in [
            (
                "gold",
                json!({"type": "api-key", "allow": {"groups": ["gold"]}}),
            ),
            (
                "reads",
                json!({"type": "authorize", "allow": [{"methods": ["GET"]}]}),
            ),
            (
                "safe",
                json!({"type": "authorize", "allow": [{"methods": ["GET", "HEAD"]}]}),
            ),
            ("shield", json!({"type": "waf", "shadow": false})),
            ("wall", json!({"type": "waf", "shadow": false})),
        ] {
            if policies.contains(&name) {
                document["policies"][name] = policy;
            }
        }
        document
    };
    let lost = |before: &[&str], after: &[&str]| unprotected(&document(before), &document(after));
    assert_eq!(lost(&["reads"], &["safe"]), ["pay pay reads GET /pay"]);
    assert_eq!(lost(&["gold"], &["keys"]), ["pay pay gold GET /pay"]);
    assert_eq!(
        lost(&["reads", "safe"], &["safe"]),
        ["pay pay reads GET /pay"]
    );
    assert_eq!(
        lost(&["keys", "shield"], &["keys"]),
        ["pay pay shield GET /pay"]
    );

    for (before, after) in [("keys", "gold"), ("shield", "wall")] {
        assert!(lost(&[before], &[after]).is_empty(), "{before}");
    }
    let mut open = document(&["gold"]);
    open["policies"]["gold"] = json!({"type": "api-key"});
    assert_eq!(
        unprotected(&document(&["gold"]), &open),
        ["pay pay gold GET /pay"]
    );
}

#[test]
fn requirements_count_for_each_request() {
    let open = with_keys(json!({"all": route("/", &[])}));
    let mut required = open.clone();
    required["requirements"] = json!({"admin": {"for": ["a/admin"], "policies": ["keys"]}});
    let mut excepted = required.clone();
    excepted["requirements"]["admin"]["except"] = json!(["a/admin/health"]);
    assert_eq!(unprotected(&required, &open), ["all all keys GET a/admin"]);
    assert_eq!(
        unprotected(&required, &excepted),
        ["all all keys GET a/admin/health"]
    );
    assert!(unprotected(&open, &required).is_empty());
    required["requirements"]["admin"]["for"] = json!(["*/admin"]);
    assert_eq!(unprotected(&required, &open), ["all all keys GET /admin"]);
}

#[test]
fn a_route_with_regular_expressions_is_found_without_traffic() {
    let matcher = json!({
        "path": {"regex": r"^/(v1|v2)/\d{2}/[^/]*$"},
        "headers": {"x-a": {"regex": "[A-Z]+"}},
    });
    let document = |policies: &[&str]| {
        with_keys(
            json!({"pay": {"match": [matcher], "policies": policies, "respond": {"status": 200}}}),
        )
    };
    assert_eq!(
        unprotected(&document(&["keys"]), &document(&[])),
        ["pay pay keys GET /v1/00/a with header x-a"]
    );
}

#[test]
fn requests_that_leave_a_match_by_any_condition_are_found() {
    let document = |matcher: &Value| {
        let closed = json!({"hosts": ["a"], "match": [matcher], "respond": {"status": 403}});
        json!({"routes": {"closed": closed, "all": route("/", &[])}})
    };
    let operation = |condition: Value| json!({"query": {"op": condition}});
    for (before, after, example) in [
        (
            operation(json!({"regex": "drop|delete"})),
            operation(json!({"exact": "drop"})),
            "GET a/ with parameter op",
        ),
        (
            json!({}),
            json!({"headers": {"x": {"present": false}}}),
            "GET a/ with header x",
        ),
        (
            json!({}),
            json!({"scheme": "https"}),
            "GET a/ over plain HTTP",
        ),
        (
            json!({}),
            json!({"methods": ["GET", "POST", "PUT", "DELETE", "TRACE"]}),
            "PATCH a/",
        ),
    ] {
        let lost = effects(&document(&before), &document(&after), &[]).unprotected;
        assert_eq!(lost[0].to_string(), "closed -> all loses a fixed refusal");
        assert_eq!(lost[0].examples, [example]);
    }
}

#[test]
fn a_search_that_gives_up_does_not_look_safe() {
    let mut pay = route("/", &["keys"]);
    let mut open = route("/", &[]);
    pay["match"][0]["path"] = json!({"regex": "/[ab]*a[ab]{20}"});
    open["match"][0]["path"] = json!({"regex": "/[ab]*b[ab]{20}$"});
    let after = with_keys(json!({"pay": pay, "open": open}));
    let lost = effects(&with_keys(json!({})), &after, &[]).unprotected;
    assert_eq!(lost[0].kind, LossKind::Unknown);
}

#[test]
fn a_long_list_of_losses_is_cut() {
    let document = |policies: &[&str]| {
        let routes = (0..=PAIRS_MAX)
            .map(|number| (format!("r{number}"), route(&format!("/{number}"), policies)));
        with_keys(routes.collect())
    };
    assert_eq!(
        unprotected(&document(&["keys"]), &document(&[])).len(),
        PAIRS_MAX
    );
}

#[test]
fn a_new_host_of_a_route_must_not_open_the_protected_paths_of_its_target() {
    let document = |site_hosts: &[&str], admin_hosts: &[&str], admin_upstream: &str| {
        let mut document = with_keys(json!({
            "site": {"hosts": site_hosts, "upstream": "app"},
            "admin": {
                "hosts": admin_hosts, "match": [{"path": {"prefix": "/admin"}}],
                "policies": ["keys"], "upstream": admin_upstream,
            },
        }));
        document["upstreams"] = json!({
            "app": {"targets": [{"address": "a:1"}]},
            "other": {"targets": [{"address": "b:1"}]},
        });
        document
    };
    let lost = |site_hosts: &[&str], admin_hosts: &[&str], upstream: &str| {
        let before = document(&["www"], &["www"], upstream);
        unprotected(&before, &document(site_hosts, admin_hosts, upstream))
    };
    let both = ["www", "apex"];
    assert_eq!(
        lost(&both, &["www"], "app"),
        ["admin site keys GET apex/admin"]
    );
    assert_eq!(lost(&[], &["www"], "app"), ["admin site keys GET /admin"]);
    let mut narrowed = document(&both, &["www"], "app");
    narrowed["routes"]["site"]["match"] = json!([{"methods": ["GET"]}]);
    assert_eq!(
        unprotected(&document(&["www"], &["www"], "app"), &narrowed),
        ["admin site keys GET apex/admin"]
    );
    assert!(lost(&both, &both, "app").is_empty());
    assert!(lost(&both, &["www"], "other").is_empty());
}

#[test]
fn a_deleted_redirect_widens_an_overlap() {
    let mut after =
        with_keys(json!({"admin": route("/admin", &["keys"]), "site": route("/", &[])}));
    after["routes"]["site"]["hosts"] = json!(["a"]);
    let mut before = after.clone();
    before["routes"]["moved"] = json!({
        "hosts": ["a"], "match": [{"path": {"prefix": "/admin/users"}}], "redirect": {"host": "b"},
    });
    assert_eq!(
        unprotected(&before, &after),
        ["admin site keys GET a/admin/users"]
    );
}

#[test]
fn a_loss_is_found_among_the_paths_that_a_third_route_frees_from_a_dispute() {
    let route = |path: Value, policies: &[&str]| json!({"match": [{"path": path}], "policies": policies, "upstream": "app"});
    let after = json!({
        "upstreams": {"app": {"targets": [{"address": "a:1"}]}},
        "policies": {
            "keys": {"type": "api-key"}, "basic": {"type": "basic"},
            "office": {"type": "ip", "allow": ["10.0.0.0/8"]},
        },
        "routes": {
            "all": route(json!({"prefix": "/"}), &["keys"]),
            "a": route(json!({"prefix": "/a"}), &["basic"]),
            "styles": route(json!({"regex": "/a/.*[.]css"}), &[]),
        },
    });
    let mut before = after.clone();
    before["requirements"] = json!({"inside": {"for": ["/a"], "policies": ["office"]}});
    let lost = unprotected(&before, &after);
    assert!(
        lost.iter().any(|loss| loss.starts_with("all all office")),
        "{lost:?}"
    );
}

#[test]
fn a_new_refusal_can_leave_another_spelling_to_a_third_route() {
    let mut before = with_keys(json!({
        "styles": {
            "match": [{"path": {"regex": "/a/.*[.]css"}}], "policies": ["keys"], "upstream": "app",
        },
        "folders": {"match": [{"path": {"template": "/a/{name}/"}}], "upstream": "app"},
    }));
    before["upstreams"] = json!({"app": {"targets": [{"address": "a:1"}]}});
    let mut after = before.clone();
    after["routes"]["closed"] =
        json!({"match": [{"path": {"template": "/{rest...}"}}], "respond": {"status": 403}});
    assert_eq!(
        unprotected(&before, &after),
        ["styles folders keys GET /a/a.css/"]
    );
}

#[test]
fn a_home_page_does_not_use_up_the_budget_of_the_search() {
    for path in [json!({"exact": "/"}), json!({"template": "/{language}/"})] {
        let mut before = with_keys(json!({
            "home": {"match": [{"path": path}], "respond": {"status": 200}},
        }));
        for number in 0..3_000 {
            let name = format!("orders-{number}");
            before["routes"][&name] = route(&format!("/services/{name}"), &["keys"]);
        }
        let mut after = before.clone();
        after["routes"]["rest"] = route("/", &[]);
        assert_eq!(effects(&before, &after, &[]).unprotected, [], "{path}");
    }
}

#[test]
fn a_few_disputed_routes_stay_within_the_budget_of_the_search() {
    let document = |host_prefix: &str, except: &[&str], policy: &str| {
        json!({
            "upstreams": {"u": {"targets": [{"address": "a:1"}]}},
            "policies": {
                "keys": {"type": "api-key"}, "basic": {"type": "basic"},
                "either": {"type": "any-of", "policies": ["keys", "basic"]},
                "office": {"type": "ip", "allow": ["10.0.0.0/8"]},
            },
            "requirements": {
                "base": {"for": [host_prefix], "except": except, "policies": [policy]},
            },
            "routes": {
                "r0": {"policies": ["either"], "upstream": "u"},
                "r1": {
                    "match": [{"path": {"prefix": "/a"}, "methods": ["POST"]}],
                    "policies": ["keys"], "upstream": "u",
                },
                "r2": {
                    "match": [{"path": {"template": "/{p...}"}, "methods": ["GET"]}],
                    "respond": {"status": 403},
                },
                "r3": {
                    "match": [{"path": {"template": "/a/{p...}"}}],
                    "policies": ["keys"], "upstream": "u",
                },
            },
        })
    };
    let before = document("a.t/a", &[], "office");
    let lost = effects(&before, &document("*.t/a/b", &["b.t"], "keys"), &[]).unprotected;
    assert!(lost.iter().all(|loss| loss.kind != LossKind::Unknown));
}

#[test]
fn a_new_number_opens_a_gap_if_an_equal_limit_has_stood_in() {
    let limit = |requests: u32| json!({"type": "rate-limit", "by": "address", "limit": {"requests": requests, "per": "1s"}});
    let document = |requests: u32| {
        let on_host = json!({"hosts": ["a"], "policies": ["twin"], "respond": {"status": 200}});
        json!({
            "policies": {"limit": limit(requests), "twin": limit(9)},
            "routes": {"login": route("/login", &["limit"]), "site": on_host},
        })
    };
    let found = unprotected(&document(9), &document(5));
    assert!(found.concat().starts_with("login site limit "), "{found:?}");
    assert_eq!(
        unprotected(&document(5), &document(4)),
        Vec::<String>::new()
    );
}
