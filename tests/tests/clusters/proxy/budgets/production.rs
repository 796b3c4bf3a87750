//! Limits the system calls of a request as in `cargo xtask bench production`: with TLS, an API key,
//! a rate limit, a quota and a JSON access log.

use std::io::BufReader;

use phalanx_tests::{Node, Origin, http, node::free_port};
use rustls::StreamOwned;
use serde_json::json;

use super::{
    REQUESTS, add_certificate, create_traced_node, find_median_calls, form_cluster,
    http2_client::{HOST, create_session},
};

/// The maximum number of system calls on kept connections: two reads and two writes.
const SYSTEM_CALLS_MAX: usize = 4;

const BROWSER_HEADERS: [(&str, &str); 11] = [
    ("Host", HOST),
    ("User-Agent", "Mozilla/5.0 Gecko/20100101 Firefox/140.0"),
    ("Accept", "application/json"),
    ("Accept-Language", "en-GB,en;q=0.5"),
    ("Accept-Encoding", "gzip, br"),
    ("Referer", "https://app.example/orders"),
    ("Origin", "https://app.example"),
    ("Sec-Fetch-Mode", "cors"),
    ("Sec-Fetch-Site", "same-site"),
    ("Priority", "u=4"),
    ("Cookie", "visit=0123456789abcdef0123456789abcdef"),
];

/// Adds the route and its policies. Returns an API key.
fn configure(node: &Node, origin: &Origin) -> String {
    let limit = |kind: &str, per: &str| {
        json!({
            "type": kind,
            "by": "consumer",
            "limit": {"requests": 1_000_000, "per": per},
        })
    };
    let document = json!({
        "version": 1,
        "consumers": {"acme": {}},
        "policies": {
            "keys": {"type": "api-key"},
            "limit": limit("rate-limit", "1s"),
            "quota": limit("quota", "month"),
        },
        "upstreams": {"origin": {"targets": [{"address": origin.address.to_string()}]}},
        "routes": {"all": {"policies": ["keys", "limit", "quota"], "upstream": "origin"}},
    });
    let body = json!({"document": document.to_string()});
    node.admin.must("POST", "/v1/apply?wait=all", &body);

    let body = json!({"consumer": "acme"});
    let issued = node.admin.must("POST", "/v1/keys?wait=all", &body);
    issued["key"].as_str().unwrap().to_owned()
}

fn assert_within_budget(io_uring: &str) {
    let dir = tempfile::tempdir().unwrap();
    let origin = Origin::start();
    let tls = free_port();
    let log = dir.path().join("access.log");
    let mut node = create_traced_node(dir.path(), io_uring);
    node.environment.extend([
        ("PHALANX_PROXY_TLS".to_owned(), tls.to_string()),
        ("PHALANX_ACCESS_LOG".to_owned(), log.display().to_string()),
        ("PHALANX_LOG_FORMAT".to_owned(), "json".to_owned()),
    ]);
    form_cluster(&mut node);
    let certificate = add_certificate(&node);
    let key = configure(&node, &origin);

    let session = create_session(certificate, b"http/1.1");
    let socket = http::connect(tls).unwrap().into_inner();
    let mut client = BufReader::new(StreamOwned::new(session, socket));
    let mut headers = BROWSER_HEADERS.to_vec();
    headers.push(("X-Api-Key", key.as_str()));
    for _ in 0..=REQUESTS {
        let response = http::exchange(&mut client, "GET", "/orders/4711?page=2", &headers, b"");
        assert_eq!(response.unwrap().status, 200);
    }

    // The requests are encrypted, so the origin's responses separate them in the trace.
    let calls = find_median_calls(dir.path(), &node, "HTTP/1.1 200", REQUESTS);
    assert!(
        calls.len() <= SYSTEM_CALLS_MAX,
        "A request with a key, limits and a log makes the system calls {calls:#?}. Move the new \
         one to the worker's tick. If that is impossible, raise SYSTEM_CALLS_MAX and say why in \
         the commit."
    );
}

#[test]
#[ignore = "needs strace: run `cargo xtask test`"]
fn a_request_with_policies_makes_few_system_calls_with_epoll() {
    assert_within_budget("off");
}

#[test]
#[ignore = "needs strace and io_uring: run `cargo xtask test`"]
fn a_request_with_policies_makes_few_system_calls_with_io_uring() {
    assert_within_budget("on");
}
