//! Edits of policies and of conditional refusals.

use super::*;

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
