//! Threads, clocks, counters and certificates of the data plane.

pub use gateway_core::{
    support::{
        budget::{Budget, Shortage},
        lease::Moment,
        limits::Limits,
        packed, rate_limits, task,
        timer::{cpu_time, millis},
    },
    tls::{ClientCertificate, distinguished_name, roots::read_trusted},
};

/// The parts of Prometheus metrics, for a [`Registry`](crate::Registry).
pub mod metrics {
    pub use gateway_core::observe::metrics::{Count, Family, counter, gauge, histogram, labels};
}
