//! Logouts by the person and by the provider.

use http::{Method, header};
use model::{Revocation, revocation::RevokedTokens};
use policy::Reason;
use serde_json::{Value, json};

use super::shop::{Outcome, Shop, UNAVAILABLE};
use crate::provider::simulated::{ISSUER, changed, forge};

const INVALID: Outcome = Outcome::Refused(Reason::Invalid);
const LOGOUT: &str = "/.auth/p/logout";
const BACKCHANNEL: &str = "/.auth/p/backchannel-logout";

fn shop() -> Shop {
    Shop::new(&json!({"session": {"idle": "10m"}}))
}

/// Returns the revocation for a logout at this time. It outlasts the idle time by the maximum age
/// of a logout token, and twice the difference of the clocks.
fn revocation(tokens: RevokedTokens, logout_s: u64) -> Revocation {
    Revocation {
        issuer: ISSUER.to_owned(),
        tokens,
        issued_before_s: logout_s + 30,
        ends_at_s: logout_s + 600 + 300 + 2 * 30,
    }
}

fn logout_claims(shop: &Shop, changes: &Value) -> Value {
    let events = json!({"http://schemas.openid.net/event/backchannel-logout": {}});
    let valid = json!({
        "iss": ISSUER, "aud": "shop", "iat": shop.now_s, "sid": "s1", "events": events,
    });
    changed(valid, changes)
}

fn post(shop: &mut Shop, token: &str) -> Outcome {
    shop.body = Some(format!("logout_token={token}"));
    shop.send(&Method::POST, BACKCHANNEL, None, &[])
}

#[test]
fn a_logout_revokes_its_session_until_all_copies_have_expired() {
    let mut shop = shop();
    for method in [&Method::GET, &Method::HEAD, &Method::POST] {
        shop.give_session(&json!({}));
        shop.now_s += 100;
        assert_eq!(shop.send(method, LOGOUT, None, &[]), Outcome::Answered);
        assert!(shop.cookies.is_empty());

        let expected = revocation(RevokedTokens::Token("id".into()), shop.now_s);
        assert_eq!(shop.idp.revocations.pop(), Some(expected));
    }
}

#[test]
fn other_methods_and_other_sites_log_nobody_out() {
    let mut shop = shop();
    shop.give_session(&json!({}));
    assert_eq!(shop.send(&Method::OPTIONS, LOGOUT, None, &[]), INVALID);

    let cross_site = [("sec-fetch-site", "cross-site")];
    let outcome = shop.send(&Method::GET, LOGOUT, None, &cross_site);
    assert_eq!(outcome, Outcome::Refused(Reason::OriginDenied));
    assert_eq!(shop.response[header::X_FRAME_OPTIONS], "DENY");
    assert!(shop.idp.revocations.is_empty());
    assert_eq!(shop.fetch(), Outcome::Passed);
}

#[test]
fn a_logout_without_a_valid_session_only_deletes_the_cookies() {
    let mut shop = shop();
    shop.give_session(&json!({}));
    shop.now_s += 600;
    assert_eq!(
        shop.send(&Method::GET, LOGOUT, None, &[]),
        Outcome::Answered
    );
    assert!(shop.cookies.is_empty() && shop.idp.revocations.is_empty());
}

#[test]
fn each_claim_of_a_logout_token_is_checked() {
    let mut shop = shop();
    let now_s = shop.now_s;
    for (changes, is_valid) in [
        (json!({}), true),
        (json!({"iss": "https://other"}), false),
        (json!({"aud": "bank"}), false),
        (json!({"aud": null}), false),
        (json!({"iat": null}), false),
        (json!({"iat": now_s - 300}), true),
        (json!({"iat": now_s - 301}), false),
        (json!({"iat": now_s + 30}), true),
        (json!({"iat": now_s + 31}), false),
        (json!({"exp": now_s - 29}), true),
        (json!({"exp": now_s - 30}), false),
        (json!({"exp": "never"}), false),
        (json!({"events": null}), false),
        (json!({"events": {"other": {}}}), false),
        (json!({"nonce": "n"}), false),
        (json!({"sid": null}), false),
        (json!({"sid": ""}), false),
        (json!({"sid": "s".repeat(1_024)}), true),
        (json!({"sid": "s".repeat(1_025)}), false),
    ] {
        let token = shop.idp.sign(&logout_claims(&shop, &changes));
        let expected = if is_valid { Outcome::Answered } else { INVALID };
        assert_eq!(post(&mut shop, &token), expected, "{changes}");
        assert_eq!(shop.idp.revocations.pop().is_some(), is_valid, "{changes}");
    }
}

#[test]
fn a_logout_token_needs_its_type_its_signature_and_a_small_post() {
    let mut shop = shop();
    let claims = logout_claims(&shop, &json!({}));
    for (media_type, expected) in [
        ("logout+jwt", Outcome::Answered),
        ("application/Logout+JWT", Outcome::Answered),
        ("at+jwt", INVALID),
    ] {
        let token = shop.idp.sign_with(&json!({"typ": media_type}), &claims);
        assert_eq!(post(&mut shop, &token), expected, "{media_type}");
    }
    assert_eq!(post(&mut shop, &forge(&claims)), INVALID);

    let form = format!("logout_token={}&", shop.idp.sign(&claims));
    for (method, bytes, expected) in [
        (&Method::POST, 32 * 1024, Outcome::Answered),
        (&Method::POST, 32 * 1024 + 1, INVALID),
        (&Method::PUT, 1024, INVALID),
    ] {
        shop.body = Some(format!("{form}{}", "a".repeat(bytes - form.len())));
        let outcome = shop.send(method, BACKCHANNEL, None, &[]);
        assert_eq!(outcome, expected, "{method} {bytes}");
    }
}

#[test]
fn a_logout_token_revokes_only_its_session_and_no_later_login() {
    let mut shop = shop();
    let issued_s = shop.now_s - 200;
    let claims = logout_claims(&shop, &json!({"sub": "ann", "iat": issued_s}));
    let token = shop.idp.sign(&claims);
    assert_eq!(post(&mut shop, &token), Outcome::Answered);
    let expected = revocation(RevokedTokens::Session("s1".into()), issued_s);
    assert_eq!(shop.idp.revocations, [expected]);
}

#[test]
fn the_provider_is_asked_to_repeat_a_logout_that_is_not_stored() {
    let mut shop = shop();
    let claims = logout_claims(&shop, &json!({}));
    shop.idp.stores_logouts = false;
    let token = shop.idp.sign(&claims);
    assert_eq!(post(&mut shop, &token), UNAVAILABLE);

    shop.idp.stores_logouts = true;
    shop.idp.publishes_keys = false;
    shop.idp.rotate_key();
    let token = shop.idp.sign(&claims);
    assert_eq!(post(&mut shop, &token), UNAVAILABLE);
}
