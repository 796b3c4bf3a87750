//! The accuracy of rate limits on three real nodes.
//!
//! `limits_simulated` measures the same without processes, sockets and the clock of the machine.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use base::clock::Timestamp;
use phalanx_tests::{Cluster, rng::Rng, until_true};
use serde_json::json;

use crate::harness::Bench;

/// Clients per node.
const CLIENTS: usize = 4;

/// The windows of the rate limit during one measurement.
#[derive(Clone, Copy)]
struct Windows {
    length_us: u64,
    /// The number of initial windows that are ignored.
    warm_up: u64,
    /// The number of measured windows.
    measured: u64,
}

/// Sets a rate limit of `requests` per window for all traffic.
fn limit(cluster: &Cluster, requests: u32, windows: Windows) {
    let per = format!("{}ms", windows.length_us / 1_000);
    let document = json!({
        "version": 1,
        "policies": {"all": {"type": "rate-limit", "by": "all", "limit": {"requests": requests, "per": per}}},
        "routes": {"all": {"policies": ["all"], "respond": {"status": 200}}},
    });
    cluster.admin(0).must(
        "POST",
        "/v1/apply?wait=all",
        &json!({"document": document.to_string()}),
    );
}

/// The connection of one client.
struct Client(BufReader<TcpStream>);

impl Client {
    fn new(proxy: SocketAddr) -> Self {
        let stream = TcpStream::connect(proxy).expect("the node listens");
        stream.set_nodelay(true).expect("set TCP_NODELAY");
        Self(BufReader::new(stream))
    }

    fn send(&mut self, requests: usize) {
        let text = "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(requests);
        self.0
            .get_mut()
            .write_all(text.as_bytes())
            .expect("the node reads");
    }

    /// Reads the next response, and returns its status.
    fn read_status(&mut self) -> u16 {
        let mut status = 0;
        let mut length = 0;
        let mut line = String::new();
        loop {
            line.clear();
            self.0.read_line(&mut line).expect("the node responds");
            let text = line.trim_end().to_ascii_lowercase();
            if text.is_empty() {
                break;
            }
            if let Some(number) = text.strip_prefix("http/1.1 ") {
                status = number[..3].parse().expect("a status");
            }
            if let Some(number) = text.strip_prefix("content-length: ") {
                length = number.parse().expect("a length");
            }
        }

        std::io::copy(&mut (&mut self.0).take(length), &mut std::io::sink())
            .expect("read the whole response");
        status
    }
}

/// The numbers of admitted and rejected requests in each window.
#[derive(Default)]
struct Counts(BTreeMap<u64, [u64; 2]>);

impl Counts {
    fn count(&mut self, window: u64, status: u16) {
        let counts = self.0.entry(window).or_default();
        counts[usize::from(status != 200)] += 1;
    }

    fn add(&mut self, other: Self) {
        for (window, counts) in other.0 {
            let sum = self.0.entry(window).or_default();
            for at in 0..2 {
                sum[at] += counts[at];
            }
        }
    }
}

/// Sends `rate` requests per second in total to `proxies`. Returns the counts per window, excluding
/// the warm-up.
fn send_requests(proxies: &[SocketAddr], rate: f64, is_even: bool, windows: Windows) -> Counts {
    let stop = Arc::<AtomicBool>::default();
    let clients = proxies
        .iter()
        .flat_map(|proxy| std::iter::repeat_n(*proxy, CLIENTS))
        .enumerate();
    let each = rate / (proxies.len() * CLIENTS) as f64;
    let clients: Vec<_> = clients
        .map(|(number, proxy)| {
            let stop = stop.clone();
            thread::spawn(move || {
                let mut client = Client::new(proxy);
                let mut rng = Rng::new(1, number as u64);
                let mut counted = Counts::default();
                let mut due = Instant::now();
                due += Duration::from_secs_f64(number as f64 / rate);
                while !stop.load(Relaxed) {
                    thread::park_timeout(due.saturating_duration_since(Instant::now()));
                    let sent_us = Timestamp::now().as_micros();
                    client.send(1);
                    let status = client.read_status();
                    counted.count(
                        sent_us.midpoint(Timestamp::now().as_micros()) / windows.length_us,
                        status,
                    );
                    let chance = 1.0 - rng.below(1 << 53) as f64 / (1_u64 << 53) as f64;
                    due += Duration::from_secs_f64(if is_even { 1.0 } else { -chance.ln() } / each);
                }
                counted
            })
        })
        .collect();
    let first = Timestamp::now().as_micros() / windows.length_us + windows.warm_up;
    let end = first + windows.measured;
    until_true("enough windows have passed", || {
        Timestamp::now().as_micros() / windows.length_us >= end
    });
    stop.store(true, Relaxed);

    let mut counted = Counts::default();
    for client in clients {
        counted.add(client.join().expect("the thread does not panic"));
    }
    counted.0.retain(|window, _| (first..end).contains(window));
    counted
}

/// Sends a burst to all nodes within 50 ms. Returns the number of admitted requests.
fn burst(proxies: &[SocketAddr], requests: usize, windows: Windows) -> u64 {
    const PARTS: usize = 10;
    let clients = proxies.len() * CLIENTS;
    let each = requests.div_ceil(clients * PARTS);
    let window_us = windows.length_us;
    let ready = Arc::new(Barrier::new(clients));
    let begin_us =
        (Timestamp::now().as_micros() / window_us + windows.warm_up) * window_us + window_us / 10;
    let threads = proxies
        .iter()
        .flat_map(|proxy| std::iter::repeat_n(*proxy, CLIENTS));
    let threads: Vec<_> = threads
        .map(|proxy| {
            let ready = ready.clone();
            thread::spawn(move || {
                let mut client = Client::new(proxy);
                ready.wait();
                for part in 0..PARTS as u64 {
                    let at_us = begin_us + part * 5_000;
                    thread::park_timeout(Duration::from_micros(
                        at_us.saturating_sub(Timestamp::now().as_micros()),
                    ));
                    client.send(each);
                }
                (0..each * PARTS)
                    .filter(|_| client.read_status() == 200)
                    .count() as u64
            })
        })
        .collect();
    let admitted = threads
        .into_iter()
        .map(|thread| thread.join().expect("the thread does not panic"))
        .sum();
    let took_ms = Timestamp::now().as_micros().saturating_sub(begin_us) / 1_000;
    if took_ms > window_us * 85 / 100_000 {
        println!("(the burst took {took_ms} ms, longer than its window)");
    }
    admitted
}

fn percent(part: f64) -> String {
    format!("{:.2}", part * 100.0)
}

fn print_row(name: &str, limit: u32, counted: &Counts) {
    let limit = f64::from(limit);
    let deviation = |sign: f64| {
        let each: Vec<f64> = counted
            .0
            .values()
            .map(|[admitted, _]| (sign * (*admitted as f64 - limit) / limit).max(0.0))
            .collect();
        (
            each.iter().sum::<f64>() / each.len() as f64,
            each.iter().copied().fold(0.0, f64::max),
        )
    };
    let over = deviation(1.0);
    let under = deviation(-1.0);
    let [admitted, refused] = counted.0.values().fold([0, 0], |sum, counts| {
        [sum[0] + counts[0], sum[1] + counts[1]]
    });
    let refused = refused as f64 / (admitted + refused) as f64;
    println!(
        "| {name}, {limit} per second | {} | {} | {} | {} | {} |",
        percent(over.0),
        percent(over.1),
        percent(under.0),
        percent(under.1),
        percent(refused)
    );
}

/// Returns the number of bytes that a node has sent to synchronize its counters.
fn sent_bytes(cluster: &Cluster, index: usize) -> f64 {
    let answer = cluster
        .admin(index)
        .ask("GET", "/metrics", &serde_json::Value::Null)
        .expect("the node responds");
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("phalanx_rate_limit_sent_bytes_total "));
    line.and_then(|number| number.parse().ok())
        .expect("the node has the metric")
}

pub(super) fn run(bench: &Bench) {
    let windows = bench.size(
        Windows {
            length_us: 1_000_000,
            warm_up: 3,
            measured: 20,
        },
        Windows {
            length_us: 100_000,
            warm_up: 1,
            measured: 1,
        },
    );
    let cluster = Cluster::form_linked(3);
    let proxies = cluster.proxies(&[0, 1, 2]);
    println!("| scenario | over mean, % | worst, % | under mean, % | worst, % | rejected, % |");
    println!("|---|---|---|---|---|---|");
    for requests in bench.size(vec![1_000_u32, 100], vec![10]) {
        limit(&cluster, requests, windows);
        let measure = |name: &str, demand: f64, is_even: bool| {
            let rate = demand * f64::from(requests) * 1e6 / windows.length_us as f64;
            print_row(
                name,
                requests,
                &send_requests(&proxies, rate, is_even, windows),
            );
        };
        let before = sent_bytes(&cluster, 0);
        let began = Instant::now();
        measure("twice the limit", 2.0, false);

        let bytes_per_second = (sent_bytes(&cluster, 0) - before) / began.elapsed().as_secs_f64();
        println!("(a node sends {bytes_per_second:.0} bytes per second, as IP packets)");
        measure("0.8 of the limit", 0.8, true);
        let admitted: Vec<u64> = (0..bench.size(10, 1))
            .map(|_| burst(&proxies, 5 * requests as usize, windows))
            .collect();
        println!("| cold bursts of 5 L in 50 ms, {requests} per second: admitted {admitted:?} |");
        cluster.isolate((cluster.leader() + 1) % 3);
        measure("one node isolated", 2.0, false);
        for index in 0..3 {
            cluster.isolate(index);
        }
        measure("all nodes isolated", 2.0, false);
        cluster.heal();
        measure("afterwards", 2.0, false);
    }
}
