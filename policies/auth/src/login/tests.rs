mod admins;
mod callbacks;
mod logouts;
mod refreshes;
mod sessions;
mod shop;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, HeaderValue, header};
use model::{RotatingKey, cluster::Secret, rotating_key::KeyAlgorithm};
use policy::host::take_private_cookies;
use serde_json::json;

use super::{
    cookies::{self, Cookies},
    seal::{Purpose, Sealer},
    session::{Grant, Rules, Session},
    *,
};
use crate::KIT;

fn sealer(used_from_s: &[u64], issuer: &str) -> Sealer {
    let key = |from: &u64| RotatingKey {
        policy: Name::new("p").unwrap(),
        algorithm: KeyAlgorithm::Session,
        value: Secret(format!("{from:064}")),
        used_from_s: *from,
    };
    Sealer::new(
        &used_from_s.iter().map(key).collect::<Vec<_>>(),
        issuer,
        "shop",
    )
}

#[test]
fn a_sealed_text_can_only_be_read_for_its_purpose_host_and_provider() {
    let one = sealer(&[1], "https://a");
    let other_node = sealer(&[1, 50], "https://a");
    let sealed = one
        .seal(Purpose::Session, "shop.example", 10, b"ann")
        .unwrap();
    let open = |by: &Sealer, purpose, host, text: &str| by.open(purpose, host, text);
    assert_eq!(
        open(&other_node, Purpose::Session, "shop.example", &sealed).as_deref(),
        Some(&b"ann"[..])
    );
    assert_eq!(open(&one, Purpose::State, "shop.example", &sealed), None);
    assert_eq!(open(&one, Purpose::Session, "other.example", &sealed), None);
    assert_eq!(
        open(
            &sealer(&[1], "https://b"),
            Purpose::Session,
            "shop.example",
            &sealed
        ),
        None
    );
    assert_eq!(
        open(
            &sealer(&[2], "https://a"),
            Purpose::Session,
            "shop.example",
            &sealed
        ),
        None
    );

    for at in 0..sealed.len() {
        let other = if &sealed[at..=at] == "A" { "B" } else { "A" };
        let changed = format!("{}{other}{}", &sealed[..at], &sealed[at + 1..]);
        assert_eq!(
            open(&one, Purpose::Session, "shop.example", &changed),
            None,
            "{at}"
        );
        assert_eq!(
            open(&one, Purpose::Session, "shop.example", &sealed[..at]),
            None
        );
    }
}

#[test]
fn a_new_key_is_used_from_its_time_and_old_texts_stay_readable() {
    let before = sealer(&[1], "https://a");
    let after = sealer(&[1, 50], "https://a");
    let old = after.seal(Purpose::State, "h", 49, b"old").unwrap();
    let new = after.seal(Purpose::State, "h", 50, b"new").unwrap();
    assert!(before.open(Purpose::State, "h", &old).is_some());
    assert!(before.open(Purpose::State, "h", &new).is_none());
    assert!(after.open(Purpose::State, "h", &old).is_some());
    assert_eq!(
        before.derive_secrets(&old).unwrap().verifier,
        after.derive_secrets(&old).unwrap().verifier
    );
    assert_ne!(
        after.derive_secrets(&old).unwrap().nonce,
        after.derive_secrets(&new).unwrap().nonce
    );
    assert!(
        Sealer::default()
            .seal(Purpose::State, "h", 1, b"")
            .is_none()
    );
}

#[test]
fn keys_are_bound_to_the_client_and_must_be_made_for_sessions() {
    let seal = |by: &Sealer| by.seal(Purpose::Session, "h", 1, b"ann");
    let sealer_with = |algorithm, client| {
        let key = RotatingKey {
            policy: Name::new("p").unwrap(),
            algorithm,
            value: Secret("5a".repeat(32)),
            used_from_s: 1,
        };
        Sealer::new([&key], "https://a", client)
    };
    let sealed = seal(&sealer_with(KeyAlgorithm::Session, "shop")).unwrap();
    for (client, is_readable) in [("shop", true), ("bank", false)] {
        let opened =
            sealer_with(KeyAlgorithm::Session, client).open(Purpose::Session, "h", &sealed);
        assert_eq!(opened.is_some(), is_readable, "{client}");
    }
    assert_eq!(seal(&sealer_with(KeyAlgorithm::ES256, "shop")), None);
}

#[test]
fn each_purpose_has_its_own_key_and_each_text_its_own_nonce() {
    let sealer = sealer(&[1], "https://a");
    let purposes = [Purpose::Session, Purpose::Browser, Purpose::State];
    for (index, purpose) in purposes.into_iter().enumerate() {
        let sealed = sealer.seal(purpose, "h", 1, b"ann").unwrap();
        assert_ne!(sealer.seal(purpose, "h", 1, b"ann").unwrap(), sealed);
        for (other_index, other) in purposes.into_iter().enumerate() {
            let is_readable = sealer.open(other, "h", &sealed).is_some();
            assert_eq!(is_readable, index == other_index, "{purpose:?} {other:?}");
        }
    }
}

#[test]
fn a_sealed_text_has_at_most_16_kib() {
    let sealer = sealer(&[1], "https://a");
    for (bytes, is_readable) in [(12_256, true), (12_257, false)] {
        let text = vec![0; bytes];
        let sealed = sealer.seal(Purpose::State, "h", 1, &text).unwrap();
        let opened = sealer.open(Purpose::State, "h", &sealed);
        assert_eq!(opened.is_some(), is_readable, "{}", sealed.len());
    }
}

#[test]
fn a_session_domain_includes_only_itself_and_the_hosts_below_it() {
    let cookies = Cookies::new(&Name::new("p").unwrap(), Some("corp.example"));
    for (host, scope) in [
        ("corp.example", Some(".corp.example")),
        ("a.b.corp.example", Some(".corp.example")),
        ("evilcorp.example", None),
        ("a.corp.example.evil", None),
        ("example", None),
    ] {
        assert_eq!(cookies.session_scope(host), scope, "{host}");
    }
}

/// The cookies that a browser sends after these `Set-Cookie` headers.
fn sent(set: &[HeaderValue], before: &str) -> HeaderMap {
    let pairs = set.iter().map(|cookie| {
        cookie
            .to_str()
            .unwrap()
            .split(';')
            .next()
            .unwrap()
            .to_owned()
    });
    let line = pairs
        .filter(|pair| !pair.ends_with('='))
        .collect::<Vec<_>>()
        .join("; ");
    HeaderMap::from_iter([(
        header::COOKIE,
        base::header_value::from_text(format!("{before}; {line}")).unwrap(),
    )])
}

#[test]
fn a_session_has_up_to_three_cookies_and_targets_get_none_of_them() {
    let cookies = Cookies::new(&Name::new("shop").unwrap(), None);
    let none = HeaderMap::new();
    for length in [1, 3_900, 4_000, 9_000, 11_800] {
        let sealed: String = (0..length)
            .map(|at| char::from(b'a' + (at % 26) as u8))
            .collect();
        let set = cookies.session.store(&sealed, 60, &none).unwrap();
        assert!(
            set.iter()
                .all(|cookie| cookie.len() < 4_096 && cookie.is_sensitive())
        );

        let mut headers = sent(&set, "theme=dark; caf\u{e9}=1");
        assert_eq!(cookies.session.read(&headers), Some(sealed));
        take_private_cookies(&mut headers, &[cookies::PREFIX]);
        assert_eq!(
            headers[header::COOKIE].as_bytes(),
            "theme=dark; caf\u{e9}=1".as_bytes()
        );

        take_private_cookies(&mut headers, &[cookies::PREFIX]);
        assert_eq!(
            headers[header::COOKIE].as_bytes(),
            "theme=dark; caf\u{e9}=1".as_bytes()
        );
    }
    assert_eq!(cookies.session.store(&"a".repeat(12_100), 60, &none), None);

    // A smaller session removes the parts that it does not need.
    let large = sent(
        &cookies
            .session
            .store(&"a".repeat(9_000), 60, &none)
            .unwrap(),
        "a=b",
    );
    let small = cookies.session.store("b", 60, &large).unwrap();
    let removed = small
        .iter()
        .filter(|cookie| cookie.to_str().unwrap().contains("Max-Age=0"))
        .count();
    assert_eq!(
        (small.len(), removed, cookies.remove(&large).len()),
        (3, 2, 3)
    );

    for odd in ["", "0x", "4x", "9", "x", "1", "2x", "\u{e9}"] {
        let line = base::header_value::from_text(format!("__Host-auth-shop.1={odd}")).unwrap();
        let headers = HeaderMap::from_iter([(header::COOKIE, line)]);
        assert!(
            cookies
                .session
                .read(&headers)
                .unwrap_or_default()
                .is_empty(),
            "{odd}"
        );
    }
}

fn token(claims: &serde_json::Value) -> String {
    format!(
        "head.{}.signature",
        URL_SAFE_NO_PAD.encode(claims.to_string())
    )
}

fn begin(token: &str, mut more: serde_json::Value, rules: &Rules, now_s: u64) -> Session {
    more["id_token"] = token.into();
    Session::new("id".into(), grant(more), rules, now_s).unwrap()
}

fn rules() -> Rules {
    Rules {
        idle_s: 100,
        max_s: 250,
        claims: None,
        forwards_token: false,
        refreshes: false,
    }
}

fn grant(doc: serde_json::Value) -> Grant {
    serde_json::from_value(doc).unwrap()
}

#[test]
fn a_session_ends_if_it_is_not_used_and_after_its_longest_time() {
    let token = token(&json!({"iss": "https://a", "sub": "7", "email": "ann@a"}));
    let mut session = begin(&token, json!({}), &rules(), 1_000);
    assert_eq!(session.id_token().as_deref(), Some(&*token));
    assert_eq!(
        [1_000, 1_099, 1_100].map(|now_s| session.left_s(&rules(), now_s)),
        [100, 1, 0]
    );
    assert!(!session.needs_renewal(&rules(), 1_012) && session.needs_renewal(&rules(), 1_013));
    session.renewed_s = 1_200;
    assert_eq!(
        [1_200, 1_250].map(|now_s| session.left_s(&rules(), now_s)),
        [50, 0]
    );
}

#[test]
fn only_chosen_claims_are_stored_besides_those_for_revocations() {
    let token =
        token(&json!({"iss": "https://a", "sub": "7", "sid": "s", "email": "ann@a", "more": [1]}));
    let rules = Rules {
        claims: Some(vec!["email".into()]),
        ..rules()
    };
    let session = begin(&token, json!({}), &rules, 1);
    let mut names: Vec<String> = session.sizes().into_iter().map(|(name, _)| name).collect();
    names.sort();
    assert_eq!(names, ["email", "iss", "sid", "sub"]);
    assert_eq!(session.id_token(), None);
}

#[test]
fn a_session_has_no_unverified_email_address_whichever_claims_it_stores() {
    for is_verified in [false, true] {
        let token = token(&json!({"sub": "7", "email": "ann@a", "email_verified": is_verified}));
        for claims in [None, Some(vec!["email".to_owned()])] {
            let session = begin(&token, json!({}), &Rules { claims, ..rules() }, 1);
            let caller = session.caller("https://a", "shop").unwrap();
            assert_eq!(caller.claims.member("email").is_some(), is_verified);
        }
    }
}

#[test]
fn tokens_are_refreshed_before_they_expire() {
    let token = token(&json!({"sub": "7"}));
    let rules = Rules {
        forwards_token: true,
        refreshes: true,
        ..rules()
    };
    let first = json!({"access_token": "a1", "refresh_token": "r1", "expires_in": "50"});
    let mut session = begin(&token, first, &rules, 1_000);
    assert!(!session.needs_refresh(1_039) && session.needs_refresh(1_040));
    assert!(!session.lacks_token(&rules, 1_049) && session.lacks_token(&rules, 1_050));

    // This provider keeps the refresh token.
    session.refresh(
        grant(json!({"access_token": "a2", "expires_in": 50})),
        &rules,
        1_040,
    );

    let tokens = session.tokens.unwrap();
    assert_eq!(
        (tokens.access.as_deref(), tokens.refresh.as_deref()),
        (Some("a2"), Some("r1"))
    );
}

#[test]
fn violations_name_their_fields() {
    let good =
        r#"{"type": "login", "issuer": "https://a", "client": {"id": "shop", "secret": "s"}}"#;
    assert!(KIT.policy(good).is_ok());
    let bad = r#"{"type": "login", "issuer": "a", "client": {"id": "", "secret": "s"}, "scopes": ["email"],
        "session": {"idle": "31d", "lifetime": "1s"}}"#;
    let paths =
        |doc: &str| Vec::from_iter(KIT.policy(doc).unwrap_err().into_iter().map(|one| one.path));
    assert_eq!(
        paths(bad),
        [
            "policies.p.client.id",
            "policies.p.session.idle",
            "policies.p.session.lifetime"
        ]
    );

    let bad = r#"{"type": "login", "issuer": "a", "client": {"id": "a", "secret": "s"}, "scopes": ["email"]}"#;
    assert_eq!(paths(bad), ["policies.p.issuer", "policies.p.scopes"]);
    let hidden = KIT
        .policy(&good.replace("\"type\"", "\"hide\": false, \"type\""))
        .unwrap_err();
    assert!(hidden[0].path.contains("hide"), "{hidden:?}");
}

#[test]
fn a_session_domain_must_be_one_for_which_browsers_store_cookies() {
    let build = |domain: &str| {
        let client = json!({"id": "shop", "secret": "s"});
        let spec = json!({
            "type": "login",
            "issuer": "https://a",
            "client": client,
            "session": {"domain": domain},
        });
        KIT.policy(&spec.to_string())
    };
    assert!(build("corp.example").is_ok() && build("corp.co.uk").is_ok());
    for domain in [
        "",
        "com",
        "co.uk",
        "ac.uk",
        "com.au",
        "edu.au",
        "gov.uk",
        "net.au",
        "org.uk",
        "Corp.example",
        ".corp.example",
        "*.corp.example",
        "a.example:443",
        "10.0.0.1",
        "a.b; c",
    ] {
        assert_eq!(
            build(domain).unwrap_err()[0].path,
            "policies.p.session.domain",
            "{domain}"
        );
    }
}

#[test]
fn shadow_mode_does_not_apply_to_the_endpoints_of_a_login() {
    let spec = json!({
        "type": "login", "issuer": "https://a", "client": {"id": "shop", "secret": "s"},
        "shadow": true,
    });
    let policy = KIT.policy(&spec.to_string()).unwrap();
    for (path, passes) in [("/a", true), ("/.auth/p/backchannel-logout", false)] {
        let result = testkit::run(&policy, |exchange| exchange.path = path);
        assert_eq!(result.is_ok(), passes, "{path}");
    }
}

#[test]
fn a_login_that_forwards_the_token_declares_that_it_replaces_the_header() {
    for (forward, replaces) in [("none", false), ("access_token", true)] {
        let spec = json!({
            "type": "login", "issuer": "https://a", "client": {"id": "shop", "secret": "s"},
            "forward": forward,
        });
        let policy = KIT.policy(&spec.to_string()).unwrap();
        let declared = policy.declaration();
        for names in [
            &declared.written_request_headers,
            &declared.removed_request_headers,
        ] {
            assert_eq!(
                names.contains(&header::AUTHORIZATION),
                replaces,
                "{forward}"
            );
        }
    }
}

#[test]
fn no_parameter_can_replace_one_that_protects_the_login() {
    for name in [
        "code_challenge",
        "code_challenge_method",
        "nonce",
        "redirect_uri",
        "request",
        "request_uri",
        "response_mode",
        "response_type",
        "scope",
        "state",
    ] {
        let spec = json!({
            "type": "login", "issuer": "https://a", "client": {"id": "shop", "secret": "s"},
            "parameters": {name: "x"},
        });
        let violations = KIT.policy(&spec.to_string()).unwrap_err();
        assert_eq!(violations[0].path, format!("policies.p.parameters.{name}"));
    }
}

#[test]
fn a_session_with_few_claims_keeps_those_that_limit_what_the_others_prove() {
    let rules = Rules {
        claims: Some(Vec::new()),
        ..rules()
    };
    for claim in [
        "hasgroups",
        "_claim_names",
        "email_verified",
        "phone_number_verified",
    ] {
        let session = begin(
            &token(&json!({claim: false, "more": 1})),
            json!({}),
            &rules,
            1,
        );
        assert_eq!(session.sizes(), [(claim.to_owned(), "false".len())]);
    }
}
