//! Tests of the translation between gRPC-Web and gRPC.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::BodyExt;
use policy::CompiledPolicy;
use testkit::{respond, run};

use super::*;
use crate::KIT;

fn web() -> Arc<CompiledPolicy> {
    KIT.policy(r#"{"type":"grpc-web"}"#).unwrap()
}

fn prepare_request(exchange: &mut Exchange<'_>, kind: &'static str, accept: Option<&'static str>) {
    exchange.method = &Method::POST;
    exchange
        .headers
        .insert("content-type", HeaderValue::from_static(kind));
    if let Some(kind) = accept {
        drop(
            exchange
                .headers
                .insert("accept", HeaderValue::from_static(kind)),
        )
    }
}

#[test]
fn requests_are_converted_to_grpc() {
    for (kind, grpc) in [
        ("application/grpc-web", "application/grpc"),
        ("application/grpc-web+proto", "application/grpc+proto"),
        ("application/grpc-web-text", "application/grpc"),
        ("Application/gRPC-Web-Text+proto", "application/grpc+proto"),
        ("application/grpc", "application/grpc"),
        ("application/grpc-webs", "application/grpc-webs"),
    ] {
        let is_web = kind != grpc;
        testkit::run_in(
            &KIT.compiled_config()
                .install(&testkit::config(&[]))
                .unwrap(),
            &web(),
            |exchange| prepare_request(exchange, kind, None),
            |exchange| {
                assert_eq!(exchange.headers["content-type"], grpc);
                assert_eq!(exchange.headers.contains_key("te"), is_web, "{kind}");
            },
        )
        .unwrap();
    }
    run(&web(), |exchange| {
        drop(
            exchange
                .headers
                .insert("content-type", HeaderValue::from_static(WEB)),
        )
    })
    .unwrap();
}

async fn convert_response(
    kind: &'static str,
    accept: Option<&'static str>,
    head: &[(&'static str, &'static str)],
    body: &'static [u8],
) -> (HeaderMap, Bytes) {
    let mut response = Response::new(ResponseBody::full(Bytes::from_static(body)));
    for (name, value) in head {
        response
            .headers_mut()
            .insert(*name, HeaderValue::from_static(value));
    }
    let response = respond(
        &web(),
        |exchange| prepare_request(exchange, kind, accept),
        response,
    );
    assert_eq!(response.status(), StatusCode::OK);
    let (head, body) = response.into_parts();
    (head.headers, body.collect().await.unwrap().to_bytes())
}

#[tokio::test]
async fn responses_are_converted_to_grpc_web() {
    let grpc = [
        ("content-type", "application/grpc+proto"),
        ("content-length", "2"),
    ];
    let (headers, body) = convert_response("application/grpc-web+proto", None, &grpc, b"ab").await;
    assert_eq!(
        (&headers["content-type"], &body[..]),
        (
            &HeaderValue::from_static("application/grpc-web+proto"),
            &b"ab"[..]
        )
    );
    assert!(!headers.contains_key("content-length"));

    for (kind, accept) in [
        ("application/grpc-web-text", None),
        (WEB, Some("application/grpc-web-text, */*")),
    ] {
        let (headers, body) = convert_response(kind, accept, &grpc, b"ab").await;
        assert_eq!(headers["content-type"], "application/grpc-web-text+proto");
        assert_eq!(body, "YWI=");
    }
}

#[tokio::test]
async fn other_responses_are_not_changed() {
    for head in [
        &[("content-type", "text/html")][..],
        &[("content-type", "application/grpc-web")],
        &[],
    ] {
        let (headers, body) =
            convert_response("application/grpc-web-text", None, head, b"ab").await;
        assert_eq!((headers.len(), &body[..]), (head.len(), &b"ab"[..]));
    }
    let alone = [("content-type", "application/grpc"), ("grpc-status", "12")];
    let (headers, body) = convert_response("application/grpc-web-text", None, &alone, b"").await;
    assert_eq!(headers["grpc-status"], "12");
    assert!(body.is_empty());
}
