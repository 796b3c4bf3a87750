//! Tests of the translation, with the checks that `apply` uses.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cluster;
mod gaps;
mod gateways;
mod ownership;
mod random;
mod routes;
mod status;
