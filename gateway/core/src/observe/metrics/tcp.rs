//! Metrics for connections to TCP routes.

use std::{sync::Arc, time::Duration};

use strum::VariantArray;

use super::{Count, Family, Metrics, histogram};

/// The upper bounds of the duration histogram. Connections last longer than
/// requests.
const BOUNDS: [Duration; 10] = [
    Duration::from_millis(10),
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(15),
    Duration::from_secs(60),
    Duration::from_secs(300),
    Duration::from_secs(900),
    Duration::from_secs(3_600),
    Duration::from_secs(14_400),
];

/// How a connection to a TCP route ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum End {
    /// Both sides have closed the connection.
    Closed,
    /// The client has reset the connection.
    ClientReset,
    /// The target has reset the connection.
    TargetReset,
    /// Neither side has sent data for too long.
    Idle,
    /// No TCP route matches the connection.
    NoRoute,
    /// The client did not send a ClientHello, and the listener needs one.
    BadHello,
    /// The client did not send its ClientHello in time.
    HelloTimeout,
    /// The client has closed the connection before it sent a ClientHello.
    Gone,
    /// The client's address is blocked.
    Blocked,
    /// The TCP route has reached its limit of connections.
    Limited,
    /// The upstream has reached its limit of connections.
    Overflow,
    /// No target accepted the connection.
    Unconnected,
    /// The node was stopped, and the connection did not end in time.
    Cut,
}

impl End {
    /// Returns the name in metrics and logs.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The counters of one worker.
#[derive(Debug, Default)]
pub struct Counts {
    /// Open connections.
    pub open: Count,
    ends: [Count; End::VARIANTS.len()],
    bytes_in: Count,
    bytes_out: Count,
    buckets: [Count; BOUNDS.len() + 1],
    duration_us: Count,
}

impl Counts {
    /// Counts transferred bytes.
    pub fn add_bytes(&self, bytes_in: u64, bytes_out: u64) {
        self.bytes_in.add(bytes_in);
        self.bytes_out.add(bytes_out);
    }

    /// Counts a connection that has ended. `took` is its duration.
    pub fn count_end(&self, end: End, took: Duration) {
        self.ends[end as usize].add(1);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| *bound < Duration::from_micros(micros));
        self.buckets[bucket].add(1);
        self.duration_us.add(micros);
    }
}

/// Returns the metrics with the sums of all workers.
pub(super) fn families(workers: &[Arc<Metrics>]) -> [Family; 4] {
    let mut open = Family::gauge(
        "phalanx_tcp_connections",
        &[],
        "Open connections to TCP routes.",
    );
    open.add(&[], Count::sum(workers, |worker| &worker.tcp.open));

    let help = "Ended connections to TCP routes, by how they ended.";
    let mut ends = Family::counter("phalanx_tcp_connections_closed_total", &["end"], help);
    for end in End::VARIANTS {
        let count = Count::sum(workers, |worker| &worker.tcp.ends[*end as usize]);
        ends.add(&[end.as_str()], count);
    }

    let help = "Bytes from clients (`in`) and from targets (`out`) on connections to TCP routes.";
    let mut bytes = Family::counter("phalanx_tcp_bytes_total", &["direction"], help);
    bytes.add(&["in"], Count::sum(workers, |worker| &worker.tcp.bytes_in));
    bytes.add(
        &["out"],
        Count::sum(workers, |worker| &worker.tcp.bytes_out),
    );

    let help = "Histogram of the duration of connections to TCP routes.";
    let mut duration = Family::histogram("phalanx_tcp_duration_seconds", &[], help);
    let counts = |index: usize| Count::sum(workers, |worker| &worker.tcp.buckets[index]);
    let sum = Duration::from_micros(Count::sum(workers, |worker| &worker.tcp.duration_us));
    duration.push(&[], histogram(&BOUNDS, counts, sum));

    [open, ends, bytes, duration]
}
