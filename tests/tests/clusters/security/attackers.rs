//! Tests nodes against unauthenticated clients, local users, and users with few permissions.

use std::{
    io::{BufRead, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
    process::Command,
};

use phalanx_tests::{Cluster, Origin, http, until, until_true};
use serde_json::{Value, json};

use crate::admin::console::connect_with_tls;

/// The first bytes of a client in HTTP/2.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns the arguments with which gwctl connects to the admin port of the first node, with this
/// token. Writes the token and the CA to files in `dir`.
fn tls_arguments(cluster: &Cluster, dir: &Path, token: &str) -> Vec<String> {
    let ca = dir.join("ca.pem");
    let file = dir.join("token");
    std::fs::write(
        &ca,
        cluster.formed["ca_certificate"]
            .as_str()
            .expect("a certificate"),
    )
    .expect("write the CA");
    std::fs::write(&file, format!("{token}\n")).expect("write the token");

    let address = cluster.nodes[0].admin_tls.to_string();
    let [ca, file] = [ca, file].map(|path| path.display().to_string());
    ["--address", &address, "--ca", &ca, "--token-file", &file]
        .map(str::to_owned)
        .into()
}

fn gwctl(cluster: &Cluster, connection: &[String], line: &str) -> String {
    let words: Vec<&str> = connection
        .iter()
        .map(String::as_str)
        .chain(line.split(' '))
        .collect();
    cluster.gwctl(&words)
}

fn open_connections(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    (0..count)
        .map(|_| TcpStream::connect(address).expect("the node listens"))
        .collect()
}

#[test]
fn idle_connections_do_not_block_the_admin_port() {
    let cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let token = cluster.formed["admin_token"].as_str().unwrap();
    let connection = tls_arguments(&cluster, dir.path(), token);
    let idle = open_connections(cluster.nodes[0].admin_tls, 600);
    assert!(gwctl(&cluster, &connection, "cluster status").contains("healthy"));
    drop(idle);
}

#[test]
fn the_admin_port_refuses_a_head_of_more_than_16_kib() {
    let cluster = Cluster::form(1);
    let port = (
        cluster.nodes[0].admin_tls,
        "127.0.0.1",
        cluster.formed["ca_certificate"].as_str().unwrap(),
    );
    for (length, status) in [(16_000, 200), (16_400, 431)] {
        let mut stream = connect_with_tls(port, true).unwrap();
        let cookie = "a".repeat(length);
        let answer =
            http::exchange(&mut stream, "GET", "/healthz", &[("cookie", &cookie)], &[]).unwrap();
        assert_eq!(answer.status, status, "{length} bytes");
    }
}

#[test]
fn the_admin_port_does_not_speak_http_2() {
    let cluster = Cluster::form(1);
    let port = (
        cluster.nodes[0].admin_tls,
        "127.0.0.1",
        cluster.formed["ca_certificate"].as_str().unwrap(),
    );
    let mut stream = connect_with_tls(port, true).unwrap().into_inner();
    stream.write_all(PREFACE).unwrap();
    assert_eq!(stream.conn.alpn_protocol(), Some(&b"http/1.1"[..]));
    assert!(
        stream.read_exact(&mut [0]).is_err(),
        "the node has answered the preface of HTTP/2"
    );
}

#[test]
fn frames_of_a_stranger_do_not_fill_the_log() {
    let cluster = Cluster::form(1);
    let port = (
        cluster.nodes[0].peer,
        "127.0.0.1",
        cluster.formed["ca_certificate"].as_str().unwrap(),
    );
    let mut stream = connect_with_tls(port, true).unwrap().into_inner();
    let settings = b"\0\0\0\x04\0\0\0\0\0";
    let ack = b"\0\0\x08\x06\x01\0\0\0\0no ping!";
    let ping = b"\0\0\x08\x06\0\0\0\0\0the end.";
    stream
        .write_all(&[PREFACE, settings, &ack.repeat(100), ping].concat())
        .unwrap();

    let mut received = Vec::new();
    while !received.ends_with(b"the end.") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        received.extend(byte);
    }
    let log = cluster.nodes[0].log_text();
    assert!(!log.contains("PING"), "{log}");
}

#[test]
fn a_request_fails_if_its_token_is_deleted_before_its_body_arrives() {
    let cluster = Cluster::form(1);
    let port = (
        cluster.nodes[0].admin_tls,
        "127.0.0.1",
        cluster.formed["ca_certificate"].as_str().unwrap(),
    );
    let body = json!({"role": "admin", "label": "thief"});
    let stolen = cluster.admin(0).must("POST", "/v1/tokens", &body);
    let mut stream = connect_with_tls(port, false).unwrap();
    let body = body.to_string();
    let head = format!(
        "POST /v1/tokens HTTP/1.1\r\nauthorization: Bearer {}\r\ncontent-length: {}\r\n\
         expect: 100-continue\r\n\r\n",
        stolen["token"].as_str().unwrap(),
        body.len()
    );
    stream.get_mut().write_all(head.as_bytes()).unwrap();

    let mut interim = [0; 25];
    stream.read_exact(&mut interim).unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");

    cluster.admin(0).must(
        "DELETE",
        &format!("/v1/tokens/{}", stolen["id"].as_str().unwrap()),
        &Value::Null,
    );
    stream.get_mut().write_all(body.as_bytes()).unwrap();
    assert_eq!(
        stream.lines().next().unwrap().unwrap(),
        "HTTP/1.1 401 Unauthorized"
    );
}

#[test]
fn a_node_that_has_missed_the_deletion_of_a_token_makes_no_change_with_it() {
    let cluster = Cluster::form_linked(3);
    let leader = cluster.leader();
    let admin = cluster.admin(leader);
    let lagging = cluster.others(leader)[0];
    let body = json!({"role": "admin", "label": "thief"});
    let stolen = cluster.admin(lagging).must("POST", "/v1/tokens", &body);
    let id = stolen["id"].as_str().unwrap();
    let token = stolen["token"].as_str().unwrap();
    let ca = cluster.formed["ca_certificate"].as_str().unwrap();
    let send = |method: &str, path: &str, body: &str| {
        let mut stream =
            connect_with_tls((cluster.nodes[lagging].admin_tls, "127.0.0.1", ca), false).unwrap();
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nauthorization: Bearer {token}\r\ncontent-length: {length}"
        );
        write!(stream.get_mut(), "{head}\r\n\r\n{body}").unwrap();
        stream
    };
    let status = send("PUT", "/v1/consumers/before", "{}")
        .lines()
        .next()
        .unwrap()
        .unwrap();
    assert!(status.starts_with("HTTP/1.1 20"), "{status}");
    assert_eq!(
        admin.must("GET", "/v1/audit?limit=1", &Value::Null)["items"][0]["token_id"],
        id
    );

    cluster.isolate(lagging);
    admin.must("DELETE", &format!("/v1/tokens/{id}"), &Value::Null);
    let requests = [
        send("POST", "/v1/tokens", &body.to_string()),
        send("PUT", "/v1/consumers/after", "{}"),
        send("POST", "/v1/cluster/transfer", "{}"),
    ];
    cluster.heal();
    for stream in requests {
        let status = stream.lines().next().unwrap().unwrap();
        assert!(!status.starts_with("HTTP/1.1 20"), "{status}");
    }
    assert!(
        !admin
            .must("GET", "/v1/tokens", &Value::Null)
            .to_string()
            .contains("thief")
    );
}

#[test]
fn clients_do_not_use_up_all_file_descriptors() {
    let mut cluster = Cluster::form(1);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);

    let node = &mut cluster.nodes[0];
    node.stop();
    let script = r#"ulimit -n 256 && ulimit -Sn 100 && exec "$0" "$@""#;
    node.prefix = ["sh", "-c", script].map(str::to_owned).into();
    node.start();
    until_true("the node is the leader again", || node.admin.is_ready());
    for line in ["raised the limit of open files", "lowered connections_max"] {
        assert!(
            node.log_text().contains(line),
            "{line}: {}",
            node.log_text()
        );
    }

    let proxy = node.proxy;
    let idle = open_connections(proxy, 400);
    for n in 0..20 {
        assert_eq!(
            node.admin.put_route(&format!("route-{n}"), "10s").status,
            200
        );
    }

    let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid().unwrap()))
        .unwrap()
        .count();
    assert!(open < 256 - 50, "{open} descriptors are open");

    drop(idle);
    until_true("clients are served again", || {
        http::get(proxy, "/", &[]).is_ok_and(|answer| answer.status == 200)
    });
}

#[test]
fn an_existing_data_folder_is_closed_to_other_users() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::set_permissions(&data, PermissionsExt::from_mode(0o755)).unwrap();
    // An empty directory is closed without a warning.
    std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(data.join("notes"))
        .unwrap();

    let cluster = Cluster::form_linked_in(1, vec![data.clone()], 0);
    assert!(
        cluster.nodes[0]
            .log_text()
            .contains("closed the data directory")
    );

    let mut folders = vec![data];
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(&folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .chain([folder.clone()])
        {
            let found = std::fs::symlink_metadata(&path).unwrap();
            assert_eq!(found.permissions().mode() & 0o077, 0, "{}", path.display());
            if found.is_dir() && path != folder {
                folders.push(path);
            }
        }
    }
}

#[test]
fn viewers_see_no_credentials_and_failed_logins_are_logged() {
    let mut cluster = Cluster::form(1);
    let dir = tempfile::tempdir().unwrap();
    let admin = cluster.admin(0).clone();
    let spec = json!({
        "match": [{"path": {"prefix": "/"}, "headers": {"x-api-key": {"exact": "hush"}}}],
        "request": {"headers": {"set": {"authorization": "Basic hush", "x-team": "blue"}}},
        "upstream": "u",
    });
    admin.must(
        "PUT",
        "/v1/upstreams/u",
        &json!({"targets": [{"address": "127.0.0.1:1"}]}),
    );
    admin.must("PUT", "/v1/routes/r?wait=all", &spec);

    let made = admin.must(
        "POST",
        "/v1/tokens",
        &json!({"role": "viewer", "label": "prometheus"}),
    );
    let token = made["token"].as_str().unwrap();
    let viewer = tls_arguments(&cluster, dir.path(), token);
    for line in [
        "export",
        "route get r",
        "route list -o json",
        "route explain GET http://a/",
        "-o json route get r",
    ] {
        let output = gwctl(&cluster, &viewer, line);
        assert!(
            output.contains("hidden") && !output.contains("hush"),
            "{line}: {output}"
        );
    }

    // Applying a document that a viewer has exported does not replace the credentials.
    let exported = gwctl(&cluster, &viewer, "export");
    let refused = admin
        .ask("POST", "/v1/apply", &json!({"document": exported}))
        .unwrap();
    assert_eq!(refused.status, 422);

    let text = String::from_utf8(refused.body).unwrap();
    assert!(
        text.contains("routes.r.request.headers.set.authorization"),
        "{text}"
    );

    let seen = admin.must("GET", "/v1/routes/r", &Value::Null);
    assert_eq!(
        seen["spec"]["request"]["headers"]["set"]["authorization"],
        "Basic hush"
    );

    // A deleted token is rejected, and the attempt is logged.
    admin.must(
        "DELETE",
        &format!("/v1/tokens/{}", made["id"].as_str().unwrap()),
        &Value::Null,
    );

    let program = cluster.nodes[0].program.with_file_name("gwctl");
    let ran = Command::new(program)
        .args(&viewer)
        .arg("export")
        .output()
        .unwrap();
    assert_eq!(
        ran.status.code(),
        Some(7),
        "{}",
        String::from_utf8_lossy(&ran.stderr)
    );

    let line = until("the log has the failed login", || {
        cluster.nodes[0]
            .log_text()
            .lines()
            .find(|line| line.contains("a login was refused"))
            .map(str::to_owned)
    });
    assert!(
        line.contains("127.0.0.1") && !line.contains(token),
        "{line}"
    );

    // The same applies to a deleted join token.
    let made = admin.must("POST", "/v1/cluster/tokens", &json!({}));
    admin.must(
        "DELETE",
        &format!("/v1/cluster/tokens/{}", made["id"].as_str().unwrap()),
        &Value::Null,
    );

    let join = json!({"address": made["address"], "token": made["token"]});
    assert_eq!(
        cluster
            .add()
            .admin
            .ask("POST", "/v1/cluster/join", &join)
            .unwrap()
            .status,
        401
    );

    let metrics = admin.ask("GET", "/metrics", &Value::Null).unwrap().body;
    let metrics = String::from_utf8(metrics).unwrap();
    for port in ["admin", "peer"] {
        let line = format!("phalanx_refused_logins_total{{port=\"{port}\"}} 1");
        assert!(metrics.contains(&line), "{line}: {metrics}");
    }
}

#[test]
fn the_calls_and_the_gossip_of_a_removed_node_are_logged() {
    let mut cluster = Cluster::form(3);
    let removed = cluster.admin(2).id();
    cluster.nodes[2].kill();
    let admin = cluster.admin(cluster.leader_among(&[0, 1]));
    admin.must(
        "DELETE",
        &format!("/v1/cluster/members/{removed}"),
        &Value::Null,
    );

    let is_counted = |cluster: &Cluster| {
        let metrics = cluster
            .admin(0)
            .ask("GET", "/metrics", &Value::Null)
            .unwrap()
            .body;
        !String::from_utf8(metrics)
            .unwrap()
            .contains("phalanx_refused_logins_total{port=\"peer\"} 0")
    };
    assert!(!is_counted(&cluster));

    cluster.nodes[2].start();
    until_true("a refused call is logged", || {
        let log = cluster.nodes[0].log_text();
        let reason = format!("node {removed} is not a member");
        log.lines()
            .any(|line| line.contains("a login was refused") && line.contains(&reason))
    });
    assert!(is_counted(&cluster));

    until_true("the gossip is logged", || {
        let log = cluster.nodes[0].log_text();
        let node = format!("node={removed} ");
        log.lines()
            .any(|line| line.contains("gossip of a removed node") && line.contains(&node))
    });

    a_removed_node_only_reports_its_state(&cluster);
}

/// The node does not learn which tokens the cluster deletes.
fn a_removed_node_only_reports_its_state(cluster: &Cluster) {
    until_true("the node knows that it was removed", || {
        cluster.admin(2).status()["removed"] == true
    });

    let ca = cluster.formed["ca_certificate"].as_str().expect("a CA");
    let token = cluster.formed["admin_token"].as_str().expect("a token");
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str())];
    let mut stream = super::roles::connect(ca, cluster.nodes[2].admin_tls).expect("a connection");
    for (target, status) in [("/healthz", 200), ("/v1/cluster", 200), ("/v1/routes", 503)] {
        let answer = http::exchange(&mut stream, "GET", target, &headers, b"");
        assert_eq!(answer.expect("a response").status, status, "{target}");
    }

    let local = cluster.admin(2);
    local.must("GET", "/v1/problems", &Value::Null);
    let refused = local
        .ask("GET", "/v1/routes", &Value::Null)
        .expect("a response");
    let text = String::from_utf8_lossy(&refused.body);
    let advice = format!("--address {}", cluster.nodes[0].admin_tls);
    assert!(refused.status == 503 && text.contains(&advice), "{text}");
}
