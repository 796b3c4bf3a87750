//! Tests rate limits, quotas and concurrency limits through the public API of the crate.

#![cfg(test)]

mod clocks;
mod cluster;
mod datagrams;
mod debts;
mod eviction;
mod failures;
mod holds;
mod refunds;
mod repair;
mod snapshots;
mod store;
mod windows;
