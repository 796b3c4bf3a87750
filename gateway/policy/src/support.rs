//! Threads, clocks, counters and certificates of the data plane.

pub use gateway_core::{
    support::{
        budget::{ComputationBudget, Shortage},
        limits::Limits,
        rate_limits::RateLimits,
        task::spawn,
        timer::{cpu_time, millis},
    },
    tls::{
        ClientCertificate,
        roots::{ReadTrustedError, read_trusted},
    },
};

/// The subjects of certificates.
pub mod distinguished_name {
    pub use gateway_core::tls::distinguished_name::canonical;
}

/// Memory for large bodies that are sent many times.
pub mod pages {
    pub use gateway_core::support::pages::{PAGED_BYTES_MIN, copy};
}

/// The parts of Prometheus metrics, for a [`Registry`](crate::Registry).
pub mod metrics {
    pub use gateway_core::observe::metrics::{Count, Family, counter, gauge, histogram, labels};
}
