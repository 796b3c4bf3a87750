//! The nearest neighbours of revocations, sign-ups and valid logins.

use super::*;
use crate::{Revision, cluster::Role};

const SSO: &str = r#"{"issuer":"i","grants":[]}"#;
const ROTATING_KEY: &str = r#"{"policy":"p","algorithm":"ES256","value":"00","used_from_s":1}"#;

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn api_key(issued_at_s: u64) -> String {
    let digest = "0".repeat(64);
    format!(r#"{{"consumer":"a","digest":"{digest}","hint":"abcd","issued_at_s":{issued_at_s}}}"#)
}

#[test]
fn a_login_needs_its_unchanged_sso_and_its_team() {
    let config = Config::default().with_ops(&[put(Kind::Team, "pay", "{}")]);
    let config = config.with_ops(&[put(Kind::Sso, "corp", SSO)]);
    for (sso, sso_changed, team, expected) in [
        ("corp", 2, None, true),
        ("corp", 2, Some("pay"), true),
        ("corp", 2, Some("gone"), false),
        ("corp", 1, None, false),
        ("corp", 3, None, false),
        ("gone", 2, None, false),
    ] {
        let login = Login {
            token: AdminToken {
                digest: String::new(),
                role: Role::Viewer,
                upstream: None,
                team: team.map(name),
                label: String::new(),
                expires_at_ms: None,
            },
            sso: name(sso),
            sso_changed: Revision(sso_changed),
            number: 0,
        };
        assert_eq!(config.upholds(&login), expected, "{login:?}");
    }
}

#[test]
fn a_sign_up_creates_a_consumer_or_repeats_its_creation() {
    let config = Config::default().with_ops(&[put(Kind::Consumer, "a", "{}")]);
    for (op, expected) in [
        (put(Kind::Consumer, "b", "{}"), true),
        (put(Kind::Consumer, "a", "{}"), true),
        (put(Kind::Consumer, "a", r#"{"groups":["admins"]}"#), false),
        (put(Kind::Group, "b", "{}"), false),
        (delete(Kind::Consumer, "a"), false),
    ] {
        assert_eq!(config.is_sign_up(&op), expected, "{op:?}");
    }
}

#[test]
fn a_plan_change_edits_only_the_groups_of_an_enabled_consumer() {
    let config = Config::default().with_ops(&[
        put(Kind::Consumer, "a", r#"{"groups":["free"]}"#),
        put(Kind::Consumer, "off", r#"{"disabled":true}"#),
    ]);
    for (consumer, doc, expected) in [
        ("a", r#"{"groups":["paid"]}"#, true),
        ("a", "{}", true),
        ("a", r#"{"groups":["paid"],"aliases":["x"]}"#, false),
        ("a", r#"{"groups":["paid"],"labels":{"id":"7"}}"#, false),
        ("a", r#"{"groups":["paid"],"disabled":true}"#, false),
        ("off", r#"{"groups":["paid"],"disabled":true}"#, false),
        ("off", r#"{"groups":["paid"]}"#, false),
        ("new", r#"{"groups":["paid"]}"#, false),
    ] {
        let op = put(Kind::Consumer, consumer, doc);
        assert_eq!(config.is_plan_change(&op), expected, "{consumer}: {doc}");
    }
}

#[test]
fn a_disabled_consumer_may_lose_groups_and_aliases_but_gain_nothing() {
    let old = r#"{"groups":["g","h"],"aliases":["x","y"],"labels":{"plan":"free"}}"#;
    let config = Config::default().with_ops(&[put(Kind::Consumer, "a", old)]);
    let disabled = old.replacen('{', r#"{"disabled":true,"#, 1);
    for (from, to, expected) in [
        (r#","h""#, "", true),
        (r#","y""#, "", true),
        (r#""h""#, r#""admins""#, false),
        (r#""y""#, r#""z""#, false),
        ("free", "gold", false),
        ("true", "false", false),
        ("true", "7", false),
    ] {
        let op = put(Kind::Consumer, "a", &disabled.replace(from, to));
        let revokes = config.only_revokes_access(&op, &Types, Timestamp::EPOCH);
        assert_eq!(revokes, expected, "{from} to {to}");
    }
}

#[test]
fn only_credentials_are_revoked_by_their_deletion_and_only_keys_are_rotated() {
    let config = Config::default();
    let revokes = |op: Op| config.only_revokes_access(&op, &Types, Timestamp::EPOCH);
    for kind in Kind::ALL {
        let is_credential = matches!(
            kind,
            Kind::Key | Kind::Consumer | Kind::RotatingKey | Kind::Sso
        );
        assert_eq!(revokes(delete(kind, "a")), is_credential, "{kind}");
        assert_eq!(
            revokes(put(kind, "a", "{}")),
            matches!(kind, Kind::RotatingKey | Kind::Revocation),
            "{kind}"
        );
        assert!(!revokes(Op::SetCreated {
            kind,
            name: name("a"),
            created: Revision(1),
        }));
    }
}

#[test]
fn a_deny_list_revokes_access_only_if_its_type_is_known_and_it_keeps_its_entries() {
    let policy = |fields: &str| -> Policy {
        serde_json::from_str(&format!(r#"{{"type":"ip"{fields}}}"#)).unwrap()
    };
    let list = r#","deny":["a"]"#;
    for (old, new, expected) in [
        ("", list, true),
        (list, "", false),
        (list, r#","deny":"a""#, false),
        (r#","deny":"b""#, list, false),
        (r#","shadow":true"#, list, false),
    ] {
        let denies_more = only_denies_more(&policy(old), &policy(new), &Types);
        assert_eq!(denies_more, expected, "{old} to {new}");
    }
    assert!(!only_denies_more(
        &policy(""),
        &policy(list),
        &NoPolicyTypes
    ));
}

#[test]
fn new_revocation_lists_and_deleted_revocations_are_not_quick() {
    let certificate = r#"{"chain":"c","key":"k","client":{"ca":"a","crl":"old"}}"#;
    let revocation = r#"{"issuer":"i","tokens":"all","issued_before_s":9,"ends_at_s":100}"#;
    let config = Config::default().with_ops(&[
        put(Kind::Certificate, "a", certificate),
        put(Kind::Revocation, "a", revocation),
    ]);
    let upload = put(Kind::Certificate, "a", &certificate.replace("old", "new"));
    assert!(!config.is_quick_revocation(&[upload]));
    assert!(!config.is_quick_revocation(&[delete(Kind::Revocation, "a")]));
    assert!(config.is_quick_revocation(&vec![delete(Kind::Consumer, "a"); QUICK_OBJECTS_MAX]));
}

#[test]
fn a_change_depends_on_each_credential_that_it_rewrites() {
    let key = api_key(1);
    for (kind, doc, is_revocable) in [
        (Kind::Key, key.as_str(), true),
        (Kind::Sso, SSO, true),
        (Kind::Team, "{}", true),
        (Kind::Team, r#"{"disabled":true}"#, true),
        (Kind::Group, "{}", false),
    ] {
        let ops = [put(kind, "a", doc)];
        assert!(Config::default().revocable_objects(&ops).is_empty());
        let objects = Config::default().with_ops(&ops).revocable_objects(&ops);
        assert_eq!(objects.contains(&(kind, name("a"))), is_revocable, "{kind}");
    }
}

#[test]
fn an_older_config_keeps_what_a_newer_one_has_not_revoked() {
    let old = Config::default().with_ops(&[
        put(Kind::Consumer, "a", "{}"),
        put(Kind::Consumer, "disabled", r#"{"disabled":true}"#),
        put(Kind::Consumer, "renamed", "{}"),
        put(Kind::Key, "k", &api_key(1)),
        put(Kind::Policy, "p", r#"{"type":"token-issuer"}"#),
        put(Kind::RotatingKey, "r", ROTATING_KEY),
    ]);
    let newer = old.with_ops(&[
        put(Kind::Consumer, "a", r#"{"groups":["admins"]}"#),
        delete(Kind::Consumer, "disabled"),
        delete(Kind::Consumer, "renamed"),
        put(Kind::Consumer, "successor", r#"{"aliases":["renamed"]}"#),
        put(Kind::Key, "k", &api_key(2)),
        put(Kind::Policy, "p", r#"{"type":"jwt"}"#),
        delete(Kind::RotatingKey, "r"),
    ]);

    let merged = old.with_revocations_of(&newer);
    for kind in [Kind::Consumer, Kind::Key, Kind::RotatingKey] {
        assert_eq!(merged.names(kind), old.names(kind));
        for name in old.names(kind) {
            assert_eq!(merged.get(kind, &name), old.get(kind, &name), "{name}");
        }
    }
}
