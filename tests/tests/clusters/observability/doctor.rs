//! `gwctl doctor` finds problems in a running cluster, and no others.

use std::time::{Duration, SystemTime};

use phalanx_tests::{Cluster, Origin, Preload, advice, gwnode, links::Protocol, until, until_true};
use serde_json::{Value, json};

/// The kinds of problems that the cluster has now, and the whole report. The disk of the machine
/// that runs the tests may be full or slow, which is no matter of these tests.
fn problems(cluster: &Cluster) -> (Vec<String>, Value) {
    let mut report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
    let of_machine =
        |found: &Value| found["problem"] == "DiskFull" || found["problem"] == "DiskSlow";
    report["problems"]
        .as_array_mut()
        .unwrap()
        .retain(|found| !of_machine(found));

    // A crash stays in the report after it has ended.
    let found = report["problems"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|found| found["problem"] != "NodeCrashed");
    (
        found
            .map(|found| found["problem"].as_str().unwrap().to_owned())
            .collect(),
        report,
    )
}

/// Waits for exactly these kinds of problems, and runs the commands that they suggest.
fn until_found(cluster: &Cluster, wanted: &[&str]) -> Value {
    let report = until(&format!("the doctor finds {wanted:?}"), || {
        let (found, report) = problems(cluster);
        (found == wanted).then_some(report)
    });
    for problem in report["problems"].as_array().unwrap() {
        advice::follow(cluster, problem);
    }
    report
}

#[test]
fn problems_are_found_and_gone_after_the_cure() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let report = until_found(&cluster, &[]);
    assert_eq!(report["nodes"].as_array().unwrap().len(), 3, "{report}");

    // A target that refuses connections.
    let dead = phalanx_tests::node::free_port().to_string();
    let active =
        json!({"http": {"path": "/"}, "interval": "250ms", "timeout": "250ms", "unhealthy": 2});
    let spec = json!({
        "targets": [{"address": origin.address.to_string()}, {"address": dead}],
        "health": {"active": active},
    });
    let changed = cluster.admin(0).must("PUT", "/v1/upstreams/origin", &spec);
    let report = until_found(&cluster, &["TargetsOut"]);
    let found = &report["problems"][0];
    let revision = &changed["revision"];
    assert!(
        found["what"]
            .as_str()
            .unwrap()
            .starts_with("1 of 2 targets of upstream origin is unavailable")
    );
    assert!(
        found["next"]
            .as_str()
            .unwrap()
            .ends_with(&format!("gwctl revert {revision}")),
        "{report}"
    );

    cluster
        .admin(0)
        .must("POST", "/v1/revert", &json!({"revision": revision}));
    until_found(&cluster, &[]);

    // A node with other settings, some of which its system can't provide.
    let settings = [
        ("PHALANX_HEADERS_MAX", "50"),
        ("PHALANX_CONNECTIONS_MAX", "16777216"),
    ];
    let node = &mut cluster.nodes[1];
    assert!(node.stop().success());

    node.environment = settings
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    node.start();

    let report = until_found(&cluster, &["FewFiles", "SettingsDiffer"]);
    let id = cluster.admin(1).id();
    assert_eq!(report["problems"][0]["nodes"], json!([id]), "{report}");
    assert!(
        report["problems"][1]["what"]
            .as_str()
            .unwrap()
            .contains("headers_max"),
        "{report}"
    );

    let node = &mut cluster.nodes[1];
    assert!(node.stop().success());
    node.environment.clear();
    node.start();
    until_found(&cluster, &[]);

    // A frozen node does not keep the others from answering.
    cluster.nodes[2].pause();
    until_true("only the frozen node is silent", || {
        problems(&cluster).1["silent"].as_array().unwrap().len() == 1
    });
    cluster.nodes[2].resume();
}

#[test]
fn a_start_after_a_kill_is_reported_and_a_start_after_a_stop_is_not() {
    let mut cluster = Cluster::form(1);
    let has_crashed = |cluster: &Cluster| {
        until_true("the node is ready", || cluster.admin(0).is_ready());
        problems(cluster).1.to_string().contains("NodeCrashed")
    };
    assert!(!has_crashed(&cluster));

    // A start that fails at its last port neither hides a crash nor counts as one.
    let start_after_failure = |node: &mut phalanx_tests::Node| {
        let taken = std::net::TcpListener::bind(node.admin_tls).unwrap();
        assert!(!node.run_until_exit().success());
        drop(taken);
        node.start();
    };
    cluster.nodes[0].kill();
    start_after_failure(&mut cluster.nodes[0]);
    assert!(has_crashed(&cluster));
    assert!(cluster.nodes[0].stop().success());
    start_after_failure(&mut cluster.nodes[0]);
    assert!(!has_crashed(&cluster));
}

#[test]
fn a_provider_and_a_name_server_that_fail_are_found_with_their_routes() {
    let dead = phalanx_tests::node::free_port().to_string();
    let settings = [("PHALANX_DNS_SERVERS", dead.as_str())];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let cluster = Cluster::form_of(gwnode(), settings.into(), 1);
    let put = |path: &str, spec: Value| {
        cluster.admin(0).must("PUT", path, &spec);
    };
    put(
        "/v1/upstreams/web",
        json!({"targets": [{"address": "web.example:80"}]}),
    );
    put(
        "/v1/policies/tokens",
        json!({"type": "jwt", "issuer": format!("http://{dead}"), "audience": ["api"]}),
    );
    put(
        "/v1/routes/web",
        json!({"hosts": ["a.example"], "upstream": "web"}),
    );
    put(
        "/v1/routes/api",
        json!({"hosts": ["b.example"], "policies": ["tokens"], "respond": {"status": 200}}),
    );
    for (kind, route, cause) in [
        ("NameUnresolved", "web", "the name server fails"),
        ("ProviderDown", "api", "can't connect to"),
    ] {
        let found = until(&format!("the doctor finds {kind} for {route}"), || {
            let report = problems(&cluster).1;
            let mut all = report["problems"].as_array()?.iter();
            all.find(|found| found["problem"] == kind && found["routes"] == json!([route]))
                .cloned()
        });
        assert!(found["what"].as_str().unwrap().contains(cause), "{found}");
        advice::follow(&cluster, &found);
        assert!(
            found["severity"] == "critical" && found["revision"].is_null(),
            "{found}"
        );
    }
}

#[test]
fn a_certificate_that_ends_a_wrong_clock_and_a_lost_majority_are_found() {
    let mut cluster = Cluster::form(2);
    let dir = tempfile::tempdir().unwrap();
    let mut params = rcgen::CertificateParams::new(["a.example".to_owned()]).unwrap();
    params.not_after = (SystemTime::now() + Duration::from_secs(7 * 86_400)).into();

    let key = rcgen::KeyPair::generate().unwrap();
    let [chain_file, key_file] =
        ["chain", "key"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&chain_file, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();

    let socket = cluster.admin(0).socket().display().to_string();
    cluster.gwctl(&[
        "--socket",
        &socket,
        "certificate",
        "set",
        "shop",
        "--chain",
        &chain_file,
        "--key",
        &key_file,
    ]);

    until_found(&cluster, &["CertificateEnds", "FewVoters"]);
    cluster
        .admin(0)
        .must("DELETE", "/v1/certificates/shop", &Value::Null);

    let report = until_found(&cluster, &["FewVoters"]);
    let mut all = report["problems"].as_array().unwrap().iter();
    assert!(
        all.all(|found| found["since_ms"] != 0 && found["nodes"][0].is_u64()),
        "{report}"
    );

    cluster.nodes[1].kill();
    Preload::build(dir.path()).load(&mut cluster.nodes[1], 3_600);
    cluster.nodes[1].start();
    until_found(&cluster, &["FewVoters", "ClockOff"]);

    cluster.nodes[1].kill();
    until_true("the doctor misses the majority", || {
        problems(&cluster).0.contains(&"NoQuorum".to_owned())
    });
    until(
        "the status shows the dead node as a voter without a phase",
        || {
            let status = cluster.admin(0).status();
            let dead = status["members"]
                .as_array()?
                .iter()
                .find(|member| member["health"] == "down")?;
            (dead["role"] == "voter" && dead["phase"] == "").then_some(())
        },
    );

    cluster.nodes[1].environment.clear();
    cluster.nodes[1].start();
    until_found(&cluster, &["FewVoters"]);
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_slow_disk_a_lost_node_and_blocked_datagrams_are_found() {
    let mut cluster = Cluster::form_linked(3);
    let dir = tempfile::tempdir().unwrap();
    let preload = Preload::build(dir.path());
    cluster.nodes[0].kill();
    preload.load(&mut cluster.nodes[0], 0);
    cluster.nodes[0]
        .environment
        .insert("PHALANX_TEST_SILENCE_S".into(), "5".into());
    cluster.nodes[0].start();
    until_true("the node is ready", || cluster.admin(0).is_ready());

    let lost = cluster.admin(2).id().to_string();
    cluster.nodes[2].kill();
    cluster.links().cut_protocol(Protocol::Udp, 1, 0);
    let subjects = |kind: &str| -> Vec<Value> {
        let report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
        let found = report["problems"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|found| found["problem"] == kind);
        found.map(|found| found["subject"].clone()).collect()
    };

    preload.set_sync_time(Duration::from_millis(110));
    let mut batch = 0;
    until("the doctor finds the slow disk", || {
        batch += 1;
        for number in 0..20 {
            drop(
                cluster
                    .admin(0)
                    .put_route(&format!("r{batch}-{number}"), "10s"),
            )
        }
        preload.set_sync_time(Duration::ZERO);
        subjects("DiskSlow").pop()
    });

    let blocked = json!(cluster.admin(1).id().to_string());
    until_true(
        "the doctor tells a lost node from blocked datagrams",
        || subjects("NodeDown") == [json!(lost)] && subjects("LimitsCutOff").contains(&blocked),
    );
}

#[test]
fn a_refusal_behind_an_unlisted_proxy_names_the_setting() {
    let cluster = Cluster::form(1);
    let document = json!({
        "version": 1,
        "policies": {"office": {"type": "ip", "allow": ["127.0.0.0/8"]}},
        "routes": {"admin": {"policies": ["office"], "respond": {"status": 200}}},
    });
    let body = json!({"document": document.to_string()});
    cluster.admin(0).must("POST", "/v1/apply?wait=all", &body);

    let mut stream = phalanx_tests::http::connect(cluster.nodes[0].proxy).unwrap();
    let headers = [("x-forwarded-for", "203.0.113.9")];
    let response = phalanx_tests::http::exchange(&mut stream, "GET", "/", &headers, b"").unwrap();
    assert_eq!(response.status, 403);

    let report = until_found(&cluster, &["UnsafeTraffic"]);
    let next = report["problems"][0]["next"].as_str().unwrap();
    assert!(next.contains("trusted_proxies"), "{next}");
}

#[test]
fn a_ban_behind_an_unlisted_proxy_is_critical() {
    let cluster = Cluster::form(1);
    let ban = json!({
        "type": "rate-limit",
        "by": "address",
        "failures": [404],
        "limit": {"requests": 10, "per": "10m"},
    });
    let document = json!({
        "version": 1,
        "policies": {"ban": ban},
        "routes": {"shop": {"policies": ["ban"], "respond": {"status": 200}}},
    });
    let body = json!({"document": document.to_string()});
    cluster.admin(0).must("POST", "/v1/apply?wait=all", &body);

    let mut stream = phalanx_tests::http::connect(cluster.nodes[0].proxy).unwrap();
    for host in 1..=10 {
        let client = format!("203.0.113.{host}");
        let headers = [("x-forwarded-for", client.as_str())];
        let response = phalanx_tests::http::exchange(&mut stream, "GET", "/", &headers, b"");
        assert_eq!(response.unwrap().status, 200);
    }

    let report = until_found(&cluster, &["UnsafeTraffic"]);
    let problem = &report["problems"][0];
    assert_eq!(problem["severity"], "critical");
    let next = problem["next"].as_str().unwrap();
    assert!(next.contains("trusted_proxies"), "{next}");
}

#[test]
fn a_maintenance_is_a_note_and_no_problem() {
    let cluster = Cluster::form(1);
    let document = json!({"version": 1, "routes": {"shop": {"respond": {"status": 200}}}});
    let body = json!({"document": document.to_string()});
    cluster.admin(0).must("POST", "/v1/apply?wait=all", &body);
    let request = json!({"route": "shop"});
    cluster
        .admin(0)
        .must("POST", "/v1/maintenance/start", &request);

    until_true("the doctor names the maintenance", || {
        let notes = problems(&cluster).1["notes"].to_string();
        notes.contains("gwctl maintenance stop --route shop")
    });
    until_found(&cluster, &[]);
}
