//! Tests of the policy with tokens of a made-up provider.

mod cache;
mod keys;
mod rotation;

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::HeaderName;
use http::header::{AUTHORIZATION, COOKIE};
use model::{Code, Kind};
use policy::CompiledPolicy;
use serde_json::{Value, json};
use testkit::{caller, config, run, run_in, waits};

use super::*;
use crate::{
    KIT,
    testing::{fit, with_request},
    token::Token,
};

/// The time of all requests here, in seconds.
const NOW_S: u64 = 1_000;
/// A time in the year 2100. Only tokens that are valid by the real clock are cached.
const FAR_S: u64 = 4_102_444_800;

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Signs tokens like an identity provider.
struct Signer(EcdsaKeyPair);

impl Signer {
    fn new() -> Self {
        Self(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap())
    }

    fn jwk(&self, id: &str) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        json!({
            "kty": "EC",
            "crv": "P-256",
            "kid": id,
            "use": "sig",
            "x": encode(x),
            "y": encode(y),
        })
    }

    fn sign(&self, head: &Value, claims: &Value) -> String {
        let message = format!(
            "{}.{}",
            encode(head.to_string()),
            encode(claims.to_string())
        );
        let signature = self
            .0
            .sign(&SystemRandom::new(), message.as_bytes())
            .unwrap();
        format!("{message}.{}", encode(signature))
    }

    /// Returns a valid token with these additional claims. Null removes a claim.
    fn token(&self, more: Value) -> String {
        self.sign(&json!({"alg": "ES256", "kid": "k"}), &claims(more))
    }

    /// Returns the policy `p` for the tokens, with these additional fields.
    fn policy(&self, more: Value) -> Arc<CompiledPolicy> {
        let mut spec = json!({
            "type": "jwt",
            "issuer": "https://idp",
            "audience": ["shop"],
            "keys": {"set": {"keys": [self.jwk("k")]}},
        });
        spec.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        KIT.policy(&spec.to_string()).unwrap()
    }
}

fn claims(more: Value) -> Value {
    let mut claims =
        json!({"iss": "https://idp", "aud": ["other", "shop"], "exp": NOW_S + 60, "sub": "ann"});
    let members = claims.as_object_mut().unwrap();
    members.extend(more.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    claims
}

fn send(policy: &CompiledPolicy, token: &str) -> Result<(), Reason> {
    let value = base::header_value::from_text(format!("Bearer {token}")).unwrap();
    run(policy, |exchange| {
        drop(exchange.headers.insert(AUTHORIZATION, value))
    })
    .map_err(|refusal| refusal.reason)
}

#[test]
fn forged_tokens_are_refused() {
    let signer = Signer::new();
    let other = Signer::new();
    let policy = signer.policy(json!({}));
    let good = signer.token(json!({"exp": FAR_S}));
    assert_eq!(send(&policy, &good), Ok(()));
    assert_eq!(send(&policy, &good), Ok(()), "the token is known now");

    let (message, _) = good.rsplit_once('.').unwrap();
    let own_key = other.sign(
        &json!({"alg": "ES256", "jwk": other.jwk("k")}),
        &claims(json!({})),
    );
    let no_object = signer.sign(&json!({"alg": "ES256"}), &json!([1]));
    let deep = format!(r#"{{"a":{}1{}}}"#, "[".repeat(5_000), "]".repeat(5_000));
    let deep = format!("{}.{}.", encode(r#"{"alg":"ES256"}"#), encode(deep));
    for (what, token, want) in [
        (
            "another key",
            other.token(json!({})),
            reasons::TOKEN_SIGNATURE,
        ),
        (
            "no signature",
            format!("{message}."),
            reasons::TOKEN_SIGNATURE,
        ),
        ("its own key", own_key, reasons::TOKEN_UNSUPPORTED),
        (
            "a key of the client",
            signer.token(json!({"cnf": {"jkt": "x"}})),
            reasons::TOKEN_BINDING,
        ),
        ("two parts", "e30.e30".into(), reasons::TOKEN_MALFORMED),
        (
            "claims that are no object",
            no_object,
            reasons::TOKEN_MALFORMED,
        ),
        ("deep claims", deep, reasons::TOKEN_MALFORMED),
        (
            "a long token",
            format!("{good}{}", "A".repeat(16 * 1024)),
            reasons::TOKEN_MALFORMED,
        ),
        (
            "another alphabet",
            good.replace('.', ".?"),
            reasons::TOKEN_MALFORMED,
        ),
    ] {
        assert_eq!(send(&policy, &token), Err(want), "{what}");
    }
}

#[test]
fn a_known_token_counts_only_for_the_policy_that_has_checked_it() {
    let signer = Signer::new();
    let shop = signer.policy(json!({}));
    let bank = signer.policy(json!({"audience": ["bank"]}));
    let token = signer.token(json!({"exp": FAR_S}));
    // The token is checked, found in the cache of the node, and then among the recent ones.
    for _ in 0..3 {
        assert_eq!(send(&shop, &token), Ok(()));
        assert_eq!(send(&bank, &token), Err(reasons::TOKEN_AUDIENCE));
    }
}

#[test]
fn the_head_of_a_token_must_be_that_of_an_access_token() {
    let signer = Signer::new();
    let policy = signer.policy(json!({}));
    for (more, want) in [
        (json!({}), Ok(())),
        (json!({"typ": "JWT"}), Ok(())),
        (json!({"typ": "application/AT+JWT"}), Ok(())),
        (
            json!({"typ": "logout+jwt"}),
            Err(reasons::TOKEN_UNSUPPORTED),
        ),
        (json!({"typ": "text/jwt"}), Err(reasons::TOKEN_UNSUPPORTED)),
        (json!({"typ": "dpop+jwt"}), Err(reasons::TOKEN_UNSUPPORTED)),
        (json!({"kid": "x"}), Err(reasons::TOKEN_KEY_UNKNOWN)),
        (json!({"alg": "none"}), Err(reasons::TOKEN_UNSUPPORTED)),
        (json!({"alg": "HS256"}), Err(reasons::TOKEN_UNSUPPORTED)),
        (json!({"alg": "RS256"}), Err(reasons::TOKEN_SIGNATURE)),
        (
            json!({"crit": ["b64"], "b64": true}),
            Err(reasons::TOKEN_UNSUPPORTED),
        ),
        (json!({"crit": null}), Err(reasons::TOKEN_UNSUPPORTED)),
        (
            json!({"jku": "https://eve.example"}),
            Err(reasons::TOKEN_UNSUPPORTED),
        ),
        (
            json!({"x5u": "https://eve.example"}),
            Err(reasons::TOKEN_UNSUPPORTED),
        ),
    ] {
        let mut head = json!({"alg": "ES256", "kid": "k"});
        head.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        assert_eq!(
            send(&policy, &signer.sign(&head, &claims(json!({})))),
            want,
            "{head}"
        );
    }
}

#[test]
fn the_claims_must_fit_the_policy_and_the_time() {
    let signer = Signer::new();
    let policy = signer.policy(json!({}));
    for (more, want) in [
        (json!({"iss": "https://idp/"}), Err(reasons::TOKEN_ISSUER)),
        (json!({"iss": null}), Err(reasons::TOKEN_ISSUER)),
        (json!({"iss": "https://id"}), Err(reasons::TOKEN_ISSUER)),
        (json!({"iss": "https://IDP"}), Err(reasons::TOKEN_ISSUER)),
        (json!({"iss": ["https://idp"]}), Err(reasons::TOKEN_ISSUER)),
        (json!({"aud": "shop"}), Ok(())),
        (json!({"aud": "Shop"}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": "sho"}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": "shop2"}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": 7}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": []}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": ["other"]}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": "other"}), Err(reasons::TOKEN_AUDIENCE)),
        (json!({"aud": null}), Err(reasons::TOKEN_AUDIENCE)),
        // As Cognito does it.
        (json!({"aud": null, "client_id": "shop"}), Ok(())),
        (
            json!({"aud": "other", "client_id": "shop"}),
            Err(reasons::TOKEN_AUDIENCE),
        ),
        (
            json!({"aud": ["other"], "client_id": "shop"}),
            Err(reasons::TOKEN_AUDIENCE),
        ),
        (
            json!({"aud": null, "client_id": "other"}),
            Err(reasons::TOKEN_AUDIENCE),
        ),
        (
            json!({"aud": null, "azp": "shop"}),
            Err(reasons::TOKEN_AUDIENCE),
        ),
        (json!({"exp": NOW_S - 29}), Ok(())),
        (json!({"exp": NOW_S - 30}), Err(reasons::TOKEN_EXPIRED)),
        (json!({"exp": 2000.5}), Ok(())),
        (json!({"exp": null}), Err(reasons::TOKEN_EXPIRED)),
        (json!({"exp": "2000"}), Err(reasons::TOKEN_MALFORMED)),
        // Only in the cluster's own tokens does this claim name an API key.
        (json!({"key": "unknown"}), Ok(())),
        (json!({"exp": -1}), Err(reasons::TOKEN_MALFORMED)),
        (json!({"nbf": "2000"}), Err(reasons::TOKEN_MALFORMED)),
        (json!({"nbf": NOW_S + 30}), Ok(())),
        (json!({"nbf": NOW_S + 31}), Err(reasons::TOKEN_TOO_EARLY)),
    ] {
        assert_eq!(send(&policy, &signer.token(more.clone())), want, "{more}");
    }
}

#[test]
fn refresh_tokens_and_event_tokens_are_refused() {
    let signer = Signer::new();
    let policy = signer.policy(json!({}));
    let refused = Err(reasons::TOKEN_UNSUPPORTED);
    assert_eq!(send(&policy, &signer.token(json!({"events": {}}))), refused);

    for claim in ["typ", "token_use", "token_type"] {
        for (kind, want) in [
            ("Bearer", Ok(())),
            ("Refresh", refused),
            ("refresh_token", refused),
            ("Offline", refused),
        ] {
            let token = signer.token(json!({claim: kind}));
            assert_eq!(send(&policy, &token), want, "{claim}: {kind}");
        }
    }

    let marked_last = signer.token(json!({"typ": "Bearer", "token_type": "refresh"}));
    assert_eq!(send(&policy, &marked_last), refused);
}

#[test]
fn a_token_may_have_16_kib() {
    let message = format!("{}.e30.", encode(r#"{"alg":"ES256"}"#));
    for (bytes, want) in [(16_384, None), (16_385, Some(reasons::TOKEN_MALFORMED))] {
        let text = format!("{message}{}", "A".repeat(bytes - message.len()));
        assert_eq!(Token::read(&text).err(), want, "{bytes}");
    }
}

#[test]
fn a_token_fits_a_policy_by_its_issuer_and_audience() {
    let signer = Signer::new();
    let policy = signer.policy(json!({}));
    for (token, want) in [
        (signer.token(json!({})), Fit::Good),
        (signer.token(json!({"aud": "other"})), Fit::Related),
        (signer.token(json!({"iss": "https://eve"})), Fit::Foreign),
        // A more lenient policy must not get a damaged token.
        ("eyJ.damaged".to_owned(), Fit::Good),
        ("eyJ-opaque".to_owned(), Fit::Foreign),
        ("opaque.token".to_owned(), Fit::Foreign),
    ] {
        let head = format!("GET /\nauthorization: Bearer {token}");
        assert_eq!(
            with_request(&head, |exchange| fit(&policy, exchange)),
            want,
            "{token}"
        );
    }
    assert_eq!(
        with_request("GET /", |exchange| fit(&policy, exchange)),
        Fit::Foreign
    );
}

#[test]
fn a_token_is_found_in_its_source_and_removed() {
    let signer = Signer::new();
    let sources =
        json!(["bearer", {"header": "x-token"}, {"cookie": "t"}, {"query": "access_token"}]);
    let policy = signer.policy(json!({"in": sources}));
    let token = signer.token(json!({}));
    let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
    let send = |headers: &[(HeaderName, &str)], query: &str| {
        let prepare = |exchange: &mut Exchange<'_>| {
            for (name, value) in headers {
                exchange
                    .headers
                    .try_append(name.clone(), value.parse().unwrap())
                    .unwrap();
            }
            exchange.query = (!query.is_empty()).then(|| query.to_owned().into());
        };
        let mut left = String::new();
        let inspect =
            |exchange: &Exchange<'_>| left = format!("{:?} {:?}", exchange.headers, exchange.query);
        run_in(&compiled, &policy, prepare, inspect).map_err(|refusal| refusal.reason)?;
        Ok(left)
    };
    let bearer = format!("bearer {token}");
    let cookie = format!("a=1; t={token}; b=2");
    let own = HeaderName::from_static("x-token");
    assert_eq!(
        send(&[(AUTHORIZATION, &*bearer)], ""),
        Ok("{} None".to_owned())
    );
    assert_eq!(
        send(&[(own.clone(), &token)], "a=1"),
        Ok(r#"{} Some("a=1")"#.to_owned())
    );
    assert_eq!(
        send(&[(COOKIE, &cookie)], ""),
        Ok(r#"{"cookie": "a=1; b=2"} None"#.to_owned())
    );
    assert_eq!(
        send(&[], &format!("a=1&access_token={token}")),
        Ok(r#"{} Some("a=1")"#.to_owned())
    );

    let basic = (AUTHORIZATION, "Basic YTpi");
    assert_eq!(
        send(&[basic.clone(), (own.clone(), &token)], ""),
        Ok(r#"{"authorization": "Basic YTpi"} None"#.to_owned())
    );
    assert_eq!(send(&[basic], ""), Err(reasons::TOKEN_MISSING));

    for two in [
        [(AUTHORIZATION, &*bearer), (AUTHORIZATION, &*bearer)],
        [(AUTHORIZATION, &*bearer), (COOKIE, &cookie)],
    ] {
        assert_eq!(send(&two, ""), Err(reasons::TOKEN_REPEATED));
    }
}

#[test]
fn claims_become_consumers_groups_and_headers() {
    let signer = Signer::new();
    let policy = signer.policy(json!({
        "consumer": "claims.client",
        "groups": "claims.realm.roles",
        "headers": {"x-mail": "<{claims.mail}>", "x-none": "{claims.none}"},
    }));
    let compiled = KIT
        .compiled_config()
        .install(&config(&[
            (Kind::Group, "ops", r#"{"aliases": ["Shop Admins"]}"#),
            (Kind::Group, "team", "{}"),
            (
                Kind::Consumer,
                "acme",
                r#"{"groups": ["team"], "aliases": ["7F9C 2a"]}"#,
            ),
            (Kind::Consumer, "gone", r#"{"disabled": true}"#),
        ]))
        .unwrap();
    let send = |earlier: Option<&str>, more: Value| {
        let token = format!("Bearer {}", signer.token(more));
        let prepare = |exchange: &mut Exchange<'_>| {
            exchange
                .headers
                .insert(AUTHORIZATION, token.parse().unwrap());
            exchange
                .headers
                .insert("x_mail", HeaderValue::from_static("forged"));
            exchange
                .headers
                .insert("x-none", HeaderValue::from_static("forged"));
            exchange.caller = earlier.and_then(caller);
        };
        let mut found = None;
        let inspect = |exchange: &Exchange<'_>| {
            let Some(caller) = &exchange.caller else {
                return;
            };
            let consumer = caller.consumer.as_ref().map(ToString::to_string);
            let groups: Vec<&str> = caller.groups.iter().map(Name::as_str).collect();
            found = Some((
                consumer,
                groups.join(","),
                format!("{:?}", exchange.headers),
            ));
        };
        run_in(&compiled, &policy, prepare, inspect).map_err(|refusal| refusal.reason)?;
        Ok(found.unwrap())
    };
    let (consumer, groups, headers) = send(
        None,
        json!({"client": "acme", "realm": {"roles": ["ops", "unknown", "Team"]}, "mail": "a@b"}),
    )
    .unwrap();
    assert_eq!((consumer.as_deref(), &*groups), (Some("acme"), "team,ops"));
    assert_eq!(headers, r#"{"x-consumer": "acme", "x-mail": "<a@b>"}"#);

    let by_alias = send(
        None,
        json!({"client": "7F9C 2a", "realm": {"roles": "Shop Admins"}}),
    )
    .unwrap();
    assert_eq!(
        (by_alias.0.as_deref(), &*by_alias.1),
        (Some("acme"), "team,ops")
    );
    assert_eq!(
        send(Some("acme"), json!({"client": "acme"})).unwrap().1,
        "team",
        "a missing claim means no groups"
    );

    for (earlier, more, want) in [
        (None, json!({}), reasons::CONSUMER_UNKNOWN),
        (None, json!({"client": "eve"}), reasons::CONSUMER_UNKNOWN),
        (None, json!({"client": "gone"}), Reason::ConsumerDisabled),
        (
            Some("other"),
            json!({"client": "acme"}),
            Reason::ConsumerDiffers,
        ),
    ] {
        assert_eq!(send(earlier, more), Err(want));
    }

    let policy = signer.policy(json!({"groups": "claims.groups"}));
    let omitted = signer.token(json!({"_claim_names": {"groups": "src1"}}));
    assert_eq!(
        super::tests::send(&policy, &omitted),
        Err(reasons::GROUPS_OMITTED)
    );
}

#[test]
fn a_token_bound_to_a_certificate_needs_this_certificate() {
    let signer = Signer::new();
    let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
    let certificate = policy::support::ClientCertificate::from_der(made.cert.der(), false).unwrap();
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, made.cert.der());
    let token = format!(
        "Bearer {}",
        signer.token(json!({"cnf": {"x5t#S256": encode(digest)}}))
    );

    // Leaked, because exchanges borrow the certificate.
    let certificate = Some(&*Box::leak(Box::new(certificate)));
    let send = |certificate| {
        run(&signer.policy(json!({})), |exchange| {
            exchange
                .headers
                .insert(AUTHORIZATION, token.parse().unwrap());
            exchange.certificate = certificate;
        })
    };
    assert_eq!(send(certificate), Ok(()));
    assert_eq!(send(None).unwrap_err().reason, reasons::TOKEN_BINDING);
}

#[test]
fn refusals_say_what_the_client_needs() {
    let signer = Signer::new();
    let refusal = |token: &str| {
        let refusal = run(
            &signer.policy(json!({"in": ["bearer", {"query": "t"}]})),
            |exchange| {
                if !token.is_empty() {
                    exchange
                        .headers
                        .insert(AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
                }
                exchange.query = (token == "two").then(|| "t=1".into());
            },
        );
        let refusal = refusal.unwrap_err();
        (
            refusal.code,
            refusal.headers[0].1.to_str().unwrap().to_owned(),
        )
    };
    assert_eq!(refusal(""), (Code::Unauthenticated, "Bearer".to_owned()));
    assert_eq!(
        refusal("bad"),
        (
            Code::Unauthenticated,
            r#"Bearer error="invalid_token""#.to_owned()
        )
    );
    assert_eq!(
        refusal("two"),
        (
            Code::Invalid,
            r#"Bearer error="invalid_request""#.to_owned()
        )
    );
}

#[test]
fn without_keys_a_request_waits_unless_the_policy_is_a_shadow() {
    let signer = Signer::new();
    let token = format!("Bearer {}", signer.token(json!({})));
    for (shadow, want) in [(false, true), (true, false)] {
        let doc =
            json!({"type": "jwt", "issuer": "https://idp", "audience": ["shop"], "shadow": shadow});
        let policy = KIT.policy(&doc.to_string()).unwrap();
        let prepare = |exchange: &mut Exchange<'_>| {
            drop(
                exchange
                    .headers
                    .insert(AUTHORIZATION, token.parse().unwrap()),
            )
        };
        assert_eq!(waits(&policy, prepare), want);
    }
}

#[test]
fn violations_name_their_fields() {
    for (more, want) in [
        (json!({"issuer": "accounts"}), "policies.p.issuer"),
        (json!({"issuer": "http://idp.example"}), "policies.p.issuer"),
        (
            json!({"keys": {"url": "http://idp:8080/keys"}}),
            "policies.p.keys.url",
        ),
        (
            json!({"internal_url": "http://idp:8080/realm"}),
            "policies.p.internal_url",
        ),
        (
            json!({"internal_url": "http://idp:8080", "keys": {"url": "https://b"}}),
            "policies.p.internal_url",
        ),
        (json!({"audience": []}), "policies.p.audience"),
        (
            json!({"issuer": {"policy": "own"}, "keys": {"url": "https://b"}}),
            "policies.p.keys",
        ),
        (json!({"keys": {"url": "ftp://a"}}), "policies.p.keys.url"),
        (
            json!({"keys": {"set": {"keys": []}}}),
            "policies.p.keys.set",
        ),
        (
            json!({"resource_scopes": ["a"]}),
            "policies.p.resource_scopes",
        ),
        (
            json!({"resource": "https://a", "resource_scopes": ["a b"]}),
            "policies.p.resource_scopes",
        ),
        (
            json!({"resource": "https://a", "resource_scopes": ["a\"b"]}),
            "policies.p.resource_scopes",
        ),
        (json!({"in": []}), "policies.p.in"),
        (json!({"in": ["bearer", "bearer"]}), "policies.p.in[1]"),
        (json!({"in": {"cookie": "a b"}}), "policies.p.in.cookie"),
        (
            json!({"in": {"subprotocol": {"after": ""}}}),
            "policies.p.in.subprotocol",
        ),
        (json!({"in": {"header": "cookie"}}), "policies.p.in.header"),
        (
            json!({"in": ["bearer", {"cookie": "a=b"}]}),
            "policies.p.in[1].cookie",
        ),
        (json!({"tls": {"ca": "x"}}), "policies.p.tls.ca"),
        (json!({"groups": "claim.groups"}), "policies.p.groups"),
        (
            json!({"headers": {"host": "{claims.a}"}}),
            "policies.p.headers.host",
        ),
        (
            json!({"partition_after": "4s"}),
            "policies.p.partition_after",
        ),
        (json!({"audience_": ["a"]}), "policies.p.audience_"),
    ] {
        let mut spec = json!({"type": "jwt", "issuer": "https://idp", "audience": ["shop"]});
        spec.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        let violations = KIT.policy(&spec.to_string()).unwrap_err();
        assert_eq!(violations[0].path, want, "{violations:?}");
    }
}

#[test]
fn a_token_without_an_audience_passes_only_if_the_policy_says_so() {
    let signer = Signer::new();
    let without = signer.token(json!({"aud": null}));
    let foreign = signer.token(json!({"aud": "other"}));
    assert_eq!(
        send(&signer.policy(json!({})), &without),
        Err(reasons::TOKEN_AUDIENCE)
    );
    for audience in [json!([]), json!(["shop"])] {
        let policy = signer.policy(json!({"audience": audience, "require_audience": false}));
        assert_eq!(send(&policy, &without), Ok(()));
        assert_eq!(send(&policy, &foreign), Err(reasons::TOKEN_AUDIENCE));
    }
}
