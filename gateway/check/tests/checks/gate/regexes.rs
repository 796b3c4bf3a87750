//! Complete and incomplete searches among regexes.

use model::api::LossKind;

use super::*;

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
    let ops = [complex, ops].concat();
    let planned = gateway_check::effects(
        &installed,
        &model::Visibility::ALL,
        &empty,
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

#[test]
fn regexes_below_a_required_prefix_need_no_confirmation_beside_another_requirement() {
    let required = |name: &str, policy: &str| {
        let spec = json!({"for": [format!("{name}.example/api")], "policies": [policy]});
        put(Kind::Requirement, name, &spec)
    };
    let before = config(&[
        delete(Kind::Route, "site"),
        delete(Kind::Route, "admin"),
        required("a", "keys"),
        required("b", "limit"),
    ]);
    let routes = (0..1_500).map(|number| {
        let matches = json!([{"path": {"regex": format!("/api/s{number}/[^/]+/items")}}]);
        route_with(
            &format!("r{number}"),
            json!({"hosts": ["a.example"], "match": matches}),
        )
    });
    assert_eq!(flag(&before, &Vec::from_iter(routes)), "");
}
