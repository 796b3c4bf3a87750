use expression::Value;
use http::HeaderValue;
use policy::{
    Exchange, Reason,
    caller::{AccessToken, Caller},
    notes::RefusalCause,
};
use serde_json::json;
use testkit::{run, run_in};

use crate::{KIT, reasons, testing::with_request};

/// A caller in the group `ops` with a token that has the scope `orders.read`.
fn caller() -> Caller<'static> {
    let claims = json!({"sub": "ann", "scope": "orders.read a", "tier": "gold"}).to_string();
    let token = AccessToken::new(Value::from_json(claims).unwrap(), "");
    let groups = vec![model::Name::new("ops").unwrap()].into();
    Caller {
        consumer: Some(model::Name::new("acme").unwrap()),
        groups,
        token: Some(token.into()),
        ..Caller::default()
    }
}

fn decide(rules: serde_json::Value, prepare: impl FnOnce(&mut Exchange<'_>)) -> Result<(), Reason> {
    let mut spec = json!({"type": "authorize"});
    spec.as_object_mut()
        .unwrap()
        .extend(rules.as_object().unwrap().clone());
    run(&KIT.policy(&spec.to_string()).unwrap(), prepare).map_err(|refusal| refusal.reason)
}

#[test]
fn a_rule_must_match_with_all_its_fields() {
    for (rule, is_match) in [
        (json!({"groups": ["x", "ops"]}), true),
        (json!({"groups": ["x"]}), false),
        (json!({"consumers": ["acme"]}), true),
        (json!({"consumers": ["other"]}), false),
        (json!({"consumers": ["acme"], "groups": ["x"]}), false),
        (
            json!({"consumers": ["other"], "when": "caller.subject == 'ann'"}),
            false,
        ),
        (json!({"addresses": ["10.0.0.0/8", "127.0.0.1"]}), true),
        (
            json!({"methods": ["GET", "HEAD"], "scopes": ["orders.read"]}),
            true,
        ),
        (json!({"methods": ["POST"], "groups": ["ops"]}), false),
        (json!({"addresses": ["127.0.0.0/8"]}), true),
        (json!({"addresses": ["10.0.0.0/8"]}), false),
        (
            json!({
                "when": "caller.claims.tier == 'gold' && caller.subject == 'ann' && 'a' in \
                         caller.scopes",
            }),
            true,
        ),
        (
            json!({"when": "request.path.startsWith('/reports/')"}),
            false,
        ),
    ] {
        let with_caller = |exchange: &mut Exchange<'_>| exchange.caller = Some(caller());
        let allowed = decide(json!({"allow": [rule]}), with_caller);
        let denied = decide(json!({"deny": [rule]}), with_caller);
        let refused = Err(Reason::RuleDenied);
        assert_eq!(
            (allowed, denied),
            if is_match {
                (Ok(()), refused)
            } else {
                (refused, Ok(()))
            },
            "{rule}"
        );
    }
}

#[test]
fn deny_comes_first_and_a_missing_scope_is_named() {
    let rules = json!({"deny": [{"methods": ["GET"]}], "allow": [{"groups": ["ops"]}]});
    assert_eq!(
        decide(rules, |exchange| exchange.caller = Some(caller())),
        Err(Reason::RuleDenied)
    );

    let policy = KIT.policy(
        r#"{"type": "authorize", "allow": [{"groups": ["x"]}, {"groups": ["ops"], "scopes": ["a", "b"]}]}"#,
    );
    let refusal = run(&policy.unwrap(), |exchange| {
        exchange.caller = Some(caller())
    })
    .unwrap_err();
    assert_eq!(refusal.reason, Reason::ScopeMissing);
    assert_eq!(
        refusal.headers[0].1,
        r#"Bearer error="insufficient_scope", scope="a b""#
    );
}

#[test]
fn in_doubt_a_request_is_refused() {
    let fails = json!([{"when": "caller.claims.none == 1"}]);
    for (key, reason) in [
        ("allow", Reason::RuleDenied),
        ("deny", reasons::RULE_FAILED),
    ] {
        assert_eq!(
            decide(json!({key: fails}), |exchange| exchange.caller =
                Some(caller())),
            Err(reason)
        );
        assert_eq!(decide(json!({key: fails}), |_| ()), Err(reason));
    }
    assert_eq!(
        decide(json!({"allow": [{"groups": ["ops"]}]}), |_| ()),
        Err(Reason::RuleDenied)
    );
    assert_eq!(
        decide(
            json!({"allow": [{"groups": ["ops"]}], "shadow": true}),
            |_| ()
        ),
        Ok(())
    );
}

#[test]
fn a_rule_needs_all_of_its_scopes() {
    for (scopes, has_token, is_match) in [
        (json!(["a", "orders.read"]), true, true),
        (json!(["a", "b"]), true, false),
        (json!(["orders"]), true, false),
        (json!(["a"]), false, false),
    ] {
        let prepare = |exchange: &mut Exchange<'_>| exchange.caller = has_token.then(caller);
        let allowed = decide(json!({"allow": [{"scopes": scopes}]}), prepare);
        assert_eq!(
            allowed.err(),
            (!is_match).then_some(Reason::ScopeMissing),
            "{scopes}"
        );
        let denied = decide(json!({"deny": [{"scopes": scopes}]}), prepare);
        assert_eq!(
            denied.err(),
            is_match.then_some(Reason::RuleDenied),
            "{scopes}"
        );
    }

    let later_rule = json!({"deny": [{"scopes": ["b"]}, {"methods": ["GET"]}]});
    assert_eq!(decide(later_rule, |_| ()), Err(Reason::RuleDenied));
    let second_scope = json!({"allow": [{"scopes": ["b"]}, {"scopes": ["a"]}]});
    assert_eq!(
        decide(second_scope, |exchange| exchange.caller = Some(caller())),
        Ok(())
    );
}

#[test]
fn an_unknown_caller_or_address_is_never_allowed() {
    for rules in [
        json!({"allow": [{"consumers": ["acme"]}]}),
        json!({"allow": [{"addresses": ["0.0.0.0/0"]}]}),
        json!({"deny": [{"addresses": ["10.0.0.0/8"]}]}),
    ] {
        let decision = decide(rules.clone(), |exchange| {
            exchange.client = testkit::unreadable_client_address();
        });
        assert_eq!(decision, Err(Reason::RuleDenied), "{rules}");
    }
}

#[test]
fn the_report_of_an_unlisted_proxy_can_refuse_but_not_admit() {
    const PUBLIC: [u8; 4] = [203, 0, 113, 9];
    let office = json!({"addresses": ["10.0.0.0/8"]});
    let office_when = json!({"when": "request.address.startsWith('10.')"});
    let client = json!({"addresses": ["203.0.113.9"]});
    let client_when = json!({"when": "request.address == '203.0.113.9'"});
    let reading = json!({"methods": ["GET"]});
    let writing = json!({"addresses": ["10.0.0.0/8"], "methods": ["POST"]});
    let unlisted = Err(Reason::ProxyUnlisted);
    let denied = Err(Reason::RuleDenied);
    for (rules, reported, want) in [
        (json!({"allow": [office]}), PUBLIC, unlisted),
        (json!({"allow": [office_when]}), PUBLIC, unlisted),
        (json!({"allow": [client]}), PUBLIC, unlisted),
        (json!({"allow": [client_when]}), PUBLIC, unlisted),
        (json!({"allow": [office]}), [10, 0, 0, 7], Ok(())),
        (json!({"allow": [office, reading]}), PUBLIC, Ok(())),
        (json!({"allow": [writing]}), PUBLIC, denied),
        (json!({"deny": [office]}), PUBLIC, denied),
        (json!({"deny": [client]}), PUBLIC, denied),
        (json!({"deny": [client_when]}), PUBLIC, denied),
        (json!({"deny": [client]}), [203, 0, 113, 8], Ok(())),
        (json!({"deny": [client_when]}), [203, 0, 113, 8], Ok(())),
    ] {
        let decision = decide(rules.clone(), |exchange| {
            exchange.client = testkit::behind_unlisted_proxy(reported);
        });
        assert_eq!(decision, want, "{rules} {reported:?}");
    }
}

#[test]
fn the_rules_must_allow_each_method_that_a_target_might_use() {
    let deny = |method: &str| json!({"type": "authorize", "deny": [{"methods": [method]}]});
    let allow = |method: &str| json!({"type": "authorize", "allow": [{"methods": [method]}]});
    let deny_when = |when: &str| json!({"type": "authorize", "deny": [{"when": when}]});
    for (spec, head, passes) in [
        (deny("DELETE"), "POST /?_method=delete", false),
        (deny("POST"), "POST /?_method=GET", false),
        (
            allow("POST"),
            "POST /\nx-http-method-override: DELETE",
            false,
        ),
        (
            deny_when("request.method == 'PUT'"),
            "POST /?_method=PUT",
            false,
        ),
        (deny("DELETE"), "POST /?_method=A,B,C", true),
        (deny("DELETE"), "POST /?_method=A,B,C,D", false),
        (deny("GET"), "HEAD /", false),
        (deny("HEAD"), "GET /", true),
        (allow("HEAD"), "HEAD /", true),
        (allow("HEAD"), "GET /", false),
        (allow("HEAD"), "HEAD /?_method=DELETE", false),
        (deny_when("request.method == 'GET'"), "HEAD /", false),
        (deny_when("request.method != 'HEAD'"), "HEAD /", true),
    ] {
        let policy = KIT.policy(&spec.to_string()).unwrap();
        let refusal = with_request(head, |exchange| policy.inner().request(exchange).err());
        assert_eq!(
            refusal.map(|refusal| refusal.reason),
            (!passes).then_some(Reason::RuleDenied),
            "{spec} {head}"
        );
    }
}

/// The example in docs/reference/policies/authorize.md.
#[test]
fn a_regex_closes_a_path_with_its_suffixes() {
    let rule = json!({"when": "request.path.matches('^/users([./]|$)')"});
    let spec = json!({"type": "authorize", "deny": [rule]});
    let policy = KIT.policy(&spec.to_string()).unwrap();
    for (head, is_denied) in [
        ("GET /users", true),
        ("GET /users.json", true),
        ("GET /Users.JSON", true),
        ("GET /users/7", true),
        ("GET /users-guide", false),
    ] {
        let refusal = with_request(head, |exchange| policy.inner().request(exchange).err());
        assert_eq!(refusal.is_some(), is_denied, "{head}");
    }
}

#[test]
fn the_groups_and_consumers_of_all_rules_must_exist() {
    let rules = json!([{"groups": ["g"], "consumers": ["c"]}]);
    let spec: super::Spec = serde_json::from_value(json!({"deny": rules, "allow": rules})).unwrap();
    let references = <super::Authorize as policy::PolicyType>::references(&spec);
    let names: Vec<&str> = references
        .iter()
        .map(|reference| reference.name.as_str())
        .collect();
    assert_eq!(names, ["g", "c", "g", "c"]);
}

#[test]
fn the_cause_names_the_rule_and_tells_a_failure_from_a_match() {
    let other = json!({"methods": ["PUT"]});
    let fails = json!({"when": "caller.claims.none == 'hush'"});
    for (mut spec, expected) in [
        (
            json!({"deny": [other, {"groups": ["ops"]}]}),
            Some("`deny[1]` matches"),
        ),
        (
            json!({"deny": [other, fails]}),
            Some("`deny[1].when` has failed: `caller.claims"),
        ),
        (
            json!({"allow": [other]}),
            Some("no rule of `allow` matches"),
        ),
        (
            json!({"allow": [other, fails]}),
            Some("`allow[1].when` has failed: `caller.claims"),
        ),
        (
            json!({"allow": [fails, {"scopes": ["b"]}]}),
            Some("lacks a scope of `allow[1]`"),
        ),
        (json!({"allow": [fails, {"groups": ["ops"]}]}), None),
        (json!({"deny": [fails], "shadow": true}), None),
    ] {
        spec["type"] = json!("authorize");
        let policy = KIT.policy(&spec.to_string()).unwrap();
        let mut cause = None;
        let result = run_in(
            &KIT.compiled_config(),
            &policy,
            |exchange| exchange.caller = Some(caller()),
            |exchange| {
                cause = exchange
                    .hooks
                    .notes
                    .get::<RefusalCause>()
                    .map(|cause| cause.0.clone())
            },
        );
        assert_eq!(cause.is_some(), expected.is_some(), "{spec}");

        if let Some((cause, expected)) = cause.zip(expected) {
            assert!(
                cause.contains(expected) && !cause.contains("hush"),
                "{cause}"
            );
            assert!(!result.unwrap_err().detail.contains('['), "{spec}");
        }
    }
}

#[test]
fn a_header_counts_in_every_spelling_and_encoding() {
    let rules =
        json!({"deny": [{"when": "request.headers[?'X-Roles'].orValue('').contains('admin')"}]});
    for (name, value, is_denied) in [
        ("x-roles", "usér".as_bytes(), false),
        ("x-roles", "admin,é".as_bytes(), true),
        ("x-roles", &b"admin,\xe9"[..], true),
        ("x-roles", &b"user,\xe9"[..], true),
        ("x_roles", &b"admin"[..], true),
    ] {
        let decision = decide(rules.clone(), |exchange| {
            exchange
                .headers
                .insert(name, HeaderValue::from_bytes(value).unwrap());
        });
        assert_eq!(
            decision.is_err(),
            is_denied,
            "{name}: {}",
            value.escape_ascii()
        );
    }
}

#[test]
fn violations_name_their_fields() {
    for (text, want) in [
        (r#"{"type": "authorize"}"#, "policies.p"),
        (r#"{"type": "authorize", "allow": []}"#, "policies.p.allow"),
        (
            r#"{"type": "authorize", "allow": [{}]}"#,
            "policies.p.allow[0]",
        ),
        (
            r#"{"type": "authorize", "deny": [{"groups": []}]}"#,
            "policies.p.deny[0].groups",
        ),
        (
            r#"{"type": "authorize", "deny": [{"methods": ["get"]}]}"#,
            "policies.p.deny[0].methods[0]",
        ),
        (
            r#"{"type": "authorize", "deny": [{"addresses": ["x"]}]}"#,
            "policies.p.deny[0].addresses[0]",
        ),
        (
            r#"{"type": "authorize", "deny": [{"when": "claims.a"}]}"#,
            "policies.p.deny[0].when",
        ),
    ] {
        assert_eq!(KIT.policy(text).unwrap_err()[0].path, want, "{text}");
    }
}
