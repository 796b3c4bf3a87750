//! Longer deny lists and new CRLs, and the changes that would undo them.

use super::*;

fn deny(entries: &[&str]) -> Op {
    let doc = serde_json::json!({"type": "ip", "deny": entries});
    put(Kind::Policy, "p", &doc.to_string())
}

fn crl(text: &str) -> Op {
    let doc = format!(r#"{{"chain":"c","key":"k","client":{{"ca":"a","crl":"{text}"}}}}"#);
    put(Kind::Certificate, "c", &doc)
}

#[test]
fn a_restriction_is_small_and_only_revokes_access_by_a_policy_or_certificate() {
    let config = Config::default().with_ops(&[deny(&["a"]), crl("1")]);
    for (ops, expected) in [
        (vec![deny(&["a", "b"])], true),
        (vec![crl("2"), delete(Kind::Key, "k")], true),
        (vec![deny(&["b"])], false),
        (vec![crl("")], false),
        (vec![crl("2"), delete(Kind::Route, "r")], false),
        (vec![delete(Kind::Key, "k")], false),
        (vec![crl("2"); QUICK_OBJECTS_MAX + 1], false),
    ] {
        assert_eq!(config.is_restriction(&ops, &Types), expected, "{ops:?}");
    }
}

#[test]
fn a_change_must_keep_only_the_restrictions_that_came_after_it_was_sent() {
    let earlier = Config::default().with_ops(&[deny(&["a"]), crl("1")]);
    let current = earlier.with_ops(&[deny(&["a", "b"]), crl("2")]);
    for (op, expected) in [
        (deny(&["a"]), true),
        (deny(&["a", "c"]), true),
        (delete(Kind::Policy, "p"), true),
        (deny(&["b"]), false),
        (crl("1"), true),
        (crl(""), true),
        (delete(Kind::Certificate, "c"), true),
        (crl("2"), false),
        (crl("3"), false),
    ] {
        let after = current.with_ops(std::slice::from_ref(&op));
        let loses_since = |sent: &Config| current.loses_restriction(&op, sent, &after, &Types);
        assert_eq!(loses_since(&earlier), expected, "{op:?}");
        assert!(!loses_since(&current), "{op:?}");
    }
}
