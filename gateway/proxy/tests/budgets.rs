//! Limits the heap use of requests and idle connections. The allocator counts for the whole
//! process, so this program has only one test, and its client and target allocate nothing.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

#[path = "data_plane/support/clients.rs"]
mod clients;
#[path = "budgets/production.rs"]
mod production;
#[path = "data_plane/support/mod.rs"]
mod support;

use std::{
    alloc::System,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::mpsc::sync_channel,
    thread,
    time::Duration,
};

use serde_json::json;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use support::{settings, start_with_upstream};

/// The maximum number of allocations for a plain GET request on kept connections.
const ALLOCATIONS_MAX: usize = 7;
/// The same for a browser's request with TLS, an API key, a rate limit, a quota and an access log.
const PRODUCTION_ALLOCATIONS_MAX: usize = 15;
/// The maximum heap memory of an idle client connection, in bytes.
const IDLE_BYTES_MAX: usize = 2_048;

/// Both ends of these connections fit into the usual limit of 1,024 file descriptors.
const CONNECTIONS: usize = 400;
const ROUNDS: usize = 100;
const WARM_UP_REQUESTS: usize = 50;
/// On a busy machine, only short rounds fit between the periodic work of a worker.
const REQUESTS_PER_ROUND: usize = 10;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Reads a message that ends with `end`. Returns `false` if the peer has closed the connection.
fn read_message(mut stream: impl Read, end: &[u8]) -> bool {
    let mut buffer = [0; 4_096];
    let mut length = 0;
    while !buffer[..length].ends_with(end) {
        match stream.read(&mut buffer[length..]) {
            Ok(0) | Err(_) => return false,
            Ok(count) => length += count,
        }
    }
    true
}

fn start_target() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            thread::spawn(move || {
                while read_message(&stream, b"\r\n\r\n") {
                    stream
                        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
                        .unwrap();
                }
            });
        }
    });
    address
}

fn get(mut client: &TcpStream) {
    client
        .write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        .unwrap();
    assert!(
        read_message(client, b"\r\n\r\nhello"),
        "the target's response has not arrived"
    );
}

/// Returns a connection that has had one request.
fn open_connection(gateway: SocketAddr) -> TcpStream {
    let client = TcpStream::connect(gateway).unwrap();
    client
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    get(&client);
    client
}

/// Returns the allocations per request. It takes the best round, to leave out periodic work and
/// buffers that still grow.
fn count_allocations(client: &TcpStream) -> usize {
    let rounds = (0..ROUNDS).map(|_| {
        let region = Region::new(ALLOCATOR);
        for _ in 0..REQUESTS_PER_ROUND {
            get(client);
        }
        let change = region.change();
        change.allocations + change.reallocations
    });
    (rounds.min().unwrap() + REQUESTS_PER_ROUND / 2) / REQUESTS_PER_ROUND
}

#[tokio::test]
async fn requests_and_idle_connections_keep_to_their_heap_budgets() {
    let (sender, batches) = sync_channel(128);
    let mut settings = settings();
    settings.traffic = Some(sender);
    // On a busy machine, the first connections would time out before the last one is open.
    settings.limits.idle_timeout = Duration::from_secs(3_600);

    let gateway = start_with_upstream(
        settings,
        json!({"targets": [{"address": start_target().to_string()}]}),
    );
    let address = gateway.inner.address();
    let live_bytes = || {
        while batches.try_recv().is_ok() {}
        let stats = ALLOCATOR.stats();
        stats.bytes_allocated - stats.bytes_deallocated
    };

    // The first requests fill the connection pool and the worker's buffers, and are copied for plans.
    let first = open_connection(address);
    for _ in 0..WARM_UP_REQUESTS {
        get(&first);
    }
    let mut idle = Vec::with_capacity(CONNECTIONS);
    let before = live_bytes();
    idle.extend((0..CONNECTIONS).map(|_| open_connection(address)));
    let idle_bytes = (live_bytes() - before) / CONNECTIONS;
    let allocations = count_allocations(&first);
    let dir = tempfile::tempdir().unwrap();
    let production_allocations = production::count_allocations(dir.path());

    println!("{allocations} allocations per request, {idle_bytes} bytes per idle connection");
    println!("{production_allocations} allocations per request with a key, limits and a log");
    assert!(
        allocations <= ALLOCATIONS_MAX,
        "A plain request makes {allocations} allocations. Allocate only for the requests that use \
         your feature, or reuse a buffer. If that is impossible, raise ALLOCATIONS_MAX and say \
         why in the commit."
    );
    assert!(
        production_allocations <= PRODUCTION_ALLOCATIONS_MAX,
        "A request with a key, limits and a log makes {production_allocations} allocations. Reuse \
         a buffer, or prepare the value with the config. If that is impossible, raise \
         PRODUCTION_ALLOCATIONS_MAX and say why in the commit."
    );
    assert!(
        idle_bytes <= IDLE_BYTES_MAX,
        "An idle connection holds {idle_bytes} bytes. Box the state that only a request needs, \
         and release buffers between requests. If that is impossible, raise IDLE_BYTES_MAX and \
         say why in the commit."
    );
}
