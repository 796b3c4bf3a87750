//! Changes that reveal the hidden members of bodies.

use super::*;

#[test]
fn a_route_loses_a_transform_only_if_that_removes_members() {
    for (response, expected) in [
        (json!({"edit": {"remove": ["ssn"]}}), "r"),
        (json!({"body": "{'id': body.id}"}), "r"),
        (
            json!({"body": "body.merge({'u': body.u.omit('ssn')})"}),
            "r",
        ),
        (json!({"body": "body.merge({'u': body.u.pick('id')})"}), "r"),
        (json!({"edit": {"set": {"ssn": "'***'"}}}), "r"),
        (json!({"edit": {"set": {"source": "'app-1'"}}}), ""),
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

/// Returns a composition for `/me` with the step `user`, these further fields of that step, and
/// this `respond.body`.
fn composed(mut step: Value, body: Option<&str>) -> Op {
    step["upstream"] = json!("u");
    step["path"] = json!("/me");
    let mut compose = json!({"steps": {"user": step}});
    if let Some(body) = body {
        compose["respond"] = json!({"body": body});
    }
    let matches = json!([{"path": {"exact": "/me"}}]);
    put(
        Kind::Route,
        "page",
        &json!({"match": matches, "compose": compose}),
    )
}

#[test]
fn a_composition_must_not_begin_to_return_all_members_of_a_step() {
    let picking = |members: &[&str], body| composed(json!({"pick": members}), body);
    let whole = |body| composed(json!({}), body);
    for (old, new, expected) in [
        (picking(&["id"], None), whole(None), "page"),
        (picking(&["id"], Some("user")), whole(Some("user")), "page"),
        (
            picking(&["id"], None),
            whole(Some("user.omit('a')")),
            "page",
        ),
        (picking(&["id"], None), route("page", "/me", &[]), "page"),
        (picking(&["id"], None), delete(Kind::Route, "page"), "page"),
        (whole(Some("{'id': user.id}")), whole(None), "page"),
        (picking(&["id"], None), picking(&["id", "name"], None), ""),
        (picking(&["id"], None), whole(Some("user.pick('id')")), ""),
        (whole(Some("{'id': user.id}")), picking(&["id"], None), ""),
        (whole(Some("{'id': user.id}")), whole(Some("user")), "page"),
        (whole(Some("{'id': user.id}")), whole(Some("user.name")), ""),
        (whole(Some("{}")), whole(Some("user")), ""),
        (whole(Some("{'person': user}")), whole(None), ""),
        (whole(None), route("page", "/me", &[]), ""),
    ] {
        let before = config(&[delete(Kind::Route, "admin"), old.clone()]);
        let ops = std::slice::from_ref(&new);
        assert_eq!(flag(&before, ops), expected, "{old:?} {new:?}");
    }
}

#[test]
fn a_list_that_another_step_extends_keeps_its_pick() {
    let page = |orders: Value| {
        let each = json!({"in": "orders", "add": "product"});
        let steps = json!({"orders": orders, "detailed": {"upstream": "v", "each": each}});
        let compose = json!({"steps": steps, "respond": {"body": "detailed"}});
        let matches = json!([{"path": {"exact": "/page"}}]);
        put(
            Kind::Route,
            "page",
            &json!({"match": matches, "compose": compose}),
        )
    };
    let before = config(&[page(json!({"upstream": "u", "pick": ["id"]}))]);
    assert_eq!(flag(&before, &[page(json!({"upstream": "u"}))]), "page");
}

#[test]
fn another_policy_must_not_move_a_member_before_it_is_hidden() {
    for (change, is_moved) in [
        (json!({"body": "{'data': body}"}), true),
        (json!({"body": "body.user"}), true),
        (json!({"edit": {"rename": {"user.ssn": "tax"}}}), true),
        (json!({"edit": {"rename": {"user": "person"}}}), true),
        (json!({"edit": {"set": {"tax": "body.user.ssn"}}}), true),
        (json!({"edit": {"rename": {"user.mail": "email"}}}), false),
        (json!({"edit": {"remove": ["pin"]}}), false),
        (json!({"body": "body.omit('pin').merge({'a': 1})"}), false),
    ] {
        for section in ["request", "response"] {
            let removal = json!({"edit": {"remove": ["user.ssn"]}});
            let before = config(&[
                policy("hide", json!({"type": "transform", section: removal})),
                route("r", "/r", &["hide"]),
                composed(json!({"policies": ["hide"]}), None),
            ]);
            // The last policy gets a response first.
            for (order, first) in [
                (["other", "hide"], "request"),
                (["hide", "other"], "response"),
            ] {
                let ops = [
                    policy("other", json!({"type": "transform", section: change})),
                    route("r", "/r", &order),
                    composed(json!({"policies": order}), None),
                ];
                let expected = if is_moved && section == first {
                    "page,r"
                } else {
                    ""
                };
                assert_eq!(
                    flag(&before, &ops),
                    expected,
                    "{section} {order:?} {change}"
                );
            }
        }
    }
}

#[test]
fn a_composition_moves_the_members_that_its_route_hides() {
    let hide = json!({"type": "transform", "response": {"edit": {"remove": ["ssn"]}}});
    let before = config(&[policy("hide", hide), route("r", "/r", &["hide"])]);
    let spec = json!({
        "match": [{"path": {"prefix": "/r"}}],
        "policies": ["hide"],
        "compose": {"steps": {"user": {"upstream": "u"}}},
    });
    assert_eq!(flag(&before, &[put(Kind::Route, "r", &spec)]), "r");
}

#[test]
fn another_policy_must_not_change_what_the_condition_of_a_removal_reads() {
    let status = json!({"status": "404"});
    let header = json!({"headers": {"set": {"x-kind": "a"}}});
    for (when, change, expected) in [
        (Some("response.status < 300"), &status, "r"),
        (Some("response.headers['x-kind'] == 'b'"), &header, "r"),
        (
            Some("body.private"),
            &json!({"edit": {"remove": ["private"]}}),
            "r",
        ),
        (
            Some("body.private"),
            &json!({"edit": {"rename": {"private": "a"}}}),
            "r",
        ),
        (
            Some("body.private"),
            &json!({"edit": {"remove": ["pin"]}}),
            "",
        ),
        (Some("response.status < 300"), &header, ""),
        (None, &status, ""),
    ] {
        let mut removal = json!({"edit": {"remove": ["ssn"]}});
        if let Some(when) = when {
            removal["when"] = json!(when);
        }
        let before = config(&[
            policy("hide", json!({"type": "transform", "response": removal})),
            route("r", "/r", &["hide"]),
        ]);
        let ops = [
            policy("other", json!({"type": "transform", "response": change})),
            route("r", "/r", &["hide", "other"]),
        ];
        assert_eq!(flag(&before, &ops), expected, "{when:?} {change}");
    }
}

#[test]
fn the_route_must_keep_what_the_condition_of_a_removal_reads() {
    let removal = json!({
        "when": "response.headers['x-kind'] == 'private'",
        "edit": {"remove": ["ssn"]},
        "headers": {"set": {"x-copy": "{response.headers['x-other']}"}},
    });
    let hide = policy("hide", json!({"type": "transform", "response": removal}));
    let with = |headers: &Value| {
        let matches = json!([{"path": {"prefix": "/r"}}]);
        let response = json!({"headers": headers});
        route_with(
            "r",
            json!({"match": matches, "policies": ["hide"], "response": response}),
        )
    };
    let private = json!({"set": {"x-kind": "private"}});
    for (old, new, expected) in [
        (json!({}), json!({"remove": ["X-Kind"]}), "r"),
        (json!({}), json!({"add": {"x-kind": "public"}}), "r"),
        (private.clone(), json!({"set": {"x-kind": "public"}}), "r"),
        (private.clone(), json!({}), "r"),
        (private.clone(), json!({"add": {"x-kind": "private"}}), "r"),
        (private, json!({"set": {"x-kind": "private", "a": "b"}}), ""),
        (json!({}), json!({"remove": ["x-other"]}), ""),
    ] {
        let before = config(&[hide.clone(), with(&old)]);
        assert_eq!(flag(&before, &[with(&new)]), expected, "{old} {new}");
    }
}

#[test]
fn an_earlier_policy_must_keep_what_the_condition_of_a_removal_reads_of_the_request() {
    let when = "request.headers['x-role'] != 'staff' && !has(request.query.full)";
    let removal = json!({"when": when, "edit": {"remove": ["ssn"]}});
    let hide = policy("hide", json!({"type": "transform", "response": removal}));
    let other = |request: &Value| policy("other", json!({"type": "transform", "request": request}));
    let unrelated = json!({"headers": {"remove": ["a"]}});
    for (change, expected) in [
        (json!({"headers": {"remove": ["x-role"]}}), "r"),
        (json!({"headers": {"set": {"x-role": "staff"}}}), "r"),
        (json!({"query": {"remove": ["full"]}}), "r"),
        (json!({"query": {"remove": ["page"]}}), ""),
    ] {
        for [old, new] in [[&unrelated, &change], [&change, &unrelated]] {
            let before = config(&[
                hide.clone(),
                other(old),
                route("r", "/r", &["other", "hide"]),
            ]);
            assert_eq!(flag(&before, &[other(new)]), expected, "{old} {new}");
        }
    }
}

#[test]
fn the_inputs_of_a_condition_include_cookies_and_the_inputs_of_their_writers() {
    let removal =
        json!({"when": "request.cookies['role'] != 'staff'", "edit": {"remove": ["ssn"]}});
    let setting = |name: &str, header: &str, value: &str| {
        let request = json!({"headers": {"set": {header: value}}});
        policy(name, json!({"type": "transform", "request": request}))
    };
    let before = config(&[
        policy("hide", json!({"type": "transform", "response": removal})),
        setting("cookie", "cookie", "role={request.headers['x-tier']}"),
        setting("tier", "x-tier", "guest"),
        setting("other", "x-other", "a"),
        route("r", "/r", &["other", "tier", "cookie", "hide"]),
    ]);
    assert_eq!(
        flag(&before, &[route("r", "/r", &["other", "tier", "hide"])]),
        "r"
    );
    assert_eq!(flag(&before, &[setting("tier", "x-tier", "staff")]), "r");
    assert_eq!(flag(&before, &[setting("other", "x-other", "b")]), "");
}

#[test]
fn the_match_must_keep_the_parameter_that_the_condition_of_a_removal_reads() {
    let removal = json!({"when": "request.params.id != 'me'", "edit": {"remove": ["ssn"]}});
    let with = |template: &str| {
        let matches = json!([{"path": {"template": template}}]);
        route_with("r", json!({"match": matches, "policies": ["hide"]}))
    };
    let hide = policy("hide", json!({"type": "transform", "response": removal}));
    let before = config(&[hide, with("/u/{id}/{part}")]);
    assert_eq!(flag(&before, &[with("/u/{part}/{id}")]), "r");
    assert_eq!(flag(&before, &[with("/u/{id}/{page}")]), "");
}
