//! The mapping of single messages. gateway/proxy/tests/data_plane/policies/transform.rs sends them
//! over sockets.

use base::clock::Timestamp;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use policy::{
    Violations,
    facts::{MessageFacts, Params, RequestView, request_scope},
    message::{AddedSecrets, PathPattern},
};
use serde_json::{Value, json};

use super::{
    error::MappingError,
    mapping::{Changes, InputBody, Mapping},
    spec::Spec,
};
use crate::KIT;

/// Runs the `response` of a config on a body.
fn run(response: &Value, body: &str) -> Result<Changes, MappingError> {
    run_within(response, body, expression::COST_ON_WORKER)
}

fn run_within(response: &Value, body: &str, cost_max: u64) -> Result<Changes, MappingError> {
    let spec: Spec = serde_json::from_value(json!({"response": response})).unwrap();
    let mut violations = Violations::default();
    let mapping = Mapping::compile(
        spec.response.unwrap(),
        &request_scope().clone().response(),
        None,
        "r",
        &Default::default(),
        &mut violations,
    );
    assert_eq!(violations.into_vec(), []);

    let headers = HeaderMap::from_iter([("x-a".parse().unwrap(), HeaderValue::from_static("1"))]);
    let request = RequestView {
        method: &Method::GET,
        scheme: "http",
        host: "h",
        path: "/",
        query: Some("q=1&q=2"),
        headers: &headers,
        secrets: AddedSecrets::NONE,
        params: Params::Pattern(&PathPattern::ANY),
        address: None,
        id: None,
        caller: None,
        labels: policy::directory::LabelSource::None,
        now: Timestamp::from_secs(5),
    };
    let facts = MessageFacts {
        response: Some((StatusCode::OK, &headers)),
        ..MessageFacts::head(request)
    };
    let kind = if body.starts_with('<') {
        "application/xml"
    } else {
        "application/json"
    };
    let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(kind))]);
    let mapping = mapping.unwrap();
    let format = mapping.formats.readable_format(&headers);
    let to = mapping.formats.choose(&headers);
    let input = InputBody::new(
        &headers,
        format,
        to,
        Some(Bytes::copy_from_slice(body.as_bytes())),
    );
    mapping.run(&input, facts, cost_max)
}

fn body(response: &Value, body: &str) -> String {
    String::from_utf8(run(response, body).unwrap().body.unwrap()).unwrap()
}

#[test]
fn an_edit_changes_only_what_it_names() {
    let edit = json!({"edit": {
        "remove": ["debug", "items[].cost"],
        "rename": {"customer.mail": "email"},
        "set": {"source": "'app-' + request.query.q", "customer.id": "body.customer.id + 1"},
    }});
    let document = r#"{ "debug": 1, "total": 19.90, "customer": {"mail": "a@b", "id": 6}, "items": [{"cost": 1, "n": 1e2}] }"#;
    let changed = body(&edit, document);
    assert!(
        changed.contains("19.90") && changed.contains("1e2"),
        "{changed}"
    );

    let want = json!({
        "total": 19.9,
        "customer": {"email": "a@b", "id": 7},
        "items": [{"n": 100.0}],
        "source": "app-1",
    });
    assert_eq!(serde_json::from_str::<Value>(&changed).unwrap(), want);
}

#[test]
fn a_body_is_built_from_parts() {
    let reshape = json!({
        "body": "{'id': body.id, 'lines': body.items.map(i, i.name), 'status': response.status}",
    });
    let text = r#"{"items": [{"name": "x"}, {"name": "y"}], "id": 12345678901234567890}"#;
    assert_eq!(
        body(&reshape, text),
        r#"{"id":12345678901234567890,"lines":["x","y"],"status":200}"#
    );
}

#[test]
fn expressions_see_xml_as_json() {
    let xml = json!({"lists": ["item"], "numbers": ["item.count"]});
    let document =
        "<?xml version='1.0'?><order><item><count>2</count></item><note>a&lt;b</note></order>";
    let edit = json!({"edit": {"set": {"total": "body.item.map(i, i.count).sum()"}}, "xml": xml});
    let written = "<?xml version=\"1.0\" encoding=\"UTF-8\"?><order><item><count>2</count></item>\
                   <note>a&lt;b</note><total>2</total></order>";
    assert_eq!(body(&edit, document), written);

    let to_json = json!({"to": "json", "xml": xml});
    assert_eq!(
        body(&to_json, document),
        r#"{"item":[{"count":2}],"note":"a<b"}"#
    );
    assert!(
        run(&to_json, "{}").unwrap().body.is_none(),
        "JSON stays unchanged"
    );

    let to_form = json!({"to": "form", "body": "{'a': body.id, 'b': [1, 2]}"});
    assert_eq!(body(&to_form, r#"{"id": "x y"}"#), "a=x+y&b=1&b=2");
    assert!(matches!(
        run(&json!({"to": "form"}), r#"{"a": {}}"#),
        Err(MappingError::Form(_))
    ));
    assert!(matches!(run(&to_json, "<a>"), Err(MappingError::Xml(_))));
}

#[test]
fn only_a_failed_expression_for_the_body_fails_the_message() {
    let missing = json!({"body": "body.missing"});
    assert!(matches!(
        run(&missing, "{}"),
        Err(MappingError::Expression(_))
    ));

    let others = json!({
        "status": "body.code",
        "headers": {"set": {"x-a": "{body.missing}", "x-b": "{request.headers['x-a']}!"}},
    });
    let changes = run(&others, "{}").unwrap();
    assert_eq!((changes.status, changes.body), (None, None));

    let mut headers =
        HeaderMap::from_iter([("x-a".parse().unwrap(), HeaderValue::from_static("old"))]);
    changes.headers.apply(&mut headers);
    assert_eq!(
        (headers.get("x-a"), headers.get("x-b").unwrap()),
        (None, &HeaderValue::from_static("1!"))
    );
    assert_eq!(
        run(&others, r#"{"code": 404}"#).unwrap().status,
        Some(StatusCode::NOT_FOUND)
    );
    assert_eq!(run(&others, r#"{"code": 99}"#).unwrap().status, None);
}

#[test]
fn a_condition_that_fails_counts_as_false() {
    for (when, is_changed) in [
        ("body.a == 1", true),
        ("body.a == 2", false),
        ("body.b == 1", false),
    ] {
        let changes = run(&json!({"when": when, "body": "7"}), r#"{"a": 1}"#).unwrap();
        assert_eq!(changes.body.is_some(), is_changed, "{when}");
    }
}

#[test]
fn invalid_bodies_pass_only_if_the_config_says_so() {
    assert!(matches!(
        run(&json!({"body": "1"}), "{"),
        Err(MappingError::Json(_))
    ));
    assert!(
        run(&json!({"body": "1", "invalid": "pass"}), "{")
            .unwrap()
            .body
            .is_none()
    );
    assert_eq!(body(&json!({"body": "body"}), "\u{feff}[1.0]"), "[1.0]");
}

#[test]
fn violations_name_their_fields() {
    let doc = json!({"type": "transform", "request": {
        "when": "body.size() >",
        "edit": {"remove": ["a..b"], "rename": {"a.b": "a.c"}, "set": {"x": "bodi.a"}},
        "body": "1",
        "headers": {"set": {"host": "a", "x-a": "{requst.path}"}},
        "query": {"set": {"q": "{"}},
    }, "response": {"status": "response.stat"}});
    let violations = KIT.policy(&doc.to_string()).unwrap_err();
    let paths: Vec<&str> = violations
        .iter()
        .map(|violation| &*violation.path)
        .collect();
    assert_eq!(
        paths,
        [
            "policies.p.request.when",
            "policies.p.request.edit",
            "policies.p.request.edit.remove[0]",
            "policies.p.request.edit.rename.a.b",
            "policies.p.request.edit.set.x",
            "policies.p.request.headers.set.host",
            "policies.p.request.headers.set.x-a",
            "policies.p.request.query.set.q",
            "policies.p.response.status",
        ]
    );
    assert!(violations[4].message.contains("body"), "{violations:?}");

    let large = KIT
        .policy(r#"{"type": "transform", "request": {"max": "17MiB"}}"#)
        .unwrap_err();
    assert_eq!(large[0].path, "policies.p.request.max");
    assert!(
        KIT.policy(r#"{"type": "transform"}"#).unwrap_err()[0]
            .message
            .contains("request")
    );
}

#[test]
fn a_condition_that_takes_too_long_does_not_skip_the_edit() {
    let mapping =
        json!({"when": "body.a.all(b, body.a.all(c, b == c))", "edit": {"remove": ["admin"]}});
    let document = json!({"a": vec![0; 2_000], "admin": true}).to_string();
    let outcome = run_within(&mapping, &document, expression::COST_ON_HELPER);
    assert!(
        matches!(outcome, Err(MappingError::TooMuchWork)),
        "{outcome:?}"
    );
}
