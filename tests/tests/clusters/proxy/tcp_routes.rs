//! Tests TCP routes on real nodes: created with gwctl on one node, and used by all.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use phalanx_tests::{Cluster, http, node::free_port, until_true};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    crypto::aws_lc_rs::default_provider,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The request to targets that use TLS. The gateway responds "400 Bad Request" to it if it
/// terminates TLS.
const REQUEST: &[u8] = b"who?\r\n\r\n";

/// Starts a target that sends a greeting, and then everything that it has received.
fn greeter() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            thread::spawn(move || {
                let _ = stream.write_all(b"hello\n");
                let mut all = Vec::new();
                if stream.read_to_end(&mut all).is_ok() {
                    let _ = stream.write_all(&all);
                }
            });
        }
    });
    address
}

/// Starts a target with TLS and a new certificate for this host. It responds with the host name
/// that the client requested.
fn tls_target(host: &str) -> (SocketAddr, CertificateDer<'static>) {
    let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let certificate = generated.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(generated.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = Arc::new(
        config
            .with_single_cert(vec![certificate.clone()], key)
            .unwrap(),
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let config = config.clone();
            thread::spawn(move || {
                let mut tls = StreamOwned::new(ServerConnection::new(config).unwrap(), stream);
                let mut request = [0; REQUEST.len()];
                if tls.read_exact(&mut request).is_ok() {
                    let host = tls.conn.server_name().unwrap_or("no host name").to_owned();
                    let _ = tls.write_all(host.as_bytes());
                    tls.conn.send_close_notify();
                    let _ = tls.flush();
                }
            });
        }
    });
    (address, certificate)
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(http::TIMEOUT)).unwrap();
    stream
}

/// Connects with TLS, trusting only this certificate, and returns the response.
fn request_over_tls(
    address: SocketAddr,
    host: &str,
    certificate: &CertificateDer<'static>,
) -> std::io::Result<String> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let client = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut tls = StreamOwned::new(client, connect(address));
    tls.write_all(REQUEST)?;
    let mut response = String::new();
    tls.read_to_string(&mut response).map(|_| response)
}

/// Sends a text to the greeter behind this address, and returns the response.
fn greet(address: SocketAddr, text: &str) -> String {
    let mut stream = connect(address);
    // Errors are fine, because the gateway may close the connection at any time.
    let _ = stream
        .write_all(text.as_bytes())
        .and_then(|()| stream.shutdown(Shutdown::Write));
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    response
}

/// A cluster whose nodes have listeners for TCP routes and for TLS.
struct TestCluster {
    cluster: Cluster,
    tls: Vec<SocketAddr>,
    tcp: Vec<SocketAddr>,
    dir: TempDir,
}

impl TestCluster {
    fn form(count: usize) -> Self {
        let mut cluster = Cluster::form(count);
        let ports = || (0..count).map(|_| free_port()).collect();
        let tls: Vec<SocketAddr> = ports();
        let tcp: Vec<SocketAddr> = ports();
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            node.environment
                .insert("PHALANX_PROXY_TLS".to_owned(), tls[index].to_string());
            node.environment
                .insert("PHALANX_TCP".to_owned(), format!("greet={}", tcp[index]));
            node.kill();
            node.start();
        }

        until_true("all nodes are ready", || {
            (0..count).all(|index| cluster.admin(index).is_ready())
        });
        Self {
            cluster,
            tls,
            tcp,
            dir: TempDir::new().unwrap(),
        }
    }

    /// Runs gwctl on this node.
    fn gwctl(&self, index: usize, line: &str) -> String {
        let socket = self.cluster.admin(index).socket().display().to_string();
        let words: Vec<&str> = ["--socket", &socket]
            .into_iter()
            .chain(line.split(' '))
            .collect();
        self.cluster.gwctl(&words)
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }
}

#[test]
fn a_refused_connection_is_logged_with_its_cause_and_its_target() {
    let served = TestCluster::form(1);
    let target = free_port().to_string();
    served.gwctl(
        0,
        &format!("tcp-route add greet --listener greet --to {target} --wait all"),
    );
    assert_eq!(greet(served.tcp[0], "hi"), "");

    let parts = [
        "a TCP route can't connect",
        "connect_refused",
        target.as_str(),
    ];
    until_true("the failure is logged", || {
        let log = served.cluster.nodes[0].log_text();
        log.lines()
            .any(|line| parts.iter().all(|part| line.contains(*part)))
    });
}

#[test]
fn all_nodes_use_a_tcp_route_and_still_terminate_tls_for_other_hosts() {
    let served = TestCluster::form(3);
    let target = greeter();
    let (vault, certificate) = tls_target("vault.example");
    let output = served.gwctl(
        1,
        &format!("tcp-route add greet --listener greet --to {target} --wait all"),
    );
    assert!(
        output.contains("create tcp-route greet") && output.contains("create upstream greet"),
        "{output}"
    );

    served.gwctl(
        2,
        &format!("tcp-route add vault --host *.example --to {vault} --wait all"),
    );
    for address in &served.tcp {
        assert_eq!(greet(*address, "hi"), "hello\nhi");
    }
    for address in &served.tls {
        assert_eq!(
            request_over_tls(*address, "vault.example", &certificate).unwrap(),
            "vault.example"
        );
    }

    // A certificate for one host takes precedence over a TCP route with a wildcard, so the gateway
    // terminates TLS for that host.
    let own = rcgen::generate_simple_self_signed(["www.example".to_owned()]).unwrap();
    let chain = served.file("c.pem", &own.cert.pem());
    let key = served.file("k.pem", &own.signing_key.serialize_pem());
    served.gwctl(0, "route add all --respond 200:ended");
    served.gwctl(
        0,
        &format!("certificate add www --chain {chain} --key {key} --wait all"),
    );

    let output = served.gwctl(1, "tcp-route explain www.example");
    assert!(
        output.contains("terminate TLS") && output.contains("more exactly"),
        "{output}"
    );

    let output = served.gwctl(1, "tcp-route explain vault.example");
    assert!(output.contains("vault -> forward to vault"), "{output}");
    let output = served.gwctl(1, "route explain GET https://vault.example/x");
    assert!(
        output.contains("tcp-route vault forwards the connection without decrypting it"),
        "{output}"
    );
    assert!(
        !served
            .gwctl(1, "route explain GET https://www.example/x")
            .contains("without decrypting")
    );
    assert!(
        served
            .gwctl(1, "tcp-route explain --listener nowhere")
            .contains("does not have this listener")
    );

    for address in &served.tls {
        assert!(
            request_over_tls(*address, "www.example", own.cert.der())
                .unwrap_or_default()
                .contains("400 Bad Request")
        );
        assert_eq!(
            request_over_tls(*address, "vault.example", &certificate).unwrap(),
            "vault.example"
        );
    }

    let metrics = served
        .cluster
        .admin(0)
        .ask("GET", "/metrics", &Value::Null)
        .unwrap()
        .body;
    let metrics = String::from_utf8(metrics).unwrap();
    for line in [
        "phalanx_tcp_route_connections_total{tcp_route=\"greet\"} 1",
        "phalanx_tcp_route_connections_total{tcp_route=\"vault\"} 2",
    ] {
        assert!(metrics.contains(line), "{line} is not in\n{metrics}");
    }
}

#[test]
fn a_tcp_route_is_part_of_documents() {
    let served = TestCluster::form(1);
    let target = greeter();
    let document = format!(
        "version: 1\nupstreams: {{greet: {{targets: [{{address: '{target}'}}]}}}}\n\
         tcp_routes: {{greet: {{listeners: [greet], upstream: greet}}}}\n"
    );
    let file = served.file("all.yaml", &document);
    let plan = served.gwctl(0, &format!("plan -f {file}"));
    assert!(plan.contains("create tcp-route greet"), "{plan}");
    assert_eq!(greet(served.tcp[0], "hi"), "");

    served.gwctl(0, &format!("apply -f {file} --wait all"));
    assert_eq!(greet(served.tcp[0], "hi"), "hello\nhi");
    let exported = served.gwctl(0, "export");
    assert!(exported.contains("tcp_routes:"), "{exported}");

    let again = served.file("again.yaml", &exported);
    assert!(
        served
            .gwctl(0, &format!("apply -f {again} --prune"))
            .contains("Nothing to change")
    );

    // A second route for the same connections is rejected, and so is deleting an upstream that is
    // in use.
    let admin = served.cluster.admin(0);
    let same = json!({"listeners": ["greet"], "upstream": "greet"});
    let refused = admin.ask("PUT", "/v1/tcp_routes/other", &same).unwrap();
    assert_eq!(
        (refused.status, &refused.json()["violations"][0]["path"]),
        (422, &json!("tcp_routes.other.hosts"))
    );

    let refused = admin
        .ask("DELETE", "/v1/upstreams/greet", &Value::Null)
        .unwrap();
    assert_eq!(
        (refused.status, &refused.json()["violations"][0]["path"]),
        (422, &json!("upstreams.greet"))
    );
    served.gwctl(0, "tcp-route delete greet --wait all");
    assert_eq!(greet(served.tcp[0], "hi"), "");
}
