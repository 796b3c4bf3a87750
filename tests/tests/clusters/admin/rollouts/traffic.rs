//! Origins that a test can break, and clients that record which version each node serves.

use std::{
    collections::BTreeSet,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU16, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use phalanx_tests::{http, until_true};

/// The status of an origin that has stopped.
const STOPPED: u16 = 0;

/// An origin whose body is its name. A query such as `?status=404` overrides its status.
pub(super) struct Backend {
    pub(super) address: SocketAddr,
    status: Arc<AtomicU16>,
}

impl Backend {
    /// Starts an origin that responds after `latency`. It keeps running if it is dropped.
    pub(super) fn start(name: &'static str, status: u16, latency: Duration) -> Self {
        // Once this port is closed, another test could get it on 127.0.0.1.
        let listener = TcpListener::bind("127.0.69.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let status = Arc::new(AtomicU16::new(status));
        let shared = status.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if shared.load(Ordering::Relaxed) == STOPPED {
                    return;
                }
                let status = shared.clone();
                thread::spawn(move || serve(&stream, name, &status, latency));
            }
        });
        Self { address, status }
    }

    pub(super) fn set_status(&self, status: u16) {
        self.status.store(status, Ordering::Relaxed);
    }

    /// Closes each connection at its next request, and the port at the next connection.
    pub(super) fn stop(&self) {
        self.set_status(STOPPED);
    }
}

fn serve(mut stream: &TcpStream, name: &str, status: &AtomicU16, latency: Duration) {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    while let Some(request_line) = lines.next() {
        let status = status.load(Ordering::Relaxed);
        if !lines.any(|line| line.is_empty()) || status == STOPPED {
            return;
        }

        let status = request_line
            .split_once("?status=")
            .map_or(status, |(_, rest)| rest[..3].parse().unwrap());
        thread::park_timeout(latency);

        let response = format!(
            "HTTP/1.1 {status} Test\r\ncontent-length: {}\r\n\r\n{name}",
            name.len()
        );
        if stream.write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}

/// Requests `/orders` as this user. Returns the status and the body, or the error.
pub(super) fn fetch(proxy: SocketAddr, user: usize) -> String {
    fetch_with(proxy, user, "/orders", &[])
}

/// Like [`fetch`], with another target and more headers. A node that trusts the test as a proxy
/// sees each user at the address [`address_of`].
pub(super) fn fetch_with(
    proxy: SocketAddr,
    user: usize,
    target: &str,
    more: &[(&str, &str)],
) -> String {
    let name = format!("user-{user}");
    let address = address_of(user);
    let mut headers = vec![
        ("x-user", name.as_str()),
        ("x-forwarded-for", address.as_str()),
    ];
    headers.extend_from_slice(more);
    match http::get(proxy, target, &headers) {
        Ok(answer) => format!(
            "{} {}",
            answer.status,
            String::from_utf8_lossy(&answer.body)
        ),
        Err(error) => error.to_string(),
    }
}

/// A user whose address no other user has.
pub(super) const OUTSIDER: usize = usize::MAX;

/// Returns the IP address of a user. Ordinary users share 16 addresses.
pub(super) fn address_of(user: usize) -> String {
    if user == OUTSIDER {
        "203.0.113.66".to_owned()
    } else {
        format!("198.51.100.{}", user % 16 + 1)
    }
}

/// Sends requests to all nodes in turn until it is dropped, each time as another user. Slow
/// responses don't lower the rate.
pub(super) struct Traffic {
    /// The index of the node and its response.
    responses: Arc<Mutex<Vec<(usize, String)>>>,
}

impl Traffic {
    /// Calls `request` with a proxy and a user, `per_second` times a second for the whole cluster.
    pub(super) fn start(
        proxies: Vec<SocketAddr>,
        per_second: u32,
        request: impl Fn(SocketAddr, usize) -> String + Clone + Send + 'static,
    ) -> Self {
        let responses = Arc::<Mutex<Vec<(usize, String)>>>::default();
        let recorded = Arc::downgrade(&responses);
        thread::spawn(move || {
            let mut due = Instant::now();
            for (user, (index, proxy)) in proxies.into_iter().enumerate().cycle().enumerate() {
                if recorded.strong_count() == 0 {
                    return;
                }
                let recorded = recorded.clone();
                let request = request.clone();
                thread::spawn(move || {
                    let response = request(proxy, user);
                    if let Some(recorded) = recorded.upgrade() {
                        recorded.lock().unwrap().push((index, response));
                    }
                });
                due += Duration::from_secs(1) / per_second;
                thread::park_timeout(due.saturating_duration_since(Instant::now()));
            }
        });
        Self { responses }
    }

    /// Waits until `more` more requests have ended.
    pub(super) fn wait_for_responses(&self, more: usize) {
        let count = || self.responses.lock().unwrap().len();
        let wanted = count() + more;
        until_true("more requests have ended", || count() >= wanted);
    }

    /// Returns the different responses and errors of these nodes so far.
    pub(super) fn responses_of(&self, indexes: &[usize]) -> Vec<String> {
        let responses = self.responses.lock().unwrap();
        let chosen = responses
            .iter()
            .filter(|(index, _)| indexes.contains(index));
        chosen
            .map(|(_, response)| response.clone())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }
}
