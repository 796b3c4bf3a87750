//! Tests of key sets and signatures.

use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    rsa,
    signature::{
        ED25519, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256, RsaPublicKeyComponents,
        UnparsedPublicKey,
    },
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};

use super::{Signer, encode};
use crate::{
    KIT,
    token::{
        Token,
        key_set::{KeySet, Signature},
        verify::may_verify,
    },
};

/// The examples of RFC 7515 (appendix A) and RFC 7519 (sections 3.1 and 6.1).
#[test]
fn the_examples_of_the_standards_are_decided_as_expected() {
    const CLAIMS: &str = "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
    let keys = json!({
        "keys": [
            {
                "kty": "RSA",
                "e": "AQAB",
                "n": concat!(
                    "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-",
                    "SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-",
                    "UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2et",
                    "hFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ",
                ),
            },
            {
                "kty": "EC",
                "crv": "P-256",
                "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
                "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
            },
        ],
    });
    let (keys, skipped) = KeySet::read(keys.to_string().as_bytes()).unwrap();
    assert_eq!(skipped, []);

    let check = |head: &str, signature: &str| {
        let text = format!("{head}.{CLAIMS}.{signature}");
        let mut token = Token::read(&text).map_err(|reason| reason.as_str())?;
        assert_eq!(
            token
                .take_claims()
                .unwrap()
                .0
                .member("iss")
                .unwrap()
                .as_text()
                .unwrap(),
            "joe"
        );
        Ok(keys.verify(token.algorithm, None, token.message, &token.signature))
    };
    for (example, head, signature, want) in [
        (
            "7515 A.1 and 7519 3.1: HS256",
            "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9",
            "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
            // Public keys can't check it.
            Ok(Signature::UnknownKey),
        ),
        (
            "7515 A.2: RS256",
            "eyJhbGciOiJSUzI1NiJ9",
            concat!(
                "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdb",
                "F9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383",
                "LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWy",
                "wlVmtVrBp0igcN_IoypGlUPQGe77Rw"
            ),
            Ok(Signature::Valid),
        ),
        (
            "7515 A.3: ES256",
            "eyJhbGciOiJFUzI1NiJ9",
            "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
            Ok(Signature::Valid),
        ),
        (
            "7515 A.5 and 7519 6.1: none",
            "eyJhbGciOiJub25lIn0",
            "",
            Err("token_unsupported"),
        ),
        // {"alg":"none","crit":["http://example.com/UNDEFINED"],…}
        (
            "7515 E: crit",
            "eyJhbGciOiJub25lIiwNCiAiY3JpdCI6WyJodHRwOi8vZXhhbXBsZS5jb20vVU5ERUZJTkVEIl0sDQogImh0dHA6Ly9leGFtcGxlLmNvbS9VTkRFRklORUQiOnRydWUNCn0",
            "",
            Err("token_unsupported"),
        ),
    ] {
        assert_eq!(check(head, signature), want, "{example}");
    }
}

/// The example of RFC 7515, appendix A.1.
#[test]
fn a_shared_secret_checks_hmac_signatures_only() {
    const SECRET: &str =
        "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow";
    const TOKEN: &str = "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    let secret = URL_SAFE_NO_PAD.decode(SECRET).unwrap();
    let token = Token::read(TOKEN).unwrap();
    let verify =
        |keys: &KeySet, algorithm| keys.verify(algorithm, None, token.message, &token.signature);
    let keys = KeySet::shared(&secret).unwrap();
    assert_eq!(verify(&keys, token.algorithm), Signature::Valid);
    assert_eq!(verify(&keys, Algorithm::RS256), Signature::UnknownKey);
    assert_eq!(
        verify(&KeySet::shared(&[7; 32]).unwrap(), token.algorithm),
        Signature::UnknownKey
    );
    assert!(KeySet::shared(&secret[..31]).is_none());
}

#[test]
fn unsafe_keys_are_left_out() {
    let signer = Signer::new();
    let with = |name: &str, value: Value| {
        let mut key = signer.jwk("a");
        key[name] = value;
        key
    };
    let rsa = |bytes: usize, e: &str| json!({"kty": "RSA", "n": encode(vec![255; bytes]), "e": e});
    for (key, want) in [
        (with("use", json!("enc")), "not for signatures"),
        (with("key_ops", json!(["sign"])), "not for checking"),
        (with("alg", json!("RS256")), "does not fit"),
        (with("alg", json!("HS256")), "not supported"),
        (with("crv", json!("P-521")), "not supported"),
        (with("d", json!("AA")), "private key"),
        (with("x", json!(encode([1; 32]))), "not a point"),
        (with("x", json!(encode([1; 33]))), "wrong length"),
        (with("kid", json!(1)), "wrong type"),
        (json!({"kty": "oct", "k": "AA"}), "symmetric"),
        (rsa(255, "AQAB"), "2,048"),
        (rsa(2_000, "AQAB"), "8,192"),
        (rsa(1_025, "AQAB"), "8,192"),
        // 2,047 bits.
        (
            json!({"kty": "RSA", "n": encode([127; 256]), "e": "AQAB"}),
            "2,048",
        ),
        (rsa(256, "AQ"), "exponent"),
        (rsa(256, "AA"), "exponent"),
        (rsa(256, "AQAA"), "exponent"),
        (with("crv", json!("P-384")), "not a point"),
        (
            json!({"kty": "OKP", "crv": "Ed25519", "x": encode([1; 31])}),
            "not a key of Ed25519",
        ),
        (json!(7), "wrong type"),
    ] {
        let set = json!({"keys": [key, signer.jwk("k")]}).to_string();
        let (keys, skipped) = KeySet::read(set.as_bytes()).unwrap();
        assert!(
            skipped.len() == 1 && skipped[0].reason.contains(want),
            "{skipped:?} {want}"
        );
        assert_eq!(
            keys.verify(Algorithm::ES256, Some("a"), b"", b""),
            Signature::UnknownKey
        );
    }

    let twice = json!({"keys": [signer.jwk("k"), Signer::new().jwk("k")]}).to_string();
    assert!(
        KeySet::read(twice.as_bytes()).unwrap().1[0]
            .reason
            .contains("another key")
    );

    let many = json!({"keys": vec![signer.jwk("k"); 101]}).to_string();
    for (set, want) in [
        (&*many, "at most 100"),
        (r#"{"keys": []}"#, "no key"),
        ("[]", "not a JSON Web Key Set"),
    ] {
        assert!(
            KeySet::read(set.as_bytes())
                .unwrap_err()
                .to_string()
                .contains(want),
            "{want}"
        );
    }
}

#[test]
fn keys_with_padding_or_a_leading_zero_can_be_used() {
    let pair = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap();
    let mut signature = vec![0; pair.public_modulus_len()];
    pair.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        b"text",
        &mut signature,
    )
    .unwrap();

    let modulus = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public_key()).n;
    for n in [
        STANDARD.encode(&modulus),
        encode([&[0], &*modulus].concat()),
    ] {
        let set = json!({"keys": [{"kty": "RSA", "n": n, "e": "AAEAAQ=="}]}).to_string();
        let (keys, _) = KeySet::read(set.as_bytes()).unwrap();
        assert_eq!(
            keys.verify(Algorithm::RS256, None, b"text", &signature),
            Signature::Valid,
            "{n}"
        );
    }

    let set = json!({"keys": [{"kty": "RSA", "alg": "PS256", "n": encode(&modulus), "e": "AQAB"}]});
    let (keys, _) = KeySet::read(set.to_string().as_bytes()).unwrap();
    assert_eq!(
        keys.verify(Algorithm::RS256, None, b"text", &signature),
        Signature::UnknownKey,
        "the key is for another algorithm"
    );
}

#[test]
fn a_token_is_tried_with_the_key_that_it_names_or_with_the_first_four() {
    let signers = [(); 5].map(|()| Signer::new());
    let keys: Vec<Value> = signers
        .iter()
        .enumerate()
        .map(|(index, signer)| signer.jwk(&index.to_string()))
        .collect();
    let (keys, _) = KeySet::read(json!({"keys": keys}).to_string().as_bytes()).unwrap();

    for (signer, id, want) in [
        (&signers[4], Some("4"), Signature::Valid),
        (&signers[0], Some("4"), Signature::Invalid),
        (&signers[0], Some("5"), Signature::UnknownKey),
        (&signers[3], None, Signature::Valid),
        (&signers[4], None, Signature::UnknownKey),
    ] {
        let text = signer.token(json!({}));
        let token = Token::read(&text).unwrap();
        let found = keys.verify(token.algorithm, id, token.message, &token.signature);
        assert_eq!(found, want, "{id:?}");
    }
}

#[test]
fn an_ed25519_key_for_which_everybody_can_sign_verifies_nothing() {
    // The neutral point and a scalar of zero: valid for at least one in eight messages.
    let mut forged = [0; 64];
    forged[0] = 1;

    for hex in [
        "0000000000000000000000000000000000000000000000000000000000000000",
        "0000000000000000000000000000000000000000000000000000000000000080",
        "0100000000000000000000000000000000000000000000000000000000000000",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
        // Zeros in DER.
        "302a300506032b65700321000000000000000000000000000000000000000000000000000000000000000000",
    ] {
        let key = base::hex::decode(hex).unwrap();
        let library = UnparsedPublicKey::new(&ED25519, &key);
        let mut messages = (0..=u8::MAX).map(|byte| [byte]);
        let message = messages.find(|message| library.verify(message, &forged).is_ok());

        let set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": encode(&key)}]});
        let (keys, _) = KeySet::read(set.to_string().as_bytes()).unwrap();
        let verdict = keys.verify(Algorithm::EdDSA, None, &message.unwrap(), &forged);
        assert_eq!(verdict, Signature::UnknownKey, "{hex}");
    }
}

#[test]
fn only_a_change_is_refused_for_a_key_for_which_everybody_can_sign() {
    let key = json!({"kty": "OKP", "crv": "Ed25519", "x": encode([0; 32])});
    let mut spec = json!({"issuer": "i", "audience": ["a"], "keys": {"set": {"keys": [key]}}});
    let mut review = policy::Review::default();
    let fields: crate::jwt::spec::Spec = serde_json::from_value(spec.clone()).unwrap();
    fields.review(&mut review);
    assert_eq!(review.refusals[0].path, "keys.set");

    spec["type"] = json!("jwt");
    KIT.policy(&spec.to_string()).unwrap();
}

#[test]
fn an_ed25519_key_verifies_only_its_own_signatures() {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let key = json!({
        "kty": "OKP",
        "crv": "Ed25519",
        "alg": "Ed25519",
        "key_ops": ["sign", "verify"],
        "x": encode(pair.public_key()),
    });
    let (keys, _) = KeySet::read(json!({"keys": [key]}).to_string().as_bytes()).unwrap();
    let signature = pair.sign(b"text");
    let verify = |message: &[u8]| keys.verify(Algorithm::EdDSA, None, message, signature.as_ref());
    assert_eq!(verify(b"text"), Signature::Valid);
    assert_eq!(verify(b"other"), Signature::UnknownKey);
}

#[test]
fn a_shared_secret_must_be_as_long_as_the_hash() {
    for (algorithm, hmac_algorithm, bytes_min) in [
        (Algorithm::HS256, hmac::HMAC_SHA256, 32),
        (Algorithm::HS384, hmac::HMAC_SHA384, 48),
        (Algorithm::HS512, hmac::HMAC_SHA512, 64),
    ] {
        for bytes in [bytes_min - 1, bytes_min] {
            let secret = vec![7_u8; bytes];
            let tag = hmac::sign(&hmac::Key::new(hmac_algorithm, &secret), b"text");
            let found = KeySet::shared(&secret)
                .map(|keys| keys.verify(algorithm, None, b"text", tag.as_ref()));
            assert_eq!(
                found == Some(Signature::Valid),
                bytes == bytes_min,
                "{algorithm:?} {bytes}"
            );
        }
    }
}

#[test]
fn only_a_shared_secret_may_verify_hmac_and_nothing_else() {
    let shared = KeySet::shared(&[7; 64]).unwrap();
    let set = json!({"keys": [Signer::new().jwk("k")]}).to_string();
    let (public, _) = KeySet::read(set.as_bytes()).unwrap();
    for (algorithm, is_hmac) in [
        (Algorithm::HS256, true),
        (Algorithm::HS384, true),
        (Algorithm::HS512, true),
        (Algorithm::ES256, false),
    ] {
        let found = [Some(&shared), Some(&public), None].map(|keys| may_verify(keys, algorithm));
        assert_eq!(found, [is_hmac, !is_hmac, !is_hmac], "{algorithm:?}");
    }
}

#[test]
fn a_policy_with_an_unsafe_key_or_a_short_secret_is_refused() {
    let secret = json!({"value": "a".repeat(31)}).to_string();
    let config = testkit::config(&[(model::Kind::Secret, "short", &secret)]);
    let set = json!({"keys": [Signer::new().jwk("k"), {"kty": "oct", "k": "AA"}]});
    for (keys, path) in [
        (json!({"set": set}), "policies.p.keys.set"),
        (json!({"secret": "short"}), "policies.p.keys.secret"),
        (json!({"secret": "missing"}), "policies.p.keys.secret"),
    ] {
        let spec = json!({"type": "jwt", "issuer": "idp", "audience": ["shop"], "keys": keys});
        let violations = KIT.policy_in(&config, &spec.to_string()).unwrap_err();
        assert_eq!(violations[0].path, path);
    }
}
