//! Join tokens, admin tokens, API keys and console sessions. Each must round-trip through its
//! string form, and must be rejected if one character changes. The first two input bytes are the
//! position and new value of that character. The rest is the token string, or random bytes for a
//! new token. The string is also parsed as an `Accept-Encoding` header, as for the console's static
//! files.

use base::{clock::Timestamp, hex};
use http::{HeaderValue, Request};
use model::cluster::{Cluster, Founding, Role, Secret};
use node::{
    fuzzing::{credentials, encoding},
    tokens,
};

use crate::Input;

pub(super) fn fuzz(data: &[u8]) {
    let mut input = Input(data);
    let at = usize::from(input.byte());
    let to = input.byte();
    if let Ok(text) = std::str::from_utf8(input.0) {
        check_text(text, at, to);
        assert!(!encoding::accepts_gzip(text) || text.contains("gzip"));
        assert!(encoding::accepts_gzip(&format!("{text},gzip")));
    }
    check_generated(input.0, at, to);
    check_session(input.0, at, to);
}

/// Replaces the character at this position. Returns `None` if this changes nothing.
fn damaged(text: &str, at: usize, to: u8) -> Option<String> {
    let mut bytes = text.as_bytes().to_vec();
    let at = at % bytes.len().max(1);
    let byte = bytes.get_mut(at)?;
    let before = std::mem::replace(byte, to & 0x7f);
    (before != to & 0x7f)
        .then(|| String::from_utf8(bytes).ok())
        .flatten()
}

fn check_text(text: &str, at: usize, to: u8) {
    let damaged = damaged(text.trim(), at, to);
    if let Ok(token) = tokens::Join::parse(text) {
        let read = tokens::Join::parse(&token.text())
            .expect("a parsed token can be printed and parsed again");
        assert!(read == token && read.text() == token.text());
        for other in damaged.iter() {
            assert!(
                tokens::Join::parse(other).is_err(),
                "{other:?} for {text:?}"
            )
        }
    }

    if let Ok(token) = tokens::Admin::parse(text) {
        assert_eq!(token.text(), text.trim(), "the printed token differs");
        for other in damaged.iter() {
            assert!(
                tokens::Admin::parse(other).is_err(),
                "{other:?} for {text:?}"
            )
        }
        check_admin_token(&token, text);
    }

    if model::key::is_well_formed(text) {
        assert!(text.len() == 44 && text.is_ascii());
        let damaged = self::damaged(text, at, to);
        for other in damaged.iter() {
            assert!(!model::key::is_well_formed(other), "{other:?} for {text:?}")
        }
    }
    if let Some(bytes) = hex::decode(text) {
        assert_eq!(hex::encode(&bytes), text.to_ascii_lowercase());
    }
}

/// The token must be valid until it expires, and must not match other stored tokens.
fn check_admin_token(token: &tokens::Admin, text: &str) {
    let mut cluster = Cluster::default();
    let stored = token.stored(
        Role::Operator,
        "label".into(),
        Some(Timestamp::from_millis(1_000)),
    );
    cluster.admin_tokens.insert(token.id.clone(), stored);
    assert_eq!(
        tokens::verify_admin(&cluster, text, Timestamp::from_millis(999))
            .map(|(_, token)| token.role),
        Some(Role::Operator)
    );
    assert_eq!(
        tokens::verify_admin(&cluster, text, Timestamp::from_millis(1_000)),
        None
    );
    let other = tokens::Admin::generate().stored(Role::Admin, "other".into(), None);
    cluster.admin_tokens.insert(token.id.clone(), other);
    assert_eq!(tokens::verify_admin(&cluster, text, Timestamp::EPOCH), None);
}

fn check_generated(bytes: &[u8], at: usize, to: u8) {
    assert_eq!(hex::decode(&hex::encode(bytes)).as_deref(), Some(bytes));
    if let Some(key) = model::key::generate(bytes) {
        assert!(model::key::is_well_formed(&key), "{key}");
        let damaged = damaged(&key, at, to);
        for other in damaged.iter() {
            assert!(!model::key::is_well_formed(other), "{other} for {key}");
        }
    }
    // A string in token format with a valid checksum.
    for prefix in ["gwj1", "gwa1"] {
        let mut token = format!("{prefix}.").into_bytes();
        token.extend(bytes);
        let Ok(text) = String::from_utf8(token) else {
            return;
        };
        let sum = crc32fast::hash(text.as_bytes());
        check_text(&format!("{text}.{sum:08x}"), at, to);
    }
}

/// Fuzzer input must never be a valid session, nor may a modified real session.
fn check_session(bytes: &[u8], at: usize, to: u8) {
    let founding = Founding {
        cluster_id: String::new(),
        epoch: 1,
        ca_certificate: String::new(),
        ca_key: Secret(String::new()),
        pepper: tokens::secret(),
        pepper_number: 0,
        restored_revision: 0,
    };
    let mut cluster = Cluster {
        founding: Some(founding),
        ..Cluster::default()
    };
    let token = tokens::Admin::generate();
    cluster.admin_tokens.insert(
        token.id.clone(),
        token.stored(Role::Admin, "ana".into(), None),
    );

    let is_valid = |cookie: &str, key: &str| {
        credentials::verify(&cluster, cookie, key, Timestamp::EPOCH).is_some()
    };
    let credentials::Issued { cookie, key } =
        credentials::issue(&cluster, &token.text(), Timestamp::from_secs(5))
            .expect("the cluster is formed");
    assert!(is_valid(&cookie, &key));
    assert!(damaged(&cookie, at, to).is_none_or(|other| !is_valid(&other, &key)));
    assert!(damaged(&key, at, to).is_none_or(|other| !is_valid(&cookie, &other)));
    assert!(!is_valid(&String::from_utf8_lossy(bytes), &key));

    let Ok(value) = HeaderValue::from_bytes(bytes) else {
        return;
    };
    let mut request = Request::new(());
    for name in [
        "authorization",
        "cookie",
        "origin",
        "host",
        credentials::KEY_HEADER,
    ] {
        request.headers_mut().insert(name, value.clone());
    }

    let headers = request.headers();
    assert!(!credentials::is_same_origin(&request));
    assert!(
        credentials::bearer(headers).is_none_or(|token| tokens::verify_admin(
            &cluster,
            token,
            Timestamp::EPOCH
        )
        .is_none())
    );
    assert!(
        credentials::cookie(headers)
            .is_none_or(|cookie| !is_valid(cookie, credentials::key(headers)))
    );

    request.headers_mut().insert("sec-fetch-site", value);
    assert_eq!(
        credentials::is_same_origin(&request),
        bytes == b"same-origin"
    );
}
