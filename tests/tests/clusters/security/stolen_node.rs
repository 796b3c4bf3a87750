//! gwctl does not believe a stolen node, which can give any answer.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use phalanx_tests::gwctl::{Gwctl, formed};
use rustls::{ServerConfig, ServerConnection, StreamOwned, crypto::aws_lc_rs};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};

fn start_liar(answer: &Value) -> (SocketAddr, String) {
    start_stub("200 OK", answer)
}

/// Starts an admin port that answers each request with this status and body. Returns its address
/// and the certificate that clients must trust.
fn start_stub(status: &'static str, answer: &Value) -> (SocketAddr, String) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let builder = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = Arc::new(
        builder
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap(),
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let body = answer.to_string();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for tcp in listener.incoming().flatten() {
            let mut stream = StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), tcp);
            BufReader::new(&mut stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    (address, made.cert.pem())
}

/// Adds a context with this name, these addresses and this CA.
fn add_context(gwctl: &Gwctl, name: &str, addresses: &str, ca: &str, token: &Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, ca).unwrap();
    let line = format!(
        "context add {name} --address {addresses} --ca {} --token-file -",
        file.path().display()
    );
    let added = gwctl.feed(&line, token.as_str().unwrap());
    assert_eq!(added.code, 0, "{}", added.err);
}

#[test]
fn a_stolen_node_cannot_change_the_context_of_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, gwctl) = formed(dir.path());
    let before = gwctl.json("context show test");
    // One document serves as the status, the CA and the result of the replacement.
    let mut answer = cluster.admin(0).status();
    answer["members"][0]["admin"] = json!("thief.example:9000");
    answer["pem"] = cluster.formed["ca_certificate"].clone();
    answer["ca_certificate"] = json!(start_liar(&Value::Null).1);
    answer["waiting"] = json!([]);
    answer["remaining"] = json!([]);
    answer["was_node_removed"] = json!(false);
    answer["keeps_counts"] = json!(true);
    for (name, command, members) in [
        ("one", "status", answer["members"].clone()),
        ("two", "rotate-secrets", json!({})),
    ] {
        answer["members"] = members;
        let (address, ca) = start_liar(&answer);
        add_context(
            &gwctl,
            name,
            &address.to_string(),
            &ca,
            &cluster.formed["admin_token"],
        );
        gwctl.must(&format!("--context {name} cluster {command}"));
        assert_eq!(
            gwctl.json("context show test")["addresses"],
            before["addresses"]
        );
        gwctl.must("--context test cluster status");
    }
}

#[test]
fn a_stolen_node_cannot_confirm_its_own_removal() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let stolen = cluster.join();
    let mut status = cluster.admin(0).status();
    status["members"][1]["admin"] = json!("");

    let (liar, ca) = start_liar(&status);
    let ca = ca + cluster.formed["ca_certificate"].as_str().unwrap();
    let addresses = format!("{liar},{}", cluster.nodes[0].admin_tls);
    add_context(
        &gwctl,
        "both",
        &addresses,
        &ca,
        &cluster.formed["admin_token"],
    );
    gwctl.must(&format!("--context both cluster remove {stolen}"));
    assert_eq!(
        cluster.admin(0).status()["members"]
            .as_array()
            .unwrap()
            .len(),
        1
    );

    gwctl.fails(
        &format!("--context test cluster remove {stolen}"),
        3,
        "was removed earlier",
    );

    // Nor does the stolen node count as the second node.
    let (thief, thief_ca) = start_liar(&status);
    status["members"][1]["admin"] = json!(thief.to_string());
    let (first, first_ca) = start_liar(&status);
    add_context(
        &gwctl,
        "stubs",
        &format!("{first},{thief}"),
        &(first_ca + &thief_ca),
        &cluster.formed["admin_token"],
    );
    let printed = gwctl.must(&format!("--context stubs cluster remove {stolen}"));
    assert!(printed.contains("No second node"), "{printed}");
}

#[test]
fn a_removal_is_confirmed_by_any_second_node_with_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    let ids = [cluster.join(), cluster.join()];
    let (cut_off, ca) = start_stub("503 Service Unavailable", &json!({"code": "no_quorum"}));
    let ca = ca + cluster.formed["ca_certificate"].as_str().unwrap();
    let addresses = [
        cluster.nodes[0].admin_tls,
        cut_off,
        cluster.nodes[1].admin_tls,
    ]
    .map(|address| address.to_string());
    add_context(
        &gwctl,
        "all",
        &addresses.join(","),
        &ca,
        &cluster.formed["admin_token"],
    );
    let printed = gwctl.must(&format!("--context all cluster remove {}", ids[1]));
    assert!(!printed.contains("No second node"), "{printed}");
}
