//! Traffic as in `cargo xtask bench production`: many routes and consumers, TLS, an API key or a
//! JWT, a rate limit, a quota and an access log.

use std::net::SocketAddr;

use http::{HeaderName, HeaderValue, header::AUTHORIZATION};
use phalanx_tests::{
    Node,
    http::{connect, exchange},
    until,
};
use serde_json::{Value, json};

use super::{
    Workload,
    client::{ClientProtocol, HOST},
};
use crate::harness::Bench;

const ISSUER_HOST: &str = "issuer.example";

/// Adds consumers and routes to a node that has the upstream `origin`. Returns their traffic.
pub(super) fn prepare(bench: &Bench, node: &Node) -> Vec<Workload> {
    let consumers: Vec<String> = (0..bench.size(500, 2))
        .map(|number| format!("c{number}"))
        .collect();
    let routes = bench.size(150, 2);
    let document = document(&consumers, routes).to_string();
    node.admin
        .must("POST", "/v1/apply?wait=all", &json!({"document": document}));

    let mut keys = Vec::new();
    let mut tokens = Vec::new();
    for consumer in &consumers {
        let issued = node
            .admin
            .must("POST", "/v1/keys?wait=all", &json!({"consumer": consumer}));
        let key = issued["key"].as_str().expect("a key is issued");
        let token = until("a token is issued", || {
            request_token(node.proxy, consumer, key)
        });
        keys.push((HeaderName::from_static("x-api-key"), header_value(key)));
        tokens.push((AUTHORIZATION, header_value(&format!("Bearer {token}"))));
    }

    let mut workloads = Vec::new();
    for (policy, credentials) in [("key", keys), ("jwt", tokens)] {
        for (protocol, requests) in [
            (ClientProtocol::Tls, 30_000),
            (ClientProtocol::Http2, 15_000),
        ] {
            let mut workload = Workload::get(protocol, requests, &[]).with_browser_headers();
            workload.paths = (0..routes)
                .map(|number| format!("/{policy}{number}/orders/4711?page=2"))
                .collect();
            workload.credentials.clone_from(&credentials);
            workloads.push(workload);
        }
    }
    workloads
}

/// Returns a document with `routes` routes for API keys, and as many for JWTs.
fn document(consumers: &[String], routes: usize) -> Value {
    let mut document = json!({
        "version": 1,
        "policies": {
            "key": {"type": "api-key", "allow": "all"},
            "tokens": {
                "type": "token-issuer",
                "allow": "all",
                "host": ISSUER_HOST,
                "audience": ["api"],
                "lifetime": "24h",
            },
            "jwt": {"type": "jwt", "issuer": {"policy": "tokens"}, "audience": ["api"]},
            "limit": {
                "type": "rate-limit",
                "by": "consumer",
                "limit": {"requests": 10_000, "per": "1s"},
            },
            "quota": {
                "type": "quota",
                "by": "consumer",
                "limit": {"requests": 10_000_000, "per": "month"},
            },
        },
    });
    for consumer in consumers {
        document["consumers"][consumer] = json!({});
    }
    for policy in ["key", "jwt"] {
        for number in 0..routes {
            document["routes"][format!("{policy}{number}")] = json!({
                "hosts": [HOST],
                "match": [{"path": {"prefix": format!("/{policy}{number}")}}],
                "policies": [policy, "limit", "quota"],
                "access_log": true,
                "upstream": "origin",
            });
        }
    }
    document
}

/// Returns an access token, or `None` while the issuer has no signing key.
fn request_token(proxy: SocketAddr, consumer: &str, key: &str) -> Option<String> {
    let form = format!("grant_type=client_credentials&client_id={consumer}&client_secret={key}");
    let headers = [("host", ISSUER_HOST)];
    let mut stream = connect(proxy).ok()?;
    let response = exchange(
        &mut stream,
        "POST",
        "/.auth/tokens/token",
        &headers,
        form.as_bytes(),
    )
    .ok()?;
    response.json()["access_token"].as_str().map(str::to_owned)
}

fn header_value(credential: &str) -> HeaderValue {
    credential
        .parse()
        .expect("a credential is a valid header value")
}
