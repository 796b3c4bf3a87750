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
