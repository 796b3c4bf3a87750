//! Limits the system calls of requests, and the memory of an empty node.

mod http2_client;
mod production;

use std::{fs, path::Path};

use http2_client::Http2Client;
use phalanx_tests::{Node, Origin, gwnode, http, node::free_port, until, until_true};
use rustls_pki_types::CertificateDer;
use serde_json::json;

/// The maximum number of system calls for a plain request on kept connections: two reads and two
/// writes.
const SYSTEM_CALLS_MAX: usize = 4;
/// The maximum number of submissions to io_uring among them: one for each write.
const SUBMISSIONS_MAX: usize = 2;
/// The maximum number of TLS records for the responses of a burst. Three records can hold them.
const BURST_RECORDS_MAX: usize = 10;
/// The maximum number of system calls for a burst and one plain request. Six are enough.
const BURST_SYSTEM_CALLS_MAX: usize = 16;
/// The maximum private memory of an empty node with two workers in a debug build, in KiB.
const EMPTY_NODE_KIB_MAX: u64 = 21 * 1_024;

const REQUESTS: usize = 200;
const BURSTS: usize = 15;
/// The number of requests that an HTTP/2 client sends with one write.
const BURST_REQUESTS: usize = 32;
const BODY_BYTES: usize = 1_024;
/// Prefixes of the system calls that wait for events or read the clock. They are not counted.
const UNCOUNTED_CALLS: [&str; 3] = ["epoll_wait", "epoll_pwait", "clock_gettime"];

fn form_cluster(node: &mut Node) {
    node.start();
    node.admin.must("POST", "/v1/cluster/init", &json!({}));
    until_true("the node is ready", || node.admin.is_ready());
}

/// Gives the node a self-signed certificate, and returns the certificate.
fn add_certificate(node: &Node) -> CertificateDer<'static> {
    let made = rcgen::generate_simple_self_signed([http2_client::HOST.to_owned()]).unwrap();
    let certificate = json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()});
    node.admin
        .must("PUT", "/v1/certificates/all?wait=all", &certificate);
    made.cert.der().clone()
}

/// Returns the thread id of the first worker.
fn find_worker(node: &Node) -> Option<String> {
    let mut threads = fs::read_dir(format!("/proc/{}/task", node.pid()?))
        .ok()?
        .flatten();
    let worker = threads.find(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.trim() == "gateway-0")
    });
    worker?.file_name().into_string().ok()
}

/// Returns the system calls from each read that begins with `marker` to the next such read.
fn split_by_request(trace: &str, marker: &str) -> Vec<Vec<String>> {
    let quoted = format!("\"{marker}");
    let mut requests: Vec<Vec<String>> = Vec::new();
    for call in trace.lines().filter(|line| line.contains('(')) {
        if call.starts_with("recv") && call.contains(&quoted) {
            requests.push(Vec::new());
        }
        if let Some(calls) = requests.last_mut()
            && !UNCOUNTED_CALLS
                .iter()
                .any(|prefix| call.starts_with(prefix))
        {
            calls.push(call.to_owned());
        }
    }
    requests.pop();
    requests
}

/// Creates a node that runs under strace. Each thread gets a file in `dir`.
fn create_traced_node(dir: &Path, io_uring: &str) -> Node {
    let mut node = Node::new(&gwnode(), dir.join("node"), None);
    node.environment
        .insert("PHALANX_IO_URING".into(), io_uring.into());
    node.use_strace(&[
        "--output-separately",
        &format!("--output={}", dir.join("trace").display()),
    ]);
    node
}

/// Returns the worker's system calls in the median of the `count` intervals between reads of
/// `marker`. That leaves out new connections and periodic work.
fn find_median_calls(dir: &Path, node: &Node, marker: &str, count: usize) -> Vec<String> {
    let file = dir.join(format!("trace.{}", find_worker(node).unwrap()));
    let mut requests = until("strace has logged a `recv` for each request", || {
        Some(split_by_request(&fs::read_to_string(&file).ok()?, marker))
            .filter(|found| found.len() == count)
    });
    requests.sort_by_key(Vec::len);
    let calls = requests.swap_remove(count / 2);
    println!("{} system calls: {calls:#?}", calls.len());
    calls
}

/// Returns the worker's system calls for a plain request.
fn trace_request(io_uring: &str) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let origin = Origin::start();
    let mut node = create_traced_node(dir.path(), io_uring);
    form_cluster(&mut node);
    node.admin.route_to(&origin);

    let mut connection = None;
    for _ in 0..=REQUESTS {
        assert_eq!(
            http::get_on(&mut connection, node.proxy, "/")
                .unwrap()
                .status,
            200
        );
    }
    find_median_calls(dir.path(), &node, "GET /", REQUESTS)
}

fn assert_within_budget(calls: &[String]) {
    assert!(
        calls.len() <= SYSTEM_CALLS_MAX,
        "A plain request makes the system calls {calls:#?}. Move the new one to the start of the \
         connection or to the worker's tick. If that is impossible, raise SYSTEM_CALLS_MAX and \
         say why in the commit."
    );
}

#[test]
#[ignore = "needs strace: run `cargo xtask test`"]
fn a_request_makes_few_system_calls_with_epoll() {
    let calls = trace_request("off");
    // Only the batch sets this flag.
    let is_batched = |call: &&String| call.starts_with("send") && call.contains("MSG_DONTWAIT");
    assert!(
        calls.iter().filter(is_batched).count() == 2,
        "A plain request makes the system calls {calls:#?}. Write each message at once and \
         through `Socket`, so that it joins the worker's batch."
    );
    assert_within_budget(&calls);
}

#[test]
#[ignore = "needs strace and io_uring: run `cargo xtask test`"]
fn a_request_makes_few_system_calls_with_io_uring() {
    let calls = trace_request("on");
    let count = |prefix: &str| calls.iter().filter(|call| call.starts_with(prefix)).count();
    assert!(
        count("send") + count("write") == 0 && count("io_uring_enter") <= SUBMISSIONS_MAX,
        "A plain request makes the system calls {calls:#?}. Write each message at once and \
         through `Socket`, so that it joins the worker's batch."
    );
    assert_within_budget(&calls);
}

/// Sends bursts of requests on one HTTP/2 connection. The route responds by itself, so all
/// responses of a burst are ready in the same round of the worker, however slow the machine is.
fn assert_bursts_within_budget(io_uring: &str) {
    let dir = tempfile::tempdir().unwrap();
    let tls = free_port();
    let mut node = create_traced_node(dir.path(), io_uring);
    node.environment
        .insert("PHALANX_PROXY_TLS".into(), tls.to_string());
    form_cluster(&mut node);
    let certificate = add_certificate(&node);
    let route = json!({"respond": {"status": 200, "body": "x".repeat(BODY_BYTES)}});
    node.admin.must("PUT", "/v1/routes/all?wait=all", &route);

    // Plain requests separate the bursts in the trace.
    let mut plain = None;
    let mut mark_trace = || {
        assert_eq!(
            http::get_on(&mut plain, node.proxy, "/").unwrap().status,
            200
        )
    };
    let mut client = Http2Client::connect(tls, certificate);
    let mut records = Vec::new();
    mark_trace();
    for _ in 0..BURSTS {
        let before = client.count_records();
        client.send_requests(BURST_REQUESTS);
        assert_eq!(
            client.read_responses(BURST_REQUESTS),
            BURST_REQUESTS * BODY_BYTES
        );
        records.push(client.count_records() - before);
        mark_trace();
    }

    records.sort_unstable();
    let records = records[BURSTS / 2];
    let calls = find_median_calls(dir.path(), &node, "GET /", BURSTS);
    assert!(
        records <= BURST_RECORDS_MAX && calls.len() <= BURST_SYSTEM_CALLS_MAX,
        "{BURST_REQUESTS} responses need {records} TLS records and the system calls {calls:#?}. \
         Collect the frames of a connection, and flush them only when its task has no more work."
    );
}

#[test]
#[ignore = "needs strace: run `cargo xtask test`"]
fn http2_responses_share_tls_records_and_system_calls_with_epoll() {
    assert_bursts_within_budget("off");
}

#[test]
#[ignore = "needs strace and io_uring: run `cargo xtask test`"]
fn http2_responses_share_tls_records_and_system_calls_with_io_uring() {
    assert_bursts_within_budget("on");
}

#[test]
fn an_empty_node_needs_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(&gwnode(), dir.path().join("node"), None);
    node.workers = 2;
    form_cluster(&mut node);

    let status = fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))
        .unwrap();
    let kib: u64 = line.trim_end_matches("kB").trim().parse().unwrap();
    println!("{kib} KiB of private memory");
    assert!(
        kib <= EMPTY_NODE_KIB_MAX,
        "An empty node has {kib} KiB of private memory. Allocate tables at their first use, and \
         check new dependencies. If that is impossible, raise EMPTY_NODE_KIB_MAX and say why in \
         the commit."
    );
}
