//! Sends requests at a steady rate, and records every failure.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use crate::{Member, balancer::Balancer, http, until_true};

/// Sends one request. An error says why it failed.
pub type Client = Box<dyn FnMut() -> Result<(), String> + Send>;

/// Clients that send requests in the background.
pub struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
    failures: Arc<Mutex<Vec<String>>>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts `clients` clients for each of these proxies, each with a persistent connection.
    /// `rate` is the total number of requests per second.
    pub fn start(proxies: &[SocketAddr], clients: usize, rate: u32, target: &str) -> Self {
        let client = |proxy: SocketAddr| {
            let mut connection = None;
            let target = target.to_owned();
            Box::new(move || {
                let answer = http::get_on(&mut connection, proxy, &target);
                answer
                    .map_err(|error| format!("{proxy}: {error}"))
                    .and_then(|answer| must_be_ok(&answer))
            }) as Client
        };
        let proxies = proxies
            .iter()
            .flat_map(|proxy| std::iter::repeat_n(*proxy, clients));
        Self::start_clients(proxies.map(client).collect(), rate)
    }

    /// Starts `clients` clients of a load balancer in front of these nodes. `rate` is the total
    /// number of requests per second.
    pub fn start_balanced(nodes: &[Member], clients: usize, rate: u32, target: &str) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let balancer = Balancer::start(nodes, stop.clone());
        let client = |at| {
            let mut client = balancer.client(at);
            let target = target.to_owned();
            Box::new(move || client.get(&target).and_then(|answer| must_be_ok(&answer))) as Client
        };
        Self::run(stop, (0..clients).map(client).collect(), rate)
    }

    /// Starts these clients. `rate` is the total number of requests per second.
    pub fn start_clients(clients: Vec<Client>, rate: u32) -> Self {
        Self::run(Arc::default(), clients, rate)
    }

    fn run(stop: Arc<AtomicBool>, clients: Vec<Client>, rate: u32) -> Self {
        let done = Arc::<AtomicUsize>::default();
        let failures = Arc::<Mutex<Vec<String>>>::default();
        let pause = Duration::from_secs(1)
            * u32::try_from(clients.len()).expect("a handful of clients")
            / rate;
        let clients = clients.into_iter().map(|mut client| {
            let stop = stop.clone();
            let done = done.clone();
            let failures = failures.clone();
            thread::spawn(move || {
                let mut due = Instant::now();
                while !stop.load(Ordering::Relaxed) {
                    if let Err(failure) = client() {
                        failures
                            .lock()
                            .unwrap_or_else(PoisonError::into_inner)
                            .push(failure);
                    }
                    done.fetch_add(1, Ordering::Relaxed);
                    due += pause;
                    thread::park_timeout(due.saturating_duration_since(Instant::now()));
                }
            })
        });
        let clients = clients.collect();
        Self {
            stop,
            done,
            failures,
            clients,
        }
    }

    /// Returns the number of requests sent.
    pub fn done(&self) -> usize {
        self.done.load(Ordering::Relaxed)
    }

    /// Waits until `more` more requests have been sent.
    pub fn wait_for_requests(&self, more: usize) {
        let so_far = self.done();
        until_true("more requests are sent", || self.done() >= so_far + more);
    }

    /// Stops the clients, and returns the number of requests and the failures.
    pub fn stop(self) -> (usize, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.join().expect("a client does not panic");
        }
        let failures =
            std::mem::take(&mut *self.failures.lock().unwrap_or_else(PoisonError::into_inner));
        (self.done.load(Ordering::Relaxed), failures)
    }

    /// Stops the clients, and asserts that no request failed.
    pub fn stop_without_failure(self) {
        let (done, failures) = self.stop();
        let first = &failures[..failures.len().min(5)];
        assert!(
            failures.is_empty(),
            "{} of {done} failed: {first:#?}",
            failures.len()
        );
    }
}

fn must_be_ok(answer: &http::Answer) -> Result<(), String> {
    if answer.status == 200 {
        Ok(())
    } else {
        Err(format!("status {}", answer.status))
    }
}
