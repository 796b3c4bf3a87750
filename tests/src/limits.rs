//! Simulates the rate limits, quotas and concurrency limits of a whole cluster, and compares them
//! with an exact reference. The nodes run the real limiter and exchange real datagrams. Their
//! network and their clocks come from a seed.
//!
//! All times are durations since the beginning of the run.

mod call;
mod cluster;
mod condition;
mod measure;
mod reference;
mod scenario;
mod store;
mod timeline;

pub use self::{
    call::{Call, Hold, Outcome, Status, concurrency, key, per_minute, per_second, quota, rate},
    cluster::{Cluster, DETECTED_WITHIN, Fault, Network, Setup},
    condition::Condition,
    measure::{Accuracy, ConcurrencyUse, flood_concurrency, measure_accuracy, measure_peak},
    reference::{peak_admitted, peak_sent, usage_at},
    scenario::{Arrival, Scenario},
};
