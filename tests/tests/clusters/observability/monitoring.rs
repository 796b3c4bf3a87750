//! The dashboards and alerts in `deploy`, with a real Prometheus that is set up as the docs say.

use std::{
    collections::BTreeSet,
    fs,
    io::Write,
    net::{SocketAddr, TcpStream, UdpSocket},
    path::Path,
    process::{Child, Command, Stdio},
    time::SystemTime,
};

use phalanx_tests::{Cluster, Origin, http, node::free_port, origin::HELD, until, until_true};
use serde_json::{Value, json};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A Prometheus process. Dropping this kills it.
struct Prometheus {
    child: Child,
    address: SocketAddr,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Prometheus {
    fn start(cluster: &Cluster, dir: &Path) -> Self {
        let token = gwctl(
            cluster,
            "-o json token create --role viewer --label prometheus",
        );
        let token: Value = serde_json::from_str(&token).unwrap();
        fs::write(dir.join("phalanx-token"), token["token"].as_str().unwrap()).unwrap();
        fs::write(dir.join("phalanx-ca.pem"), gwctl(cluster, "cluster ca")).unwrap();
        fs::copy(
            format!("{ROOT}/deploy/prometheus/phalanx.rules.yml"),
            dir.join("phalanx.rules.yml"),
        )
        .unwrap();

        let page = fs::read_to_string(format!("{ROOT}/docs/reference/monitoring.md")).unwrap();
        let example = page
            .split("```yaml,part\n")
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap();
        let mut config =
            format!("global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n{example}");
        config = config.replace("/etc/prometheus", dir.to_str().unwrap());
        for (index, node) in cluster.nodes.iter().enumerate() {
            config = config.replace(
                &format!("10.0.0.{}:9000", index + 1),
                &node.admin_tls.to_string(),
            );
        }
        fs::write(dir.join("prometheus.yml"), config).unwrap();

        let address = free_port();
        let child = Command::new("prometheus")
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--log.level=warn",
            ])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(dir)
            .stdin(Stdio::null())
            .spawn();
        Self {
            child: child.expect("prometheus is in PATH"),
            address,
        }
    }

    /// Returns the data of an answer, or `None` while Prometheus starts.
    fn get(&self, target: &str) -> Option<Value> {
        let answer = http::get(self.address, target, &[])
            .ok()
            .filter(|answer| answer.status != 503)?;
        assert_eq!(
            answer.status,
            200,
            "{target}: {}",
            String::from_utf8_lossy(&answer.body)
        );
        Some(answer.json()["data"].take())
    }

    /// True if a query of a dashboard has had a number as its result in the last 2 minutes.
    fn has_data(&self, query: &str) -> bool {
        let variables = [
            ("$job", "phalanx"),
            ("$node", ".*"),
            ("$route", ".*"),
            ("$upstream", ".*"),
            ("$__rate_interval", "1m"),
            ("$__interval", "2s"),
            ("$__range", "1h"),
        ];
        let query = variables
            .iter()
            .fold(query.to_owned(), |query, (name, value)| {
                query.replace(name, value)
            });
        let query: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let target = format!(
            "/api/v1/query_range?query={query}&start={}&end={now_s}&step=1",
            now_s - 120
        );
        self.get(&target).is_some_and(|data| {
            let series = data["result"].as_array().unwrap().iter();
            series
                .flat_map(|series| series["values"].as_array().unwrap())
                .any(|point| point[1] != "NaN")
        })
    }

    /// The alerts whose conditions are not met.
    fn inactive_alerts(&self) -> Option<Vec<Value>> {
        let data = self.get("/api/v1/rules")?;
        let inactive = data["groups"][0]["rules"]
            .as_array()?
            .iter()
            .filter(|rule| rule["state"] == "inactive");
        Some(inactive.map(|rule| rule["name"].clone()).collect())
    }
}

fn gwctl(cluster: &Cluster, line: &str) -> String {
    let socket = cluster.admin(0).socket().display().to_string();
    cluster.gwctl(
        &["--socket", &socket]
            .into_iter()
            .chain(line.split(' '))
            .collect::<Vec<_>>(),
    )
}

/// Collects the queries of panels, marks and variables.
fn find_queries(value: &Value, queries: &mut BTreeSet<String>) {
    queries.extend(value["expr"].as_str().map(str::to_owned));
    let values = value["definition"]
        .as_str()
        .and_then(|text| text.strip_prefix("label_values("));
    if let Some((series, label)) =
        values.and_then(|text| text.trim_end_matches(')').rsplit_once(", "))
    {
        // Only series that have the label.
        queries.insert(format!("{series} unless on ({label}) vector(1)"));
    }

    let members = value
        .as_object()
        .into_iter()
        .flat_map(|object| object.values());
    for part in members.chain(value.as_array().into_iter().flatten()) {
        find_queries(part, queries);
    }
}

fn dashboard_queries() -> BTreeSet<String> {
    let mut queries = BTreeSet::new();
    for file in fs::read_dir(format!("{ROOT}/deploy/grafana")).unwrap() {
        let dashboard: Value =
            serde_json::from_slice(&fs::read(file.unwrap().path()).unwrap()).unwrap();
        assert_eq!(dashboard["annotations"]["list"][0]["name"], "Revisions");
        find_queries(&dashboard, &mut queries);
    }
    queries
}

/// Applies a config in which everything goes wrong that the dashboards can show.
fn configure(cluster: &Cluster, origin: &Origin, dir: &Path) {
    let up = json!({"address": origin.address.to_string()});
    let down = json!({"address": "127.0.0.1:1"});
    let route = |name: &str, upstream: &str, policies: &[&str]| {
        json!({
            "match": [{"path": {"prefix": format!("/{name}")}}],
            "upstream": upstream,
            "policies": policies,
        })
    };
    let marked = json!({"headers": {"set": {"x-second": "1"}}});
    let is_marked = json!({"path": {"prefix": "/down"}, "headers": {"x-second": {"exact": "1"}}});
    let document = json!({
        "version": 1,
        "upstreams": {
            "good": {"targets": [up]},
            "flaky": {"targets": [up, down], "health": {"passive": {"failures": 1, "eject": "1s"}}},
            "down": {
                "targets": [{"address": cluster.nodes[1].proxy.to_string()}],
                "retry": {"on": ["gateway_error"], "budget": {"percent": 0, "min_per_s": 0}},
            },
            "checked": {
                "targets": [up, down],
                "health": {"active": {"tcp": {}, "interval": "500ms", "timeout": "250ms"}},
            },
            "full": {"targets": [up], "limits": {"requests": 1}, "timeout": {"response": "5m"}},
        },
        "policies": {
            "few": {"type": "rate-limit", "by": "all", "limit": {"requests": 1, "per": "1s"}},
            "watch": {"type": "rate-limit", "by": "all", "limit": {"requests": 1, "per": "1s"}, "shadow": true},
            "drill": {"type": "fault", "panic": {}},
        },
        "routes": {
            "limited": route("limited", "good", &["few"]),
            "watched": route("watched", "good", &["watch"]),
            "buggy": route("buggy", "good", &["drill"]),
            "flaky": route("flaky", "flaky", &[]),
            // Another node is the target that fails.
            "down": {
                "match": [{"path": {"prefix": "/down"}}],
                "upstream": "down",
                "request": marked,
            },
            "second": {"match": [is_marked], "respond": {"status": 503}},
            "held": route("held", "full", &[]),
            "full": route("full", "full", &[]),
        },
        "tcp_routes": {"db": {"listeners": ["db"], "upstream": "good"}},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );

    let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
    let chain = dir.join("chain.pem");
    let key = dir.join("key.pem");
    fs::write(&chain, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    gwctl(
        cluster,
        &format!(
            "certificate set shop --chain {} --key {}",
            chain.display(),
            key.display()
        ),
    );
}

/// Sends requests to all routes, garbage to the gossip, and a change of the config.
fn cause_trouble(cluster: &Cluster, round: usize) {
    let node = &cluster.nodes[0];
    for path in ["/limited", "/watched", "/buggy", "/flaky", "/down", "/full"].repeat(3) {
        http::get(node.proxy, path, &[]).unwrap();
    }

    // The node may close the connection before the whole body was sent.
    let _ = http::exchange(
        &mut http::connect(node.proxy).unwrap(),
        "POST",
        "/flaky",
        &[],
        &[0; 2_000],
    );
    UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .send_to(b"garbage", node.peer)
        .unwrap();
    cluster.admin(0).put_route(&format!("round-{round}"), "5s");
    // Otherwise, the node would check itself only after a minute.
    cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
}

#[test]
#[ignore = "needs Prometheus: run `cargo xtask test`"]
fn each_query_of_the_dashboards_and_alerts_finds_data() {
    let dir = tempfile::tempdir().unwrap();
    let origin = Origin::start();
    let tcp = free_port();
    let mut cluster = Cluster::form(3);
    let node = &mut cluster.nodes[0];
    node.stop();
    node.environment
        .insert("PHALANX_TCP".to_owned(), format!("db={tcp}"));
    node.environment
        .insert("PHALANX_BODY_BYTES_MAX".to_owned(), "1KiB".to_owned());
    node.start();
    until_true("the node is ready", || cluster.admin(0).is_ready());
    cluster.leader();

    let prometheus = Prometheus::start(&cluster, dir.path());
    configure(&cluster, &origin, dir.path());
    let _tunnel = TcpStream::connect(tcp).unwrap();
    let mut held = TcpStream::connect(cluster.nodes[0].proxy).unwrap();
    write!(held, "GET {HELD} HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
    until_true("the upstream is full", || origin.held() == 1);

    let queries = dashboard_queries();
    let mut rounds = 0..;
    assert!(queries.len() > 50, "{queries:?}");
    for query in queries {
        until(&format!("this query finds data: {query}"), || {
            let has_data = prometheus.has_data(&query);
            if !has_data {
                cause_trouble(&cluster, rounds.next()?);
            }
            has_data.then_some(())
        });
    }

    let stopped = cluster.others(cluster.leader()).into_iter().max().unwrap();
    cluster.nodes[stopped].kill();
    until("the conditions of all alerts are met", || {
        cause_trouble(&cluster, rounds.next()?);
        prometheus.inactive_alerts().filter(Vec::is_empty)
    });
}

#[test]
#[ignore = "needs Prometheus: run `cargo xtask test`"]
fn alerts_fire_in_time_and_not_without_reason() {
    let tests = format!("{ROOT}/deploy/prometheus/phalanx.rules.test.yml");
    let output = Command::new("promtool")
        .args(["test", "rules", &tests])
        .output()
        .expect("promtool is in PATH");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}
