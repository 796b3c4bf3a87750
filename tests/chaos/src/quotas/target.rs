//! A target that records the requests of each consumer and tenant, with their routes and groups.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Instant,
};

use phalanx_tests::invariant::LimitedRequest;

use super::{CONSUMER_QUOTA, TENANT_QUOTA, lock, to_us};

/// The head of each request, and when it arrived.
type Arrivals = Mutex<Vec<(String, Instant)>>;

/// A target that responds to every request. Its threads end with the process.
pub(super) struct CountingTarget {
    pub(super) address: SocketAddr,
    arrivals: Arc<Arrivals>,
}

impl CountingTarget {
    /// Starts a target on a free port of this IP address.
    pub(super) fn start(host: IpAddr) -> Self {
        let listener = TcpListener::bind((host, 0)).expect("the address has a free port");
        let address = listener.local_addr().expect("the socket is bound");
        let arrivals = Arc::<Arrivals>::default();
        let shared = arrivals.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = shared.clone();
                thread::spawn(move || serve(stream, &shared));
            }
        });
        Self { address, arrivals }
    }

    /// Returns the requests by their ids, so a request that a node has retried appears once. Times
    /// are relative to `began`.
    pub(super) fn served(&self, began: Instant) -> BTreeMap<u64, LimitedRequest> {
        let arrivals = lock(&self.arrivals);
        arrivals
            .iter()
            .filter_map(|(head, at)| parse(head, to_us(at.saturating_duration_since(began))))
            .collect()
    }
}

/// Returns the id and the description of a request.
fn parse(head: &str, at_us: u64) -> Option<(u64, LimitedRequest)> {
    let head = head.to_ascii_lowercase();
    let (policy, by) = match header(&head, "x-tenant") {
        Some(tenant) => (TENANT_QUOTA, format!("x-tenant {tenant}")),
        None => {
            let consumer = header(&head, "x-consumer")?;
            (CONSUMER_QUOTA, format!("consumer {consumer}"))
        }
    };
    let path = head.split(' ').nth(1)?;
    let groups = header(&head, "x-groups").unwrap_or_default();
    let mut groups: Vec<String> = groups.split_whitespace().map(str::to_owned).collect();
    groups.sort();

    let request = LimitedRequest {
        policy,
        by,
        route: path.strip_prefix('/')?.to_owned(),
        groups,
        node: header(&head, "x-test-node")?.to_owned(),
        at_us,
    };
    Some((header(&head, "x-test-id")?.parse().ok()?, request))
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        .map(str::trim)
}

/// Responds to the requests of a connection. They must not have bodies.
fn serve(stream: TcpStream, arrivals: &Arrivals) {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            match stream.read_line(&mut head) {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }

        lock(arrivals).push((head, Instant::now()));
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        if stream.get_mut().write_all(response).is_err() {
            return;
        }
    }
}
