//! Tests traffic statistics through the public API of the crate.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bills;
mod situations;
mod sums;
