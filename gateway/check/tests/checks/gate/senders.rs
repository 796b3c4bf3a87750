//! The losses that teams and namespaces may confirm.

use super::*;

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
