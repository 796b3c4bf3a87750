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
        (&forward("request.address != '10.0.0.2'"), "site"),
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

/// Returns the flag for the edit of a policy that the route `r` has.
fn flag_for_edit(old: &Value, new: &Value) -> String {
    let secret = json!({"value": "ann:a password"});
    let processor = json!({"targets": [{"address": "10.0.0.3:80"}], "protocol": "http2"});
    let before = config(&[
        put(Kind::Secret, "s", &secret),
        put(Kind::Upstream, "processor", &processor),
        policy("p", old.clone()),
        route("r", "/r", &["p"]),
    ]);
    flag(&before, &[policy("p", new.clone())])
}

#[test]
fn an_edit_that_ends_a_check_is_a_loss_and_one_that_adds_it_is_not() {
    let issuer = "https://idp.example";
    let client = json!({"id": "a", "secret": "s"});
    let jwt = json!({"type": "jwt", "issuer": issuer, "audience": ["a"]});
    let introspect = json!({"type": "introspect", "issuer": issuer, "client": client});
    let login = json!({"type": "login", "issuer": issuer, "client": client});
    let certificate = json!({"type": "client-certificate"});
    let processor = json!({"type": "ext-proc", "upstream": "processor"});
    let consumer = json!({"consumer": "claims.sub"});
    let names = |pattern: &str| json!({"allow": {"names": [pattern]}});
    let none = json!({});
    for (base, strict, lax) in [
        (
            &json!({"type": "basic"}),
            &json!({"users": {"secret": "s"}}),
            &none,
        ),
        (&jwt, &consumer, &none),
        (&jwt, &json!({"groups": "claims.groups"}), &none),
        (&jwt, &none, &json!({"require_audience": false})),
        (&introspect, &consumer, &none),
        (&introspect, &json!({"audience": ["a"]}), &none),
        (
            &introspect,
            &json!({"audience": ["a"]}),
            &json!({"audience": ["a"], "require_audience": false}),
        ),
        (&login, &consumer, &none),
        (&certificate, &json!({"consumer": "common-name"}), &none),
        (&certificate, &names("uri:spiffe://a/*"), &names("uri:*")),
        (
            &certificate,
            &names("uri:urn:a:*"),
            &names("uri:spiffe://*"),
        ),
        (&processor, &none, &json!({"request": "none"})),
        (&processor, &json!({"response": "streamed"}), &none),
        (&processor, &none, &json!({"on_failure": "open"})),
    ] {
        let [strict, lax] = [strict, lax].map(|fields| {
            let mut spec = base.as_object().unwrap().clone();
            spec.extend(fields.as_object().unwrap().clone());
            Value::Object(spec)
        });
        assert_eq!(flag_for_edit(&strict, &lax), "r", "{strict} to {lax}");
        assert_eq!(flag_for_edit(&lax, &strict), "", "{lax} to {strict}");
    }
}

#[test]
fn allow_all_is_a_loss_only_in_place_of_a_list() {
    for plain in [json!({"type": "api-key"}), json!({"type": "basic"})] {
        let [listed, all] = [json!({"groups": ["a"]}), json!("all")].map(|allow| {
            let mut spec = plain.clone();
            spec["allow"] = allow;
            spec
        });
        assert_eq!(flag_for_edit(&listed, &all), "r", "{plain}");
        for (old, new) in [(&plain, &all), (&all, &plain), (&all, &listed)] {
            assert_eq!(flag_for_edit(old, new), "", "{old} to {new}");
        }
    }
}

#[test]
fn a_policy_under_another_name_may_be_stricter_or_spell_out_its_defaults() {
    let keys = |allow: Value| json!({"type": "api-key", "allow": allow});
    let wide = keys(json!({"groups": ["a"], "consumers": ["b"]}));
    let narrow = keys(json!({"groups": ["a"]}));
    let plain = json!({"type": "api-key"});
    for (old, new, expected) in [
        (&wide, &narrow, ""),
        (&narrow, &wide, "r"),
        (&narrow, &keys(json!("all")), "r"),
        (&keys(json!("all")), &narrow, ""),
        (&plain, &keys(json!("all")), ""),
        (&keys(json!("all")), &plain, ""),
        (&plain, &json!({"type": "api-key", "hide": true}), ""),
        (&plain, &json!({"type": "api-key", "hide": false}), "r"),
    ] {
        let before = config(&[
            policy("old", old.clone()),
            policy("new", new.clone()),
            route("r", "/r", &["old"]),
        ]);
        let ops = [route("r", "/r", &["new"])];
        assert_eq!(flag(&before, &ops), expected, "{old} to {new}");
    }
}

#[test]
fn leaving_a_denied_group_is_a_loss_even_for_another_group() {
    let group = |name: &str, aliases: &[&str]| put(Kind::Group, name, &json!({"aliases": aliases}));
    let acme = |spec: Value| put(Kind::Consumer, "acme", &spec);
    let deny = json!([{"groups": ["suspended", "banned"]}, {"groups": ["paid"], "methods": ["PUT"]}, {"groups": ["gone"]}]);
    let rules = json!({"type": "authorize", "deny": deny, "allow": [{"groups": ["free"]}]});
    let unused = config(&[
        group("suspended", &["idp-1"]),
        group("free", &["idp-2"]),
        group("paid", &[]),
        group("banned", &[]),
        group("gone", &[]),
        acme(json!({"groups": ["free", "suspended"]})),
        policy("rules", rules),
    ]);
    let before = unused.with_ops(&[route("admin", "/admin", &["keys", "rules"])]);
    for (op, expected) in [
        (acme(json!({"groups": ["free"]})), "rules"),
        (group("suspended", &[]), "rules"),
        (acme(json!({"groups": ["suspended"]})), ""),
        (acme(json!({"groups": ["paid"]})), "rules"),
        (acme(json!({"groups": ["free", "paid"]})), "rules"),
        (acme(json!({"groups": ["paid", "suspended"]})), ""),
        (acme(json!({"groups": ["free", "banned"]})), ""),
        (acme(json!({"groups": ["gone"]})), ""),
        (acme(json!({"disabled": true})), ""),
        (group("suspended", &["idp-1", "idp-3"]), ""),
        (group("free", &[]), ""),
    ] {
        let ops = std::slice::from_ref(&op);
        assert_eq!(flag(&before, ops), expected, "{op:?}");
        assert_eq!(flag(&unused, ops), "", "{op:?}");
    }
}

#[test]
fn leaving_a_group_is_a_loss_if_an_expression_restricts_its_members() {
    let acme = |groups: &[&str]| put(Kind::Consumer, "acme", &json!({"groups": groups}));
    let rule = |list: &str, when: &str| json!({"type": "authorize", list: [{"when": when}]});
    let removal = |when: &str| json!({"type": "transform", "response": {"when": when, "edit": {"remove": ["ssn"]}}});
    for (spec, expected) in [
        (
            rule("deny", "request.method == 'PUT' && 'a' in caller.groups"),
            "rules",
        ),
        (
            rule("deny", "caller.groups.exists(g, g in ['b', 'a'])"),
            "rules",
        ),
        (rule("allow", "!('a' in caller.groups)"), "rules"),
        (rule("allow", "caller.groups.all(g, g != 'a')"), "rules"),
        (removal("'a' in caller.groups"), "rules"),
        (
            rule("deny", "'b' in caller.groups || caller.subject == 'a'"),
            "",
        ),
        (rule("deny", "('a' in caller.groups) == false"), ""),
        (rule("allow", "'a' in caller.groups"), ""),
        (removal("!('a' in caller.groups)"), ""),
    ] {
        let before = config(&[
            put(Kind::Group, "a", &json!({})),
            acme(&["a"]),
            policy("rules", spec.clone()),
            route("admin", "/admin", &["keys", "rules"]),
        ]);
        assert_eq!(flag(&before, &[acme(&[])]), expected, "{spec}");
    }
}

#[test]
fn losing_a_label_is_a_loss_if_a_deny_rule_reads_it() {
    let acme = |labels: Value| put(Kind::Consumer, "acme", &json!({"labels": labels}));
    for when in [
        "caller.labels.?debt.orValue('') == 'yes'",
        "'debt' in caller.labels",
    ] {
        let rules = json!({"type": "authorize", "deny": [{"when": when}]});
        let before = config(&[
            acme(json!({"debt": "yes", "email": "a"})),
            policy("rules", rules),
            route("admin", "/admin", &["keys", "rules"]),
        ]);
        for (labels, expected) in [
            (json!({"email": "a"}), "rules"),
            (json!({"debt": "no", "email": "a"}), "rules"),
            (json!({"debt": "yes", "email": "b"}), ""),
        ] {
            assert_eq!(flag(&before, &[acme(labels)]), expected, "{when}");
        }
    }
}

#[test]
fn a_denied_caller_stays_denied_under_another_name() {
    let consumer = |name: &str, spec: Value| put(Kind::Consumer, name, &spec);
    let deny = json!([{"groups": ["banned"]}, {"consumers": ["bad"]}]);
    let before = config(&[
        put(Kind::Group, "banned", &json!({})),
        consumer("acme", json!({"groups": ["banned"]})),
        consumer("bad", json!({"aliases": ["id-1"]})),
        policy("rules", json!({"type": "authorize", "deny": deny})),
        route("admin", "/admin", &["keys", "rules"]),
    ]);
    let deletion = delete(Kind::Consumer, "acme");
    let plain = consumer("bad", json!({}));
    for (first, new, expected) in [
        (&deletion, json!({"aliases": ["acme"]}), "rules"),
        (
            &deletion,
            json!({"aliases": ["acme"], "groups": ["banned"]}),
            "",
        ),
        (&plain, json!({"aliases": ["id-1"]}), "rules"),
        (&plain, json!({}), ""),
    ] {
        let ops = [first.clone(), consumer("new", new.clone())];
        assert_eq!(flag(&before, &ops), expected, "{new}");
    }

    let bad = |groups: &[&str]| consumer("bad", json!({"aliases": ["id-1"], "groups": groups}));
    assert_eq!(flag(&before.with_ops(&[bad(&["banned"])]), &[bad(&[])]), "");
}

#[test]
fn a_required_ban_and_a_required_limit_do_not_replace_each_other() {
    let ban = |failures: Value| {
        let mut spec = limit(9);
        spec["failures"] = failures;
        policy("limit", spec)
    };
    let required = |policy: Op| {
        let requirement = put(Kind::Requirement, "all", &json!({"policies": ["limit"]}));
        config(&[requirement, policy])
    };

    let banning = required(ban(json!([404])));
    assert_ne!(flag(&banning, &[policy("limit", limit(9))]), "");
    assert_ne!(flag(&banning, &[delete(Kind::Requirement, "all")]), "");
    assert_eq!(flag(&banning, &[ban(json!([403]))]), "");

    let limiting = required(policy("limit", limit(9)));
    assert_ne!(flag(&limiting, &[ban(json!([404]))]), "");
}
