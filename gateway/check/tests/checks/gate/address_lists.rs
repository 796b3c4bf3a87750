//! Refreshes of address lists, and edits of the policies that use them.

use model::{Dependencies, Visibility};
use testkit::address_list;

use super::*;

const FOUR: &str = "192.0.2.1 192.0.2.3 192.0.2.5 192.0.2.7";
const THREE: &str = "192.0.2.1 192.0.2.3 192.0.2.5";
const TWO: &str = "192.0.2.1 192.0.2.3";
const ALL_IPV4: &str = "0.0.0.0/1 128.0.0.0/1";
const HALVED: &str = "address list a loses half or more of its networks (4 before, 2 after). Its \
                      download may be cut off";

fn ip(field: &str, items: &Value) -> Value {
    json!({"type": "ip", field: items})
}

fn authorize(field: &str, items: &Value) -> Value {
    json!({"type": "authorize", field: [{"addresses": items, "methods": ["GET"]}]})
}

/// Returns a config in which the route `r` has this policy, and the list `a` has [`FOUR`].
fn config_with(spec: Value) -> Config {
    let mut config = config(&[]);
    let list = address_list(&mut config, "a", json!({}), FOUR);
    config.with_ops(&[list, policy("p", spec), route("r", "/r", &["p"])])
}

#[test]
fn a_refresh_is_a_loss_if_it_halves_a_deny_list_or_allows_all_addresses() {
    for make in [ip, authorize] {
        for (field, networks, expected) in [
            ("deny", TWO, "r"),
            ("deny", THREE, ""),
            ("deny", "192.0.2.0/24", ""),
            ("deny", "198.51.100.1 198.51.100.3 198.51.100.5", ""),
            ("allow", TWO, ""),
            ("allow", "192.0.0.0/8", ""),
            ("allow", ALL_IPV4, "r"),
        ] {
            let spec = make(field, &json!([{"list": "a"}]));
            let mut before = config_with(spec.clone());
            let ops = [address_list(&mut before, "a", json!({}), networks)];
            assert_eq!(flag(&before, &ops), expected, "{spec}: {networks}");

            let unused = before.with_ops(&[route("r", "/r", &[])]);
            assert_eq!(flag(&unused, &ops), "", "{spec}: {networks}");
        }
    }
}

#[test]
fn a_halved_list_is_named_also_if_its_policy_changes_or_gets_another_name() {
    let spec = ip("deny", &json!([{"list": "a"}]));
    let longer = ip("deny", &json!([{"list": "a"}, "203.0.113.7"]));
    let mut before = config_with(spec.clone());
    let cut = address_list(&mut before, "a", json!({}), TWO);
    for ops in [vec![cut.clone()], vec![cut.clone(), policy("p", longer)]] {
        let losses = judge(&before, &ops, Owner::Platform, &Intent::default()).unwrap_err();
        let text = losses.to_string();
        assert!(text.contains(&format!(", because {HALVED}")), "{text}");
    }

    let renamed = [cut, policy("q", spec), route("r", "/r", &["q"])];
    assert_eq!(flag(&before, &renamed), "r");
}

/// Returns the warnings of a plan that stores a list, while a policy has the list `a` in `field`.
fn plan_warnings(field: &str, name: &str, networks: &str) -> String {
    let mut before = config_with(ip(field, &json!([{"list": "a"}])));
    let ops = [address_list(&mut before, name, json!({}), networks)];
    let after = before.with_ops(&ops);
    let compiled = CompiledConfig::new(policies_standard::standard());
    let compiled = compiled.install(&before).unwrap();
    let effects = gateway_check::effects(&compiled, &Visibility::ALL, &before, &after, &ops, &[]);
    effects.warnings.join("\n")
}

#[test]
fn a_plan_warns_of_a_halved_list_that_denies() {
    let warnings = plan_warnings("deny", "a", TWO);
    assert!(warnings.starts_with(HALVED), "{warnings}");
    for (field, networks) in [("deny", THREE), ("allow", TWO)] {
        let warnings = plan_warnings(field, "a", networks);
        assert!(!warnings.contains("address list"), "{warnings}");
    }
}

#[test]
fn a_plan_warns_of_a_stored_list_that_no_policy_uses() {
    let warnings = plan_warnings("deny", "typo", TWO);
    let advice = "no policy uses address list typo: check its name, or add {list: typo} to";
    assert!(warnings.contains(advice), "{warnings}");
}

#[test]
fn denied_addresses_may_move_between_lists_and_networks() {
    let list = |name: &str| json!({"list": name});
    for make in [ip, authorize] {
        for (old, new, expected) in [
            (json!(["::1", list("a")]), json!(["::1"]), "r"),
            (json!([list("a")]), json!([list("three")]), "r"),
            (json!(["192.0.2.7"]), json!([list("three")]), "r"),
            (json!(["192.0.2.7"]), json!([list("a")]), ""),
            (json!([list("three")]), json!([list("a")]), ""),
            (json!([list("a")]), json!([list("three"), "192.0.2.7"]), ""),
        ] {
            let mut before = config_with(make("deny", &json!(["::1"])));
            let three = address_list(&mut before, "three", json!({}), THREE);
            let before = before.with_ops(&[three, policy("p", make("deny", &old))]);
            let ops = [policy("p", make("deny", &new))];
            assert_eq!(flag(&before, &ops), expected, "{old} {new}");
        }
    }
}

#[test]
fn a_route_depends_on_the_lists_of_its_policies() {
    let catalog = policies_standard::standard();
    for make in [ip, authorize] {
        for field in ["allow", "deny"] {
            let config = config_with(make(field, &json!([{"list": "a"}])));
            let objects = Dependencies::new(&config, &catalog).objects_of("r");
            assert!(objects.contains(&(Kind::AddressList, Name::new("a").unwrap())));
        }
    }
}
