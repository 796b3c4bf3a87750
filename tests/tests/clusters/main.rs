//! Tests that span several crates, most of them with clusters of real processes. They are one
//! program to link only once. `tests/README.md` has a map.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admin;
mod cli;
mod consensus;
mod discovery;
mod limits;
mod observability;
mod proxy;
mod repo;
mod security;
