//! Which requests the cache handles, and which of them share a key.

use policy::{Dependence, Upload, notes::PersonalChanges};

use super::*;
use crate::key::KeyBytes;

const BY_CONSUMER: &str = r#"{"by": "consumer"}"#;
const BY_GROUP: &str = r#"{"by": "group"}"#;
const BY_PLAN: &str = r#"{"by": {"header": "x-plan"}}"#;

fn key(rig: &Rig, request: &str, change: Change) -> KeyBytes {
    rig.prepare(request, change).unwrap().key
}

/// Creates a cache whose later policies have this dependence.
fn depending_on(fields: &str, dependence: Dependence) -> Rig {
    let rig = Rig::new(fields);
    rig.chain.effect.set(Effect {
        dependence,
        ..Effect::default()
    });
    rig
}

/// Notes that a policy has set or removed `X-Plan` without a declaration.
fn change_plan(exchange: &mut Exchange<'_>) {
    exchange.hooks.notes.insert(PersonalChanges {
        headers: vec![HeaderName::from_static("x-plan")],
        ..PersonalChanges::default()
    });
}

fn hide_plan(exchange: &mut Exchange<'_>) {
    caller(exchange).hidden.add_header(
        HeaderName::from_static("x-plan"),
        HeaderValue::from_static("a"),
    );
}

#[test]
fn each_part_of_a_request_that_can_change_the_response_is_in_the_key() {
    let rig = Rig::new("{}");
    let names = "host front-end-https x-forwarded-host x-forwarded-path x-forwarded-port \
                 x-forwarded-prefix x-forwarded-proto x-forwarded-protocol x-forwarded-scheme \
                 x-forwarded-server x-forwarded-ssl x-forwarded-uri x-host x-http-host-override \
                 x-original-host x-original-uri x-original-url x-rewrite-url x-scheme \
                 x-script-name x-url-scheme a-im accept-profile prefer range-unit x_host";
    let headers: Vec<_> = names.split(' ').map(|name| format!("{name}: a")).collect();
    let others = [
        "GET /",
        "GET /a",
        "GET /?",
        "GET /?a",
        "prefer: b",
        "prefer: a\nprefer: b",
        "prefer: a\nprefer: c",
        "prefer: ab\nprefer: c",
        "prefer: a\nprefer: bc",
        "x-forwarded-proto: https",
        "forwarded: host=a",
        "forwarded: proto=https",
        "forwarded: for=\"a",
        "forwarded: for=a\\b",
        "forwarded: host=a, for=b",
        "forwarded: host=a\nforwarded: for=b",
        "forwarded: for=b\nforwarded: host=a",
    ];

    let mut keys = Vec::new();
    let mut assert_is_new = |key: KeyBytes, label: &str| {
        assert!(!keys.contains(&key), "{label}");
        keys.push(key);
    };
    for request in headers.iter().map(String::as_str).chain(others) {
        assert_is_new(key(&rig, request, unchanged), request);
    }

    let trusted: Change = |exchange| exchange.arrival.is_trusted = true;
    assert_is_new(key(&rig, "x-forwarded-proto: https", trusted), "scheme");
    let rerouted: Change = |exchange| exchange.route = Box::leak(Box::new(name("any")));
    assert_is_new(key(&rig, "", rerouted), "route");
    rig.chain.effect.set(Effect {
        version: 7,
        ..Effect::default()
    });
    assert_is_new(key(&rig, "", unchanged), "config");
}

#[test]
fn the_target_gets_the_host_the_encodings_and_the_query_in_their_normal_form() {
    let rig = Rig::new(r#"{"query": {"ignore": ["v"]}}"#);
    let sent = rig.send("GET /?v=1&a\nhost: A.example\naccept-encoding: <b>, GZIP;q=0.5");
    assert_eq!(sent.query.as_deref(), Some("a"));
    assert_eq!(sent.headers["host"], "a.example");
    assert_eq!(sent.headers["accept-encoding"], "gzip");

    let sent = rig.send("GET /?v=1\naccept-encoding: <b>");
    assert_eq!((sent.query, sent.headers), (None, HeaderMap::new()));
}

#[test]
fn a_copy_for_a_caller_is_not_shared_with_another_identity() {
    let rigs = [
        Rig::new(BY_CONSUMER),
        Rig::new(BY_GROUP),
        depending_on(BY_CONSUMER, Dependence::Caller),
        depending_on(BY_GROUP, Dependence::Caller),
    ];
    let changed_plan: Change = |exchange| {
        as_ann(exchange);
        change_plan(exchange);
    };
    let eve: Change = |exchange| caller(exchange).consumer = Some(name("eve"));
    let buyer: Change = |exchange| caller(exchange).groups.to_mut().push(name("the-buyers"));
    let with_key: Change = |exchange| caller(exchange).key = Some("k".into());
    let unless_read = [true, true, false, false];
    let in_group = [false, true, false, false];

    let cases: [(&str, Change, [bool; 4]); 11] = [
        ("x-plan: a", as_ann, [true; 4]),
        ("x-plan: a", changed_plan, [false; 4]),
        ("authorization: Bearer a", as_ann, [false; 4]),
        ("x-who: a", as_ann, [false; 4]),
        ("x-badge: a", as_ann, [false; 4]),
        ("x-consumer: a", as_ann, in_group),
        ("", eve, in_group),
        ("", buyer, [true, false, false, false]),
        ("cookie: a=b", as_ann, unless_read),
        ("", with_key, unless_read),
        ("", hide_plan, unless_read),
    ];
    let own_keys = rigs.each_ref().map(|rig| key(rig, "", as_ann));
    for (case, (request, change, expected)) in cases.into_iter().enumerate() {
        let is_shared = [0, 1, 2, 3].map(|at| key(&rigs[at], request, change) == own_keys[at]);
        assert_eq!(is_shared, expected, "{case}: {request}");
    }
}

#[test]
fn a_copy_by_a_header_also_depends_on_its_hidden_value() {
    let rig = Rig::new(BY_PLAN);
    let hidden = key(&rig, "", hide_plan);
    assert_eq!(hidden, key(&rig, "x-plan: a", unchanged));
    assert_eq!(hidden, key(&rig, "x-plan: a", change_plan));
    assert_ne!(hidden, key(&rig, "x-plan: b", unchanged));
    assert_ne!(hidden, key(&rig, "", unchanged));
}

#[test]
fn a_request_without_the_owner_of_a_copy_bypasses_the_cache() {
    let cases: [(&str, Change); 8] = [
        (BY_CONSUMER, unchanged),
        (BY_CONSUMER, |exchange| caller(exchange).consumer = None),
        (BY_GROUP, unchanged),
        (BY_GROUP, |exchange| {
            caller(exchange).groups.to_mut().clear()
        }),
        (r#"{"by": "subject"}"#, unchanged),
        (r#"{"by": "subject"}"#, as_ann),
        (r#"{"by": ["consumer", "subject"]}"#, as_ann),
        (BY_PLAN, change_plan),
    ];
    for (case, (fields, change)) in cases.into_iter().enumerate() {
        let refusal = Rig::new(fields).prepare("", change).err();
        assert_eq!(refusal, Some(Unstorable::UnknownCaller), "{case}");
    }
}

#[test]
fn a_route_that_depends_on_more_than_the_key_bypasses_the_cache() {
    let personal = Some(Unstorable::Personal);
    for (fields, dependence, expected) in [
        ("{}", Dependence::Caller, personal),
        (BY_PLAN, Dependence::Caller, personal),
        (BY_CONSUMER, Dependence::Request, personal),
        (
            r#"{"by": [{"header": "x-plan"}, "group"]}"#,
            Dependence::Caller,
            None,
        ),
    ] {
        let refusal = depending_on(fields, dependence).prepare("", as_ann).err();
        assert_eq!(refusal, expected, "{fields} {dependence:?}");
    }
}

#[test]
fn a_node_without_memory_for_the_cache_bypasses_it() {
    let refusal = Rig::with_memory("{}", 0).prepare("", unchanged).err();
    assert_eq!(refusal, Some(Unstorable::Off));
}

#[test]
fn only_plain_reads_are_cached() {
    let rig = Rig::new("{}");
    assert!(rig.prepare("range: bytes=0-1", unchanged).is_ok());

    let cases: [(&str, Change); 10] = [
        ("", |exchange| exchange.new_path = Some("/a".to_owned())),
        ("", |exchange| exchange.new_method = Some(Method::DELETE)),
        ("", |exchange| {
            *exchange.body = Some(Upload::from_bytes(Bytes::from_static(b"a")));
        }),
        ("upgrade: websocket", unchanged),
        ("range: items=0-1", unchanged),
        ("range: bytes=0-1\nrange: items=0-1", unchanged),
        ("if-match: \"a\"", unchanged),
        ("if-unmodified-since: today", unchanged),
        ("x-http-method-override: GET", unchanged),
        ("GET /?_method=PUT", unchanged),
    ];
    for (case, (request, change)) in cases.into_iter().enumerate() {
        let refusal = rig.prepare(request, change).err();
        assert_eq!(refusal, Some(Unstorable::Request), "{case}: {request}");
    }
}

#[test]
fn signed_requests_bypass_the_cache() {
    let rig = Rig::new(r#"{"query": {"ignore": ["v"]}}"#);
    for (request, is_signed) in [
        ("signature: a", true),
        ("signature-input: a", true),
        ("authorization: AWS a:b", true),
        ("authorization: digest a", true),
        ("authorization: Hawk a", true),
        ("authorization: SharedKey a", true),
        ("authorization: SharedKeyLite a", true),
        ("authorization: Other Signature=a", true),
        ("authorization: Basic a\nauthorization: Hawk a", true),
        ("authorization: Basic a", false),
        ("authorization: Bearer signature=", false),
        ("GET /?X-Goog-SignedHeaders=host%3Brange", true),
        ("GET /?X-Amz-SignedHeaders=host&v=1", true),
        ("GET /?X-Amz-SignedHeaders=host&a=1", false),
    ] {
        let refusal = rig.prepare(request, unchanged).err();
        assert_eq!(
            refusal,
            is_signed.then_some(Unstorable::Signed),
            "{request}"
        );
    }
}

#[test]
fn a_request_with_an_identity_that_is_not_in_the_key_needs_a_public_response() {
    let shared = Rig::new("{}");
    let by_plan = Rig::new(BY_PLAN);
    let own = Rig::new(BY_CONSUMER);
    let identified: Change = |exchange| {
        exchange.hooks.notes.insert(PersonalChanges {
            is_identified: true,
            ..PersonalChanges::default()
        });
    };
    let checked: Change = |exchange| caller(exchange).has_checked_authorization = true;

    let cases: [(&Rig, &str, Change, bool); 15] = [
        (&shared, "x-plan: a", unchanged, false),
        (&shared, "x-plan: a", change_plan, true),
        (&shared, "", change_plan, false),
        (&shared, "", identified, true),
        (&shared, "", as_ann, true),
        (&shared, "cookie: a=b", unchanged, true),
        (&shared, "authorization: Bearer a", unchanged, true),
        (&shared, "x-who: a", unchanged, true),
        (&shared, "x-badge: a", unchanged, true),
        (&by_plan, "x-plan: a", as_ann, true),
        (&own, "", as_ann, false),
        (&own, "cookie: a=b", as_ann, true),
        (&own, "cookie: a=b", checked, true),
        (&own, "authorization: Bearer a", as_ann, true),
        (&own, "authorization: Bearer a", checked, false),
    ];
    for (case, (rig, request, change, expected)) in cases.into_iter().enumerate() {
        let prepared = rig.prepare(request, change).unwrap();
        assert_eq!(prepared.must_be_public, expected, "{case}: {request}");
    }

    // After a login with NTLM, the connection is the credential.
    shared.chain.has_login.set(true);
    assert!(shared.prepare("", unchanged).unwrap().must_be_public);
    own.chain.has_login.set(true);
    assert!(own.prepare("", as_ann).unwrap().must_be_public);
}
