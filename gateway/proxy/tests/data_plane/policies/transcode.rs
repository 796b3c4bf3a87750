//! The policy `transcode`: JSON clients of a gRPC service.

use std::{convert::Infallible, net::SocketAddr};

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody, combinators::BoxBody};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use model::{Change, Config, Kind, Name, Op};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::{TestGateway, header, settings, start, status, with};

const PROTO: &str = r#"
syntax = "proto3";
package shop;
import "google/api/annotations.proto";
import "google/protobuf/struct.proto";
service Shop {
  rpc Get(ItemRequest) returns (Item) { option (google.api.http) = {get: "/items/{id}"}; }
  rpc Put(Item) returns (Item) { option (google.api.http) = {put: "/items/{id}" body: "*"}; }
  rpc List(ItemRequest) returns (stream Item) { option (google.api.http) = {get: "/items"}; }
  rpc Wipe(Item) returns (Item) {
    option (google.api.http) = {post: "/wipe" body: "*" additional_bindings {post: "/admin/wipe" body: "*"}};
  }
  rpc Watch(Item) returns (stream Item) { option (google.api.http) = {post: "/watch" body: "*"}; }
}
message ItemRequest { string id = 1; }
message Item { string id = 1; int32 price = 2; repeated Item parts = 3; google.protobuf.Value meta = 4;
  bool is_admin = 5; }
"#;

fn message(bytes: &[u8]) -> Frame<Bytes> {
    let mut message = BytesMut::new();
    message.put_u8(0);
    message.put_u32(u32::try_from(bytes.len()).unwrap());
    message.put_slice(bytes);
    Frame::data(message.freeze())
}

fn trailers(status: &'static str, text: &'static str) -> Frame<Bytes> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(status));
    trailers.insert("grpc-message", HeaderValue::from_static(text));
    Frame::trailers(trailers)
}

/// Answers with the received message. The id `missing` gives an error, and `broken` one after a
/// message.
async fn serve(
    request: Request<Incoming>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let (head, body) = request.into_parts();
    assert_eq!(
        (&head.headers["te"], &head.headers["content-type"]),
        (
            &"trailers".parse().unwrap(),
            &"application/grpc".parse().unwrap()
        )
    );

    let received = body.collect().await.unwrap().to_bytes().slice(5..);
    let has = |id: &str| received.windows(id.len()).any(|part| part == id.as_bytes());
    let frames = match head.uri.path() {
        "/shop.Shop/List" if has("missing") => vec![trailers("5", "no%20such item")],
        "/shop.Shop/List" if has("broken") => vec![message(&received), trailers("13", "broken")],
        "/shop.Shop/List" => vec![
            message(b"\x0a\x01a"),
            message(b"\x0a\x01b\x10\x03"),
            trailers("0", ""),
        ],
        "/shop.Shop/Get" | "/shop.Shop/Put" if has("missing") => {
            vec![trailers("5", "no%20such item")]
        }
        "/shop.Shop/Watch" => vec![message(&received), message(&received), trailers("0", "")],
        _ if has("deep") => {
            let wrap = |inner: Vec<u8>| {
                let [low, high] = u16::try_from(inner.len() << 1).unwrap().to_le_bytes();
                [vec![0x1a, 0x80 | (low >> 1), high], inner].concat()
            };
            vec![
                message(&(0..200).fold(Vec::new(), |inner, _| wrap(inner))),
                trailers("0", ""),
            ]
        }
        path if path.starts_with("/shop.Shop/") || path.starts_with("/grpc.") => {
            vec![message(&received), trailers("0", "")]
        }
        path => panic!("{path}"),
    };
    let frames = futures::stream::iter(frames.into_iter().map(Ok));
    let mut response = Response::new(StreamBody::new(frames).boxed());
    response
        .headers_mut()
        .insert("content-type", HeaderValue::from_static("application/grpc"));
    Ok(response)
}

async fn server() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let http2 = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(http2.serve_connection(TokioIo::new(stream), service_fn(serve)));
        }
    });
    address
}

async fn gateway(policy: Value) -> TestGateway {
    gateway_with(settings(), policy).await
}

async fn gateway_with(mut settings: gateway_proxy::Settings, policy: Value) -> TestGateway {
    settings.options.http2_plain = true;
    let files =
        model::PolicyFiles::pack(&[("shop.proto".to_owned(), PROTO.to_owned())].into()).unwrap();
    let address = server().await.to_string();
    start(
        settings,
        &[
            (Kind::Schema, "shop", serde_json::to_value(files).unwrap()),
            (
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": address}], "protocol": "http2"}),
            ),
            (Kind::Policy, "json", policy),
            (
                Kind::Route,
                "r",
                json!({"policies": ["json"], "upstream": "u"}),
            ),
        ],
    )
}

async fn ask(gateway: &TestGateway, line: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    let head = format!("{line} HTTP/1.1\r\nhost: a.example\r\nconnection: close\r\n{headers}");
    gateway
        .send(format!("{head}content-length: {length}\r\n\r\n{body}"))
        .await
}

#[tokio::test]
async fn a_grpc_service_is_a_json_api() {
    let gateway = gateway(json!({"type": "transcode", "schema": "shop", "base": "/v1"})).await;
    let response = ask(&gateway, "GET /v1/items/7", "", "").await;
    assert_eq!(
        (status(&response), header(&response, "content-type")),
        ("200", Some("application/json"))
    );
    assert!(response.ends_with("\r\n\r\n{\"id\":\"7\"}"), "{response}");
    assert!(!response.contains("grpc"), "{response}");
    let kind = "content-type: application/json\r\n";
    let response = ask(&gateway, "PUT /v1/items/7", kind, r#"{"price": 12}"#).await;
    assert!(
        response.ends_with("{\"id\":\"7\",\"price\":12}"),
        "{response}"
    );

    let response = ask(&gateway, "GET /v1/items/missing", "", "").await;
    assert_eq!(status(&response), "404");
    assert!(
        response.contains("no such item") && response.contains(r#""grpc_status":"NOT_FOUND""#),
        "{response}"
    );

    for (line, expected, text) in [
        (
            "GET /v1/items/7?size=1",
            "400",
            "The query parameter `size` is unknown.",
        ),
        ("GET /v1/nothing", "404", "no method at this path"),
        ("GET /items/7", "404", "no method at this path"),
        ("DELETE /v1/items/7", "405", "see the header Allow"),
    ] {
        let response = ask(&gateway, line, "", "").await;
        assert!(
            status(&response) == expected && response.contains(text),
            "{line}: {response}"
        );
    }

    let response = ask(&gateway, "PUT /v1/items/7", kind, r#"{"price": "much"}"#).await;
    assert!(
        status(&response) == "400" && response.contains("price"),
        "{response}"
    );

    let response = ask(&gateway, "HEAD /v1/items/7", "", "").await;
    assert!(
        status(&response) == "200" && response.ends_with("\r\n\r\n"),
        "{response}"
    );
}

#[tokio::test]
async fn clients_of_another_json_mapping_keep_their_names_and_unknown_members() {
    let body = r#"{"newer": {"a": [1, {"b": null}]}, "isAdmin": true, "parts": [{"x": 1, "is_admin": true}]}"#;
    let strict = gateway(json!({"type": "transcode", "schema": "shop"})).await;
    assert_eq!(status(&ask(&strict, "PUT /items/7", "", body).await), "400");
    let policy = json!({
        "type": "transcode",
        "schema": "shop",
        "unknown_members": "ignore",
        "proto_names": true,
    });
    let response = ask(&gateway(policy).await, "PUT /items/7", "", body).await;
    assert!(
        response.ends_with(r#"{"id":"7","parts":[{"is_admin":true}],"is_admin":true}"#),
        "{response}"
    );
}

#[tokio::test]
async fn a_stream_has_the_form_that_the_client_accepts() {
    let gateway = gateway(json!({"type": "transcode", "schema": "shop"})).await;
    for (accept, kind, parts) in [
        (
            "*/*",
            "application/json",
            ["[{\"id\":\"a\"}", ",{\"id\":\"b\",\"price\":3}"],
        ),
        (
            "application/x-ndjson, application/json;q=0.5",
            "application/x-ndjson",
            ["{\"id\":\"a\"}\n", "{\"id\":\"b\",\"price\":3}\n"],
        ),
        (
            "text/event-stream",
            "text/event-stream",
            [
                "data: {\"id\":\"a\"}\n\n",
                "data: {\"id\":\"b\",\"price\":3}\n\n",
            ],
        ),
    ] {
        let response = ask(&gateway, "GET /items", &format!("accept: {accept}\r\n"), "").await;
        assert_eq!(header(&response, "content-type"), Some(kind));
        assert_eq!(header(&response, "vary"), Some("accept"));
        assert!(
            parts.iter().all(|part| response.contains(part)),
            "{response}"
        );
    }

    // An early error has its own status, and a late one ends the connection.
    let response = ask(&gateway, "GET /items?id=missing", "", "").await;
    assert_eq!(status(&response), "404");
    let response = ask(&gateway, "GET /items?id=broken", "", "").await;
    assert!(
        status(&response) == "200"
            && response.contains("broken")
            && !response.ends_with("0\r\n\r\n"),
        "{response}"
    );
}

#[tokio::test]
async fn clients_of_the_service_can_use_the_same_route() {
    let gateway = gateway(json!({"type": "transcode", "schema": "shop", "grpc": true})).await;
    let stream = tokio::net::TcpStream::connect(gateway.inner.address())
        .await
        .unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);

    let body = Full::new(Bytes::from_static(b"\0\0\0\0\x03\x0a\x017"));
    let request = Request::post("http://a.example/shop.Shop/Get")
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let response = sender
        .send_request(request.body(body).unwrap())
        .await
        .unwrap();
    let received = response.into_body().collect().await.unwrap();
    assert_eq!(received.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(received.to_bytes(), &b"\0\0\0\0\x03\x0a\x017"[..]);
}

/// Calls a method with an empty message over HTTP/1.1. Returns false if the gateway refuses the
/// call.
async fn is_passed(gateway: &TestGateway, path: &str, kind: &str) -> bool {
    let response = ask(
        gateway,
        &format!("POST {path}"),
        &format!("content-type: {kind}\r\nte: trailers\r\n"),
        "\0\0\0\0\0",
    )
    .await;
    assert_eq!(status(&response), "200", "{response}");
    response.contains("\0\0\0\0")
}

#[tokio::test]
async fn grpc_calls_are_refused_by_default() {
    let gateway = gateway(json!({"type": "transcode", "schema": "shop"})).await;
    for kind in [
        "application/grpc",
        "Application/GRPC+proto",
        "application/grpc;a=b",
        "application/grpc-web",
    ] {
        for path in ["/shop.Shop/Get", "/grpc.health.v1.Health/Check"] {
            assert!(!is_passed(&gateway, path, kind).await, "{path} {kind}");
        }
    }

    let response = ask(
        &gateway,
        "POST /shop.Shop/Get",
        "content-type: application/grpcx\r\n",
        "\0\0\0\0\0",
    )
    .await;
    assert_eq!(status(&response), "404");
}

#[tokio::test]
async fn grpc_calls_pass_only_if_the_route_has_all_paths_of_their_method() {
    let gateway = gateway(json!({"type": "transcode", "schema": "shop", "grpc": true})).await;
    for (other, refused) in [
        (json!({"match": [{"path": {"prefix": "/admin"}}]}), "Wipe"),
        (
            json!({"match": [{"path": {"exact": "/items/secret"}}]}),
            "Get Put",
        ),
        (
            json!({"match": [{"path": {"template": "/items/{id}"}, "methods": ["PUT"]}]}),
            "Put",
        ),
        (
            json!({"match": [{"path": {"exact": "/items"}, "query": {"id": {"exact": "7"}}}]}),
            "List",
        ),
        (
            json!({"hosts": ["*.example"], "match": [{"path": {"regex": "/items/[0-9]+"}}]}),
            "Get Put",
        ),
        (
            json!({"hosts": ["b.example"], "match": [{"path": {"prefix": "/items"}}]}),
            "",
        ),
        (
            json!({"match": [{"path": {"prefix": "/items/7/parts"}}]}),
            "",
        ),
        (
            json!({"match": [{"path": {"regex": "/items/[0-9]+"}}]}),
            "Get Put",
        ),
        (json!({"match": [{"path": {"regex": "/other/.*"}}]}), ""),
    ] {
        let mut route = other.clone();
        route["respond"] = json!({"status": 401});
        gateway.put(&[(Kind::Route, "other", route)]).await;
        for method in ["Get", "Put", "List", "Wipe"] {
            let passes = is_passed(
                &gateway,
                &format!("/shop.Shop/{method}"),
                "application/grpc",
            )
            .await;
            assert_eq!(passes, !refused.contains(method), "{method} beside {other}");
        }
    }
    assert!(!is_passed(&gateway, "/shop.Shop/Unknown", "application/grpc").await);
    assert!(is_passed(&gateway, "/grpc.health.v1.Health/Check", "application/grpc").await);
}

#[tokio::test]
async fn a_rule_for_one_name_of_a_field_holds_for_the_other() {
    let gateway = gateway(json!({"type": "transcode", "schema": "shop"})).await;
    let route = |policy: &str| {
        (
            Kind::Route,
            "r",
            json!({"policies": [policy, "json"], "upstream": "u"}),
        )
    };
    let kind = "content-type: application/json\r\n";
    for (named, sent) in [("is_admin", "isAdmin"), ("isAdmin", "is_admin")] {
        let schema = json!({"type": "object", "properties": {named: {"const": false}}}).to_string();
        let files = model::PolicyFiles::pack(&[("item.json".to_owned(), schema)].into()).unwrap();
        let edit = json!({"type": "transform", "request": {"edit": {"remove": [named]}}});
        let body = json!({sent: true}).to_string();
        gateway
            .put(&[(Kind::Policy, "edit", edit), route("edit")])
            .await;

        let response = ask(&gateway, "PUT /items/7", kind, &body).await;
        assert!(response.ends_with("{\"id\":\"7\"}"), "{response}");
        let check = (
            Kind::Policy,
            "check",
            json!({"type": "validate", "schema": "item"}),
        );
        gateway
            .put(&[
                (Kind::Schema, "item", serde_json::to_value(files).unwrap()),
                check,
                route("check"),
            ])
            .await;

        let response = ask(&gateway, "PUT /items/7", kind, &body).await;
        assert!(
            status(&response) == "400" && response.contains("spelled"),
            "{response}"
        );
    }
}

#[test]
fn a_rule_that_clients_can_bypass_is_refused_unless_it_is_stored() {
    let files =
        model::PolicyFiles::pack(&[("shop.proto".to_owned(), PROTO.to_owned())].into()).unwrap();
    let upstream = json!({"protocol": "http2", "targets": [{"address": "10.0.0.1:80"}]});
    let deny = |when: &str| json!({"type": "authorize", "deny": [{"when": when}]});
    let hide = json!({"type": "transform", "response": {"edit": {"remove": ["price"]}}});
    let tag = json!({"type": "transform", "request": {"headers": {"set": {"x-a": "1"}}}});
    let route = json!({"policies": ["rule", "json"], "upstream": "u"});
    let is_refused = |config: &Config, kind, name: &str, spec: &Value| {
        let op = Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: model::document::canonical(spec),
        };
        let change = Change {
            base: config.revision,
            ops: vec![op],
        };
        !gateway_check::check(&policies_standard::standard(), config, &change).is_empty()
    };

    for (option, rule, expected) in [
        ("defaults", deny("has(body.isAdmin)"), true),
        ("defaults", deny("body.price > 100"), false),
        ("strict_names", deny("has(body.isAdmin)"), false),
        ("grpc", deny("request.method == 'PUT'"), true),
        ("grpc", hide, true),
        ("grpc", tag, false),
    ] {
        let transcode = json!({"type": "transcode", "schema": "shop", option: true});
        let objects = [
            (Kind::Schema, "shop", serde_json::to_value(&files).unwrap()),
            (Kind::Upstream, "u", upstream.clone()),
            (Kind::Policy, "json", transcode),
            (Kind::Policy, "rule", rule.clone()),
        ];
        let config = with(&Config::default(), &objects);
        let actual = is_refused(&config, Kind::Route, "r", &route);
        assert_eq!(actual, expected, "{option} {rule}");

        let stored = with(&config, &[(Kind::Route, "r", route.clone())]);
        assert!(!is_refused(&stored, Kind::Policy, "rule", &rule), "{rule}");
    }
}

#[test]
fn a_change_warns_of_rules_that_clients_can_bypass() {
    let files =
        model::PolicyFiles::pack(&[("shop.proto".to_owned(), PROTO.to_owned())].into()).unwrap();
    let renamed = PROTO.replace("is_admin = 5", r#"is_admin = 5 [json_name = "root"]"#);
    let renamed = model::PolicyFiles::pack(&[("shop.proto".to_owned(), renamed)].into()).unwrap();
    let when = json!({"when": "body.isAdmin", "headers": {"set": {"x-review": "1"}}});
    let config = with(
        &Config::default(),
        &[
            (
                Kind::Schema,
                "renamed",
                serde_json::to_value(renamed).unwrap(),
            ),
            (
                Kind::Policy,
                "renamed",
                json!({"type": "transcode", "schema": "renamed"}),
            ),
            (
                Kind::Policy,
                "when",
                json!({"type": "transform", "request": when}),
            ),
            (Kind::Schema, "shop", serde_json::to_value(files).unwrap()),
            (
                Kind::Upstream,
                "u",
                json!({"protocol": "http2", "targets": [{"address": "a:1"}]}),
            ),
            (
                Kind::Policy,
                "json",
                json!({"type": "transcode", "schema": "shop"}),
            ),
            (
                Kind::Policy,
                "both",
                json!({"type": "transcode", "schema": "shop", "grpc": true}),
            ),
            (Kind::Policy, "web", json!({"type": "grpc-web"})),
            (
                Kind::Policy,
                "reads",
                json!({"type": "authorize", "deny": [{"methods": ["PUT"]}]}),
            ),
            (
                Kind::Policy,
                "gold",
                json!({"type": "authorize", "allow": [{"addresses": ["::1"]}]}),
            ),
            (
                Kind::Policy,
                "edit",
                json!({"type": "transform", "request": {"edit": {"remove": ["a"]}}}),
            ),
            (
                Kind::Route,
                "r",
                json!({"policies": ["json"], "upstream": "u"}),
            ),
        ],
    );
    let compiled = gateway_proxy::CompiledConfig::new(policies_standard::standard())
        .install(&config)
        .unwrap();
    for (prefix, policies, expected) in [
        (
            "/items",
            ["both", "reads"],
            Some("route new: policy reads doesn't see the JSON form of gRPC calls"),
        ),
        (
            "/items",
            ["json", "when"],
            Some("set `strict_names: true` in policy json"),
        ),
        (
            "/items",
            ["renamed", "edit"],
            Some("two names (`root` and `is_admin`)"),
        ),
        ("/items", ["json", "edit"], None),
        (
            "/admin",
            ["json", "gold"],
            Some("/shop.Shop/Wipe has policy gold at /admin/wipe (route new), but not at /wipe"),
        ),
        (
            "/shop.Shop",
            ["web", "gold"],
            Some("has policy gold for gRPC calls (route new), but not for JSON requests (route r)"),
        ),
        ("/items", ["both", "gold"], None),
        ("/items", ["json", "reads"], None),
    ] {
        let route =
            json!({"match": [{"path": {"prefix": prefix}}], "policies": policies, "upstream": "u"});
        let op = Op::Put {
            kind: Kind::Route,
            name: Name::new("new").unwrap(),
            doc: model::document::canonical(&route),
        };
        let warnings = gateway_check::warnings(
            &compiled,
            &with(&config, &[(Kind::Route, "new", route)]),
            &[op],
        );
        assert_eq!(
            warnings.len(),
            usize::from(expected.is_some()),
            "{warnings:?}"
        );
        assert!(
            expected.is_none_or(|text| warnings[0].contains(text)),
            "{warnings:?}"
        );
    }

    for (shares, except, expected) in [
        (
            vec!["/shop.Shop/Get"],
            vec![],
            Some("because requirement k does not cover /items/"),
        ),
        (vec!["/shop.Shop/Get", "/items"], vec![], None),
        (vec![], vec!["/items"], None),
        (
            vec!["/admin"],
            vec![],
            Some("/shop.Shop/Wipe has policy gold at /admin/wipe"),
        ),
    ] {
        let spec = json!({"for": shares, "except": except, "policies": ["gold"]});
        let kind = Kind::Requirement;
        let doc = model::document::canonical(&spec);
        let op = Op::Put {
            kind,
            name: Name::new("k").unwrap(),
            doc,
        };
        let warnings =
            gateway_check::warnings(&compiled, &with(&config, &[(kind, "k", spec)]), &[op]);
        assert_eq!(
            warnings.len(),
            usize::from(expected.is_some()),
            "{warnings:?}"
        );
        assert!(
            expected.is_none_or(|text| warnings[0].contains(text)),
            "{warnings:?}"
        );
    }

    // The gRPC calls have their own route.
    for (share, calls, expected) in [
        (
            "grpc",
            json!({"hosts": ["grpc"], "upstream": "u"}),
            "but not for JSON requests (route r), because",
        ),
        (
            "/items",
            json!({"match": [{"path": {"prefix": "/shop.Shop"}}], "upstream": "u"}),
            "but not for gRPC calls (route calls), because",
        ),
    ] {
        let spec = json!({"for": [share], "policies": ["gold"]});
        let kind = Kind::Requirement;
        let doc = model::document::canonical(&spec);
        let op = Op::Put {
            kind,
            name: Name::new("k").unwrap(),
            doc,
        };
        let after = with(&config, &[(kind, "k", spec), (Kind::Route, "calls", calls)]);
        let warnings = gateway_check::warnings(&compiled, &after, &[op]).concat();
        assert!(warnings.contains(expected), "{warnings}");
    }
}

#[tokio::test]
async fn conversions_have_limits() {
    let mut settings = settings();
    settings.limits.body_memory = 4 << 20;
    let gateway = gateway_with(
        settings,
        json!({"type": "transcode", "schema": "shop", "max": "256KiB"}),
    )
    .await;

    // These are too much work for the worker thread, although they are short.
    let parts = format!(r#"{{"parts":[{}{{}}]}}"#, "{},".repeat(15_000));
    for (line, count) in [("POST /wipe", 1), ("POST /watch", 2)] {
        let response = ask(&gateway, line, "", &parts).await;
        assert_eq!(
            (status(&response), response.matches(&parts).count()),
            ("200", count),
            "{line}"
        );
    }

    let zeros = format!(r#"{{"meta":[{}0]}}"#, "0,".repeat(100_000));
    assert_eq!(
        status(&ask(&gateway, "POST /wipe", "", &zeros).await),
        "413"
    );

    let deep = format!(r#"{{"meta":{}{}}}"#, "[".repeat(60), "]".repeat(60));
    assert_eq!(status(&ask(&gateway, "POST /wipe", "", &deep).await), "400");
    assert_eq!(
        status(&ask(&gateway, "GET /items/deep", "", "").await),
        "502"
    );
}

#[tokio::test]
async fn conversions_count_towards_the_memory_for_bodies() {
    let mut settings = settings();
    settings.limits.body_memory = 100_000;
    let gateway = gateway_with(settings, json!({"type": "transcode", "schema": "shop"})).await;
    let response = ask(
        &gateway,
        "POST /wipe",
        "",
        &format!(r#"{{"meta":[{}0]}}"#, "0,".repeat(8_000)),
    )
    .await;
    assert!(
        status(&response) == "503" && response.contains("to convert the request"),
        "{response}"
    );
}
