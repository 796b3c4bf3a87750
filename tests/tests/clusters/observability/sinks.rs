//! Log lines, traces and the audit log reach real receivers: rsyslog, and one with OpenTelemetry's
//! definitions.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    sync::mpsc,
};

use phalanx_tests::{Cluster, Origin, gwnode, http, node::free_port, until, until_true};
use serde_json::{Value, json};

use crate::proxy::grpc_and_soap::python;

/// A receiver, which is killed at the end.
struct Receiver(Child);

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts rsyslog with TLS. It writes the fields of each message as a line of JSON into `syslog`.
fn rsyslog(dir: &Path, address: SocketAddr) -> Receiver {
    let dir = dir.display();
    let port = address.port();
    let config = format!(
        r#"global(workDirectory="{dir}" defaultNetstreamDriverCAFile="{dir}/cert.pem"
                  defaultNetstreamDriverCertFile="{dir}/cert.pem" defaultNetstreamDriverKeyFile="{dir}/key.pem")
           module(load="imtcp" streamDriver.name="gtls" streamDriver.mode="1" streamDriver.authMode="anon")
           input(type="imtcp" address="127.0.0.1" port="{port}")
           template(name="fields" type="string"
                    string="{{\"pri\":\"%pri-text%\",\"host\":\"%hostname%\",\"id\":\"%msgid%\",\"line\":%msg%}}\n")
           if $app-name == "phalanx" then action(type="omfile" file="{dir}/syslog" template="fields")"#
    );
    let file = format!("{dir}/rsyslog.conf");
    fs::write(&file, config).unwrap();

    let started = Command::new("rsyslogd")
        .args(["-n", "-iNONE", "-f", &file])
        .spawn();
    Receiver(started.expect("rsyslogd is in PATH"))
}

/// Starts the receiver of OTLP, and returns its address.
fn otlp_receiver(file: &Path) -> (Receiver, String) {
    let mut receiver = Receiver(
        python("otlp_receiver.py")
            .arg(file)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let address = BufReader::new(receiver.0.stdout.take().unwrap())
        .lines()
        .next();
    (
        receiver,
        address.expect("the receiver prints its address").unwrap(),
    )
}

/// Returns the complete lines of JSON in a file.
fn lines(file: &Path) -> Vec<Value> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let complete = text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    complete
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}")))
        .collect()
}

/// Waits for a line with this value at this JSON pointer.
fn until_line(file: &Path, pointer: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    until(
        &format!("{pointer} is {value} in {}", file.display()),
        || {
            lines(file)
                .into_iter()
                .find(|line| line.pointer(pointer) == Some(&value))
        },
    )
}

fn apply(cluster: &Cluster, index: usize, document: &Value) {
    cluster.admin(index).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
}

/// Starts a receiver of syslog that returns the numbers of the audit records.
fn audit_receiver(address: SocketAddr) -> mpsc::Receiver<u64> {
    let listener = TcpListener::bind(address).unwrap();
    let (numbers, received) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            let text = io::read_to_string(&stream).unwrap_or_default();
            for rest in text.split("\"number\":").skip(1) {
                let _ = numbers.send(rest.split(',').next().unwrap().parse().unwrap());
            }
        }
    });
    received
}

#[test]
#[ignore = "keeps a cluster busy for long: run `cargo xtask test`"]
fn the_next_leader_sends_the_audit_records_of_an_outage_and_no_earlier_ones() {
    let mut cluster = Cluster::form(3);
    let address = free_port();
    let document = json!({
        "version": 1,
        "upstreams": {"siem": {"targets": [{"address": address.to_string()}]}},
        "sinks": {"siem": {"type": "syslog", "upstream": "siem", "audit": true, "spool": "8MiB"}},
    });
    apply(&cluster, 0, &document);

    let newest = |cluster: &Cluster, index| {
        cluster
            .admin(index)
            .must("GET", "/v1/audit?limit=1", &Value::Null)["items"][0]["number"]
            .as_u64()
            .unwrap()
    };
    let change = |cluster: &Cluster, index, name: &str| {
        until_true("a change is made", || {
            cluster.admin(index).put_route(name, "10s").status < 300
        });
    };
    let first = cluster.leader();
    for number in 0..120 {
        change(&cluster, first, &format!("r{number}"));
    }
    cluster.nodes[first].kill();

    let second = cluster.leader_among(&cluster.others(first));
    let received = audit_receiver(address);
    let mut numbers = BTreeSet::new();
    change(&cluster, second, "second");

    let last = newest(&cluster, second);
    until_true("the receiver has all records", || {
        numbers.extend(received.try_iter());
        numbers.iter().copied().eq(1..=last)
    });

    // A leader that stops saves its position, which is no record itself.
    cluster.nodes[first].start();
    until_true("the first leader has caught up", || {
        cluster.admin(first).has_route("second")
    });
    assert!(cluster.nodes[second].stop().success());
    let third = cluster.leader_among(&cluster.others(second));
    change(&cluster, third, "third");
    assert_eq!(
        until("the receiver has the next record", || received
            .try_recv()
            .ok()),
        last + 1
    );
    assert_eq!(newest(&cluster, third), last + 1);
}

#[test]
#[ignore = "needs rsyslog: run `cargo xtask test`"]
fn rsyslog_gets_all_lines_and_the_whole_audit_log_although_the_leader_is_killed() {
    let mut cluster = Cluster::form(3);
    let origin = Origin::start();
    let dir = tempfile::tempdir().unwrap();
    let address = free_port();
    let syslog = dir.path().join("syslog");
    let certified = rcgen::generate_simple_self_signed(["siem.test".to_owned()]).unwrap();
    fs::write(dir.path().join("cert.pem"), certified.cert.pem()).unwrap();
    fs::write(
        dir.path().join("key.pem"),
        certified.signing_key.serialize_pem(),
    )
    .unwrap();
    cluster.route_to(&origin, 0);

    let tls = json!({"ca": certified.cert.pem(), "sni": "siem.test"});
    let logs = json!({"headers": ["user-agent"]});
    let document = json!({
        "version": 1,
        "upstreams": {"siem": {"tls": tls, "targets": [{"address": address.to_string()}]}},
        "sinks": {
            "siem": {
                "type": "syslog",
                "upstream": "siem",
                "logs": logs,
                "audit": true,
                "spool": "8MiB",
            },
        },
    });
    apply(&cluster, 0, &document);

    // The receiver is down, so the line waits on the disk.
    let leader = cluster.leader();
    let agent = "\"} 9 <1>1 forged\u{2028}";
    http::get(
        cluster.nodes[leader].proxy,
        "/spooled",
        &[("user-agent", agent)],
    )
    .unwrap();

    let spool = cluster.nodes[leader]
        .data
        .join("gateway/spools/siem/00000000000000000001.log");
    until("the line is in the spool", || {
        String::from_utf8_lossy(&fs::read(&spool).ok()?).find("/spooled")
    });
    cluster.nodes[leader].kill();

    let next = cluster.leader_among(&cluster.others(leader));
    let _rsyslog = rsyslog(dir.path(), address);
    until_true("a change is made", || {
        cluster.admin(next).put_route("late", "10s").status < 300
    });

    let newest = cluster.admin(next).must("GET", "/v1/audit", &Value::Null)["items"][0].clone();
    let record = until_line(&syslog, "/line", newest.clone());
    assert!(
        record["id"] == "audit" && record["pri"] == "local0.notice",
        "{record}"
    );

    let numbers: BTreeSet<u64> = lines(&syslog)
        .iter()
        .filter_map(|line| line["line"]["number"].as_u64())
        .collect();
    assert!(
        numbers
            .iter()
            .copied()
            .eq(1..=newest["number"].as_u64().unwrap()),
        "{numbers:?}"
    );

    cluster.nodes[leader].start();
    let message = until_line(&syslog, "/line/path", "/spooled");
    assert!(
        message["id"] == "access" && message["line"]["headers"]["user-agent"] == agent,
        "{message}"
    );
}

#[test]
#[ignore = "needs Python with OpenTelemetry: run `cargo xtask test`"]
fn opentelemetry_reads_traces_and_logs_and_a_rotated_log_continues() {
    let dir = tempfile::tempdir().unwrap();
    let received = dir.path().join("otlp");
    let access_log = dir.path().join("access.log");
    let environment = [
        ("PHALANX_ACCESS_LOG", access_log.to_str().unwrap()),
        ("PHALANX_LOG_FORMAT", "json"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let cluster = Cluster::form_of(gwnode(), environment.into(), 1);
    let origin = Origin::start();
    let (_receiver, address) = otlp_receiver(&received);
    let node = &cluster.nodes[0];
    cluster.route_to(&origin, 0);

    let logs = json!({"headers": ["user-agent"], "omit": ["client"]});
    let document = json!({
        "version": 1,
        "upstreams": {"collector": {"targets": [{"address": address}]}},
        // The origin reads only UTF-8.
        "routes": {
            "all": {"upstream": "origin", "request": {"headers": {"remove": ["user-agent"]}}},
        },
        "sinks": {
            "all": {
                "type": "otlp",
                "upstream": "collector",
                "traces": {"percent": 100},
                "logs": logs,
                "audit": true,
            },
        },
    });
    apply(&cluster, 0, &document);

    // A receiver refuses a whole request for one text that is not UTF-8.
    let theirs = "4bf92f3577b34da6a3ce929d0e0e4736";
    let head = format!(
        "PURGE /a?key=1 HTTP/1.1\r\nHost: a:81\r\nTraceparent: 00-{theirs}-00f067aa0ba902b7-01\r\n"
    );
    let mut client = TcpStream::connect(node.proxy).unwrap();
    client
        .write_all(&[head.as_bytes(), b"User-Agent: \xff\xc3\r\n\r\n"].concat())
        .unwrap();

    let server = until_line(&received, "/kind", "SPAN_KIND_SERVER");
    let attributes = &server["attributes"];
    assert!(
        server["name"] == "HTTP all" && server["links"] == json!([theirs]),
        "{server}"
    );
    assert!(
        attributes["http.request.method"] == "_OTHER" && attributes["url.path"] == "/a",
        "{server}"
    );
    assert!(
        attributes["server.address"] == "a" && attributes["server.port"] == 81,
        "{server}"
    );
    assert!(
        server["service"]["service.name"] == "phalanx" && server["status"] == "STATUS_CODE_UNSET"
    );

    let attempt = until_line(&received, "/parent", server["span"].clone());
    assert!(
        attempt["trace"] == server["trace"]
            && attempt["attributes"]["server.port"] == origin.address.port()
    );

    let times = [
        &server["start"],
        &attempt["start"],
        &attempt["end"],
        &server["end"],
    ];
    assert!(times.map(Value::as_u64).is_sorted(), "{times:?}");

    let record = until_line(&received, "/body", "PURGE /a 200");
    let attributes = &record["attributes"];
    assert!(
        record["span"] == server["span"] && attributes.get("client").is_none(),
        "{record}"
    );
    assert_eq!(attributes["headers.user-agent"], "\u{fffd}\u{fffd}");
    assert_eq!(
        until_line(&received, "/attributes/number", 1)["event"],
        "phalanx.audit"
    );

    until_line(&access_log, "/trace_id", server["trace"].clone());
    fs::rename(&access_log, dir.path().join("access.log.1")).unwrap();
    node.hang_up();
    until("the log is opened again", || {
        node.log_text().find("opened the access log again")
    });
    http::get(node.proxy, "/rotated", &[]).unwrap();
    until_line(&access_log, "/path", "/rotated");

    // A receiver that refuses everything.
    let document = json!({
        "version": 1,
        "routes": {
            "closed": {"match": [{"path": {"exact": "/v1/logs"}}], "respond": {"status": 403}},
        },
        "upstreams": {"collector": {"targets": [{"address": node.proxy.to_string()}]}},
    });
    apply(&cluster, 0, &document);

    let found = until("the doctor reports the sink", || {
        let report = cluster.admin(0).must("GET", "/v1/problems", &Value::Null);
        let mut problems = report["problems"].as_array().unwrap().iter();
        problems
            .find(|found| found["what"].as_str().unwrap().ends_with("403 Forbidden"))
            .cloned()
    });
    assert!(
        found["problem"] == "SinkBehind" && found["subject"] == "all",
        "{found}"
    );
}
