//! Tests of key sets and signatures.

use aws_lc_rs::{
    rand::SystemRandom,
    rsa,
    signature::{KeyPair, RSA_PKCS1_SHA256, RsaPublicKeyComponents},
};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use jsonwebtoken::Algorithm;
use serde_json::{Value, json};

use super::{Signer, encode};
use crate::token::{
    Token,
    key_set::{KeySet, Signature},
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
        (rsa(256, "AQ"), "exponent"),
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
}
