//! The policy `validate` with responses that the protocol causes, and with ambiguous types.

use model::Kind;
use serde_json::json;

use crate::support::{Origin, TestGateway, header, settings, start, status};

const DOCUMENT: &str = "
openapi: 3.1.0
paths:
  /a.json: {get: {responses: {'200': {content: {application/json: {schema: {type: object}}}}}}}
";

/// Starts a gateway with these policies, and a target whose responses are stale at once.
async fn gateway(policies: &[&str]) -> (TestGateway, Origin) {
    let origin = Origin::with_response(|request| {
        let fields =
            "etag: \"1\"\r\ncache-control: max-age=0\r\ncontent-type: application/json\r\n";
        match (
            header(&request.head, "if-none-match"),
            header(&request.head, "range"),
        ) {
            (Some(_), _) => format!("HTTP/1.1 304 Not Modified\r\n{fields}\r\n"),
            (_, Some(_)) => {
                format!("HTTP/1.1 206 Partial Content\r\n{fields}content-length: 1\r\n\r\n{{")
            }
            _ if request.head.contains("count=exact") => {
                format!("HTTP/1.1 206 Partial Content\r\n{fields}content-length: 2\r\n\r\n{{}}")
            }
            _ => format!("HTTP/1.1 200 OK\r\n{fields}content-length: 2\r\n\r\n{{}}"),
        }
    })
    .await;
    let files =
        model::PolicyFiles::pack(&[("api.yaml".to_owned(), DOCUMENT.to_owned())].into()).unwrap();
    let objects = [
        (Kind::Schema, "api", serde_json::to_value(files).unwrap()),
        (
            Kind::Upstream,
            "u",
            json!({"targets": [{"address": origin.address.to_string()}]}),
        ),
        (Kind::Policy, "cache", json!({"type": "cache"})),
        (
            Kind::Policy,
            "validate",
            json!({"type": "validate", "schema": "api", "responses": true}),
        ),
        (
            Kind::Route,
            "r",
            json!({"policies": policies, "upstream": "u"}),
        ),
    ];
    (start(settings(), &objects), origin)
}

async fn get(gateway: &TestGateway, headers: &str) -> String {
    gateway
        .send(format!(
            "GET /a.json HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n{headers}\r\n"
        ))
        .await
}

#[tokio::test]
async fn a_cache_can_revalidate_its_responses() {
    let (gateway, origin) = gateway(&["cache", "validate"]).await;
    for _ in 0..3 {
        let response = get(&gateway, "").await;
        assert!(
            status(&response) == "200" && response.ends_with("{}"),
            "{response}"
        );
    }
    assert_eq!(header(&origin.last().head, "if-none-match"), Some("\"1\""));
}

#[tokio::test]
async fn a_condition_gets_304_and_a_range_gets_the_whole_checked_body() {
    let (gateway, _origin) = gateway(&["validate"]).await;
    assert_eq!(
        status(&get(&gateway, "if-none-match: \"1\"\r\n").await),
        "304"
    );
    let response = get(&gateway, "range: bytes=0-0\r\n").await;
    assert!(
        status(&response) == "200" && response.ends_with("{}"),
        "{response}"
    );
}

#[tokio::test]
async fn a_body_passes_only_if_the_target_reads_it_in_the_checked_format() {
    const FORM: &str = "application/x-www-form-urlencoded";
    let schema = json!({"type": "object", "properties": {"role": {"enum": ["user"]}}});
    let content = json!({"application/json": {"schema": schema}, FORM: {"schema": schema}});
    let open_api = json!({
        "openapi": "3.1.0",
        "paths": {"/": {"post": {"requestBody": {"content": content}}}},
    });
    let smuggler = r#"{"note":"&role=admin&"}"#;
    for (document, kind, body, wanted) in [
        (&schema, "application/json", smuggler, "200"),
        (&schema, FORM, smuggler, "415"),
        (&open_api, FORM, "role=user", "200"),
        (
            &open_api,
            "application/json; a=application/x-www-form-urlencoded",
            smuggler,
            "415",
        ),
        (
            &open_api,
            "application/json; charset=utf-8; charset=utf-7",
            r#"{"+AHI-ole":"admin"}"#,
            "415",
        ),
        (
            &open_api,
            "multipart/form-data; boundary=b",
            smuggler,
            "400",
        ),
    ] {
        let files =
            model::PolicyFiles::pack(&[("api.json".to_owned(), document.to_string())].into())
                .unwrap();
        let objects = [
            (Kind::Schema, "api", serde_json::to_value(files).unwrap()),
            (
                Kind::Policy,
                "validate",
                json!({"type": "validate", "schema": "api"}),
            ),
            (
                Kind::Route,
                "r",
                json!({"policies": ["validate"], "respond": {"status": 200}}),
            ),
        ];
        let head =
            format!("POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: {kind}");
        let gateway = start(settings(), &objects);
        let response = gateway
            .send(format!(
                "{head}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            ))
            .await;
        assert_eq!(status(&response), wanted, "{kind}: {response}");
    }
}

#[tokio::test]
async fn a_page_with_206_is_checked_like_200() {
    let (gateway, _origin) = gateway(&["validate"]).await;
    assert_eq!(
        status(&get(&gateway, "prefer: count=exact\r\n").await),
        "206"
    );
    assert_eq!(status(&get(&gateway, "range: items=0-0\r\n").await), "502");
}

#[tokio::test]
async fn bytes_outside_ascii_hide_no_header_or_body_from_the_checks() {
    let document = "
openapi: 3.1.0
paths:
  /:
    post:
      parameters: [{name: x-name, in: header, schema: {type: string, maxLength: 3}}]
      requestBody: {content: {application/json: {schema: {type: object}}, '*/*': {}}}
";
    let files =
        model::PolicyFiles::pack(&[("api.yaml".to_owned(), document.to_owned())].into()).unwrap();
    let objects = [
        (Kind::Schema, "api", serde_json::to_value(files).unwrap()),
        (
            Kind::Policy,
            "validate",
            json!({"type": "validate", "schema": "api"}),
        ),
        (
            Kind::Route,
            "r",
            json!({"policies": ["validate"], "respond": {"status": 200}}),
        ),
    ];
    let gateway = start(settings(), &objects);

    for (lines, wanted) in [
        ("content-type: text/plain\r\nx-name: Zoë", "200"),
        ("content-type: text/plain\r\nx-name: Chloë", "400"),
        ("content-type: application/json; a=é", "400"),
    ] {
        let head = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 2";
        let response = gateway.send(format!("{head}\r\n{lines}\r\n\r\n[]")).await;
        assert_eq!(status(&response), wanted, "{lines}: {response}");
    }
}
