//! Sends requests to upstreams.

#![allow(missing_docs)]
#![warn(clippy::too_many_lines)]

pub mod attempt;
pub mod balance;
pub mod client;
pub mod compiled;
pub mod connection;
pub mod endpoint;
pub mod forward;
pub mod health;
pub mod names;
pub mod retry;

pub use attempt::response::TargetResponse;
pub use client::Client;
pub use forward::{Timeouts, admit, forward};
