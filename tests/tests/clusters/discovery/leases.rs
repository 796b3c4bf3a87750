//! Hosts that register themselves as targets.

use std::{io::Read, net::SocketAddr, process::Stdio};

use phalanx_tests::{Cluster, Origin, gwctl::Gwctl, http, origin::HELD, until, until_true};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// True if the node at this index lists the target.
fn has_target(cluster: &Cluster, index: usize, target: SocketAddr) -> bool {
    let path = format!("/v1/health/targets?target={target}");
    cluster.admin(index).must("GET", &path, &Value::Null)["items"][0]["source"] == "registered"
}

/// Creates a registrar for `jobs`, and returns the options with which gwctl uses it.
fn registrar(cluster: &Cluster, dir: &TempDir) -> String {
    let request = json!({"role": "registrar", "upstream": "jobs", "label": "hosts"});
    let made = cluster.admin(0).must("POST", "/v1/tokens", &request);
    let ca = dir.path().join("ca.pem");
    std::fs::write(&ca, cluster.formed["ca_certificate"].as_str().unwrap()).unwrap();
    let address = cluster.nodes[0].admin_tls;
    let token = made["token"].as_str().unwrap();
    format!("--address {address} --ca {} --token {token}", ca.display())
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_registrar_adds_and_removes_targets_of_its_upstream_and_can_do_nothing_else() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    let dir = TempDir::new().unwrap();
    let gwctl = Gwctl::new(dir.path());
    let address = origin.address;
    let upstream =
        json!({"targets": [{"registered": ["127.0.0.0/8"]}], "timeout": {"response": "5m"}});
    let document = json!({
        "version": 1,
        "upstreams": {"jobs": upstream, "other": upstream},
        "routes": {"all": {"upstream": "jobs"}},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
    cluster
        .admin(0)
        .must("PUT", "/v1/cluster/freeze", &json!({"reason": "test"}));

    let host = registrar(&cluster, &dir);
    gwctl.fails(&format!("{host} route list"), 7, "registrar");
    gwctl.fails(
        &format!("{host} upstream register other {address}"),
        7,
        "registrar",
    );
    gwctl.fails(
        &format!("{host} upstream register jobs 192.0.2.1:80"),
        1,
        "registered",
    );
    gwctl.fails(
        &format!("{host} upstream register jobs localhost:80"),
        1,
        "IP address",
    );

    let register = format!("{host} upstream register jobs {address} --ttl 6s --timeout 5m");
    let mut running = gwctl.command(&register).spawn().unwrap();
    let proxy = cluster.nodes[2].proxy;
    until_true("the target gets requests", || {
        http::get(proxy, "/", &[]).unwrap().status == 200
    });

    let request = std::thread::spawn(move || http::get(proxy, HELD, &[]).unwrap().status);
    until_true("the request has arrived", || origin.held() == 1);
    kill_process(Pid::from_child(&running), Signal::TERM).unwrap();
    until_true("no target is left", || {
        http::get(proxy, "/", &[]).unwrap().status == 503
    });
    gwctl.fails(
        &format!("{host} upstream deregister jobs {address} --timeout 3s"),
        6,
        "not idle",
    );
    assert!(running.try_wait().unwrap().is_none());

    origin.release();
    assert_eq!(request.join().unwrap(), 200);
    assert!(running.wait().unwrap().success());

    // A lease expires while another host renews, and the other one survives a restart and a backup.
    let silent = SocketAddr::from(([127, 0, 0, 1], 1));
    let put = |target: SocketAddr, ttl: &str| {
        cluster.admin(1).must(
            "PUT",
            &format!("/v1/upstreams/jobs/targets/{target}"),
            &json!({"ttl": ttl}),
        );
    };
    put(silent, "4s");
    until_true("the silent host is listed", || {
        has_target(&cluster, 1, silent)
    });
    until_true("its lease has expired", || {
        put(address, "1h");
        !has_target(&cluster, 1, silent)
    });
    cluster.nodes[2].kill();
    cluster.nodes[2].start();

    let proxy = cluster.nodes[2].proxy;
    until("the node has the target", || {
        (http::get(proxy, "/", &[]).ok()?.status == 200).then_some(())
    });
    cluster.leader();

    let backup = dir.path().join("backup");
    gwctl.must(&format!(
        "--socket {} cluster backup --no-encryption {}",
        cluster.admin(0).socket().display(),
        backup.display()
    ));

    let restored = Cluster::restored(&backup);
    until_true("the restored node leads", || restored.admin(0).is_ready());
    assert!(has_target(&restored, 0, address) && !has_target(&restored, 0, silent));
}

#[test]
fn register_does_not_try_to_deregister_if_it_has_reached_no_node() {
    let cluster = Cluster::form(1);
    let dir = TempDir::new().unwrap();
    let host =
        registrar(&cluster, &dir).replace(&cluster.nodes[0].admin_tls.to_string(), "127.0.0.1:1");
    let register = format!("{host} upstream register jobs 127.0.0.1:80");
    let mut running = Gwctl::new(dir.path())
        .command(&register)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    // Its first error shows that it handles signals.
    running
        .stderr
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();
    kill_process(Pid::from_child(&running), Signal::TERM).unwrap();
    let output = running.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(5), "{output:?}");
}
