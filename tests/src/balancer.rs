//! A load balancer in front of the nodes: it polls their readiness, sends each request to a node
//! that is ready, and retries a request on another node if that is safe.

use std::{
    io::{self, BufReader, ErrorKind},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use crate::{
    Admin, Member,
    http::{self, Answer},
};

/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Backend {
    proxy: SocketAddr,
    admin: Admin,
    ready: AtomicBool,
}

/// A load balancer.
pub(crate) struct Balancer {
    backends: Arc<Vec<Backend>>,
}

impl Balancer {
    /// Starts a load balancer in front of these nodes. It runs until `stop` is set.
    pub(crate) fn start(nodes: &[Member], stop: Arc<AtomicBool>) -> Self {
        let backend = |node: &Member| Backend {
            proxy: node.proxy,
            admin: node.admin.clone(),
            ready: AtomicBool::new(node.admin.is_ready()),
        };
        let backends: Arc<Vec<Backend>> = Arc::new(nodes.iter().map(backend).collect());
        let polled = backends.clone();
        thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                for backend in &*polled {
                    backend
                        .ready
                        .store(backend.admin.is_ready(), Ordering::Relaxed);
                }
                thread::park_timeout(POLL_INTERVAL);
            }
        });
        Self { backends }
    }

    /// Returns a client whose first request goes to the backend after this one.
    pub(crate) fn client(&self, backend: usize) -> Client {
        let idle = self.backends.iter().map(|_| None).collect();
        Client {
            backends: self.backends.clone(),
            idle_connections: idle,
            current: backend,
        }
    }
}

/// A client that sends its requests through the load balancer.
pub(crate) struct Client {
    backends: Arc<Vec<Backend>>,
    /// The idle connection to each backend, left from the last request.
    idle_connections: Vec<Option<BufReader<TcpStream>>>,
    current: usize,
}

impl Client {
    /// Sends a GET request to the next node that is ready. Retries on the next node if the
    /// connection failed, or if an idle connection was closed without a response (RFC 9112, section
    /// 9.3.1): in both cases the request was not processed.
    pub(crate) fn get(&mut self, target: &str) -> Result<Answer, String> {
        let mut failures = Vec::new();
        for _ in 0..self.backends.len() * 2 {
            self.current = (self.current + 1) % self.backends.len();
            let backend = &self.backends[self.current];
            let connection = &mut self.idle_connections[self.current];
            if !backend.ready.load(Ordering::Relaxed) {
                *connection = None;
                continue;
            }

            let was_idle = connection.is_some();
            match http::get_on(connection, backend.proxy, target) {
                Ok(answer) => return Ok(answer),
                Err(error) => {
                    let is_safe = error.kind() == ErrorKind::ConnectionRefused
                        || was_idle && is_closed(&error);
                    failures.push(format!("{}: {error}", backend.proxy));
                    if !is_safe {
                        break;
                    }
                }
            }
        }
        Err(format!("no node responded: {failures:?}"))
    }
}

/// Returns true if the connection was closed before a response began.
fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}
