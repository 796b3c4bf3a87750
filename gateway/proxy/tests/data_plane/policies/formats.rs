//! XML, forms and SOAP envelopes, which the policies `transform` and `soap` convert.

use crate::support::{Origin, TestGateway, header, settings, start};
use model::Kind;
use serde_json::{Value, json};

fn with_policy(origin: &Origin, policy: Value, route: Value) -> TestGateway {
    let mut spec = json!({"upstream": "u", "policies": ["p"]});
    spec.as_object_mut()
        .unwrap()
        .extend(route.as_object().unwrap().clone());
    let targets = json!({"targets": [{"address": origin.address.to_string()}]});
    start(
        settings(),
        &[
            (Kind::Upstream, "u", targets),
            (Kind::Policy, "p", policy),
            (Kind::Route, "r", spec),
        ],
    )
}

fn response(status: &str, kind: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nETag: \"1\"\r\n\
         \r\n{body}"
    )
}

fn post(headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST /a HTTP/1.1\r\nHost: a\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

#[tokio::test]
async fn partners_can_send_xml_to_a_json_service() {
    let origin =
        Origin::with_response(|got| response("200 OK", "application/json", &got.body)).await;
    let policy = json!({
        "type": "transform",
        "request": {"to": "json", "xml": {"lists": ["item"], "numbers": ["item.count"]}},
        "response": {"to": ["json", "xml"], "xml": {"root": "order"}},
    });
    let gateway = with_policy(&origin, policy, json!({}));
    let mut client = gateway.client().await;
    let xml = b"<?xml version='1.0' encoding='latin1'?><o><item><count>2</count></item><note>\xe9</note></o>";
    let body = r#"{"item":[{"count":2}],"note":"é"}"#;
    let mut tags = Vec::new();
    for (accept, kind, expected) in [
        ("", "application/json", body),
        (
            "Accept: text/xml\r\n",
            "application/xml",
            "<order><item><count>2</count></item><note>é</note></order>",
        ),
    ] {
        client
            .write(post(&format!("Content-Type: text/xml\r\n{accept}"), xml))
            .await;
        let answer = client.response().await;
        assert_eq!(answer.status, 200, "{}", answer.body);
        assert!(answer.body.ends_with(expected), "{}", answer.body);
        assert_eq!(header(&answer.head, "content-type"), Some(kind));
        assert_eq!(header(&answer.head, "vary"), Some("accept"));
        tags.push(header(&answer.head, "etag").unwrap().to_owned());
        let got = origin.last();
        assert_eq!(
            (&*got.body, header(&got.head, "content-type")),
            (body, Some("application/json"))
        );
    }
    assert_ne!(tags[0], tags[1], "the formats are different versions");

    client
        .write(post(
            "Content-Type: application/x-www-form-urlencoded\r\n",
            b"note=x&item=1",
        ))
        .await;
    assert_eq!(client.response().await.body, r#"{"note":"x","item":"1"}"#);

    client
        .write(post(
            "Content-Type: application/xml\r\n",
            b"<!DOCTYPE a><a/>",
        ))
        .await;

    let refused = client.response().await;
    assert_eq!(refused.status, 400);
    assert!(
        refused.body.contains("not valid XML: it has a DTD"),
        "{}",
        refused.body
    );
}

fn envelope(body: &str) -> String {
    format!(
        "<s:Envelope xmlns:s='http://schemas.xmlsoap.org/soap/envelope/' \
         xmlns='urn:numbers'><s:Body>{body}</s:Body></s:Envelope>"
    )
}

#[tokio::test]
async fn a_soap_service_is_a_json_api() {
    let origin = Origin::with_response(|got| {
        let fault = |code: &str| {
            let fault = format!(
                "<s:Fault><faultcode>s:{code}</faultcode><faultstring>No \
                 number</faultstring></s:Fault>"
            );
            response("500 Error", "text/xml", &envelope(&fault))
        };
        match got
            .body
            .split("number>")
            .nth(1)
            .unwrap_or_default()
            .trim_end_matches("</n:")
        {
            "7" => response(
                "200 OK",
                "text/xml",
                &envelope("<ToWordsResponse><words>seven</words></ToWordsResponse>"),
            ),
            "x" => fault("Client"),
            "y" => {
                let detail = "<a>1</a>".repeat(5_000);
                let fault = format!(
                    "<s:Fault><faultcode>s:Client</faultcode><detail>{detail}</detail></s:Fault>"
                );
                response("500 Error", "text/xml", &envelope(&fault))
            }
            "8" => fault("Server"),
            _ => response("500 Error", "text/html", "<p>Error"),
        }
    })
    .await;
    let policy = json!({
        "type": "soap",
        "action": "urn:numbers/ToWords",
        "namespaces": {"n": "urn:numbers"},
        "request": {"body": "{'n:ToWords': {'n:number': request.query.number}}"},
        "response": {"body": "{'words': body['n:ToWordsResponse']['n:words']}"},
    });
    let gateway = with_policy(
        &origin,
        policy,
        json!({"request": {"path": {"full": "/service"}}}),
    );
    let mut client = gateway.client().await;
    client
        .write("GET /words?number=7 HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;

    let answer = client.response().await;
    assert_eq!(
        (answer.status, &*answer.body),
        (200, r#"{"words":"seven"}"#)
    );
    assert_eq!(
        header(&answer.head, "content-type"),
        Some("application/json")
    );

    let got = origin.last();
    assert!(
        got.head.starts_with("POST /service HTTP/1.1\r\n"),
        "{}",
        got.head
    );
    assert!(
        got.body
            .contains("<soap:Body><n:ToWords><n:number>7</n:number></n:ToWords></soap:Body>"),
        "{}",
        got.body
    );
    assert_eq!(
        header(&got.head, "soapaction"),
        Some("\"urn:numbers/ToWords\"")
    );
    assert_eq!(
        header(&got.head, "content-type"),
        Some("text/xml; charset=utf-8")
    );
    assert_eq!(
        header(&got.head, "content-length"),
        Some(&*got.body.len().to_string())
    );

    for (number, status, text) in [
        ("x", 400, "No number"),
        ("8", 502, "soap_fault"),
        ("9", 502, "transform_failed"),
    ] {
        client
            .write(format!(
                "GET /words?number={number} HTTP/1.1\r\nHost: a\r\n\r\n"
            ))
            .await;
        let answer = client.response().await;
        assert_eq!(answer.status, status, "{}", answer.body);
        assert!(answer.body.contains(text), "{}", answer.body);
        assert!(
            header(&answer.head, "content-type")
                .unwrap()
                .starts_with("application/problem+json")
        );
    }

    client
        .write("GET /words?number=y HTTP/1.1\r\nHost: a\r\n\r\n")
        .await;
    let answer = client.response().await;
    assert!(
        answer.status == 400 && !answer.body.contains("fault_detail"),
        "large details are left out"
    );

    client.write("GET /words HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert_eq!(
        client.response().await.status,
        400,
        "the parameter is missing"
    );
}
