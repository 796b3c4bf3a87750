//! Clients of every node that record failures and latencies.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use phalanx_tests::{Member, http, invariant::Failure};

/// Number of clients per node, each with a persistent connection.
const CLIENTS: u32 = 2;
/// Pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(10);

/// The recorded requests. Times are in microseconds since the beginning.
#[derive(Debug, Clone, Default)]
pub struct Recorded {
    /// Failed requests.
    pub failures: Vec<Failure>,
    /// Successful requests: start time and latency.
    pub latencies: Vec<(u64, u64)>,
}

struct Shared {
    began: Instant,
    served: Mutex<Recorded>,
    stop: AtomicBool,
}

/// The running clients.
pub struct Traffic {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl Traffic {
    /// Starts without clients. Times are relative to `began`.
    pub fn new(began: Instant) -> Self {
        let shared = Shared {
            began,
            served: Mutex::default(),
            stop: AtomicBool::new(false),
        };
        Self {
            shared: Arc::new(shared),
            clients: Vec::new(),
        }
    }

    /// Starts clients of this node.
    pub fn add(&mut self, member: &Member) {
        let address = member.proxy;
        for _ in 0..CLIENTS {
            let shared = self.shared.clone();
            let node = member.name.clone();
            self.clients.push(thread::spawn(move || {
                let mut connection = None;
                while !shared.stop.load(Ordering::Relaxed) {
                    let began_us = shared.now_us();
                    let answer = http::get_on(&mut connection, address, "/load");
                    let ended_us = shared.now_us();
                    let why = match answer {
                        Ok(answer) if answer.status == 200 => None,
                        Ok(answer) => Some(format!("status {}", answer.status)),
                        Err(error) => Some(error.to_string()),
                    };
                    let node = node.clone();
                    match why {
                        None => shared
                            .lock()
                            .latencies
                            .push((began_us, ended_us - began_us)),
                        Some(why) => shared.lock().failures.push(Failure {
                            node,
                            began_us,
                            ended_us,
                            why,
                        }),
                    }
                    thread::park_timeout(PAUSE);
                }
            }));
        }
    }

    /// Returns the median latency in microseconds of requests that began in this period, or
    /// `None` if there were no requests.
    pub fn median_us(&self, from_us: u64, to_us: u64) -> Option<u64> {
        let served = self.shared.lock();
        let within = served
            .latencies
            .iter()
            .filter(|(began, _)| (from_us..to_us).contains(began));
        let mut latencies: Vec<u64> = within.map(|(_, latency)| *latency).collect();
        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied()
    }

    /// Stops the clients, and returns the recorded requests.
    pub fn stop(self) -> Recorded {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.join().expect("a client does not panic");
        }
        std::mem::take(&mut *self.shared.lock())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}
