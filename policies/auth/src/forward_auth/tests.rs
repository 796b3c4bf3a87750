//! Tests of the config, and of the service's decisions.

mod service;

use std::net::IpAddr;

use policy::caller::HiddenCredentials;
use testkit::{config, run_in};

use super::*;
use crate::{KIT, testing::with_request};

fn response(status: u16, headers: &[(&'static str, &'static str)]) -> Outcome {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    for (name, value) in headers {
        response
            .headers_mut()
            .try_append(*name, HeaderValue::from_static(value))
            .unwrap();
    }
    Ok(response)
}

/// Compiles a policy with these fields.
fn compile(fields: &str) -> ForwardAuth {
    let doc = format!(r#"{{"type": "forward-auth", "upstream": "a", {fields}}}"#);
    let name = Name::new("p").unwrap();
    let WithShared(spec, shared) =
        policy::parse_spec::<ForwardAuthPolicy>(&name, &serde_json::from_str(&doc).unwrap())
            .unwrap();
    let mut violations = Violations::default();
    let (service, decisions) = spec.compile(&mut violations).unwrap();
    ForwardAuth {
        identity: shared.compile(&name, &mut violations),
        service,
        decisions,
    }
}

#[test]
fn the_service_decides_and_its_headers_replace_those_of_the_client() {
    let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
    let any = KIT
        .policy(r#"{"type": "authorize", "deny": [{"methods": ["TRACE"]}]}"#)
        .unwrap();
    let strict = compile(r#""take": ["x-user", "x-roles"]"#);
    let shadow = r#"{"type": "forward-auth", "upstream": "a", "take": ["x-user", "x-roles"], "shadow": true}"#;
    let shadow = KIT.policy(shadow).unwrap();
    for (outcome, want) in [
        (
            response(
                204,
                &[("x-user", "ann"), ("x-user", "bob"), ("x-other", "1")],
            ),
            Ok(None),
        ),
        (
            response(302, &[("location", "/login"), ("connection", "close")]),
            Ok(Some(302)),
        ),
        (
            response(401, &[("www-authenticate", "Basic")]),
            Ok(Some(401)),
        ),
        (response(500, &[]), Err(Reason::AuthUnavailable)),
        (Err(Reason::ConnectRefused), Err(Reason::AuthUnavailable)),
    ] {
        let prepare = |exchange: &mut Exchange<'_>| {
            for name in ["x-user", "x_user", "x-roles"] {
                exchange
                    .headers
                    .insert(name, HeaderValue::from_static("forged"));
            }

            let (is_accepted, copy) = match &outcome {
                Ok(response) => (response.status() == 204, Ok(copy(response))),
                Err(reason) => (false, Err(*reason)),
            };
            let decided = strict.decide(exchange, outcome, None);
            let decided = decided
                .map_err(|refusal| refusal.reason)
                .map(|verdict| match verdict {
                    Verdict::Deny(_, response) => {
                        assert!(!response.headers().contains_key("connection"));
                        Some(response.status().as_u16())
                    }
                    _ => None,
                });
            assert_eq!(decided, want);

            if is_accepted {
                let users: Vec<_> = exchange.headers.get_all("x-user").iter().collect();
                assert_eq!(users, ["ann", "bob"]);
                assert!(
                    !exchange.headers.contains_key("x-roles")
                        && !exchange.headers.contains_key("x_user")
                );
                return;
            }

            exchange
                .headers
                .insert("x-user", HeaderValue::from_static("forged"));
            let decided = strict.decide(exchange, copy, None);
            assert!(matches!(
                shadow.conclude(decided, exchange),
                Ok(Verdict::Pass)
            ));
            assert!(exchange.headers.is_empty(), "{:?}", exchange.headers);
        };
        run_in(&compiled, &any, prepare, |_| ()).unwrap();
    }
}

fn copy(response: &Response<ResponseBody>) -> Response<ResponseBody> {
    let mut copy = Response::new(ResponseBody::empty());
    *copy.status_mut() = response.status();
    *copy.headers_mut() = response.headers().clone();
    copy
}

#[test]
fn an_acceptance_counts_for_equal_requests_only() {
    let compiled = KIT.compiled_config().install(&config(&[])).unwrap();
    let any = KIT
        .policy(r#"{"type": "authorize", "deny": [{"methods": ["TRACE"]}]}"#)
        .unwrap();
    let policy = compile(
        r#""send": ["cookie", "x-a"], "cache": {"by": ["cookie", "x-a", "method", "path"], "ttl": "10s"}"#,
    );
    let digest = |headers: &[(&'static str, &'static str)], query: Option<&'static str>| {
        let mut digest = None;
        let prepare = |exchange: &mut Exchange<'_>| {
            for (name, value) in headers {
                exchange
                    .headers
                    .try_append(*name, HeaderValue::from_static(value))
                    .unwrap();
            }
            exchange.query = query.map(Into::into);
            digest = policy.decisions.as_ref().unwrap().digest(exchange, &[]);
        };
        run_in(&compiled, &any, prepare, |_| ()).unwrap();
        digest
    };
    let ann = digest(&[("cookie", "ann")], None);
    assert!(ann.is_some());
    assert_eq!(ann, digest(&[("x-other", "1"), ("cookie", "ann")], None));

    for (headers, query) in [
        (&[("cookie", "bob")][..], None),
        (&[("x-a", "ann")], None),
        (&[("cookie", "ann"), ("x-a", "")], None),
        (&[("cookie", "an"), ("cookie", "n")], None),
        (&[("cookie", "ann")], Some("admin=1")),
        (&[], None),
    ] {
        assert_ne!(digest(headers, query), ann, "{headers:?} {query:?}");
    }
    assert_eq!(
        digest(&[("x-other", "1")], None),
        None,
        "the service may decide by something else"
    );
}

#[test]
fn each_part_of_the_key_separates_approvals() {
    let by = r#"["cookie", "x-a", "method", "path", "address"]"#;
    let policy = compile(&format!(
        r#""send": ["cookie"], "cache": {{"by": {by}, "ttl": "10s"}}"#
    ));
    let decisions = policy.decisions.unwrap();
    let digest = |head: &str, change: fn(&mut Exchange<'_>)| {
        with_request(head, |exchange| {
            change(exchange);
            decisions.digest(exchange, &[])
        })
    };
    let take_session: fn(&mut Exchange<'_>) = |exchange| {
        let cookies = policy::host::take_private_cookies(exchange.headers, &["gw."]);
        exchange.hooks.notes.insert(cookies.unwrap());
    };

    let head = "GET /ab\nx-a: 1\nx-forwarded-proto: https";
    let digests = [
        digest(head, |_| ()),
        digest(head, |exchange| exchange.host = "other"),
        digest(head, |exchange| exchange.arrival.is_trusted = true),
        digest(head, |exchange| {
            exchange.client = IpAddr::from([192, 0, 2, 1]).into()
        }),
        digest(head, |exchange| {
            exchange.client = testkit::behind_unlisted_proxy([10, 0, 0, 7]);
        }),
        digest(head, |exchange| {
            exchange.client = testkit::behind_unlisted_proxy([203, 0, 113, 9]);
        }),
        digest(head, |exchange| hidden(exchange).add_parameter("key=a")),
        digest(head, |exchange| {
            hidden(exchange).add_header(header::COOKIE, HeaderValue::from_static("key=a"));
        }),
        digest("PUT /ab\nx-a: 1", |_| ()),
        digest("GET /ac\nx-a: 1", |_| ()),
        digest("GET /a?b\nx-a: 1", |_| ()),
        digest("GET /ab\nx-a: 1\nx-a: 2", |_| ()),
        digest("GET /ab\nx-a: 1\nx-a: 3", |_| ()),
        digest("GET /ab\ncookie: gw.session=ann", take_session),
        digest("GET /ab\ncookie: gw.session=bob", take_session),
    ];
    for (index, digest) in digests.iter().enumerate() {
        assert!(
            digest.is_some() && !digests[..index].contains(digest),
            "{index}"
        );
    }

    let unknown = digest(head, |exchange| {
        exchange.client = testkit::unreadable_client_address()
    });
    assert_eq!(unknown, None);
}

/// Returns the credentials that earlier policies have removed from the request.
fn hidden<'e>(exchange: &'e mut Exchange<'_>) -> &'e mut HiddenCredentials {
    &mut exchange.caller.get_or_insert_default().hidden
}

#[test]
fn an_approval_is_cached_only_for_its_time_to_live() {
    let approval = Arc::new(compile(r#""take": []"#).read_approval(&response(200, &[]).unwrap()));
    for (ttl, is_cached) in [(Duration::from_hours(1), true), (Duration::ZERO, false)] {
        let decisions = Decisions::new(Vec::new(), ttl);
        decisions.insert([1; 32], approval.clone());
        assert_eq!(decisions.get(&[1; 32]).is_some(), is_cached);
    }
}

#[test]
fn the_client_gets_only_the_listed_headers_of_an_approval() {
    let any = KIT
        .policy(r#"{"type": "authorize", "deny": [{"methods": ["TRACE"]}]}"#)
        .unwrap();
    let prepare = |exchange: &mut Exchange<'_>| {
        let approval = response(200, &[("set-cookie", "a=1"), ("x-internal", "1")]);
        let policy = compile(r#""client_headers": ["set-cookie"]"#);
        assert!(policy.decide(exchange, approval, None).is_ok());
        assert!(exchange.headers.is_empty());
    };
    let sent = testkit::respond(&any, prepare, response(200, &[]).unwrap());
    assert!(sent.headers().contains_key("set-cookie"));
    assert!(!sent.headers().contains_key("x-internal"));
}

#[test]
fn violations_name_their_fields() {
    for (fields, paths) in [
        (
            r#""path": "x", "take": ["x-a", "a b", "host"]"#,
            &["path", "take[1]", "take[2]"][..],
        ),
        (
            r#""service_headers": {"host": "a", "te": "b", "x-a": "{claims.a}"}"#,
            &["service_headers.te", "service_headers.x-a"],
        ),
        (r#""timeout": "2m""#, &["timeout"]),
        (r#""hide": true"#, &["hide"]),
        (r#""consumer": "claim.a""#, &["consumer"]),
        (
            r#""cache": {"by": ["authorization"], "ttl": "10s"}"#,
            &["cache"],
        ),
        (
            r#""send": ["cookie"], "cache": {"by": ["path"], "ttl": "2h"}"#,
            &["cache.ttl"],
        ),
        (
            r#""send": ["cookie"], "cache": {"by": ["path"], "ttl": "1h"}"#,
            &["cache.by"],
        ),
        (
            r#""send": ["cookie", "x-a"], "cache": {"by": ["cookie"], "ttl": "1s"}"#,
            &["cache.by"],
        ),
        (
            r#""send": ["cookie"], "cache": {"by": ["a b"], "ttl": "1s"}"#,
            &["cache.by"],
        ),
    ] {
        let violations = KIT
            .policy(&format!(
                r#"{{"type": "forward-auth", "upstream": "a", {fields}}}"#
            ))
            .unwrap_err();
        let found: Vec<&str> = violations
            .iter()
            .filter_map(|one| one.path.strip_prefix("policies.p."))
            .collect();
        assert_eq!(found, paths, "{violations:?}");
    }
}
