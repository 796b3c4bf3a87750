//! Tests access to the admin API over TLS: certificates, tokens and the permissions of each role.

use std::{
    io::{self, BufReader},
    net::{SocketAddr, TcpStream},
    sync::Arc,
};

use phalanx_tests::{
    Cluster,
    http::{self, Answer},
    until_true,
};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, ServerName, pem::PemObject};
use serde_json::{Value, json};

/// Connects to an admin port, and trusts only this CA.
pub(super) fn connect(
    ca: &str,
    address: SocketAddr,
) -> io::Result<BufReader<StreamOwned<ClientConnection, TcpStream>>> {
    let mut roots = RootCertStore::empty();
    let ca = CertificateDer::from_pem_slice(ca.as_bytes()).expect("a certificate");
    roots.add(ca).expect("a CA");
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let session = ClientConnection::new(Arc::new(config), ServerName::from(address.ip()));
    let session = session.expect("a TLS client");

    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(http::TIMEOUT))?;
    Ok(BufReader::new(StreamOwned::new(session, stream)))
}

/// A client that trusts only this CA, and sends this token, if any.
struct Client<'a> {
    ca: &'a str,
    token: Option<&'a str>,
}

impl Client<'_> {
    fn send(
        &self,
        address: SocketAddr,
        method: &str,
        target: &str,
        body: &Value,
    ) -> io::Result<Answer> {
        let mut stream = connect(self.ca, address)?;
        let bearer = self.token.map(|token| format!("Bearer {token}"));
        let headers: Vec<_> = bearer
            .iter()
            .map(|bearer| ("authorization", bearer.as_str()))
            .collect();
        let body = if body.is_null() {
            Vec::new()
        } else {
            body.to_string().into_bytes()
        };
        http::exchange(&mut stream, method, target, &headers, &body)
    }

    fn status(&self, address: SocketAddr, method: &str, target: &str, body: &Value) -> u16 {
        self.send(address, method, target, body)
            .expect("the node responds")
            .status
    }
}

/// Prevents known vulnerabilities of other gateways: the default admin key of APISIX
/// (CVE-2020-13945), and the open admin API of Kong (CVE-2020-11710).
#[test]
fn there_is_no_default_token_and_no_open_admin() {
    let cluster = Cluster::form(1);
    let other = Cluster::form(1);
    let ca = cluster.formed["ca_certificate"].as_str().unwrap();
    let node = &cluster.nodes[0];
    for token in [
        None,
        Some(""),
        Some("admin"),
        Some("edd1c9f034335f136f87ad84b625c8f1"),
        other.formed["admin_token"].as_str(),
    ] {
        let client = Client { ca, token };
        for (method, target) in [
            ("GET", "/v1/cluster"),
            ("GET", "/v1/routes"),
            ("GET", "/metrics"),
            ("PUT", "/v1/routes/x"),
        ] {
            let status = client.status(
                node.admin_tls,
                method,
                target,
                &json!({"respond": {"status": 200}}),
            );
            assert_eq!(status, 401, "{method} {target} with {token:?}");
        }
    }

    // The proxy port does not serve the admin API either.
    for target in ["/v1/cluster", "/v1/routes", "/metrics", "/healthz"] {
        let answer = http::get(node.proxy, target, &[]).expect("the node responds");
        assert_eq!(
            (answer.status, answer.json()["code"].as_str()),
            (404, Some("no_route")),
            "{target}"
        );
    }
}

#[test]
fn each_role_has_exactly_its_permissions_on_every_node() {
    let mut cluster = Cluster::form(3);
    // Only a follower has the setting, so the leader must learn of it.
    let follower = cluster.others(cluster.leader())[0];
    let follower = &mut cluster.nodes[follower];
    follower.kill();
    follower
        .environment
        .insert("PHALANX_ADMIN_CERTIFICATE".to_owned(), "console".to_owned());
    follower.start();

    let ca = cluster.formed["ca_certificate"].as_str().unwrap();
    let admin = Client {
        ca,
        token: cluster.formed["admin_token"].as_str(),
    };
    let token = |role: &str| {
        let made = admin.send(
            cluster.nodes[1].admin_tls,
            "POST",
            "/v1/tokens",
            &json!({"role": role, "label": role}),
        );
        made.unwrap().json()
    };
    let viewer = token("viewer");
    let operator = token("operator");
    let clients = [
        Client { ca, token: None },
        Client {
            ca,
            token: Some("gwa1.nonsense"),
        },
        Client {
            ca,
            token: viewer["token"].as_str(),
        },
        Client {
            ca,
            token: operator["token"].as_str(),
        },
        admin,
    ];
    let route = json!({"respond": {"status": 200}});
    let member = format!("/v1/cluster/members/{}", u64::MAX);

    // The requests, and the status that each client gets, in the order of `clients`.
    let table = [
        ("GET", "/healthz", Value::Null, [200, 200, 200, 200, 200]),
        ("GET", "/readyz", Value::Null, [200, 200, 200, 200, 200]),
        ("GET", "/metrics", Value::Null, [401, 401, 200, 200, 200]),
        ("GET", "/v1/cluster", Value::Null, [401, 401, 200, 200, 200]),
        ("GET", "/v1/routes", Value::Null, [401, 401, 200, 200, 200]),
        ("PUT", "/v1/routes/a", route, [401, 401, 403, 200, 200]),
        (
            "POST",
            "/v1/keys",
            json!({"consumer": "nobody"}),
            [401, 401, 403, 404, 404],
        ),
        (
            "POST",
            "/v1/keys",
            json!({"consumer": "nobody", "import": "a-key-of-another-gateway"}),
            [401, 401, 403, 404, 404],
        ),
        (
            "POST",
            "/v1/import",
            json!({"rows": [{"line": 1, "consumer": "C-1"}], "dry_run": true}),
            [401, 401, 403, 200, 200],
        ),
        (
            "POST",
            "/v1/usage/reset",
            json!({"consumer": "nobody"}),
            [401, 401, 403, 404, 404],
        ),
        (
            "GET",
            "/v1/switches",
            Value::Null,
            [401, 401, 200, 200, 200],
        ),
        (
            "POST",
            "/v1/blocks/add",
            json!({"networks": ["192.0.2.1"], "for": "1h"}),
            [401, 401, 403, 200, 200],
        ),
        (
            "POST",
            "/v1/blocks/delete",
            json!({"networks": ["192.0.2.1"]}),
            [401, 401, 403, 200, 200],
        ),
        (
            "POST",
            "/v1/maintenance/start",
            json!({"route": "nothing"}),
            [401, 401, 403, 404, 404],
        ),
        (
            "POST",
            "/v1/maintenance/stop",
            json!({"route": "nothing"}),
            [401, 401, 403, 200, 200],
        ),
        (
            "POST",
            "/v1/tokens",
            json!({"role": "admin", "label": "more"}),
            [401, 401, 403, 403, 201],
        ),
        (
            "POST",
            "/v1/cluster/tokens",
            json!({}),
            [401, 401, 403, 403, 201],
        ),
        ("DELETE", &member, Value::Null, [401, 401, 403, 403, 204]),
        // Only allowed on the admin socket, with any token.
        (
            "POST",
            "/v1/cluster/init",
            json!({}),
            [403, 403, 403, 403, 403],
        ),
    ];
    for node in &cluster.nodes {
        until_true("the node knows the newest token", || {
            clients[3].status(node.admin_tls, "GET", "/v1/routes", &Value::Null) == 200
        });
        for (method, target, body, expected) in &table {
            let statuses = clients
                .each_ref()
                .map(|client| client.status(node.admin_tls, method, target, body));
            assert_eq!(statuses, *expected, "{method} {target}");
        }
    }

    let refused = clients[0]
        .send(
            cluster.nodes[0].admin_tls,
            "GET",
            "/v1/cluster",
            &Value::Null,
        )
        .unwrap();
    assert_eq!(
        refused.header("www-authenticate"),
        Some("Bearer realm=\"phalanx\"")
    );
    assert_eq!(refused.json()["code"], "unauthenticated");

    viewers_get_no_content_and_try_no_documents(&cluster, &clients[2]);
    a_registrar_only_registers_addresses_of_its_networks(&cluster);
    tokens_freezes_and_taps_have_bounds(&cluster);
    only_admins_change_audit_sinks(&cluster, &clients[3], &clients[4]);
    only_admins_change_the_admin_certificate(&cluster, &clients[3], &clients[4]);
    // A deleted token is no longer valid.
    let id = viewer["id"].as_str().unwrap();
    let deleted = clients[4].status(
        cluster.nodes[2].admin_tls,
        "DELETE",
        &format!("/v1/tokens/{id}"),
        &Value::Null,
    );
    assert_eq!(deleted, 204);

    for node in &cluster.nodes {
        until_true("the node rejects the token", || {
            clients[2].status(node.admin_tls, "GET", "/v1/routes", &Value::Null) == 401
        });
    }
}

fn viewers_get_no_content_and_try_no_documents(cluster: &Cluster, viewer: &Client<'_>) {
    let explain = json!({"method": "GET", "url": "http://a/", "document": "version: 1"});
    for (method, target, body) in [
        ("GET", "/v1/tap?for=1ms&headers=true", Value::Null),
        ("GET", "/v1/tap?for=1ms&body=1KiB", Value::Null),
        ("POST", "/v1/explain", explain),
    ] {
        let status = viewer.status(cluster.nodes[0].admin_tls, method, target, &body);
        assert_eq!(status, 403, "{method} {target}");
    }
}

fn a_registrar_only_registers_addresses_of_its_networks(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let upstream = json!({"targets": [{"registered": ["192.0.2.0/25"]}]});
    admin.must("PUT", "/v1/upstreams/jobs?wait=all", &upstream);
    let request = json!({"role": "registrar", "upstream": "jobs", "label": "hosts"});
    let created = admin.must("POST", "/v1/tokens", &request);
    let registrar = Client {
        ca: cluster.formed["ca_certificate"].as_str().expect("a CA"),
        token: created["token"].as_str(),
    };

    let own = "/v1/upstreams/jobs/targets/192.0.2.1:80";
    let outside = "/v1/upstreams/jobs/targets/192.0.2.128:80";
    let foreign = "/v1/upstreams/other/targets/192.0.2.1:80";
    for (method, target, body, expected) in [
        ("GET", "/v1/upstreams/jobs", Value::Null, 403),
        ("PUT", foreign, json!({}), 403),
        ("PUT", outside, json!({}), 400),
        ("PUT", own, json!({"ttl": "1s"}), 400),
        ("PUT", own, json!({"ttl": "61m"}), 400),
        ("PUT", own, json!({"ttl": "1h"}), 200),
    ] {
        let status = registrar.status(cluster.nodes[0].admin_tls, method, target, &body);
        assert_eq!(status, expected, "{method} {target} {body}");
    }

    for (query, was_registered) in [("?dry_run=true", true), ("", true), ("", false)] {
        let target = format!("{own}{query}");
        let answer = registrar
            .send(cluster.nodes[0].admin_tls, "DELETE", &target, &Value::Null)
            .expect("the node responds");
        assert_eq!(answer.json()["was_registered"], was_registered, "{target}");
    }
}

fn tokens_freezes_and_taps_have_bounds(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let join_tokens = "POST /v1/cluster/tokens";
    let freeze = "PUT /v1/cluster/freeze";
    let tokens = "POST /v1/tokens";
    let long_condition = format!("GET /v1/tap?for=1ms&when=true{}", "%20".repeat(2 << 10));
    for (request, body, expected) in [
        (join_tokens, json!({"uses": 0}), 400),
        (join_tokens, json!({"uses": 1_001}), 400),
        (join_tokens, json!({"ttl": "3651d"}), 400),
        (freeze, json!({"reason": " "}), 400),
        (freeze, json!({"reason": "a\nb"}), 400),
        (freeze, json!({"reason": "a".repeat(301)}), 400),
        (tokens, json!({"label": "a", "role": "registrar"}), 400),
        (
            tokens,
            json!({"label": "a", "role": "viewer", "upstream": "jobs"}),
            400,
        ),
        (
            tokens,
            json!({"label": "a", "role": "admin", "team": "a"}),
            400,
        ),
        (
            tokens,
            json!({"label": "a", "role": "registrar", "upstream": "jobs", "team": "a"}),
            400,
        ),
        (
            tokens,
            json!({"label": "a", "role": "viewer", "team": "a"}),
            404,
        ),
        ("GET /v1/routes?team=a", Value::Null, 404),
        (long_condition.as_str(), Value::Null, 400),
    ] {
        let (method, target) = request.split_once(' ').expect("a method and a target");
        let answer = admin.ask(method, target, &body).expect("the node responds");
        assert_eq!(answer.status, expected, "{request} {body}");
    }

    // The default is one node within an hour.
    let create = |body: Value| admin.must("POST", "/v1/cluster/tokens", &body);
    let short = create(json!({"ttl": "30m", "uses": 3}));
    let default = create(json!({}));
    let long = create(json!({"ttl": "90m", "uses": 1_000}));
    let listed = admin.must("GET", "/v1/cluster/tokens", &Value::Null);
    let items = listed["items"].as_array().expect("a list");
    let stored = [short, default, long].map(|created| {
        let token = items.iter().find(|token| token["id"] == created["id"]);
        token.expect("the token is listed")
    });
    assert_eq!(
        stored.map(|token| token["uses_left"].as_u64()),
        [Some(3), Some(1), Some(1_000)]
    );
    let minutes = stored.map(|token| token["expires_at_ms"].as_u64().expect("a time") / 60_000);
    assert!(
        minutes[0] + 20 < minutes[1] && minutes[1] + 20 < minutes[2],
        "{minutes:?}"
    );
}

fn only_admins_change_audit_sinks(cluster: &Cluster, operator: &Client<'_>, admin: &Client<'_>) {
    let document = json!({
        "version": 1,
        "upstreams": {"siem": {"targets": [{"address": "127.0.0.1:9"}]}},
        "sinks": {"siem": {"type": "syslog", "upstream": "siem", "audit": true}},
    });
    let apply = json!({"document": document.to_string()});
    let first = cluster.nodes[0].admin_tls;
    let applied = admin
        .send(first, "POST", "/v1/apply?wait=all", &apply)
        .expect("the node responds")
        .json();
    assert_eq!(
        operator.status(first, "POST", "/v1/apply", &apply),
        200,
        "this changes nothing"
    );

    for node in &cluster.nodes {
        for (method, target, body) in [
            ("DELETE", "/v1/sinks/siem", Value::Null),
            (
                "POST",
                "/v1/apply",
                json!({"document": "version: 1", "prune": true}),
            ),
            (
                "POST",
                "/v1/revert",
                json!({"revision": applied["revision"]}),
            ),
            (
                "PUT",
                "/v1/upstreams/siem",
                json!({"targets": [{"address": "127.0.0.1:10"}]}),
            ),
            (
                "POST",
                "/v1/upstreams/siem/drain",
                json!({"target": "127.0.0.1:9"}),
            ),
        ] {
            assert_eq!(
                operator.status(node.admin_tls, method, target, &body),
                403,
                "{method} {target}"
            );
        }
    }
    assert_eq!(
        admin.status(first, "DELETE", "/v1/sinks/siem", &Value::Null),
        200
    );
}

fn only_admins_change_the_admin_certificate(
    cluster: &Cluster,
    operator: &Client<'_>,
    admin: &Client<'_>,
) {
    let upload = |client: &Client<'_>| {
        let new =
            rcgen::generate_simple_self_signed(["gw.test".to_owned()]).expect("a certificate");
        let spec = json!({"chain": new.cert.pem(), "key": new.signing_key.serialize_pem()});
        client.status(
            cluster.nodes[0].admin_tls,
            "PUT",
            "/v1/certificates/console",
            &spec,
        )
    };
    assert_eq!(upload(admin), 200);
    until_true("the leader knows the follower's setting", || {
        upload(operator) == 403
    });
}

#[test]
fn certificates_of_other_cas_and_plain_http_are_rejected() {
    let cluster = Cluster::form(1);
    let other = Cluster::form(1);
    let address = cluster.nodes[0].admin_tls;
    let client = Client {
        ca: other.formed["ca_certificate"].as_str().unwrap(),
        token: None,
    };
    let error = client
        .send(address, "GET", "/healthz", &Value::Null)
        .expect_err("the certificate is from another CA");
    let tls = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>());
    assert!(
        matches!(tls, Some(rustls::Error::InvalidCertificate(_))),
        "{error:?}"
    );
    assert!(http::get(address, "/healthz", &[]).is_err());
}
