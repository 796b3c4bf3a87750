//! In an incident, the list of problems names the true causes.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener},
    sync::mpsc,
    thread,
    time::Duration,
};

use phalanx_tests::{Cluster, Origin, advice, gwctl::formed, http, until};
use serde_json::{Value, json};

/// Requests these paths from all nodes in turn, until the returned sender is dropped.
fn send_traffic(proxies: Vec<SocketAddr>, paths: &'static [&str]) -> mpsc::Sender<()> {
    let (sender, stopped) = mpsc::channel();
    thread::spawn(move || {
        for proxy in proxies.iter().cycle() {
            for path in paths {
                let _ = http::get(*proxy, path, &[]);
            }
            if stopped.recv_timeout(Duration::from_millis(100))
                == Err(mpsc::RecvTimeoutError::Disconnected)
            {
                return;
            }
        }
    });
    sender
}

/// Answers the request on the next connection with this status.
fn respond(listener: &TcpListener, status: &str) {
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    (&mut stream)
        .lines()
        .map_while(Result::ok)
        .find(String::is_empty);
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    stream.get_mut().write_all(response.as_bytes()).unwrap();
}

/// Waits for a problem that has harmed this route. Ignores slow responses, which other tests can
/// cause. Runs the commands that the problem suggests.
fn problem_of(cluster: &Cluster, route: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let mut printed = Vec::new();
    let problem = until(&format!("a problem names {route}"), || {
        let report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
        let problems = report["problems"].as_array()?;
        let texts: Vec<String> = problems
            .iter()
            .map(|found| found["what"].to_string())
            .collect();
        if texts != printed {
            println!("waiting for {route}: {}", texts.join("\n  "));
            printed = texts;
        }

        let names_route =
            |found: &&Value| found["impact"].is_object() && found["routes"] == json!([route]);
        let is_slow = |found: &Value| found["what"].to_string().contains("slow responses");
        problems
            .iter()
            .filter(names_route)
            .find(|found| !is_slow(found) && is_wanted(found))
            .cloned()
    });
    advice::follow(cluster, &problem);
    problem
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn simultaneous_incidents_each_have_their_own_cause() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, gwctl) = formed(dir.path());
    cluster.join();
    // Once this port is closed, another test could get it on 127.0.0.1.
    let web = Origin::start();
    let payments = TcpListener::bind("127.0.48.1:0").unwrap();
    let broken = TcpListener::bind("127.0.0.1:0").unwrap();
    let broken_address = broken.local_addr().unwrap().to_string();
    thread::spawn(move || {
        loop {
            respond(&broken, "500 Internal Server Error");
        }
    });

    let route = |path: &str, upstream: &str| {
        json!({
            "match": [{"path": {"prefix": path}}],
            "upstream": upstream,
        })
    };
    let upstream = |address: SocketAddr| json!({"targets": [{"address": address.to_string()}]});
    let document = json!({
        "version": 1,
        "upstreams": {
            "web": upstream(web.address),
            "payments": upstream(payments.local_addr().unwrap()),
            "pair": {
                "targets": [{"address": web.address.to_string()}, {"address": broken_address}],
            },
        },
        "policies": {"keys": {"type": "api-key"}},
        "routes": {
            "shop": route("/shop", "web"),
            "old": route("/old", "web"),
            "pay": route("/pay", "payments"),
            "half": route("/half", "pair"),
        },
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let _traffic = send_traffic(
        cluster.proxies(&[0, 1]),
        &["/shop", "/old", "/pay", "/half", "/wp-login.php"],
    );

    // These requests are the baseline.
    for _ in 0..150 {
        respond(&payments, "200 OK");
    }
    drop(payments);

    let change = |line: &str| gwctl.json(line)["revision"].clone();
    let locked = change("route set shop --add policies=keys -m oops");
    let moved = change("route set old --path /older");
    change("route set pay --set labels.team=money");
    change("route set shop --set response.headers.set.x-version=two");

    let lockout = problem_of(&cluster, "shop", |_| true);
    let what = lockout["what"].as_str().unwrap();
    assert!(
        what.starts_with("shop: refusals (401 key_missing) rose from "),
        "{lockout}"
    );
    assert!(what.ends_with("(\"oops\")"), "{lockout}");
    assert_eq!(
        (&lockout["revision"], &lockout["severity"]),
        (&locked, &json!("critical"))
    );

    let lost = problem_of(&cluster, "old", |_| true);
    assert_eq!(lost["revision"], moved);
    assert!(
        lost["impact"]["usual"].as_f64() < Some(0.1),
        "the scanner is not part of the route: {lost}"
    );

    let outage = problem_of(&cluster, "pay", |found| found["problem"] == "TargetsOut");
    assert_eq!(
        (&outage["subject"], &outage["revision"]),
        (&json!("payments"), &Value::Null)
    );

    let outlier = format!("they come from target {broken_address} of upstream pair");
    problem_of(&cluster, "half", |found| {
        found["what"].as_str().unwrap().contains(&outlier)
    });
    assert!(gwctl.must("traffic").contains("shop: refusals"));

    change("route set shop --remove policies --unprotect shop");
    let ended = problem_of(&cluster, "shop", |found| found["ended_ms"].is_u64());
    // A few successes after the repair end the incident, so its last share still has refusals.
    let peak = ended["impact"]["peak"].as_f64();
    assert!(
        peak > Some(0.9) && ended["impact"]["share"].as_f64() < peak,
        "{ended}"
    );
}
