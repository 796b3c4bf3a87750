//! Tests rate limits and concurrency limits through the public API of the crate.

mod batches;
mod gauges;
mod large_clusters;
mod limiter;
mod periods;
mod refunds;
mod restarts;
mod small;
