//! Metrics of the data plane. Each worker has its own counters, which are summed when read.

mod family;
mod registry;
pub mod responses;
pub(crate) mod tcp;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use panics::Operation;
use prometheus::proto::{Bucket, Counter as ProtoCounter, Gauge, Histogram, LabelPair, Metric};

use crate::{message::reason::Reason, support::limits::Limit};
pub use family::Family;
pub use registry::Registry;
pub use responses::{CountedResponse, ResponseCounts};
pub use tcp::End;

/// The upper bounds of the duration histogram.
const BOUNDS: [Duration; 14] = [
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2_500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(30),
];
/// The label value for all routes or upstreams without their own metrics. No object can have this
/// name.
pub const OTHERS: &str = "(others)";
/// The label values for the classes of HTTP statuses.
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// A counter that only one thread changes, and that all threads can read.
#[derive(Debug, Default)]
pub struct Count(AtomicU64);

impl Count {
    /// Adds to the counter. Only one thread writes, so this needs no atomic addition.
    pub fn add(&self, amount: u64) {
        let sum = self.0.load(Relaxed).wrapping_add(amount);
        self.0.store(sum, Relaxed);
    }

    /// Subtracts from a counter that is used as a gauge.
    pub fn sub(&self, amount: u64) {
        let difference = self.0.load(Relaxed).wrapping_sub(amount);
        self.0.store(difference, Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Returns the sum of one counter over all workers.
    pub fn sum<C>(workers: &[Arc<C>], read: impl Fn(&C) -> &Self) -> u64 {
        workers
            .iter()
            .fold(0, |sum, counts| sum.wrapping_add(read(counts).get()))
    }
}

/// Requests that the gateway itself rejected or failed to serve, by [`Reason::index`].
#[derive(Debug)]
struct Refusals([Count; Reason::COUNT_MAX]);

impl Default for Refusals {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Count::default()))
    }
}

/// The counters of one worker, in cache lines that no other thread writes.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Metrics {
    /// Responses, by the index of their status class in [`CLASSES`].
    requests: [Count; CLASSES.len()],
    /// The duration histogram. The last bucket is for durations above all bounds.
    buckets: [Count; BOUNDS.len() + 1],
    /// The sum of all durations in the histogram.
    duration_us: Count,
    refusals: Refusals,
    /// Clients that exceeded a limit, by the limit's index in `Limit::ALL`.
    limits: [Count; Limit::ALL.len()],
    /// Connections closed because of invalid framing.
    pub framing_refusals: Count,
    /// Open client connections.
    pub connections: Count,
    /// Accepted client connections.
    pub connections_total: Count,
    /// Connections closed at once because of `connections_max`.
    pub connections_refused: Count,
    /// Open connections closed to make room for new ones.
    pub connections_evicted: Count,
    /// Upgraded connections.
    pub tunnels: Count,
    /// Bytes that were sent from pipes.
    pub spliced_bytes: Count,
    /// Connections closed because of a missing or invalid PROXY header.
    pub proxy_header_failures: Count,
    /// Successful TLS handshakes.
    pub tls_handshakes: Count,
    /// TLS handshakes that resumed a session.
    pub tls_resumptions: Count,
    /// Failed TLS handshakes, without timeouts.
    pub tls_handshake_failures: Count,
    /// TLS handshakes for a host without a certificate.
    pub tls_no_certificate: Count,
    /// Connections that used HTTP/2.
    pub http2_connections_total: Count,
    /// HTTP/2 connections ended because of a flood.
    pub http2_floods: Count,
    /// Counts of connections of TCP routes.
    pub tcp: tcp::Counts,
}

impl Metrics {
    /// Counts a response with this status and duration.
    pub fn count_response(&self, status: http::StatusCode, duration: Duration) {
        self.requests[class(status)].add(1);

        // The bucket and the sum both use whole microseconds. Upper bounds are inclusive.
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| *bound < Duration::from_micros(micros));
        self.buckets[bucket].add(1);
        self.duration_us.add(micros);
    }

    /// Counts a response to an invalid request head, which has no duration.
    pub fn count_invalid_head(&self, status: http::StatusCode) {
        self.requests[class(status)].add(1);
    }

    /// Returns the number of responses so far.
    pub fn responses(&self) -> u64 {
        self.requests.iter().map(Count::get).sum()
    }

    /// Counts a request that the gateway itself rejected or failed to serve.
    pub fn count_refusal(&self, reason: Reason) {
        self.refusals.0[reason.index()].add(1);
    }

    /// Counts a client that exceeded this limit.
    pub fn count_limit(&self, limit: Limit) {
        // A limit's discriminant is its index in `Limit::ALL`, which a test ensures.
        self.limits[limit as usize].add(1);
    }

    /// Returns the counter of the clients that exceeded this limit.
    pub fn limit_count(&self, limit: Limit) -> &Count {
        &self.limits[limit as usize]
    }
}

/// Returns the index of a status in [`CLASSES`]. Statuses from 600 on count as `5xx`.
pub(crate) fn class(status: http::StatusCode) -> usize {
    usize::from(status.as_u16() / 100).clamp(1, CLASSES.len()) - 1
}

/// A counter without labels.
struct PlainCounter {
    name: &'static str,
    help: &'static str,
    read: fn(&Metrics) -> &Count,
}

const COUNTERS: [PlainCounter; 13] = [
    PlainCounter {
        name: "phalanx_framing_refusals_total",
        help: "Client connections closed because a message had invalid framing.",
        read: |worker| &worker.framing_refusals,
    },
    PlainCounter {
        name: "phalanx_connections_total",
        help: "Accepted client connections.",
        read: |worker| &worker.connections_total,
    },
    PlainCounter {
        name: "phalanx_connections_refused_total",
        help: "Client connections closed at once because `connections_max` was reached.",
        read: |worker| &worker.connections_refused,
    },
    PlainCounter {
        name: "phalanx_connections_evicted_total",
        help: "Client connections closed near `connections_max`, to make room for new ones.",
        read: |worker| &worker.connections_evicted,
    },
    PlainCounter {
        name: "phalanx_tunnels_total",
        help: "Upgraded client connections, such as WebSockets.",
        read: |worker| &worker.tunnels,
    },
    PlainCounter {
        name: "phalanx_spliced_bytes_total",
        help: "Bytes that were sent to clients and targets without a copy (`splice`).",
        read: |worker| &worker.spliced_bytes,
    },
    PlainCounter {
        name: "phalanx_proxy_header_failures_total",
        help: "Connections of trusted proxies closed because of a missing or invalid PROXY header.",
        read: |worker| &worker.proxy_header_failures,
    },
    PlainCounter {
        name: "phalanx_tls_handshakes_total",
        help: "Successful TLS handshakes with clients.",
        read: |worker| &worker.tls_handshakes,
    },
    PlainCounter {
        name: "phalanx_tls_resumptions_total",
        help: "TLS handshakes that resumed a session.",
        read: |worker| &worker.tls_resumptions,
    },
    PlainCounter {
        name: "phalanx_tls_handshake_failures_total",
        help: "Failed TLS handshakes with clients. Timeouts are in \
               `phalanx_client_limits_total`, with the limit `handshake_timeout`.",
        read: |worker| &worker.tls_handshake_failures,
    },
    PlainCounter {
        name: "phalanx_tls_no_certificate_total",
        help: "TLS handshakes that failed because no certificate matches the host name.",
        read: |worker| &worker.tls_no_certificate,
    },
    PlainCounter {
        name: "phalanx_http2_connections_total",
        help: "Client connections that used HTTP/2.",
        read: |worker| &worker.http2_connections_total,
    },
    PlainCounter {
        name: "phalanx_http2_floods_total",
        help: "HTTP/2 connections ended because of a flood: rapid resets, CONTINUATION frames or \
               empty frames.",
        read: |worker| &worker.http2_floods,
    },
];

/// Creates a histogram. `counts` returns the count of each bucket; the last bucket holds the values
/// above all bounds. `sum` is the sum of all values.
pub fn histogram(bounds: &[Duration], counts: impl Fn(usize) -> u64, sum: Duration) -> Metric {
    let mut buckets = Vec::with_capacity(bounds.len());
    let mut cumulative_count = 0;
    for (index, bound) in bounds.iter().enumerate() {
        cumulative_count += counts(index);
        let mut bucket = Bucket::default();
        bucket.set_cumulative_count(cumulative_count);
        bucket.set_upper_bound(bound.as_micros() as f64 / 1e6);
        buckets.push(bucket);
    }

    let mut histogram = Histogram::default();
    histogram.set_bucket(buckets);
    histogram.set_sample_count(cumulative_count + counts(bounds.len()));
    histogram.set_sample_sum(sum.as_micros() as f64 / 1e6);

    let mut metric = Metric::default();
    metric.set_histogram(histogram);
    metric
}

/// Returns the metrics with the sums of all workers.
pub fn families(workers: &[Arc<Metrics>]) -> Vec<Family> {
    let mut connections = Family::gauge("phalanx_connections", &[], "Open client connections.");
    connections.add(&[], Count::sum(workers, |worker| &worker.connections));

    let mut families = vec![
        connections,
        request_family(workers),
        refusal_family(workers),
        limit_family(workers),
        panic_family(),
        duration_family(workers),
    ];
    for counter in COUNTERS {
        let total = Count::sum(workers, counter.read);
        families.push(Family::total(counter.name, counter.help, total));
    }
    families.extend(tcp::families(workers));
    families
}

fn request_family(workers: &[Arc<Metrics>]) -> Family {
    let mut requests = Family::counter(
        "phalanx_requests_total",
        &["class"],
        "Responses, by status class (`2xx`).",
    );
    for (index, class) in CLASSES.into_iter().enumerate() {
        let count = Count::sum(workers, |worker| &worker.requests[index]);
        requests.add(&[class], count);
    }
    requests
}

fn refusal_family(workers: &[Arc<Metrics>]) -> Family {
    let mut refusals = Family::counter(
        "phalanx_refusals_total",
        &["reason", "code"],
        "Requests that the gateway itself rejected or failed to serve, by reason and by the code \
         in the response.",
    );
    for reason in Reason::all() {
        let count = Count::sum(workers, |worker| &worker.refusals.0[reason.index()]);
        refusals.add(&[reason.as_str(), reason.code()], count);
    }
    refusals
}

fn limit_family(workers: &[Arc<Metrics>]) -> Family {
    let mut limits = Family::counter(
        "phalanx_client_limits_total",
        &["limit"],
        "Clients that exceeded a limit of this node, by the name of its setting.",
    );
    for (limit, name) in Limit::ALL {
        let count = Count::sum(workers, |worker| worker.limit_count(limit));
        limits.add(&[name], count);
    }
    limits
}

fn panic_family() -> Family {
    let mut panics = Family::counter(
        "phalanx_panics_total",
        &["operation"],
        "Operations that a bug has ended, by `operation`: `request`, `connection`, `admin`, \
         `check`, `install` or `background`.",
    );
    for operation in Operation::ALL {
        panics.add(&[operation.as_str()], operation.panic_count());
    }
    panics
}

fn duration_family(workers: &[Arc<Metrics>]) -> Family {
    let mut duration = Family::histogram(
        "phalanx_request_duration_seconds",
        &[],
        "Histogram of the time from the request head to the end of the response body.",
    );
    let counts = |index: usize| Count::sum(workers, |worker| &worker.buckets[index]);
    let sum = Duration::from_micros(Count::sum(workers, |worker| &worker.duration_us));
    duration.push(&[], histogram(&BOUNDS, counts, sum));
    duration
}

/// Converts pairs of a name and a value to labels.
pub fn labels(labels: &[(&str, &str)]) -> Vec<LabelPair> {
    let to_label = |(name, value): &(&str, &str)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).into());
        pair.set_value((*value).into());
        pair
    };
    labels.iter().map(to_label).collect()
}

/// Creates the value of a counter with these labels.
pub fn counter(label_pairs: &[(&str, &str)], value: u64) -> Metric {
    let mut metric = Metric::from_label(labels(label_pairs));
    let mut counter = ProtoCounter::default();
    counter.set_value(value as f64);
    metric.set_counter(counter);
    metric
}

/// Creates the value of a gauge with these labels.
pub fn gauge(label_pairs: &[(&str, &str)], value: f64) -> Metric {
    let mut metric = Metric::from_label(labels(label_pairs));
    let mut gauge = Gauge::default();
    gauge.set_value(value);
    metric.set_gauge(gauge);
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_each_limit_is_its_index() {
        for (at, (limit, _)) in Limit::ALL.into_iter().enumerate() {
            assert_eq!(limit as usize, at, "{limit:?}");
        }
    }

    #[test]
    fn the_counters_of_all_workers_are_added_up() {
        let workers = [Arc::new(Metrics::default()), Arc::new(Metrics::default())];
        for worker in &workers {
            worker.count_response(http::StatusCode::OK, Duration::from_millis(2));
            worker.count_refusal(Reason::NoRoute);
            worker.count_limit(Limit::StallTimeout);
        }

        let registry = Registry::new();
        registry.add_families(move || families(&workers)).unwrap();
        let text = prometheus::TextEncoder::new()
            .encode_to_string(&registry.gather())
            .unwrap();
        for line in [
            "phalanx_requests_total{class=\"2xx\"} 2",
            "phalanx_refusals_total{reason=\"no_route\",code=\"no_route\"} 2",
            "phalanx_client_limits_total{limit=\"stall_timeout\"} 2",
            "phalanx_client_limits_total{limit=\"header_timeout\"} 0",
            "phalanx_request_duration_seconds_bucket{le=\"0.001\"} 0",
            "phalanx_request_duration_seconds_bucket{le=\"0.0025\"} 2",
            "phalanx_request_duration_seconds_count 2",
            "phalanx_connections 0",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }
}
