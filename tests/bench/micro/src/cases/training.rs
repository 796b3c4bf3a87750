//! Sends many kinds of traffic through a real node, to train profile-guided optimization (PGO).
//!
//! `cargo xtask dist` runs this against an instrumented `gwnode`, which writes its profile when it
//! shuts down.

mod client;
mod origin;
mod production;
mod site;

use std::{collections::BTreeMap, net::SocketAddr};

use client::{ClientProtocol, Clients};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use phalanx_tests::{Cluster, gwnode, node::free_port, until_true};
use serde_json::{Value, json};

use crate::{fixtures::header_map, harness::Bench};

/// The headers that a browser sends with each request.
const BROWSER: [(&str, &str); 9] = [
    (
        "user-agent",
        "Mozilla/5.0 (X11; Linux x86_64; rv:128.0) Gecko/20100101 Firefox/128.0",
    ),
    (
        "accept",
        "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    ),
    ("accept-language", "en-US,en;q=0.5"),
    ("accept-encoding", "gzip, deflate, br, zstd"),
    (
        "cookie",
        "session=0123456789abcdef0123456789abcdef; theme=dark",
    ),
    ("origin", "https://shop.example"),
    ("referer", "https://shop.example/"),
    ("sec-fetch-mode", "cors"),
    ("cache-control", "no-cache"),
];

/// A path for which the origin responds with 404.
const MISSING: &str = "/pages/404";
/// The content of all bodies.
const BODY: &[u8] = &[b'a'; 1 << 20];

/// A kind of traffic.
struct Workload {
    protocol: ClientProtocol,
    /// The number of concurrent connections.
    clients: usize,
    /// The number of concurrent requests per connection.
    streams: usize,
    /// The total number of requests.
    requests: usize,
    method: Method,
    /// The request paths, used round-robin.
    paths: Vec<String>,
    headers: HeaderMap,
    /// Headers with credentials, used round-robin.
    credentials: Vec<(HeaderName, HeaderValue)>,
    body_bytes: usize,
}

impl Workload {
    fn get(protocol: ClientProtocol, requests: usize, paths: &[&str]) -> Self {
        let streams = if protocol == ClientProtocol::Http2 {
            8
        } else {
            1
        };
        let method = Method::GET;
        let headers = HeaderMap::new();
        Self {
            protocol,
            clients: 16,
            streams,
            requests,
            method,
            paths: paths.iter().map(|&path| path.to_owned()).collect(),
            headers,
            credentials: Vec::new(),
            body_bytes: 0,
        }
    }

    fn post(protocol: ClientProtocol, requests: usize, paths: &[&str], body_bytes: usize) -> Self {
        Self {
            method: Method::POST,
            clients: 4,
            body_bytes,
            ..Self::get(protocol, requests, paths)
        }
    }

    /// Adds the headers of a browser.
    fn with_browser_headers(mut self) -> Self {
        self.headers.extend(header_map(&BROWSER));
        self
    }
}

/// Returns all kinds of traffic. Common requests occur more often. Rare ones are included so that
/// the optimizer does not treat their code as unused.
fn workloads() -> Vec<Workload> {
    let routes = &[
        "/template/7/items/9",
        "/regex/42",
        "/a/b/c/d",
        "/exact?of=query",
        "/moved",
        "/fixed",
    ];
    let policies = &[
        "/keys",
        "/limited",
        "/cors",
        "/ids",
        "/compressed",
        "/few",
        "/office",
        MISSING,
        "/all",
    ];
    let mut workloads = vec![
        Workload::get(ClientProtocol::Plain, 30_000, &["/"]),
        Workload::get(ClientProtocol::Tls, 15_000, &["/"]),
        Workload::get(ClientProtocol::Http2, 30_000, &["/"]),
        Workload::get(ClientProtocol::PlainOnce, 6_000, &["/"]),
        Workload::get(ClientProtocol::TlsOnce, 1_500, &["/"]),
        Workload::get(ClientProtocol::Plain, 4_000, &["/over-http2"]),
        Workload::get(ClientProtocol::Http2, 4_000, &["/over-http2"]),
    ];
    for protocol in [
        ClientProtocol::Plain,
        ClientProtocol::Tls,
        ClientProtocol::Http2,
    ] {
        workloads.push(
            Workload::get(protocol, 5_000, &["/", "/list?page=2&sort=name"]).with_browser_headers(),
        );
        workloads.push(Workload::get(protocol, 1_200, routes).with_browser_headers());
        workloads.push(Workload::get(protocol, 2_700, policies).with_browser_headers());
        workloads.push(Workload::post(protocol, 2_000, &["/form"], 2_000).with_browser_headers());
        workloads.push(Workload {
            clients: 4,
            ..Workload::get(protocol, 150, &["/large"])
        });
        workloads.push(Workload::post(protocol, 150, &["/upload"], 1 << 20));
    }
    for protocol in [ClientProtocol::Tls, ClientProtocol::Http2] {
        workloads.push(Workload::get(protocol, 4_000, &[site::PAGE]).with_browser_headers());
        workloads.push(Workload::get(protocol, 400, &[site::SCRIPT]).with_browser_headers());
    }
    workloads
}

fn document(origins: [SocketAddr; 2]) -> Value {
    let prefix = |path: &str, policies: &[&str]| {
        json!({
            "match": [{"path": {"prefix": path}}],
            "policies": policies,
            "upstream": "origin",
        })
    };
    // A route that authenticates accepts plain HTTP only if a match says so.
    let with_both_schemes = |path: &str, policies: &[&str]| {
        let matches =
            ["http", "https"].map(|scheme| json!({"path": {"prefix": path}, "scheme": scheme}));
        json!({"match": matches, "policies": policies, "upstream": "origin"})
    };
    json!({
        "version": 1,
        "upstreams": {
            "origin": {"targets": [{"address": origins[0]}]},
            "http2": {"protocol": "http2", "targets": [{"address": origins[1]}]},
        },
        "consumers": {"shop": {}},
        "policies": {
            "keys": {"type": "api-key", "allow": "all"},
            "limited": {
                "type": "rate-limit",
                "by": "address",
                "limit": {"requests": 1_000_000, "per": "1s"},
            },
            "cors": {"type": "cors", "origins": ["https://shop.example"]},
            "ids": {"type": "request-id"},
            "compressed": {"type": "compress"},
            "few": {"type": "concurrency", "by": "address", "limit": 1000},
            "office": {"type": "ip", "allow": ["127.0.0.0/8"]},
            "pages": {
                "type": "error-pages",
                "of": "all",
                "pages": {"4xx": {"html": "<h1>{{status}} {{title}}</h1>"}},
            },
            "small": {"type": "body-limit", "max": "4MiB"},
        },
        "routes": {
            "all": {"upstream": "origin"},
            "http2": {"match": [{"path": {"prefix": "/over-http2"}}], "upstream": "http2"},
            "template": {
                "match": [{"path": {"template": "/template/{id}/items/{item}"}}],
                "upstream": "origin",
            },
            "regex": {"match": [{"path": {"regex": "/regex/[0-9]+"}}], "upstream": "origin"},
            "exact": {
                "match": [
                    {
                        "path": {"exact": "/exact"},
                        "query": {"of": {"exact": "query"}},
                        "methods": ["GET"],
                    },
                ],
                "upstream": "origin",
            },
            "moved": {
                "match": [{"path": {"exact": "/moved"}}],
                "redirect": {"host": "www.example"},
            },
            "fixed": {
                "match": [{"path": {"exact": "/fixed"}}],
                "respond": {"status": 200, "body": "fixed"},
            },
            "keys": with_both_schemes("/keys", &["keys"]),
            "limited": prefix("/limited", &["limited"]),
            "cors": prefix("/cors", &["cors"]),
            "ids": prefix("/ids", &["ids"]),
            "compressed": prefix("/compressed", &["compressed"]),
            "few": prefix("/few", &["few"]),
            "office": prefix("/office", &["office"]),
            "pages": prefix("/pages", &["pages"]),
            "small": prefix("/form", &["small"]),
            "every": with_both_schemes(
                "/all",
                &["keys", "limited", "cors", "ids", "compressed", "few", "office", "small"],
            ),
        },
    })
}

pub(super) fn run(bench: &Bench) {
    let certificate = rcgen::generate_simple_self_signed(["traffic.example".to_owned()])
        .expect("a certificate can be made");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let origins = origin::start();
    let tls = free_port();
    let environment = BTreeMap::from([
        ("PHALANX_PROXY_TLS".to_owned(), tls.to_string()),
        ("PHALANX_LOG_FORMAT".to_owned(), "json".to_owned()),
    ]);
    let mut cluster = Cluster::form_of(gwnode(), environment, 1);
    until_true("the node is ready", || cluster.admin(0).is_ready());

    let document = document(origins).to_string();
    cluster
        .admin(0)
        .must("POST", "/v1/apply?wait=all", &json!({"document": document}));

    site::publish(bench, cluster.admin(0));

    let pair = json!({
        "chain": certificate.cert.pem(),
        "key": certificate.signing_key.serialize_pem(),
        "default": true,
    });
    cluster
        .admin(0)
        .must("PUT", "/v1/certificates/all?wait=all", &pair);

    let issued = cluster
        .admin(0)
        .must("POST", "/v1/keys?wait=all", &json!({"consumer": "shop"}));
    let key: HeaderValue = issued["key"]
        .as_str()
        .expect("a key is issued")
        .parse()
        .expect("a key is a header's value");
    let clients = Clients::new(cluster.nodes[0].proxy, tls, certificate.cert.der().clone());
    let send = |mut workload: Workload| {
        (workload.clients, workload.requests) = bench.size(
            (workload.clients, workload.requests),
            (1, workload.paths.len()),
        );
        let failed = runtime.block_on(clients.run(&workload));
        println!(
            "{:6} requests, {:?}, {} {} ({} paths)",
            workload.requests,
            workload.protocol,
            workload.method,
            workload.paths[0],
            workload.paths.len()
        );
        assert_eq!(failed, 0, "requests failed");
    };

    for mut workload in workloads() {
        // Some routes need the key, and the others ignore it.
        workload.credentials = vec![(HeaderName::from_static("x-api-key"), key.clone())];
        send(workload);
    }
    for workload in production::prepare(bench, &cluster.nodes[0]) {
        send(workload);
    }
    assert!(
        cluster.nodes[0].stop().success(),
        "the node shuts down gracefully"
    );
}
