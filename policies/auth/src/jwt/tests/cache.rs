//! Tests of tokens that the policy has accepted before.

use gateway_proxy::CompiledConfig;
use model::Kind;
use policy::{CompiledPolicy, Reason, Timestamp};
use serde_json::json;
use testkit::config;

use super::{FAR_S, NOW_S, Signer};
use crate::{
    KIT, reasons,
    testing::{decide, with_object, with_request_in},
};

fn send_at(
    now_s: u64,
    compiled: &CompiledConfig,
    policy: &CompiledPolicy,
    token: &str,
) -> Result<(), Reason> {
    let head = format!("GET /\nauthorization: Bearer {token}");
    with_request_in(compiled, &head, |exchange| {
        exchange.now = Timestamp::from_secs(now_s);
        decide(policy, exchange, || ())
    })
}

#[test]
fn a_cached_token_expires() {
    let signer = Signer::new();
    let policy = signer.policy(json!({}));
    let token = signer.token(json!({"exp": FAR_S}));
    let compiled = KIT.compiled_config();
    let results =
        [NOW_S, FAR_S + 29, FAR_S + 30].map(|now_s| send_at(now_s, &compiled, &policy, &token));
    assert_eq!(results, [Ok(()), Ok(()), Err(reasons::TOKEN_EXPIRED)]);
}

#[test]
fn the_signature_of_a_cached_token_is_valid_only_for_its_claims() {
    let signer = Signer::new();
    let policy = signer.policy(json!({}));
    let compiled = KIT.compiled_config();
    let [ann, bob] = ["ann", "bob"].map(|name| signer.token(json!({"exp": FAR_S, "sub": name})));
    for token in [&ann, &bob, &ann, &bob] {
        assert_eq!(send_at(NOW_S, &compiled, &policy, token), Ok(()));
    }

    let (message, _) = ann.rsplit_once('.').unwrap();
    let (_, signature) = bob.rsplit_once('.').unwrap();
    let mixed = format!("{message}.{signature}");
    assert_eq!(
        send_at(NOW_S, &compiled, &policy, &mixed),
        Err(reasons::TOKEN_SIGNATURE)
    );
}

#[test]
fn a_cached_token_is_checked_against_each_new_config() {
    let signer = Signer::new();
    let policy = signer.policy(json!({"consumer": "claims.sub"}));
    let token = signer.token(json!({"exp": FAR_S, "iat": 500}));
    let first = config(&[(Kind::Consumer, "ann", "{}")]);
    let revoked = |before_s: u64| {
        let doc = json!({
            "issuer": "https://idp",
            "tokens": {"subject": "ann"},
            "issued_before_s": before_s,
            "ends_at_s": FAR_S,
        });
        with_object(&first, Kind::Revocation, "v", &doc)
    };
    let disabled = with_object(&first, Kind::Consumer, "ann", &json!({"disabled": true}));

    let mut compiled = KIT.compiled_config();
    for (step, next, want) in [
        ("the first config", first.clone(), Ok(())),
        ("a revocation", revoked(501), Err(reasons::TOKEN_REVOKED)),
        ("an earlier revocation", revoked(500), Ok(())),
        (
            "the revocation again",
            revoked(501),
            Err(reasons::TOKEN_REVOKED),
        ),
        ("no revocation", first.clone(), Ok(())),
        (
            "a disabled consumer",
            disabled,
            Err(Reason::ConsumerDisabled),
        ),
        ("an enabled consumer", first.clone(), Ok(())),
        (
            "a deleted consumer",
            config(&[]),
            Err(reasons::CONSUMER_UNKNOWN),
        ),
    ] {
        compiled = compiled.install(&next).unwrap();
        assert_eq!(send_at(NOW_S, &compiled, &policy, &token), want, "{step}");
    }
}
