//! Overrides of groups that an earlier group of a consumer hides.

use super::*;

fn group(name: &str, policy: &str, requests: u64) -> Op {
    let fields = json!({"limit": {"requests": requests, "per": "month"}});
    put(Kind::Group, name, &json!({"policies": {policy: fields}}))
}

fn member(name: &str, groups: &[&str]) -> Op {
    put(Kind::Consumer, name, &json!({"groups": groups}))
}

/// An earlier release has stored the consumer `old`.
fn plans() -> Config {
    let quota = json!({"type": "quota"});
    Config::default().with_ops(&[
        put(Kind::Policy, "plan", &quota),
        put(Kind::Policy, "other", &quota),
        group("free", "plan", 10),
        group("trial", "plan", 10),
        group("paid", "plan", 1_000),
        group("staff", "other", 5),
        group("beta", "other", 5),
        member("acme", &["staff", "free"]),
        member("ann", &["free", "beta"]),
        member("ben", &["free", "beta"]),
        member("old", &["free", "paid"]),
    ])
}

fn errors(ops: Vec<Op>) -> Vec<String> {
    let config = plans();
    let violations = check(&config, &change(&config, ops));
    violations.iter().map(ToString::to_string).collect()
}

#[test]
fn an_added_group_whose_override_is_hidden_is_refused() {
    for consumer in ["acme", "new"] {
        let expected = format!(
            "consumers.{consumer}.groups[2]: group paid would have no effect on policy plan, \
             because group free comes first and overrides it too. Keep one of them: \
             `--group staff --group paid` replaces the groups"
        );
        let ops = vec![member(consumer, &["staff", "free", "paid"])];
        assert_eq!(errors(ops), [expected]);
    }

    let with_new_group = vec![group("gold", "plan", 7), member("acme", &["free", "gold"])];
    assert_eq!(errors(with_new_group).len(), 1);
}

#[test]
fn an_added_group_may_come_first_or_have_the_same_override() {
    for groups in [&["paid"][..], &["paid", "free"], &["free", "trial"]] {
        assert_eq!(errors(vec![member("acme", groups)]), [""; 0], "{groups:?}");
    }

    let with_edited_group = vec![group("beta", "plan", 7), member("acme", &["beta", "free"])];
    let moved = ["ann", "ben"].map(|name| member(name, &["beta"]));
    assert_eq!(errors([with_edited_group, moved.into()].concat()), [""; 0]);
}

#[test]
fn an_edit_of_a_group_that_hides_an_override_is_refused_with_one_example() {
    for (edited, hidden, winner, example) in [
        ("beta", "beta", "free", "ann"),
        ("staff", "free", "staff", "acme"),
    ] {
        let found = errors(vec![group(edited, "plan", 7)]);
        let expected = format!(
            "groups.{edited}.policies.plan: group {hidden} would have no effect on policy plan \
             for consumers such as {example}, because their group {winner} comes first"
        );
        assert!(
            matches!(&found[..], [error] if error.starts_with(&expected)),
            "{found:?}"
        );
    }
}

#[test]
fn a_stored_hidden_override_refuses_no_other_edit() {
    let old = |name: &str, mut fields: Value| {
        fields["groups"] = json!(["free", "paid"]);
        put(Kind::Consumer, name, &fields)
    };
    let deletion = Op::Delete {
        kind: Kind::Consumer,
        name: Name::new("old").unwrap(),
    };
    for ops in [
        vec![old("old", json!({"disabled": true}))],
        vec![old("old", json!({"labels": {"id": "7"}}))],
        vec![deletion, old("renamed", json!({"aliases": ["old"]}))],
        vec![member("old", &["free", "paid", "staff"])],
        vec![member("old", &["paid", "free"])],
        vec![group("free", "plan", 20)],
        vec![group("paid", "plan", 2_000)],
    ] {
        assert_eq!(errors(ops), [""; 0]);
    }
}

#[test]
fn a_revert_may_restore_a_hidden_override() {
    let before = plans();
    let revert = change(
        &before,
        vec![member("acme", &["free", "paid"]), group("beta", "plan", 7)],
    );
    assert_eq!(check(&before, &revert).len(), 2);
    let after = before.with_ops(&revert.ops);
    assert_eq!(check_restored(&after, &revert, &TestCatalog), []);
}
