//! Tests of who gets a token, what the token says, and when it ends.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use futures::FutureExt;
use gateway_proxy::CompiledConfig;
use http_body_util::BodyExt;
use model::Kind;
use policy::{Timestamp, Upload};
use serde_json::Value;

use super::*;
use crate::{
    KIT, reasons,
    testing::{changed, config_with_keys, credential, decide, with_object, with_request_in},
};

const GRANT: &str = "grant_type=client_credentials";

fn with_signing_key(config: &Config, id: &str, policy: &str, used_from_s: u64) -> Config {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let value = base::hex::encode(pair.to_pkcs8v1().unwrap().as_ref());
    let key =
        json!({"policy": policy, "algorithm": "ES256", "value": value, "used_from_s": used_from_s});
    with_object(config, Kind::RotatingKey, id, &key)
}

/// Returns a config in which `tokens` issues tokens, and `machines` accepts them. The issuer has
/// these additional fields.
fn issuer_config(more: &Value) -> Config {
    let issuer = json!({
        "type": "token-issuer",
        "host": "a.example",
        "audience": ["shop"],
        "scopes": ["read", "write"],
        "lifetime": "100s",
    });
    let jwt = json!({"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["shop"]});
    let config = with_object(
        &config_with_keys(),
        Kind::Policy,
        "tokens",
        &changed(issuer, more),
    );
    let config = with_object(&config, Kind::Policy, "machines", &jwt);
    with_signing_key(&config, "r2", "tokens", 900)
}

fn compile(config: &Config) -> CompiledConfig {
    KIT.compiled_config().install(config).unwrap()
}

/// Returns a token request with a consumer and an API key.
fn post(consumer: &str, seed: u8) -> String {
    let credentials = STANDARD.encode(format!("{consumer}:{}", credential(seed)));
    format!("POST /\nauthorization: Basic {credentials}")
}

/// Returns the token for a request, or the code of the error.
fn request_at(
    now_s: u64,
    compiled: &CompiledConfig,
    head: &str,
    form: &str,
) -> Result<String, String> {
    let policy = compiled.policies.get("tokens").unwrap().for_groups(&[]);
    let decision = with_request_in(compiled, head, |exchange| {
        exchange.now = Timestamp::from_secs(now_s);
        *exchange.body = Some(Upload::from_bytes(Bytes::from(form.to_owned())));
        policy.inner().request(exchange)
    });
    let Ok(Verdict::Respond(response)) = decision else {
        panic!("the issuer does not answer");
    };

    let body = (*response).into_body().collect().now_or_never().unwrap();
    let document: Value = serde_json::from_slice(&body.unwrap().to_bytes()).unwrap();
    match document["access_token"].as_str() {
        Some(token) => Ok(token.to_owned()),
        None => Err(document["error"].as_str().unwrap().to_owned()),
    }
}

fn request(compiled: &CompiledConfig, head: &str, form: &str) -> Result<String, String> {
    request_at(1_000, compiled, head, form)
}

/// Returns the header and the claims of a token.
fn decode(token: &str) -> [Value; 2] {
    let mut parts = token.split('.');
    [(); 2].map(|()| {
        let json = URL_SAFE_NO_PAD.decode(parts.next().unwrap()).unwrap();
        serde_json::from_slice(&json).unwrap()
    })
}

/// Sends a token to the policy that accepts it, and returns the API key of the caller.
fn use_at(now_s: u64, compiled: &CompiledConfig, token: &str) -> Result<String, Reason> {
    let policy = compiled.policies.get("machines").unwrap().for_groups(&[]);
    let head = format!("GET /\nauthorization: Bearer {token}");
    with_request_in(compiled, &head, |exchange| {
        exchange.now = Timestamp::from_secs(now_s);
        decide(policy, exchange, || ())?;
        let caller = exchange.caller.as_ref().unwrap();
        Ok(caller.key.as_deref().unwrap().to_owned())
    })
}

#[test]
fn a_token_expires_no_later_than_its_key() {
    let compiled = compile(&issuer_config(&json!({})));
    for (seed, expires_s) in [(1, 1_100), (5, 1_001)] {
        let token = request(&compiled, &post("acme", seed), GRANT).unwrap();
        let [_, claims] = decode(&token);
        assert_eq!(claims["exp"], expires_s);
    }
}

#[test]
fn only_a_valid_key_of_a_permitted_consumer_gets_a_token() {
    let open = compile(&issuer_config(&json!({})));
    let gold = compile(&issuer_config(&json!({"allow": {"groups": ["gold"]}})));
    let refused = Some("invalid_client");
    for (what, compiled, head, want) in [
        ("a valid key", &open, post("plain", 3), None),
        ("an unknown key", &open, post("plain", 6), refused),
        ("another consumer", &open, post("acme", 3), refused),
        ("no consumer", &open, post("", 3), refused),
        ("a disabled consumer", &open, post("off", 2), refused),
        ("an expired key", &open, post("acme", 4), refused),
        ("a key that expires soon", &open, post("acme", 5), None),
        (
            "another scheme",
            &open,
            post("acme", 1).replace("Basic", "Bearer"),
            refused,
        ),
        ("a member", &gold, post("acme", 1), None),
        ("no member", &gold, post("plain", 3), refused),
        ("a disabled member", &gold, post("off", 2), refused),
    ] {
        assert_eq!(
            request(compiled, &head, GRANT).err().as_deref(),
            want,
            "{what}"
        );
    }
}

#[test]
fn a_token_request_is_a_short_post() {
    let compiled = compile(&issuer_config(&json!({})));
    let head = post("acme", 1);
    let get = head.replace("POST /", "GET /");
    assert_eq!(
        request(&compiled, &get, GRANT).unwrap_err(),
        "invalid_request"
    );

    let long = format!("{GRANT}&a={}", "a".repeat(8_192));
    assert!(request(&compiled, &head, &long[..8_192]).is_ok());
    assert_eq!(
        request(&compiled, &head, &long[..8_193]).unwrap_err(),
        "invalid_request"
    );
}

#[test]
fn a_token_has_the_scopes_and_the_lifetime_of_the_first_group_with_an_override() {
    let mut config = issuer_config(&json!({}));
    for (group, terms) in [
        ("bronze", json!({"scopes": ["admin"]})),
        ("gold", json!({"scopes": ["read"], "lifetime": "50s"})),
    ] {
        config = with_object(
            &config,
            Kind::Group,
            group,
            &json!({"policies": {"tokens": terms}}),
        );
    }
    let groups = json!({"groups": ["gold", "bronze"]});
    let compiled = compile(&with_object(&config, Kind::Consumer, "acme", &groups));

    for (head, scope, want) in [
        (post("plain", 3), "", json!(["read write", 1_100])),
        (post("plain", 3), "write", json!(["write", 1_100])),
        (post("plain", 3), "rea", json!("invalid_scope")),
        (post("plain", 3), "read.all", json!("invalid_scope")),
        (post("plain", 3), "admin+read", json!("invalid_scope")),
        (post("acme", 1), "", json!(["read", 1_050])),
        (post("acme", 1), "write", json!("invalid_scope")),
        (post("acme", 1), "admin", json!("invalid_scope")),
    ] {
        let found = match request(&compiled, &head, &format!("{GRANT}&scope={scope}")) {
            Ok(token) => {
                let [_, claims] = decode(&token);
                json!([claims["scope"], claims["exp"]])
            }
            Err(code) => json!(code),
        };
        assert_eq!(found, want, "{scope}");
    }
}

#[test]
fn a_token_has_the_claims_by_which_it_can_be_revoked() {
    let compiled = compile(&issuer_config(&json!({})));
    let issue = || decode(&request(&compiled, &post("acme", 1), GRANT).unwrap());
    let [_, claims] = issue();
    let [_, next] = issue();
    assert_ne!(claims["jti"], next["jti"]);

    let want = json!({
        "iss": "https://a.example/.auth/tokens",
        "aud": ["shop"],
        "sub": "acme",
        "client_id": "acme",
        "key": "k1",
        "iat": 1_000,
        "exp": 1_100,
        "scope": "read write",
    });
    assert_eq!(changed(claims, &json!({"jti": null})), want);
}

#[test]
fn the_newest_key_of_the_policy_whose_time_has_come_signs() {
    let config = issuer_config(&json!({}));
    let config = with_signing_key(&config, "r1", "tokens", 1_000);
    let compiled = compile(&with_signing_key(&config, "r3", "other", 950));
    for (now_s, want) in [(1, "r2"), (999, "r2"), (1_000, "r1")] {
        let [head, _] = decode(&request_at(now_s, &compiled, &post("acme", 1), GRANT).unwrap());
        assert_eq!(head["kid"], want, "{now_s}");
    }
}

#[test]
fn a_token_ends_with_its_api_key_its_consumer_and_its_signing_key() {
    let config = issuer_config(&json!({}));
    let compiled = compile(&config);
    let token = request(&compiled, &post("acme", 5), GRANT).unwrap();
    assert_eq!(use_at(1_000, &compiled, &token), Ok("k5".to_owned()));
    assert_eq!(
        use_at(1_001, &compiled, &token),
        Err(reasons::TOKEN_REVOKED)
    );

    let without = |kind: Kind, name: &str| {
        let mut config = config.clone();
        config.remove(kind, &Name::new(name).unwrap());
        config
    };
    let disabled = with_object(&config, Kind::Consumer, "acme", &json!({"disabled": true}));
    for (next, want) in [
        (without(Kind::Key, "k5"), reasons::TOKEN_REVOKED),
        (disabled, Reason::ConsumerDisabled),
        (without(Kind::RotatingKey, "r2"), reasons::TOKEN_KEY_UNKNOWN),
    ] {
        let next = compiled.install(&next).unwrap();
        assert_eq!(use_at(1_000, &next, &token), Err(want));
    }
}

#[test]
fn only_a_token_issuer_has_an_issuer() {
    let other = json!({"type": "api-key", "host": "a.example"});
    let config = with_object(&issuer_config(&json!({})), Kind::Policy, "other", &other);
    let issuers = ["tokens", "other"].map(|name| find_issuer(&config, &Name::new(name).unwrap()));
    assert_eq!(
        issuers,
        [Some("https://a.example/.auth/tokens".to_owned()), None]
    );
}
