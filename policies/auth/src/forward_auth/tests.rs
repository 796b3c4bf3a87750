//! Tests of the config, and of the service's decisions.

use testkit::{config, run_in};

use super::*;
use crate::KIT;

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
