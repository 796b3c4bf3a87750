//! DNS-01 challenges, with Knot as the name server. It needs port 53, so each test has its own
//! network.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufReader, Read, Write},
    net::{SocketAddr, TcpListener},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use phalanx_tests::{
    Cluster, gwnode, namespace::in_own_network, node::free_port, until, until_true,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    Authority,
    front::{accept, read_head},
    next_certificate,
};

const NAME_SERVER: &str = "127.0.0.1:53";
const TSIG_SECRET: &str = "c2VjcmV0";
/// How long the webhook's records take to appear.
const WEBHOOK_DELAY: Duration = Duration::from_secs(5);
const ZONE: &str = "\
$TTL 60
@ SOA ns ops 1 60 60 60 60
@ NS ns
ns A 127.0.0.1
_acme-challenge TXT foreign
* CNAME elsewhere.invalid.
_acme-challenge.b.c CNAME proof
";
const KNOT_CONFIG: &str = "\
server:
  rundir: DIR
  listen: 127.0.0.1@53
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: DIR
key:
  - id: acme
    algorithm: hmac-sha512
    secret: SECRET
acl:
  - id: update
    key: acme
    action: update
  - id: transfer
    address: 127.0.0.1
    action: transfer
zone:
  - domain: a.example
    file: DIR/zone
    acl: [update, transfer]
";

/// The name server of the zone `a.example`. Ends with the test.
struct Knot {
    child: Child,
    _dir: TempDir,
}

impl Knot {
    fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let config = KNOT_CONFIG
            .replace("SECRET", TSIG_SECRET)
            .replace("DIR", dir.path().to_str().unwrap());
        fs::write(dir.path().join("knot.conf"), config).unwrap();
        fs::write(dir.path().join("zone"), ZONE).unwrap();

        let child = Command::new("knotd")
            .arg("-c")
            .arg(dir.path().join("knot.conf"))
            .spawn();
        let knot = Self {
            child: child.expect("knotd is in PATH"),
            _dir: dir,
        };
        wait_for_clean_zone();
        knot
    }
}

impl Drop for Knot {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn wait_for_clean_zone() {
    until_true("the foreign TXT record is the only one", || {
        let zone = Command::new("kdig")
            .args(["@127.0.0.1", "+noall", "+answer", "a.example", "AXFR"])
            .output();
        let zone = String::from_utf8(zone.expect("kdig is in PATH").stdout).unwrap();
        zone.matches("\tTXT\t").count() == 1 && zone.contains("foreign")
    });
}

/// Adds or deletes the value of a webhook's request.
fn update_zone(verb: &str, request: &Value) {
    let name = request["fqdn"].as_str().unwrap();
    let value = &request["value"];
    let script =
        format!("server 127.0.0.1\nzone a.example.\nupdate {verb} {name} 5 TXT {value}\nsend\n");
    let key = format!("hmac-sha512:acme:{TSIG_SECRET}");
    let mut child = Command::new("knsupdate")
        .args(["-v", "-y", &key])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(script.as_bytes())
        .unwrap();
    assert!(child.wait().unwrap().success());
}

/// Starts a webhook whose records appear late, and returns its URL. Only Knot knows its host.
fn start_webhook() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!(
        "http://ns.a.example:{}/hook",
        listener.local_addr().unwrap().port()
    );
    accept(listener, |stream| {
        let mut stream = BufReader::new(stream);
        let head = read_head(&mut stream)?;
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
            .unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body)?;

        let request: Value = serde_json::from_slice(&body).unwrap();
        if !head.contains("authorization: Bearer hush") {
            return stream
                .get_mut()
                .write_all(b"HTTP/1.1 401 X\r\ncontent-length: 0\r\n\r\n");
        }
        if head.starts_with("POST /hook/present ") {
            thread::spawn(move || {
                thread::park_timeout(WEBHOOK_DELAY);
                update_zone("add", &request);
            });
        } else if head.starts_with("POST /hook/cleanup ") {
            update_zone("delete", &request);
        }
        stream.get_mut().write_all(b"HTTP/1.1 204 X\r\n\r\n")
    });
    url
}

fn start_cluster(resolver: &str) -> Cluster {
    let environment = BTreeMap::from([("PHALANX_DNS_SERVERS".to_owned(), resolver.to_owned())]);
    let cluster = Cluster::form_of(gwnode(), environment, 1);
    for (name, value) in [
        ("tsig", TSIG_SECRET),
        ("hook", "Bearer hush"),
        ("wrong", "d3Jvbmc="),
    ] {
        cluster.admin(0).must(
            "PUT",
            &format!("/v1/secrets/{name}"),
            &json!({"value": value}),
        );
    }
    cluster
}

/// Adds the certificate `shop` for a wildcard, its parent, a host with a CNAME, and a host that
/// only the wildcard CNAME matches.
fn order(cluster: &Cluster, authority: &Authority, flags: &str) {
    let ca = authority.dir.path().join("ca.pem");
    fs::write(&ca, &authority.ca).unwrap();
    let command = format!(
        "certificate add shop --acme --host *.a.example --host a.example --host b.c.a.example \
         --host d.e.a.example --acme-directory {} {flags} --acme-ca",
        authority.directory
    );
    let socket = cluster.admin(0).socket().display().to_string();
    let arguments: Vec<&str> = ["--socket", socket.as_str()]
        .into_iter()
        .chain(command.split(' '))
        .chain(ca.to_str())
        .collect();
    cluster.gwctl(&arguments);
}

fn update_flags(secret: &str) -> String {
    format!(
        "--acme-dns-server {NAME_SERVER} --acme-dns-key acme --set acme.dns.algorithm=hmac-sha512 \
         --acme-dns-secret {secret}"
    )
}

fn webhook_flags(secret: &str) -> String {
    format!(
        "--acme-dns-webhook {} --acme-dns-secret {secret}",
        start_webhook()
    )
}

#[test]
#[ignore = "needs Knot and Pebble: run `cargo xtask test`"]
fn a_wildcard_is_issued_at_the_first_attempt() {
    in_own_network(
        "proxy::acme::dns::a_wildcard_is_issued_at_the_first_attempt",
        || {
            let _knot = Knot::start();
            let cluster = start_cluster(NAME_SERVER);
            let resolver: Option<SocketAddr> = NAME_SERVER.parse().ok();
            let authority = Authority::launch(
                free_port().port(),
                free_port().port(),
                86_400,
                &[],
                resolver,
            );
            for (flags, secret) in [
                (update_flags("tsig"), "tsig"),
                (webhook_flags("hook"), "hook"),
            ] {
                order(&cluster, &authority, &flags);
                let issued = next_certificate(&cluster, 0, &Value::Null);
                assert!(
                    issued["leaf"]["hosts"].to_string().contains("*.a.example"),
                    "{issued}"
                );

                wait_for_clean_zone();
                let refused =
                    cluster
                        .admin(0)
                        .ask("DELETE", &format!("/v1/secrets/{secret}"), &Value::Null);
                assert!(refused.unwrap().status >= 400, "the secret is in use");

                cluster
                    .admin(0)
                    .must("DELETE", "/v1/certificates/shop", &Value::Null);
            }

            let log = cluster.nodes[0].log_text();
            assert!(
                !log.contains("got no certificate") && !log.contains(TSIG_SECRET),
                "{log}"
            );
        },
    );
}

#[test]
#[ignore = "needs Knot and Pebble: run `cargo xtask test`"]
fn an_update_needs_no_resolver_that_knows_the_zone() {
    in_own_network(
        "proxy::acme::dns::an_update_needs_no_resolver_that_knows_the_zone",
        || {
            // Nothing listens at the address of the node's resolver.
            let _knot = Knot::start();
            let cluster = start_cluster("127.0.0.1:54");
            let resolver: Option<SocketAddr> = NAME_SERVER.parse().ok();
            let authority = Authority::launch(
                free_port().port(),
                free_port().port(),
                86_400,
                &[],
                resolver,
            );
            order(&cluster, &authority, &update_flags("tsig"));
            next_certificate(&cluster, 0, &Value::Null);
            wait_for_clean_zone();
        },
    );
}

#[test]
#[ignore = "needs Knot and Pebble: run `cargo xtask test`"]
fn a_failure_is_reported_and_leaves_no_records() {
    in_own_network(
        "proxy::acme::dns::a_failure_is_reported_and_leaves_no_records",
        || {
            let _knot = Knot::start();
            let cluster = start_cluster(NAME_SERVER);
            // This authority asks another name server, so its checks fail.
            let authority = Authority::start(free_port().port(), free_port().port(), 86_400);
            for (flags, reason) in [
                (update_flags("wrong"), "NOTAUTH (BADSIG)"),
                (webhook_flags("wrong"), "answers 401"),
                (update_flags("tsig"), "the authority's check of"),
            ] {
                order(&cluster, &authority, &flags);
                until("the doctor names the reason", || {
                    cluster
                        .admin(0)
                        .must("GET", "/v1/problems", &Value::Null)
                        .to_string()
                        .find(reason)
                });
                cluster
                    .admin(0)
                    .must("DELETE", "/v1/certificates/shop", &Value::Null);
                wait_for_clean_zone();
            }
        },
    );
}
