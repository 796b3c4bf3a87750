//! Tests of the list of policies, and of credentials that several of them could check.

use model::{Change, Config, Kind, Op};
use serde_json::{Value, json};
use testkit::{config, run_in};

use super::*;
use crate::{
    KIT,
    testing::{config_with_keys, credential, decide, with_request_in},
};

fn put(name: &str, policy: Value) -> Op {
    Op::Put {
        kind: Kind::Policy,
        name: Name::new(name).unwrap(),
        doc: model::document::canonical(&policy),
    }
}

/// Returns the violations after a change of a config with some policies.
fn violations(ops: Vec<Op>) -> Vec<String> {
    let mut config = Config::default();
    let policies = vec![
        put("keys", json!({"type": "api-key", "allow": "all"})),
        put("logins", json!({"type": "basic", "allow": "all"})),
        put(
            "may",
            json!({"type": "authorize", "allow": [{"groups": ["ops"]}]}),
        ),
        put(
            "callers",
            json!({"type": "any-of", "policies": ["keys", "logins"]}),
        ),
    ];
    config.apply(&Change {
        base: config.revision,
        ops: policies,
    });

    let violations = gateway_check::check(
        KIT.catalog(),
        &config,
        &Change {
            base: config.revision,
            ops,
        },
    );
    violations
        .iter()
        .map(|violation| violation.to_string())
        .collect()
}

#[test]
fn only_policies_that_check_credentials_can_be_in_the_list() {
    let list = |policies: Value| vec![put("x", json!({"type": "any-of", "policies": policies}))];
    assert_eq!(violations(list(json!(["logins", "keys"]))), [""; 0]);
    for (ops, want) in [
        (list(json!([])), "policies.x.policies: must not be empty"),
        (
            list(json!(["keys", "gone"])),
            "policies.x.policies[1]: there is no policy gone",
        ),
        (
            list(json!(["keys", "keys"])),
            "policies.x.policies[1]: keys is in the list already",
        ),
        (
            list(json!(["may"])),
            "policies.x.policies[0]: may has the type authorize, which can't be in this list",
        ),
        (
            vec![put(
                "keys",
                json!({"type": "api-key", "allow": "all", "shadow": true}),
            )],
            "policies.callers.policies[0]: keys has `shadow: true`",
        ),
        (
            list(json!(["callers"])),
            "policies.x.policies[0]: callers has the type any-of, which",
        ),
        (
            list(json!(["x"])),
            "policies.x.policies[0]: x has the type any-of, which",
        ),
        (
            vec![put(
                "keys",
                json!({"type": "authorize", "deny": [{"addresses": ["::/0"]}]}),
            )],
            "policies.callers.policies[0]: keys has the type authorize, which",
        ),
    ] {
        let found = violations(ops);
        assert!(
            found.len() == 1 && found[0].starts_with(want),
            "{want}: {found:?}"
        );
    }
}

#[test]
fn a_certificate_can_be_one_of_the_credentials() {
    let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
    // Leaked, because exchanges borrow the certificate.
    let certificate = policy::support::ClientCertificate::from_der(made.cert.der(), true).unwrap();
    let certificate: &'static _ = Box::leak(Box::new(certificate));
    let allow = json!({"names": ["dns:b.example"]}).to_string();
    let compiled = KIT
        .compiled_config()
        .install(&config(&[
            (
                Kind::Policy,
                "certificates",
                r#"{"type": "client-certificate"}"#,
            ),
            (
                Kind::Policy,
                "others",
                &format!(r#"{{"type": "client-certificate", "allow": {allow}}}"#),
            ),
            (Kind::Policy, "keys", r#"{"type": "api-key"}"#),
            (
                Kind::Policy,
                "all",
                r#"{"type": "any-of", "policies": ["others", "certificates", "keys"]}"#,
            ),
            (
                Kind::Policy,
                "only",
                r#"{"type": "any-of", "policies": ["others"]}"#,
            ),
        ]))
        .unwrap();
    let send = |policy: &str, certificate| {
        let policy = compiled.policies.get(policy).unwrap().for_groups(&[]);
        let sent = run_in(
            &compiled,
            policy,
            |exchange| exchange.certificate = certificate,
            |_| (),
        );
        sent.map_err(|refusal| (refusal.code, refusal.reason, refusal.headers.len()))
    };
    assert_eq!(
        send("all", Some(certificate)),
        Ok(()),
        "the second policy allows this certificate"
    );
    assert_eq!(
        send("all", None),
        Err((Code::Unauthenticated, reasons::CREDENTIAL_MISSING, 1))
    );
    assert_eq!(
        send("only", Some(certificate)),
        Err((Code::Denied, reasons::CERTIFICATE_NOT_ALLOWED, 0))
    );
    assert_eq!(
        send("only", None),
        Err((Code::Denied, reasons::CREDENTIAL_MISSING, 0))
    );
}

#[test]
fn the_first_of_the_policies_that_a_credential_fits_best_decides() {
    let list = |policies: Value| json!({"type": "any-of", "policies": policies});
    let config = config_with_keys().with_ops(&[
        put("all", json!({"type": "api-key", "in": "bearer"})),
        put(
            "gold",
            json!({"type": "api-key", "in": "bearer", "allow": {"groups": ["gold"]}}),
        ),
        put(
            "jwt",
            json!({"type": "jwt", "issuer": "https://idp", "audience": ["shop"]}),
        ),
        put("all-first", list(json!(["jwt", "all", "gold"]))),
        put("gold-first", list(json!(["jwt", "gold", "all"]))),
    ]);
    let compiled = KIT.compiled_config().install(&config).unwrap();

    for (name, token, want) in [
        ("all-first", credential(3), Ok(())),
        (
            "gold-first",
            credential(3),
            Err(reasons::CONSUMER_NOT_ALLOWED),
        ),
        ("all-first", credential(6), Err(reasons::KEY_UNKNOWN)),
        (
            "all-first",
            "unrecognized".to_owned(),
            Err(reasons::TOKEN_MALFORMED),
        ),
    ] {
        let policy = compiled.policies.get(name).unwrap().for_groups(&[]);
        let head = format!("GET /\nauthorization: Bearer {token}");
        let decision =
            with_request_in(&compiled, &head, |exchange| decide(policy, exchange, || ()));
        assert_eq!(decision, want, "{name} {token}");
    }
}

#[test]
fn the_target_gets_no_credential_that_the_chosen_policy_has_not_verified() {
    let config = config_with_keys().with_ops(&[
        put("header", json!({"type": "api-key"})),
        put(
            "cookie",
            json!({"type": "api-key", "in": {"cookie": "key"}}),
        ),
        put("query", json!({"type": "api-key", "in": {"query": "key"}})),
        put("basic", json!({"type": "basic"})),
        put(
            "all",
            json!({"type": "any-of", "policies": ["header", "cookie", "query", "basic"]}),
        ),
    ]);
    let compiled = KIT.compiled_config().install(&config).unwrap();
    let policy = compiled.policies.get("all").unwrap().for_groups(&[]);

    let others = "x_api_key: a\nauthorization: Basic YTpi";
    let head = format!("GET /?key=a\ncookie: key={}\n{others}", credential(1));
    with_request_in(&compiled, &head, |exchange| {
        assert_eq!(decide(policy, exchange, || ()), Ok(()));
        assert_eq!(
            format!("{:?}", exchange.headers),
            r#"{"x-consumer": "acme"}"#
        );
        assert_eq!(exchange.query, None);
    });
}

#[test]
fn the_owner_of_a_shared_source_decides_only_at_its_own_position() {
    let config = config_with_keys().with_ops(&[
        put("bearer", json!({"type": "api-key", "in": "bearer"})),
        put("header", json!({"type": "api-key"})),
        put(
            "jwt",
            json!({"type": "jwt", "issuer": "https://idp", "audience": ["shop"]}),
        ),
        put(
            "all",
            json!({"type": "any-of", "policies": ["bearer", "header", "jwt"]}),
        ),
    ]);
    let compiled = KIT.compiled_config().install(&config).unwrap();
    let policy = compiled.policies.get("all").unwrap().for_groups(&[]);

    let head = format!(
        "GET /\nauthorization: Bearer eyJ.a\nx-api-key: {}",
        credential(1)
    );
    with_request_in(&compiled, &head, |exchange| {
        assert_eq!(decide(policy, exchange, || ()), Ok(()));
        assert!(!exchange.headers.contains_key(header::AUTHORIZATION));
    });
}

#[test]
fn a_list_requires_and_hides_credentials_only_if_it_always_does() {
    let client = json!({"id": "shop", "secret": "idp"});
    let config = config(&[(Kind::Secret, "idp", r#"{"value": "s"}"#)]).with_ops(&[
        put("hidden", json!({"type": "api-key"})),
        put("shown", json!({"type": "basic", "hide": false})),
        put(
            "login",
            json!({"type": "login", "issuer": "https://idp.example", "client": client}),
        ),
        put("strict", json!({"type": "any-of", "policies": ["hidden"]})),
        put(
            "lenient",
            json!({
                "type": "any-of",
                "policies": ["hidden", "shown", "login"],
                "otherwise": "anonymous",
            }),
        ),
    ]);
    let compiled = KIT.compiled_config().install(&config).unwrap();

    for (name, is_strict) in [("strict", true), ("lenient", false)] {
        let policy = compiled.policies.get(name).unwrap().for_groups(&[]);
        assert_eq!(policy.declaration().hides_credential, is_strict);
        assert_eq!(policy.declaration().requires_credential, is_strict);

        // An anonymous browser is not sent to the login.
        let head = "GET /\nsec-fetch-mode: navigate";
        let decision = with_request_in(&compiled, head, |exchange| decide(policy, exchange, || ()));
        assert_eq!(
            decision.err(),
            is_strict.then_some(reasons::CREDENTIAL_MISSING)
        );
    }
}
