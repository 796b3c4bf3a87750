//! What the gate refuses, what it lets pass, and who may confirm a loss.

mod address_lists;
mod bodies;
mod growth;
mod passthrough;
mod paths;
mod policies;
mod regexes;
mod senders;
mod sites;

use std::ops::Range;

use base::clock::Timestamp;
use gateway_check::{Write, gate};
use gateway_routes::CompiledConfig;
use model::{
    Config, Kind, Name, Op, Owner,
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
    let after = before.with_ops(ops);
    let after = &after.into_committed(before, ops, &Range::default(), Timestamp::now());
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
fn the_deletion_of_the_last_copy_of_a_bound_acme_account_is_a_loss() {
    let certificate = |name: &str, binding: &str| {
        let made = rcgen::generate_simple_self_signed([format!("{name}.example")]).unwrap();
        let account = json!({"directory": "https://ca.example", "binding": binding});
        let spec = json!({
            "chain": made.cert.pem(),
            "key": made.signing_key.serialize_pem(),
            "acme_account": account.to_string(),
        });
        put(Kind::Certificate, name, &spec)
    };
    let before = config(&[
        certificate("a", "k1"),
        certificate("b", "k1"),
        certificate("c", "k2"),
        certificate("d", ""),
    ]);
    for (names, expected) in [("a", ""), ("a b", "a,b"), ("c", "c"), ("d", "")] {
        let ops: Vec<Op> = names
            .split(' ')
            .map(|name| delete(Kind::Certificate, name))
            .collect();
        assert_eq!(flag(&before, &ops), expected, "{names}");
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
