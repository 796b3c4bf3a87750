//! Limits the system calls of a plain request, and the memory of an empty node.

use std::fs;

use phalanx_tests::{Node, Origin, gwnode, http, until};
use serde_json::json;

/// The maximum number of system calls for a plain request on kept connections: two reads and two writes.
const SYSTEM_CALLS_MAX: usize = 4;
/// The maximum number of submissions to io_uring among them: one for each write.
const SUBMISSIONS_MAX: usize = 2;
/// The maximum private memory of an empty node with two workers in a debug build, in KiB.
const EMPTY_NODE_KIB_MAX: u64 = 20 * 1_024;

const REQUESTS: usize = 200;
/// Prefixes of the system calls that wait for events or read the clock. They are not counted.
const UNCOUNTED_CALLS: [&str; 3] = ["epoll_wait", "epoll_pwait", "clock_gettime"];

fn form_cluster(node: &mut Node) {
    node.start();
    node.admin.must("POST", "/v1/cluster/init", &json!({}));
    until("the node is ready", || node.admin.is_ready().then_some(()));
}

/// Returns the thread id of the first worker.
fn find_worker(node: &Node) -> Option<String> {
    let mut threads = fs::read_dir(format!("/proc/{}/task", node.pid()?)).ok()?.flatten();
    let worker = threads.find(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.trim() == "gateway-0")
    });
    worker?.file_name().into_string().ok()
}

/// Returns the names of the system calls from the read of each request to the read of the next one.
fn split_by_request(trace: &str) -> Vec<Vec<String>> {
    let mut requests: Vec<Vec<String>> = Vec::new();
    for (name, arguments) in trace.lines().filter_map(|line| line.split_once('(')) {
        if name.starts_with("recv") && arguments.contains("\"GET /") {
            requests.push(Vec::new());
        }
        if let Some(calls) = requests.last_mut()
            && !UNCOUNTED_CALLS.iter().any(|prefix| name.starts_with(prefix))
        {
            calls.push(name.to_owned());
        }
    }
    requests.pop();
    requests
}

/// Returns the worker's system calls for the median request. That leaves out the first connection to
/// the target, and periodic work.
fn trace_request(io_uring: &str) -> Vec<String> {
    let (dir, origin) = (tempfile::tempdir().unwrap(), Origin::start());
    let trace = dir.path().join("trace").display().to_string();
    let mut node = Node::new(&gwnode(), dir.path().join("node"), None);
    node.environment.insert("PHALANX_IO_URING".into(), io_uring.into());
    node.use_strace(&["--output-separately", &format!("--output={trace}")]);
    form_cluster(&mut node);
    node.admin.route_to(&origin);

    let mut connection = None;
    for _ in 0..=REQUESTS {
        assert_eq!(http::get_on(&mut connection, node.proxy, "/").unwrap().status, 200);
    }
    let file = format!("{trace}.{}", find_worker(&node).unwrap());
    let mut requests = until("strace has logged a `recv` for each request", || {
        Some(split_by_request(&fs::read_to_string(&file).ok()?)).filter(|found| found.len() == REQUESTS)
    });
    requests.sort_by_key(Vec::len);
    let calls = requests.swap_remove(REQUESTS / 2);
    println!("{} system calls per request with io_uring {io_uring}: {calls:?}", calls.len());
    calls
}

fn assert_within_budget(calls: &[String]) {
    assert!(
        calls.len() <= SYSTEM_CALLS_MAX,
        "A plain request makes the system calls {calls:?}. Move the new one to the start of the connection \
         or to the worker's tick. If that is impossible, raise SYSTEM_CALLS_MAX and say why in the commit."
    );
}

#[test]
#[ignore = "needs strace"]
fn a_request_makes_few_system_calls_with_epoll() {
    assert_within_budget(&trace_request("off"));
}

#[test]
#[ignore = "needs strace and io_uring"]
fn a_request_makes_few_system_calls_with_io_uring() {
    let calls = trace_request("on");
    let count = |prefix: &str| calls.iter().filter(|name| name.starts_with(prefix)).count();
    assert!(
        count("send") + count("write") == 0 && count("io_uring_enter") <= SUBMISSIONS_MAX,
        "A plain request makes the system calls {calls:?}. Write each message at once and through `Socket`, \
         so that it joins the worker's batch."
    );
    assert_within_budget(&calls);
}

#[test]
fn an_empty_node_needs_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(&gwnode(), dir.path().join("node"), None);
    node.workers = 2;
    form_cluster(&mut node);
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    let kib: u64 = line.trim_end_matches("kB").trim().parse().unwrap();
    println!("{kib} KiB of private memory");
    assert!(
        kib <= EMPTY_NODE_KIB_MAX,
        "An empty node has {kib} KiB of private memory. Allocate tables at their first use, and check new \
         dependencies. If that is impossible, raise EMPTY_NODE_KIB_MAX and say why in the commit."
    );
}
