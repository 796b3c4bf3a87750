//! A log that nobody reads blocks neither requests, nor changes, nor the exit.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::Path,
};

use phalanx_tests::{Cluster, Node, Origin, http, until, until_true};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use serde_json::Value;

fn make_pipe(path: &Path) {
    rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
}

/// Replaces a file with a named pipe that is full. The pipe has a reader while the result lives.
fn full_pipe(path: &Path) -> File {
    fs::remove_file(path).unwrap();
    make_pipe(path);
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut pipe = File::from(rustix::fs::open(path, flags, Mode::empty()).unwrap());
    while pipe.write(&[b'\n'; 4_096]).is_ok() {}
    pipe
}

fn metric(node: &Node, name: &str) -> u64 {
    let metrics = String::from_utf8(
        node.admin
            .ask("GET", "/metrics", &Value::Null)
            .unwrap()
            .body,
    )
    .unwrap();
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
        .unwrap()
        .parse()
        .unwrap()
}

/// Sends requests until lines of this log are dropped.
fn request_until_dropped(node: &Node, name: &str) {
    until_true(&format!("{name} counts"), || {
        assert_eq!(http::get(node.proxy, "/", &[]).unwrap().status, 200);
        metric(node, name) > 0
    });
}

#[test]
#[ignore = "waits for long timers: run `cargo xtask test`"]
fn a_node_with_a_blocked_standard_error_serves_changes_and_stops() {
    let mut cluster = Cluster::form(1);
    let origin = Origin::start();
    cluster.route_to(&origin, 0);
    let node = &mut cluster.nodes[0];
    assert!(node.stop().success());
    assert!(
        node.log_text().trim_end().ends_with("stopped"),
        "the last line is written"
    );

    let log = node.data.with_extension("log");
    let _pipe = full_pipe(&log);
    for (name, value) in [
        ("PHALANX_LOG", "trace,openraft=trace"),
        ("PHALANX_ACCESS_LOG", "stderr"),
    ] {
        node.environment.insert(name.to_owned(), value.to_owned());
    }
    node.start_in_background();
    until_true("the node is ready", || node.admin.is_ready());
    let mut routes = (0..).map(|number| format!("r{number}"));
    until("lines are dropped", || {
        assert!(node.admin.put_route(&routes.next()?, "30s").status < 300);
        (metric(node, "phalanx_log_dropped_total") > 0).then_some(())
    });
    request_until_dropped(node, "phalanx_access_log_dropped_total");
    assert!(node.stop().success());

    // An error at the start is not written either, and the node still exits.
    let taken = std::net::TcpListener::bind(node.proxy).unwrap();
    assert_eq!(node.run_until_exit().code(), Some(1));
    drop(taken);
}

#[test]
fn an_access_log_in_a_named_pipe_gets_lines_once_it_has_a_reader() {
    let mut cluster = Cluster::form(1);
    let origin = Origin::start();
    let dir = tempfile::tempdir().unwrap();
    cluster.route_to(&origin, 0);
    let node = &mut cluster.nodes[0];
    let path = dir.path().join("access");
    node.kill();
    make_pipe(&path);
    node.environment
        .insert("PHALANX_ACCESS_LOG".to_owned(), path.display().to_string());
    node.start_in_background();
    until_true("the node is ready", || node.admin.is_ready());
    request_until_dropped(node, "phalanx_access_log_dropped_total");

    let reader = BufReader::new(File::open(&path).unwrap());
    until("the log reports its gap", || {
        http::get(node.proxy, "/", &[]).unwrap();
        node.log_text().find("has dropped lines")
    });
    assert!(reader.lines().any(|line| line.unwrap().contains(" GET ")));
}
