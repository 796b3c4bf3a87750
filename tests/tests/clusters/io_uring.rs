//! Where io_uring is forbidden, a node uses epoll alone, unless its settings demand io_uring.

use phalanx_tests::{Node, gwnode, http, until};

#[test]
#[ignore = "needs strace"]
fn without_io_uring_on_is_an_error_and_auto_falls_back() {
    ["io_uring_setup", "io_uring_enter"].into_iter().for_each(start_without);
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

    node.environment.insert("PHALANX_IO_URING".into(), "on".into());
    assert!(node.try_start().is_err_and(|status| !status.success()));
    let log = node.log_text();
    assert!(log.contains("io_uring is not available: Operation not permitted"), "{log}");
    assert!(log.contains("set io_uring to auto"), "{log}");

    node.environment.insert("PHALANX_IO_URING".into(), "auto".into());
    node.start();
    until("the node logs why it uses epoll", || {
        let is_reason = |line: &str| line.contains("using epoll alone") && line.contains("not permitted");
        node.log_text().lines().any(is_reason).then_some(())
    });
    http::get(node.proxy, "/", &[]).expect("the node responds to clients");
}
