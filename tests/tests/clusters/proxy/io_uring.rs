//! Where io_uring is forbidden, a node uses epoll alone, unless its settings demand io_uring.
//! A worker whose ring fails also continues with epoll alone.

use phalanx_tests::{Node, Origin, gwnode, http, until_true};
use serde_json::json;

#[test]
#[ignore = "needs strace: run `cargo xtask test`"]
fn without_io_uring_on_is_an_error_and_auto_falls_back() {
    for system_call in ["io_uring_setup", "io_uring_enter"] {
        start_without(system_call);
    }
}

fn start_without(system_call: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(&gwnode(), dir.path().join("node"), None);
    // Docker's seccomp profile returns the same error.
    node.use_strace(&[
        &format!("--trace={system_call}"),
        &format!("--inject={system_call}:error=EPERM"),
        "--output=/dev/null",
    ]);

    node.environment
        .insert("PHALANX_IO_URING".into(), "on".into());
    assert!(node.try_start().is_err_and(|status| !status.success()));
    let log = node.log_text();
    assert!(
        log.contains("io_uring is not available: Operation not permitted"),
        "{log}"
    );
    assert!(log.contains("set io_uring to auto"), "{log}");

    node.environment
        .insert("PHALANX_IO_URING".into(), "auto".into());
    node.start();
    until_true("the node logs why it uses epoll", || {
        let is_reason =
            |line: &str| line.contains("using epoll alone") && line.contains("not permitted");
        node.log_text().lines().any(is_reason)
    });
    http::get(node.proxy, "/", &[]).expect("the node responds to clients");
}

#[test]
#[ignore = "needs strace and io_uring: run `cargo xtask test`"]
fn a_worker_with_io_uring_loses_no_request_if_its_ring_fails() {
    let dir = tempfile::tempdir().unwrap();
    let origin = Origin::start();
    let mut node = Node::new(&gwnode(), dir.path().join("node"), None);
    // strace counts the calls of each thread. The first one checks the new ring.
    node.use_strace(&[
        "--trace=io_uring_enter",
        "--inject=io_uring_enter:error=EIO:when=3+",
        "--output=/dev/null",
    ]);
    node.environment
        .insert("PHALANX_IO_URING".into(), "on".into());
    node.start();
    node.admin.must("POST", "/v1/cluster/init", &json!({}));
    until_true("the node is ready", || node.admin.is_ready());
    node.admin.route_to(&origin);

    let mut connection = None;
    for _ in 0..3 {
        assert_eq!(
            http::get_on(&mut connection, node.proxy, "/")
                .unwrap()
                .status,
            200
        );
    }
    until_true("the node logs the failure", || {
        node.log_text().contains("io_uring has failed")
    });
}
