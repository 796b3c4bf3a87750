//! JSON clients of real gRPC and SOAP services: grpcio and spyne.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use phalanx_tests::{
    cluster::{Cluster, gwnode},
    http::{self, Answer},
};
use serde_json::{Value, json};

const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers");

/// Returns the command for a script in `tests/peers`.
pub(crate) fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(format!("{PEERS}/{script}"));
    command
}

/// The services, and a node in front of them.
struct Peers {
    services: Child,
    cluster: Cluster,
}

impl Peers {
    /// Starts the services, and a node with these routes.
    fn start(routes: &Value) -> Self {
        let mut services = python("services.py")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(services.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();

        let addresses: Value =
            serde_json::from_str(&line).expect("the services print their addresses");
        let environment = [("PHALANX_HTTP2_PLAIN".to_owned(), "on".to_owned())].into();
        let cluster = Cluster::form_of(gwnode(), environment, 1);
        let files = json!({
            "shop.proto": include_str!("../../../peers/protos/shop.proto"),
            "buf.yaml": "version: v2",
        });
        cluster
            .admin(0)
            .must("PUT", "/v1/schemas/shop", &json!({"files": files}));

        let targets = |name: &str| json!([{"address": addresses[name]}]);
        let words = |version: &str| {
            json!({
                "type": "soap",
                "version": version,
                "action": "urn:numbers/ToWords",
                "namespaces": {"n": "urn:numbers"},
                "request": {"body": "{'n:ToWords': {'n:number': request.query.number}}"},
                "response": {"body": "{'words': body['n:ToWordsResponse']['n:words']}"},
            })
        };
        let document = json!({
            "version": 1,
            "policies": {
                "json": {"type": "transcode", "schema": "shop", "max": "1MiB", "grpc": true},
                "soap11": words("1.1"),
                "soap12": words("1.2"),
            },
            "upstreams": {
                "grpc": {"protocol": "http2", "targets": targets("grpc")},
                "soap11": {"targets": targets("soap11")},
                "soap12": {"targets": targets("soap12")},
            },
            "routes": routes,
        });
        cluster.admin(0).must(
            "POST",
            "/v1/apply?wait=all",
            &json!({"document": document.to_string()}),
        );
        Self { services, cluster }
    }

    fn send(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        let mut connection = http::connect(self.cluster.nodes[0].proxy).unwrap();
        http::exchange(&mut connection, method, target, headers, body.as_bytes()).unwrap()
    }

    /// Checks the status of a response, and that its body contains a text.
    #[track_caller]
    fn assert_get(&self, target: &str, status: u16, text: &str) {
        let answer = self.send("GET", target, &[], "");
        let body = String::from_utf8_lossy(&answer.body);
        assert!(
            answer.status == status && body.contains(text),
            "{target}: {} {body:.500}",
            answer.status
        );
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        let _ = self.services.kill();
        let _ = self.services.wait();
    }
}

#[test]
#[ignore = "needs Python with grpcio and spyne: run `cargo xtask test`"]
fn grpcio_serves_json_clients_and_grpc_clients_on_one_route() {
    let peers = Peers::start(&json!({"shop": {"policies": ["json"], "upstream": "grpc"}}));
    for (target, status, text) in [
        ("/items/7", 200, r#"{"id":"7","price":12}"#),
        ("/items/77", 404, "SOLD_OUT"),
        ("/items?count=2", 200, r#"[{"id":"1"},{"id":"2"}]"#),
        ("/items?count=0", 200, "[]"),
        ("/items?fail=true", 403, "the rest is secret"),
        ("/items?count=1&name_length=2000000", 502, "bad_gateway"),
        ("/export?count=2", 200, "1,12\n2,12\n"),
        (
            "/search/a/b:c?ids=1&ids=2&not.text=a+b",
            200,
            r#"{"text":"a/b:c","ids":[1,2],"not":{"text":"a b"}}"#,
        ),
        (
            "/search?since=2026-01-31T12:00:00Z&readMask=text,ids",
            200,
            r#"00Z","readMask":"text,ids""#,
        ),
    ] {
        peers.assert_get(target, status, text);
    }

    let events = peers.send(
        "GET",
        "/items?count=1",
        &[("accept", "text/event-stream"), ("grpc-encoding", "x")],
        "",
    );
    assert_eq!(events.body, b"data: {\"id\":\"1\"}\n\n");
    assert_eq!(
        peers
            .send("POST", "/items", &[], r#"[{"price": 2}, {"price": 3}]"#)
            .json(),
        json!({"price": 5})
    );

    // A helper thread converts large messages.
    let large = json!({"text": "x".repeat(100_000)});
    assert!(
        peers
            .send("POST", "/search", &[], &large.to_string())
            .json()
            == large
    );

    let client = python("grpc_client.py")
        .arg(peers.cluster.nodes[0].proxy.to_string())
        .output()
        .unwrap();
    assert!(
        client.status.success(),
        "{}",
        String::from_utf8_lossy(&client.stderr)
    );

    let services = ["grpc.reflection.v1alpha.ServerReflection", "shop.Shop"];
    let found: Value = serde_json::from_slice(&client.stdout).unwrap();
    assert_eq!(
        found,
        json!({"services": services, "ids": [1, 2, 3], "price": 5})
    );
}

#[test]
#[ignore = "needs Python with grpcio and spyne: run `cargo xtask test`"]
fn spyne_serves_json_clients_in_both_versions_of_soap() {
    let route = |name: &str| {
        json!({
            "match": [{"path": {"exact": format!("/{name}")}}],
            "policies": [name],
            "upstream": name,
        })
    };
    let peers = Peers::start(&json!({"soap11": route("soap11"), "soap12": route("soap12")}));
    for path in ["/soap11", "/soap12"] {
        peers.assert_get(&format!("{path}?number=7"), 200, r#"{"words":"seven"}"#);
        peers.assert_get(&format!("{path}?number=-1"), 400, "the number is negative");
        peers.assert_get(&format!("{path}?number=77"), 502, "soap_fault");
        peers.assert_get(path, 400, "transform_failed");
    }

    let head = peers.send("HEAD", "/soap11?number=7", &[], "");
    assert_eq!(head.header("content-type"), Some("application/json"));
    // Clients can't call other operations with envelopes of their own.
    let envelope = r#"<e:Envelope xmlns:e="http://schemas.xmlsoap.org/soap/envelope/">
        <e:Body><Reset xmlns="urn:numbers"/></e:Body></e:Envelope>"#;
    let send = |kind| {
        peers.send(
            "POST",
            "/soap11?number=1",
            &[("content-type", kind)],
            envelope,
        )
    };
    assert_eq!(send("text/xml").json(), json!({"words": "one"}));
    assert_eq!(send("text/plain").status, 415);
}

#[test]
#[ignore = "needs Python with grpcio and spyne: run `cargo xtask test`"]
fn steps_of_a_composition_call_grpc_and_soap_services() {
    let steps = json!({
        "item": {"upstream": "grpc", "policies": ["json"], "path": "/items/{id}"},
        "words": {"upstream": "soap11", "policies": ["soap11"], "query": {"number": "{item.id}"}},
        "gone": {"upstream": "grpc", "policies": ["json"], "path": "/items/77", "optional": true},
        "list": {
            "upstream": "grpc",
            "policies": ["json"],
            "path": "/items",
            "query": {"count": "2", "fail": "{id == '1'}"},
        },
    });
    let peers = Peers::start(
        &json!({"page": {"match": [{"path": {"template": "/{id}"}}], "compose": {"steps": steps}}}),
    );
    let page = peers.send("GET", "/7", &[], "");
    let list = [json!({"id": "1"}), json!({"id": "2"})];
    let expected = json!({
        "item": {"id": "7", "price": 12},
        "words": {"words": "seven"},
        "gone": null,
        "list": list,
    });
    assert_eq!(
        (page.json(), page.header("incomplete-parts")),
        (expected, None)
    );

    // Errors count with their status, also at the end of a stream.
    peers.assert_get("/77", 404, r#""step":"item""#);
    peers.assert_get("/1", 403, r#""step":"list""#);
    let socket = peers.cluster.admin(0).socket().display().to_string();
    let tried = peers.cluster.gwctl(&[
        "--socket",
        &socket,
        "route",
        "try",
        "GET",
        "http://a.example/7",
    ]);
    assert!(
        tried.contains(r#""list":[{"id":"1"},{"id":"2"}]"#) && tried.contains("not text"),
        "{tried}"
    );
}
