//! An origin that responds to every request and counts them. It delays requests for one path until
//! the test releases them or the client disconnects.

use std::{
    io::{BufRead, BufReader, ErrorKind, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// The path whose requests are delayed until [`Origin::release`].
pub const HELD: &str = "/held";

/// Interval between checks whether the client of a delayed request has disconnected.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// An origin. Its threads end with the test process.
pub struct Origin {
    /// The address of the origin.
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    served: AtomicUsize,
    /// The number of delayed requests.
    held: Mutex<usize>,
    released: Condvar,
    /// The number of clients that disconnected while their requests were delayed.
    left: AtomicUsize,
    holds_none: AtomicBool,
}

impl Origin {
    /// Starts an origin on a free loopback port.
    pub fn start() -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST.into())
    }

    /// Starts an origin on a free port of this IP address.
    pub fn start_at(host: IpAddr) -> Self {
        Self::start_on(SocketAddr::new(host, 0))
    }

    /// Starts an origin at this address.
    pub fn start_on(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).expect("the address is free");
        let address = listener.local_addr().expect("the socket is bound");
        let shared = Arc::<Shared>::default();
        let serving = shared.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let serving = serving.clone();
                thread::spawn(move || serve(stream, &serving));
            }
        });
        Self { address, shared }
    }

    /// Returns the number of answered requests.
    pub fn served(&self) -> usize {
        self.shared.served.load(Ordering::Relaxed)
    }

    /// Releases all delayed requests, and delays no more.
    pub fn hold_none(&self) {
        self.shared.holds_none.store(true, Ordering::Relaxed);
        self.release();
    }

    /// Returns the number of clients that disconnected while their requests were delayed.
    pub fn left(&self) -> usize {
        self.shared.left.load(Ordering::Relaxed)
    }

    /// Returns the number of delayed requests.
    pub fn held(&self) -> usize {
        *self
            .shared
            .held
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Responds to all delayed requests.
    pub fn release(&self) {
        *self
            .shared
            .held
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = 0;
        self.shared.released.notify_all();
    }
}

impl Shared {
    /// Delays a request until it is released. Returns false if the client disconnects before.
    fn hold(&self, client: &TcpStream) -> bool {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        *held += 1;
        loop {
            let waited = self
                .released
                .wait_timeout_while(held, CHECK_INTERVAL, |held| *held > 0);
            let (guard, waited) = waited.unwrap_or_else(PoisonError::into_inner);
            held = guard;
            if !waited.timed_out() {
                return true;
            }
            if has_disconnected(client) {
                *held -= 1;
                self.left.fetch_add(1, Ordering::Relaxed);
                return false;
            }
        }
    }
}

/// Returns true if the client has closed the connection. It must not be sending data.
fn has_disconnected(client: &TcpStream) -> bool {
    let peeked = client
        .set_nonblocking(true)
        .and_then(|()| client.peek(&mut [0]));
    let restored = client.set_nonblocking(false);
    restored.is_err()
        || peeked.map_or_else(
            |error| error.kind() != ErrorKind::WouldBlock,
            |bytes| bytes == 0,
        )
}

/// Responds to each request with its own head as the body. Requests must not have bodies.
fn serve(stream: TcpStream, shared: &Shared) {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            match stream.read_line(&mut head) {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }

        let is_held =
            head.split(' ').nth(1) == Some(HELD) && !shared.holds_none.load(Ordering::Relaxed);
        if is_held && !shared.hold(stream.get_ref()) {
            return;
        }
        shared.served.fetch_add(1, Ordering::Relaxed);

        let answer = format!(
            "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{head}",
            head.len()
        );
        if stream.get_mut().write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}
