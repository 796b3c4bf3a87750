//! What the gate refuses, what it lets pass, and who may confirm a loss.

use gateway_check::{Write, gate};
use gateway_routes::CompiledConfig;
use model::{
    Config, Kind, Name, Op, Owner,
    api::LossKind,
    gate::{Intent, Losses},
};
use serde_json::{Value, json};
use testkit::put;

fn route(name: &str, prefix: &str, policies: &[&str]) -> Op {
    let spec = json!({"match": [{"path": {"prefix": prefix}}], "policies": policies});
    route_with(name, spec)
}

/// Returns a route that forwards, unless `spec` has another action.
fn route_with(name: &str, mut spec: Value) -> Op {
    if ["respond", "redirect", "upstreams", "upstream"]
        .iter()
        .all(|action| spec[action].is_null())
    {
        spec["upstream"] = json!("u");
    }
    put(Kind::Route, name, &spec)
}

fn policy(name: &str, spec: Value) -> Op {
    put(Kind::Policy, name, &spec)
}

fn delete(kind: Kind, name: &str) -> Op {
    let name = Name::new(name).unwrap();
    Op::Delete { kind, name }
}

fn limit(requests: u32) -> Value {
    json!({"type": "rate-limit", "by": "address", "limit": {"requests": requests, "per": "1s"}})
}

/// Returns an open `site` for `/`, `admin` for `/admin` with the policy `keys`, and these objects.
fn config(more: &[Op]) -> Config {
    let upstream = |address| json!({"targets": [{"address": address}]});
    let base = [
        put(Kind::Upstream, "u", &upstream("10.0.0.1:80")),
        put(Kind::Upstream, "v", &upstream("10.0.0.2:80")),
        policy("keys", json!({"type": "api-key"})),
        policy("limit", limit(9)),
        route("site", "/", &[]),
        route("admin", "/admin", &["keys"]),
    ];
    Config::default().with_ops(&base).with_ops(more)
}

fn judge(before: &Config, ops: &[Op], sender: Owner<'_>, intent: &Intent) -> Result<(), Losses> {
    let installed = CompiledConfig::new(policies_standard::standard());
    let installed = installed.install(before).unwrap();
    let after = &before.with_ops(ops);
    installed.install(after).unwrap();
    gate(
        &installed,
        Write {
            before,
            after,
            ops,
            sender,
            intent,
        },
    )
}

fn confirming(names: &[&str]) -> Intent {
    Intent {
        unprotect: names.iter().map(ToString::to_string).collect(),
        ..Intent::default()
    }
}

/// Returns the value of `--unprotect` that the platform needs, after checking that it is enough.
fn flag(before: &Config, ops: &[Op]) -> String {
    let Err(losses) = judge(before, ops, Owner::Platform, &Intent::default()) else {
        return String::new();
    };
    let names: Vec<&str> = losses.unprotect.iter().map(String::as_str).collect();
    assert_eq!(
        judge(before, ops, Owner::Platform, &confirming(&names)),
        Ok(())
    );
    names.join(",")
}

#[test]
fn a_loss_needs_the_name_of_its_route_or_of_its_policy() {
    let before = config(&[]);
    let ops = [delete(Kind::Route, "admin")];
    let losses = judge(&before, &ops, Owner::Platform, &Intent::default()).unwrap_err();
    assert_eq!(
        losses.to_string(),
        "routes.admin: GET /admin would go to route site, without policy keys of route admin"
    );

    for (name, passes) in [
        ("admin", true),
        ("keys", true),
        ("site", false),
        ("*", false),
    ] {
        let judged = judge(&before, &ops, Owner::Platform, &confirming(&[name]));
        assert_eq!(judged.is_ok(), passes, "{name}");
    }
}

#[test]
fn only_requests_that_reach_a_target_with_less_protection_are_a_loss() {
    let at = |path: &str| json!([{"path": {"exact": path}}]);
    let answer = |status: u16| json!({"match": at("/admin/up"), "respond": {"status": status}});
    let before = config(&[
        route("slow", "/slow", &["limit"]),
        route_with(
            "hidden",
            json!({"match": at("/.env"), "respond": {"status": 404}}),
        ),
        route_with("up", answer(200)),
    ]);
    for (op, expected) in [
        (route("admin", "/admin", &[]), "admin"),
        (route("admin", "/admin", &["keys", "limit"]), ""),
        (route("admin", "/staff", &["keys"]), "admin"),
        (route("users", "/admin/users", &[]), "admin"),
        (route("users", "/admin/users", &["keys"]), ""),
        (
            route_with("api", json!({"hosts": ["api.example"]})),
            "admin,hidden",
        ),
        (
            route_with("json", json!({"match": at("/admin.json")})),
            "admin",
        ),
        (route_with("other", json!({"match": at("/about.json")})), ""),
        (delete(Kind::Route, "hidden"), "hidden"),
        (delete(Kind::Route, "slow"), ""),
        (delete(Kind::Route, "site"), ""),
        (route_with("up", answer(204)), ""),
        (route_with("up", json!({"match": at("/admin/up")})), "admin"),
        (delete(Kind::Route, "up"), ""),
        (
            policy("keys", json!({"type": "api-key", "shadow": true})),
            "admin",
        ),
        (policy("limit", limit(10)), ""),
    ] {
        assert_eq!(flag(&before, std::slice::from_ref(&op)), expected, "{op:?}");
    }
}

#[test]
fn an_edit_of_a_policy_is_a_loss_if_it_denies_less_admits_everybody_or_shows_members() {
    let ip = |field: &str, list: Value| json!({"type": "ip", field: list});
    let rules = |field: &str, list: Value| json!({"type": "authorize", field: list});
    let edit =
        |remove: Value| json!({"type": "transform", "response": {"edit": {"remove": remove}}});
    let office = json!({"methods": ["GET"], "addresses": ["10.0.0.0/8"]});
    for (old, new, is_loss) in [
        (
            ip("deny", json!(["10.0.0.1", "::1"])),
            ip("deny", json!(["::1"])),
            true,
        ),
        (
            ip("deny", json!(["10.0.0.1"])),
            ip("deny", json!(["10.0.0.0/24"])),
            false,
        ),
        (
            ip("deny", json!(["10.0.0.0/8"])),
            ip("deny", json!(["10.128.0.0/9", "10.0.0.0/9"])),
            false,
        ),
        (
            ip("allow", json!(["10.0.0.0/8"])),
            ip("allow", json!(["10.0.0.0/8", "192.0.2.0/24"])),
            false,
        ),
        (
            ip("allow", json!(["10.0.0.0/8"])),
            ip("allow", json!(["10.0.0.0/8", "::/0"])),
            true,
        ),
        (
            ip("allow", json!(["10.0.0.0/8"])),
            ip("allow", json!(["0.0.0.0/1", "128.0.0.0/1"])),
            true,
        ),
        (
            ip("allow", json!(["10.0.0.0/8"])),
            ip("allow", json!(["0.0.0.0/1", "128.0.0.0/2"])),
            false,
        ),
        (
            rules("allow", json!([office])),
            rules("allow", json!([{"methods": ["GET"]}])),
            true,
        ),
        (
            rules("allow", json!([office])),
            rules("allow", json!([office, {"when": "true"}])),
            true,
        ),
        (
            rules("allow", json!([office])),
            rules("allow", json!([office, {"scopes": ["a"]}])),
            false,
        ),
        (
            rules("allow", json!([{"methods": ["GET", "PUT"]}])),
            rules("allow", json!([{"methods": ["GET"]}])),
            false,
        ),
        (
            rules("deny", json!([{"methods": ["GET"]}])),
            rules("deny", json!([office])),
            true,
        ),
        (
            rules("deny", json!([office])),
            rules("deny", json!([{"methods": ["GET", "PUT"]}])),
            false,
        ),
        (
            rules("deny", json!([{"scopes": ["a"]}])),
            rules("deny", json!([{"scopes": ["a", "b"]}])),
            true,
        ),
        (edit(json!(["ssn", "pin"])), edit(json!(["pin"])), true),
        (
            edit(json!(["user.ssn"])),
            edit(json!(["pin", "user"])),
            false,
        ),
        (edit(json!(["username"])), edit(json!(["user"])), true),
    ] {
        let before = config(&[policy("p", old.clone()), route("r", "/r", &["p"])]);
        let expected = if is_loss { "r" } else { "" };
        assert_eq!(
            flag(&before, &[policy("p", new.clone())]),
            expected,
            "{old} {new}"
        );

        let unused = config(&[policy("p", old)]);
        assert_eq!(flag(&unused, &[policy("p", new)]), "");
    }
}

#[test]
fn a_route_loses_a_transform_only_if_that_removes_members() {
    for (response, expected) in [
        (json!({"edit": {"remove": ["ssn"]}}), "r"),
        (json!({"body": "{'id': body.id}"}), "r"),
        (
            json!({"body": "body.merge({'u': body.u.omit('ssn')})"}),
            "r",
        ),
        (json!({"edit": {"rename": {"a": "b"}}}), ""),
    ] {
        let transform = policy("p", json!({"type": "transform", "response": response}));
        let before = config(&[transform, route("r", "/r", &["p"])]);
        assert_eq!(
            flag(&before, &[route("r", "/r", &[])]),
            expected,
            "{response}"
        );
    }
}

#[test]
fn a_refusal_by_a_condition_is_a_protection() {
    let refusal = json!({"when": "request.method == 'PUT'", "respond": {"status": 403}});
    let split = |entries: Value| route_with("site", json!({"upstreams": entries}));
    let before = config(&[split(json!([refusal, {"upstream": "u"}]))]);
    assert_eq!(
        flag(&before, &[split(json!([refusal, {"upstream": "v"}]))]),
        ""
    );
    assert_eq!(flag(&before, &[split(json!([{"upstream": "u"}]))]), "site");
}

#[test]
fn a_new_gap_is_a_loss_also_in_a_first_change_and_an_old_one_is_not() {
    let host = |name: &str, upstream: &str| {
        route_with(
            name,
            json!({"hosts": ["api.example"], "upstream": upstream}),
        )
    };
    let unprotected = config(&[delete(Kind::Route, "admin")]);
    assert_eq!(
        flag(
            &unprotected,
            &[route("admin", "/admin", &["keys"]), host("api", "u")]
        ),
        "admin"
    );

    let before = config(&[host("api", "u")]);
    assert_eq!(flag(&before, &[host("api", "v")]), "");
    assert_eq!(
        flag(&before, &[delete(Kind::Route, "api"), host("renamed", "u")]),
        ""
    );
}

#[test]
fn a_required_policy_is_lost_by_an_exception_or_a_rewrite() {
    let required = |except: &[&str]| {
        let spec = json!({"for": ["/ops"], "except": except, "policies": ["limit"]});
        put(Kind::Requirement, "ops", &spec)
    };
    let before = config(&[required(&[])]);
    assert_eq!(flag(&before, &[required(&["/ops/up"])]), "site");

    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("v1", strip)]), "limit");
}

#[test]
fn the_flag_covers_more_losses_than_one_search_reports() {
    let routes = |policies: &[&str]| -> Vec<Op> {
        let names = (0..250).map(|number| format!("r{number}"));
        names
            .map(|name| route(&name, &format!("/{name}"), policies))
            .collect()
    };
    let mut ops = routes(&[]);
    assert_eq!(flag(&config(&routes(&["keys"])), &ops), "keys");

    // Lost limits don't use up the report.
    ops.push(route("z", "/z", &[]));
    let before = config(&routes(&["limit"])).with_ops(&[route("z", "/z", &["keys"])]);
    assert_eq!(flag(&before, &ops), "z");
}

#[test]
fn pruning_everything_and_turning_a_controller_off_have_names() {
    let registry = |spec| put(Kind::Registry, "prod", &spec);
    let on = registry(json!({"type": "kubernetes", "gateway_api": {}}));
    let off = [registry(json!({"type": "kubernetes"}))];
    assert_eq!(flag(&config(std::slice::from_ref(&on)), &off), "");
    let before = config(&[on, rule("shop", "/shop", &[])]);
    assert_eq!(flag(&before, &off), "gateway_api");
    assert_eq!(
        flag(&before, &[delete(Kind::Registry, "prod")]),
        "gateway_api"
    );

    let ops = [delete(Kind::Route, "site"), delete(Kind::Route, "admin")];
    let prune = |names| Intent {
        prunes_all: true,
        ..confirming(names)
    };
    let losses = judge(&before, &ops, Owner::Platform, &prune(&[])).unwrap_err();
    assert_eq!(losses.unprotect, ["all-objects"]);
    assert_eq!(
        judge(&before, &ops, Owner::Platform, &prune(&["all-objects"])),
        Ok(())
    );
}

#[test]
fn a_team_confirms_only_the_loss_of_its_own_policies() {
    let uses = json!({"policies": ["keys"], "upstreams": ["u"]});
    let own = |policies: &[&str]| {
        route_with(
            "pay.api",
            json!({"hosts": ["pay.example"], "match": [{"path": {"prefix": "/api"}}], "policies": policies}),
        )
    };
    let before = config(&[
        put(
            Kind::Team,
            "pay",
            &json!({"owns": ["pay.example"], "uses": uses}),
        ),
        policy("pay.office", json!({"type": "ip", "allow": ["10.0.0.0/8"]})),
        own(&["keys", "pay.office"]),
    ]);
    for (kept, has_team_token, passes) in [
        ("keys", true, true),
        ("pay.office", true, false),
        ("pay.office", false, true),
    ] {
        let intent = Intent {
            has_team_token,
            ..confirming(&["pay.api", "keys"])
        };
        match judge(&before, &[own(&[kept])], Owner::Team("pay"), &intent) {
            Ok(()) => assert!(passes, "{kept}"),
            Err(losses) => assert!(!passes && losses.unprotect.is_empty(), "{losses:?}"),
        }
    }
}

/// Returns a route from a namespace of Kubernetes.
fn rule(namespace: &str, prefix: &str, policies: &[&str]) -> Op {
    rule_with(
        namespace,
        json!({"match": [{"path": {"prefix": prefix}}], "policies": policies}),
    )
}

fn rule_with(namespace: &str, mut spec: Value) -> Op {
    spec["kubernetes"] = json!({
        "kind": "HTTPRoute", "name": format!("{namespace}/a"), "created_s": 1, "rule": 0,
        "listeners": [{"listener": "proxy-tls", "attached": true}],
    });
    route_with(&format!("k8s.prod.{namespace}.a"), spec)
}

#[test]
fn an_edit_in_kubernetes_confirms_only_the_loss_of_its_own_namespace() {
    let before = config(&[
        rule("shop", "/shop", &["keys"]),
        route("slow", "/slow", &["limit"]),
    ]);
    let redirect =
        json!({"match": [{"path": {"prefix": "/admin/a"}}], "redirect": {"host": "b.example"}});
    for (ops, passes) in [
        (vec![rule("shop", "/shop", &[])], true),
        (vec![delete(Kind::Route, "k8s.prod.shop.a")], true),
        (vec![rule("blog", "/blog", &[])], true),
        (vec![rule("blog", "/admin/users", &["keys"])], true),
        (vec![rule("blog", "/admin/users", &[])], false),
        (vec![rule_with("blog", redirect)], false),
        (vec![rule("blog", "/slow/a", &[])], false),
        (vec![rule("blog", "/shop/cart", &[])], false),
        (
            vec![
                rule("blog", "/shop/cart", &[]),
                rule("shop", "/shop", &["keys", "limit"]),
            ],
            false,
        ),
    ] {
        match judge(&before, &ops, Owner::Controller("prod"), &Intent::default()) {
            Ok(()) => assert!(passes, "{ops:?}"),
            Err(losses) => {
                assert!(!passes, "{losses}");
                assert_eq!(losses.violations[0].path, "routes.k8s.prod.blog.a");
            }
        }
    }
}

/// Returns routes on `api.example`, of which nine in ten are protected.
fn regexes(count: usize, regex: impl Fn(usize) -> String) -> Vec<Op> {
    let route = |number: usize| {
        let policies: &[&str] = if number.is_multiple_of(10) {
            &[]
        } else {
            &["keys", "limit"]
        };
        let matches = json!([{"path": {"regex": regex(number)}}]);
        let spec = json!({"hosts": ["api.example"], "match": matches, "policies": policies});
        route_with(&format!("r{number}"), spec)
    };
    (0..count).map(route).collect()
}

#[test]
fn regexes_of_literals_and_segments_need_no_confirmation() {
    let empty = config(&[delete(Kind::Route, "admin")]);
    let whole = regexes(400, |number| {
        format!("/repos/(?<owner>[^/]+)/(?<repo>[^/]+)/res{number}")
    });
    let partial = regexes(400, |number| format!("/repos/[^/]+/res{number}-[^/]+"));
    assert_eq!(flag(&empty, &whole), "");
    assert_eq!(flag(&empty, &partial), "");
}

#[test]
fn an_incomplete_search_needs_a_confirmation_only_on_its_host_and_hides_no_other_host() {
    let on = |name: &str, host: &str, path: Value, policies: &[&str]| {
        route_with(
            name,
            json!({"hosts": [host], "match": [{"path": path}], "policies": policies}),
        )
    };
    let hard = |name: &str, letter: char, policies: &[&str]| {
        let regex = format!("/[ab]*{letter}[ab]{{24}}");
        on(name, "api.example", json!({"regex": regex}), policies)
    };
    let admin = |host: &str| on("admin", host, json!({"prefix": "/admin"}), &["keys"]);
    let empty = config(&[
        admin("staging.example"),
        delete(Kind::Route, "site"),
        on(
            "styles",
            "www.example",
            json!({"template": "/{dir}/{file}"}),
            &[],
        ),
    ]);
    let complex = [
        hard("guarded", 'a', &["keys", "limit"]),
        hard("free", 'b', &[]),
    ];
    assert_eq!(flag(&empty, &complex), "unchecked");

    let before = empty.with_ops(&complex);
    let ops = [policy("limit", limit(10)), admin("www.example")];
    assert_eq!(flag(&before, &ops[..1]), "");
    assert_eq!(flag(&before, &ops), "admin");

    // The plan and `doctor` name the gap, and say that the search is incomplete.
    let installed = CompiledConfig::new(policies_standard::standard());
    let after = before.with_ops(&ops);
    let planned = gateway_check::effects(
        &installed,
        &model::Visibility::ALL,
        &before,
        &after,
        &ops,
        &[],
    );
    let found = gateway_check::unprotected(&installed.install(&after).unwrap());
    for losses in [planned.unprotected, found] {
        let mut kinds: Vec<LossKind> = losses.iter().map(|loss| loss.kind).collect();
        kinds.sort();
        assert_eq!(kinds, [LossKind::Policy, LossKind::Unknown]);
    }
}

fn maintenance() -> Op {
    let everything = json!([{"path": {"template": "/{rest...}"}}]);
    route_with(
        "closed",
        json!({"match": everything, "respond": {"status": 503}}),
    )
}

#[test]
fn a_change_is_judged_beneath_a_maintenance_page() {
    let panel = |policies: &[&str]| route("admin", "/admin/panel", policies);
    let open = config(&[panel(&["keys"])]);
    let closed = open.with_ops(&[maintenance()]);
    let everything = json!([{"path": {"template": "/{rest...}"}}]);
    let renamed = vec![
        delete(Kind::Route, "closed"),
        route_with(
            "later",
            json!({"match": everything, "respond": {"status": 503}}),
        ),
        route("a", "/admin/panel/a", &[]),
    ];
    for (before, ops, expected) in [
        (&open, vec![maintenance()], ""),
        (&open, vec![maintenance(), panel(&[])], "admin"),
        (&open, vec![maintenance(), delete(Kind::Route, "admin")], ""),
        (
            &open,
            vec![maintenance(), route("a", "/admin/panel/a", &[])],
            "admin",
        ),
        (&closed, renamed, "admin"),
        (&closed, vec![panel(&[])], "admin"),
        (&closed, vec![delete(Kind::Route, "admin")], "admin"),
        (&closed, vec![route("a", "/admin/panel/a", &[])], "admin"),
        (&closed, vec![panel(&["keys", "limit"])], ""),
        (&closed, vec![delete(Kind::Route, "closed")], ""),
    ] {
        assert_eq!(flag(before, &ops), expected, "{ops:?}");
    }
}

#[test]
fn a_suffix_is_lost_if_no_route_guards_the_target_that_has_its_page() {
    let upstream = |addresses: &[&str]| {
        let targets = addresses.iter().map(|address| json!({"address": address}));
        put(
            Kind::Upstream,
            "pay.u",
            &json!({"targets": Vec::from_iter(targets)}),
        )
    };
    let protected = |name: &str, prefix: &str, action: &str, value: Value| {
        let matches = json!([{"path": {"prefix": prefix}}]);
        route_with(
            name,
            json!({"match": matches, "policies": ["keys"], action: value}),
        )
    };
    let admin = |action: &str, value: Value| protected("admin", "/admin", action, value);
    let team = json!({"owns": ["a.example/pay"], "uses": {"policies": ["keys"]}});
    let preflight = json!({
        "match": [{"path": {"prefix": "/admin"}, "methods": ["OPTIONS"]}],
        "respond": {"status": 204},
    });
    let before = config(&[
        put(Kind::Team, "pay", &team),
        upstream(&["10.0.0.1:80"]),
        protected("pay.api", "/pay", "upstream", json!("pay.u")),
    ]);
    for (op, expected) in [
        (admin("redirect", json!({"host": "b.example"})), "admin"),
        (admin("upstream", json!("v")), ""),
        (admin("respond", json!({"status": 503})), ""),
        (route_with("preflight", preflight), ""),
        (route_with("site", json!({"upstream": "v"})), ""),
        // A team guards a suffix only on its own targets.
        (upstream(&["10.0.0.3:80"]), "pay.api"),
        (upstream(&["10.0.0.3:80", "10.0.0.1:80"]), ""),
    ] {
        assert_eq!(flag(&before, std::slice::from_ref(&op)), expected, "{op:?}");
    }
}

#[test]
fn a_refusal_is_lost_unless_its_condition_stays_or_widens() {
    let refusing = |name: &str, prefix: &str, when: &str| {
        let entries = json!([{"when": when, "respond": {"status": 403}}, {"upstream": "u"}]);
        route_with(
            name,
            json!({"match": [{"path": {"prefix": prefix}}], "upstreams": entries}),
        )
    };
    let admin =
        |methods: &str| refusing("admin", "/admin", &format!("request.method in {methods}"));
    let before = config(&[admin("['PUT', 'POST']")]);
    let deletion = [delete(Kind::Route, "admin")];
    assert_eq!(flag(&before, &deletion), "admin");
    assert_eq!(flag(&before, &[admin("['PUT']")]), "admin");
    assert_eq!(flag(&before, &[admin("['PUT', 'POST', 'PATCH']")]), "");

    let before = before.with_ops(&[refusing("site", "/", "request.method == 'TRACE'")]);
    assert_eq!(flag(&before, &deletion), "admin");
}

#[test]
fn a_further_entry_is_a_loss_if_it_shares_refused_requests_with_everybody() {
    let site = |entries: &[&Value]| route_with("site", json!({"upstreams": entries}));
    let forward = |when: &str| json!({"when": when, "upstream": "u"});
    let office = forward("request.address == '10.0.0.1'");
    let reads = forward("request.method == 'GET'");
    let rest = json!({"upstream": "u"});
    let refusal = json!({"respond": {"status": 403}});
    let allowlist = config(&[site(&[&office, &refusal])]);
    for (added, expected) in [
        (&forward("request.address == '10.0.0.2'"), ""),
        (&reads, "site"),
        (&rest, "site"),
    ] {
        assert_eq!(
            flag(&allowlist, &[site(&[&office, added, &refusal])]),
            expected,
            "{added}"
        );
    }

    let outside = json!({"when": "request.address != '10.0.0.1'", "respond": {"status": 403}});
    let denylist = config(&[site(&[&outside, &rest])]);
    assert_eq!(flag(&denylist, &[site(&[&outside, &reads, &rest])]), "site");
    assert_eq!(
        flag(
            &denylist,
            &[site(&[&outside, &rest, &json!({"upstream": "v"})])]
        ),
        ""
    );
}

#[test]
fn an_old_overlap_hides_no_new_one_and_survives_new_policies() {
    let admin = |prefixes: &[&str], policies: &[&str]| {
        let matches = prefixes
            .iter()
            .map(|prefix| json!({"path": {"prefix": prefix}}));
        route_with(
            "admin",
            json!({"match": Vec::from_iter(matches), "policies": policies}),
        )
    };
    let before = config(&[
        policy("office", json!({"type": "ip", "allow": ["10.0.0.0/8"]})),
        route_with("api", json!({"hosts": ["api.example"]})),
    ]);
    assert_eq!(
        flag(&before, &[admin(&["/admin", "/billing"], &["keys"])]),
        "admin"
    );
    assert_eq!(
        flag(&before, &[admin(&["/admin", "/admin/a"], &["keys"])]),
        ""
    );
    assert_eq!(
        flag(&before, &[admin(&["/admin"], &["keys", "office"])]),
        ""
    );
}

#[test]
fn a_step_of_a_composition_loses_a_transform_that_removes_members() {
    let hide = |member: &str| {
        policy(
            "hide",
            json!({"type": "transform", "response": {"edit": {"remove": [member]}}}),
        )
    };
    let page = |step: &str, policies: &[&str]| {
        let steps = json!({step: {"upstream": "u", "path": "/me", "policies": policies}});
        let matches = json!([{"path": {"exact": "/page"}}]);
        put(
            Kind::Route,
            "page",
            &json!({"match": matches, "compose": {"steps": steps}}),
        )
    };
    let before = config(&[
        delete(Kind::Route, "admin"),
        hide("ssn"),
        page("user", &["hide"]),
    ]);
    assert_eq!(flag(&before, &[page("user", &[])]), "page");
    assert_eq!(flag(&before, &[page("person", &[])]), "page");
    assert_eq!(flag(&before, &[hide("pin")]), "page");
    assert_eq!(flag(&before, &[page("person", &["hide"])]), "");

    // `site` has the step's page only if the composition was in its place.
    let deletion = [delete(Kind::Route, "page")];
    assert_eq!(flag(&before, &deletion), "");
    let steps = json!({"user": {"upstream": "u", "path": "/me", "policies": ["hide"]}});
    let spec = json!({"match": [{"path": {"exact": "/me"}}], "compose": {"steps": steps}});
    let before = before.with_ops(&[put(Kind::Route, "page", &spec)]);
    assert_eq!(flag(&before, &deletion), "page");
}

#[test]
fn a_team_confirms_an_incomplete_search_only_among_its_own_protections() {
    let hard = |name: &str, letter: char, policies: &[&str]| {
        let matches = json!([{"path": {"regex": format!("/[ab]*{letter}[ab]{{24}}")}}]);
        route_with(
            name,
            json!({"hosts": ["pay.example"], "match": matches, "policies": policies}),
        )
    };
    let uses = json!({"policies": ["keys"], "upstreams": ["u"]});
    let intent = Intent {
        has_team_token: true,
        ..confirming(&["unchecked"])
    };
    for (guard, passes) in [("pay.office", true), ("keys", false)] {
        let before = config(&[
            delete(Kind::Route, "admin"),
            put(
                Kind::Team,
                "pay",
                &json!({"owns": ["pay.example"], "uses": uses}),
            ),
            policy("pay.office", json!({"type": "ip", "allow": ["10.0.0.0/8"]})),
            hard("pay.guarded", 'a', &[guard]),
        ]);
        let judged = judge(
            &before,
            &[hard("pay.free", 'b', &[])],
            Owner::Team("pay"),
            &intent,
        );
        assert_eq!(judged.is_ok(), passes, "{guard}: {judged:?}");
    }
}

#[test]
fn a_refusal_names_its_cause_and_only_the_needed_names() {
    let before = config(&[policy(
        "office",
        json!({"type": "ip", "allow": ["10.0.0.0/8"]}),
    )]);
    for (op, end) in [
        (route("admin", "/admin", &[]), "policy keys"),
        (
            route("admin", "/admin", &["office"]),
            "and get office instead, which may let in other clients",
        ),
        (
            policy("keys", json!({"type": "api-key", "shadow": true})),
            "which the change may weaken",
        ),
    ] {
        let losses = judge(&before, &[op], Owner::Platform, &confirming(&["admn"])).unwrap_err();
        assert!(losses.to_string().ends_with(end), "{losses}");
        assert_eq!(losses.unprotect, ["admin"]);
    }
}

#[test]
fn a_route_of_a_team_without_hosts_gets_around_no_requirement() {
    let before = config(&[
        delete(Kind::Route, "admin"),
        put(
            Kind::Team,
            "pay",
            &json!({"owns": ["pay.example"], "uses": {"upstreams": ["u"]}}),
        ),
        put(
            Kind::Requirement,
            "ops",
            &json!({"for": ["/ops"], "policies": ["keys"]}),
        ),
    ]);
    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("pay.v1", strip)]), "keys");
}

#[test]
fn a_token_issuer_that_serves_everybody_is_a_loss() {
    let issuer = |allow: Option<Value>| {
        let mut spec = json!({"type": "token-issuer", "host": "a.example", "audience": ["a"]});
        spec.as_object_mut()
            .unwrap()
            .extend(allow.map(|allow| ("allow".to_owned(), allow)));
        policy("tokens", spec)
    };
    let before = config(&[issuer(Some(json!({"groups": ["a"]})))]);
    assert_eq!(flag(&before, &[issuer(None)]), "tokens");
    assert_eq!(
        flag(&before, &[issuer(Some(json!({"groups": ["a", "b"]})))]),
        ""
    );
}

#[test]
fn a_match_for_a_suffix_takes_it_also_on_the_host_of_its_guard() {
    let matches = json!([{"path": {"prefix": "/staff"}}]);
    let staff = json!({"hosts": ["a.example"], "match": matches, "policies": ["keys"]});
    let before = config(&[route_with("staff", staff)]);
    let json = route_with(
        "json",
        json!({"match": [{"path": {"exact": "/staff.json"}}]}),
    );
    assert_eq!(flag(&before, &[json]), "staff");
}

#[test]
fn a_stripped_prefix_without_its_slash_is_a_way_to_the_root() {
    let required = json!({"for": ["/v1"], "policies": ["keys"]});
    let before = config(&[
        delete(Kind::Route, "admin"),
        put(Kind::Requirement, "v1", &required),
        route_with(
            "below",
            json!({"match": [{"path": {"template": "/v1/{rest...}"}}], "upstream": "v"}),
        ),
    ]);
    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("v1", strip)]), "keys");
}

#[test]
fn a_bypass_is_found_in_the_part_of_a_route_that_its_team_owns() {
    let team = json!({"owns": ["a.example/v1/pay"], "uses": {"upstreams": ["u"]}});
    let before = config(&[
        delete(Kind::Route, "admin"),
        put(Kind::Team, "pay", &team),
        put(
            Kind::Requirement,
            "v1",
            &json!({"for": ["/v1"], "policies": ["keys"]}),
        ),
    ]);
    let strip =
        json!({"match": [{"path": {"prefix": "/v1"}}], "request": {"path": {"prefix": "/"}}});
    assert_eq!(flag(&before, &[route_with("pay.v1", strip)]), "keys");
}
