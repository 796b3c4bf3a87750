//! Access tokens and key sets of identity providers. The input has two parts, with a line feed
//! between them. They are read as a key set and a token, and as the header and the claims of a
//! token that the target encodes and signs.

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use policies_auth::fuzzing::is_valid_token;

const ISSUER: &str = "https://idp.example";
const NOW_S: u64 = 1_000;
/// The latest `exp` that is expired at [`NOW_S`], with the allowed clock skew of 30 s.
const EXPIRED_AT_S: f64 = 970.0;
const SECRET: &[u8] = &[7; 32];

pub(super) fn fuzz(data: &[u8]) {
    let Ok(input) = std::str::from_utf8(data) else {
        return;
    };
    let (first, second) = input.rsplit_once('\n').unwrap_or(("", input));
    check_signature(first.as_bytes(), second);
    check_claims(first, second);
}

/// Every character of a token is signed, or part of the signature.
fn check_signature(keys: &[u8], token: &str) {
    if !is_valid_token(keys, token, ISSUER, NOW_S) {
        return;
    }
    for (index, letter) in token
        .char_indices()
        .filter(|(_, letter)| letter.is_ascii_alphanumeric())
    {
        let other = if letter == 'A' { "Q" } else { "A" };
        let changed = format!("{}{other}{}", &token[..index], &token[index + 1..]);
        assert!(
            !is_valid_token(keys, &changed, ISSUER, NOW_S),
            "{changed} was accepted"
        );
    }
}

/// Another JSON parser must find that an accepted token has the issuer and is not expired.
fn check_claims(header: &str, claims: &str) {
    let message = [header, claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part))
        .join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET);
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, message.as_bytes()));
    if !is_valid_token(SECRET, &format!("{message}.{signature}"), ISSUER, NOW_S) {
        return;
    }

    let Ok(claims) = serde_json::from_str::<serde_json::Value>(claims) else {
        return;
    };
    assert_eq!(claims["iss"].as_str(), Some(ISSUER));
    let expires_s = claims["exp"].as_f64().expect("`exp` is a number");
    assert!(expires_s > EXPIRED_AT_S, "an expired token was accepted");
}
