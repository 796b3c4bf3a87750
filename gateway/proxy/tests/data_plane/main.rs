//! Tests of a running data plane with real clients and targets. They are one program, because
//! linking it once is faster. `tests/README.md` has a map.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

#[path = "support/clients.rs"]
mod client;
mod support;

mod auth;
mod http2;
mod listeners;
mod messages;
mod observability;
mod policies;
mod sites;
mod switches;
mod upstreams;
