//! Tests of the users of a policy.

use http::header;
use policy::{caller::CallerFact, host::CompileResult};
use serde_json::json;
use testkit::{config, run_in, waits};

use super::*;
use crate::KIT;

/// The bcrypt hash of `open-sesame`.
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuuXcjcm5avyCiJoD2uS24xa2lb6fjMB3G";

fn build(users: &str) -> CompileResult {
    let secret = json!({"value": users}).to_string();
    KIT.policy_in(
        &config(&[(Kind::Secret, "s", &secret)]),
        r#"{"type":"basic","users":{"secret":"s"}}"#,
    )
}

fn log_in(exchange: &mut Exchange<'_>, credential: &str) {
    let value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(credential))).unwrap();
    exchange.headers.insert(header::AUTHORIZATION, value);
}

#[test]
fn a_user_needs_the_own_password_and_a_hash_is_computed_once() {
    let policy = build(&format!("# staff\r\nann:{HASH}\r\n\r\nbob:a:b")).unwrap();
    let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
    assert!(waits(&policy, |exchange| log_in(
        exchange,
        "ann:open-sesame"
    )));

    run_in(
        &compiled,
        &policy,
        |exchange| log_in(exchange, "ann:open-sesame"),
        |_| (),
    )
    .unwrap();
    assert!(!waits(&policy, |exchange| log_in(
        exchange,
        "ann:open-sesame"
    )));

    for (credential, user) in [
        ("ann:open-sesame", Some("ann")),
        ("bob:a:b", Some("bob")),
        ("ann:a:b", None),
        ("ann:", None),
        (&*format!("ann:{HASH}"), None),
        ("bob:open-sesame", None),
        ("eve:open-sesame", None),
    ] {
        let seen = |exchange: &Exchange<'_>| {
            let subject = exchange
                .caller
                .as_ref()
                .and_then(|caller| caller.fact(CallerFact::Subject));
            assert_eq!(
                subject
                    .as_ref()
                    .and_then(|subject| subject.as_text())
                    .as_deref(),
                user
            );
            assert_eq!(
                exchange.headers.contains_key(header::AUTHORIZATION),
                user.is_none()
            );
        };
        let refusal = run_in(
            &compiled,
            &policy,
            |exchange| log_in(exchange, credential),
            seen,
        )
        .err();
        assert_eq!(
            refusal.map(|one| one.reason),
            user.is_none().then_some(reasons::PASSWORD_WRONG)
        );
    }
    assert!(
        waits(&policy, |exchange| log_in(exchange, "ann:open-sesame")),
        "after a wrong password"
    );
}

#[test]
fn errors_name_the_line_but_not_its_content() {
    for (users, want) in [
        ("hush", "line 1 is not USER:PASSWORD"),
        ("a:b\nhush:", "line 2 is not USER:PASSWORD"),
        ("a:hush\na:hush", "line 2 repeats"),
        ("a:$apr1$hush$hush", "htpasswd -B"),
        ("a:$2y$04$hush", "complete bcrypt hash"),
        (
            &*format!("a:{}", HASH.replace("$04$", "$31$")),
            "cost from 4 to 14",
        ),
        ("# hush", "no line has a user"),
    ] {
        let violation = build(users).unwrap_err().remove(0);
        assert_eq!(violation.path, "policies.p.users.secret");
        assert!(
            violation.message.contains(want) && !violation.message.contains("hush"),
            "{violation:?}"
        );
    }
    let both = KIT.policy(r#"{"type":"basic","users":{"secret":"s"},"allow":{"groups":["g"]}}"#);
    assert_eq!(both.unwrap_err()[0].path, "policies.p.allow");
}
