//! Which requests a session admits, and for how long.

use http::{Method, header};
use model::{Revocation, revocation::RevokedTokens};
use policy::Reason;
use serde_json::json;

use super::shop::{NO_SESSION, Outcome, SESSION_COOKIE, Shop, tokens};
use crate::provider::simulated::{ISSUER, TOKEN_URL};

#[test]
fn an_unused_session_ends_after_its_idle_time() {
    let mut shop = Shop::new(&json!({"session": {"idle": "10m"}}));
    shop.give_session(&json!({}));
    let unused = shop.cookies.clone();

    shop.now_s += 75;
    assert_eq!(shop.fetch(), Outcome::Passed);
    assert_eq!(shop.max_age_s(SESSION_COOKIE), None, "no renewal is due");
    shop.now_s += 524;
    assert_eq!(shop.fetch(), Outcome::Passed);
    assert_eq!(shop.max_age_s(SESSION_COOKIE), Some(600));

    shop.now_s += 1;
    assert_eq!(shop.fetch(), Outcome::Passed);
    shop.cookies = unused;
    assert_eq!(shop.fetch(), NO_SESSION);
}

#[test]
fn neither_use_nor_refreshes_extend_the_lifetime_of_a_session() {
    for (forward, granted, refreshes) in [("none", json!({}), 0), ("access_token", tokens("a"), 4)]
    {
        let session = json!({"idle": "10m", "lifetime": "30m"});
        let mut shop = Shop::new(&json!({"session": session, "forward": forward}));
        shop.give_session(&granted);
        shop.idp.set_response(TOKEN_URL, 200, &tokens("b"));
        for (step_s, max_age_s) in [(500, 600), (500, 600), (500, 300), (299, 1)] {
            shop.now_s += step_s;
            assert_eq!(shop.fetch(), Outcome::Passed, "{forward}");
            assert_eq!(shop.max_age_s(SESSION_COOKIE), Some(max_age_s), "{forward}");
        }
        assert_eq!(shop.idp.requests.len(), refreshes);

        shop.now_s += 1;
        assert_eq!(shop.fetch(), NO_SESSION, "{forward}");
    }
}

#[test]
fn a_session_lasts_12_hours_by_default() {
    let mut shop = Shop::new(&json!({"session": {"idle": "12h"}}));
    shop.give_session(&json!({}));
    shop.now_s += 12 * 3_600 - 1;
    assert_eq!(shop.fetch(), Outcome::Passed);
    shop.now_s += 1;
    assert_eq!(shop.fetch(), NO_SESSION);
}

#[test]
fn a_session_ends_with_an_access_token_that_can_not_be_refreshed() {
    let mut shop = Shop::new(&json!({"forward": "access_token"}));
    for (granted, lifetime_s) in [
        (json!({"access_token": "a", "expires_in": 100}), 100),
        (json!({"access_token": "a"}), 3_600),
    ] {
        shop.give_session(&granted);
        shop.now_s += lifetime_s - 1;
        assert_eq!(shop.fetch(), Outcome::Passed, "{granted}");
        shop.now_s += 1;
        assert_eq!(shop.fetch(), NO_SESSION, "{granted}");
    }

    // These sessions are from before `forward` was set.
    for granted in [json!({}), json!({"refresh_token": "r"})] {
        shop.give_session(&granted);
        assert_eq!(shop.fetch(), NO_SESSION, "{granted}");
    }
}

#[test]
fn targets_get_the_access_token_only_with_forward() {
    for (forward, expected) in [("none", "Basic own"), ("access_token", "Bearer access-a")] {
        let mut shop = Shop::new(&json!({"forward": forward}));
        shop.give_session(&tokens("a"));
        let outcome = shop.send(&Method::GET, "/a", None, &[("authorization", "Basic own")]);
        assert_eq!(outcome, Outcome::Passed);

        let lines = shop.forwarded.get_all(header::AUTHORIZATION);
        assert_eq!(Vec::from_iter(lines), [expected]);
        let is_sensitive = shop.forwarded[header::AUTHORIZATION].is_sensitive();
        assert_eq!(is_sensitive, forward == "access_token");
    }
}

#[test]
fn each_kind_of_revocation_ends_the_sessions_that_began_until_then() {
    let mut shop = Shop::new(&json!({"forward": "access_token"}));
    shop.give_session(&tokens("a"));
    // This is `issued_before_s` of a revocation in the second of the login.
    let at_login_s = shop.now_s + 30;
    let revocation = |tokens, issued_before_s| Revocation {
        issuer: ISSUER.to_owned(),
        tokens,
        issued_before_s,
        ends_at_s: u64::MAX,
    };

    for (tokens, issued_before_s) in [
        (RevokedTokens::All, at_login_s - 1),
        (RevokedTokens::Token("other".into()), at_login_s),
        (RevokedTokens::Client("other".into()), at_login_s),
    ] {
        shop.revoke(&revocation(tokens.clone(), issued_before_s));
        assert_eq!(shop.fetch(), Outcome::Passed, "{tokens:?}");
    }

    // A renewal does not make the session younger, and a revoked session is not refreshed.
    shop.now_s += 80;
    shop.idp.set_response(TOKEN_URL, 200, &tokens("b"));
    assert_eq!(shop.fetch(), Outcome::Passed);
    shop.now_s += 80;
    for tokens in [
        RevokedTokens::All,
        RevokedTokens::Token("id".into()),
        RevokedTokens::Session("s1".into()),
        RevokedTokens::Subject("ann".into()),
        RevokedTokens::Client("shop".into()),
    ] {
        shop.revoke(&revocation(tokens.clone(), at_login_s));
        assert_eq!(shop.fetch(), NO_SESSION, "{tokens:?}");
    }
    assert_eq!(shop.idp.requests.len(), 1);
}

#[test]
fn a_node_that_may_miss_revocations_accepts_no_session() {
    let isolated = Outcome::Refused(Reason::Isolated);
    let mut strict = Shop::new(&json!({"on_partition": "deny"}));
    strict.give_session(&json!({}));
    assert_eq!(strict.fetch(), isolated);

    let mut removed = Shop::new(&json!({}));
    removed.give_session(&json!({}));
    removed.world.freshness.set_removed(true);
    assert_eq!(removed.fetch(), isolated);
}

/// Open streams end when this key is deleted.
#[test]
fn a_caller_depends_on_the_newest_session_key() {
    let mut shop = Shop::new(&json!({}));
    shop.give_session(&json!({}));
    assert_eq!(shop.fetch(), Outcome::Passed);
    assert_eq!(shop.caller.unwrap().rotating_key.as_deref(), Some("coming"));
}

#[test]
fn only_the_endpoints_of_the_policy_itself_need_no_session() {
    let mut shop = Shop::new(&json!({}));
    for path in [
        "/.auth/p/other",
        "/.auth/p/logout/a",
        "/.auth/pp/logout",
        "/.auth/q/callback",
        "/a/.auth/p/callback",
    ] {
        assert_eq!(
            shop.send(&Method::GET, path, None, &[]),
            NO_SESSION,
            "{path}"
        );
    }
}
