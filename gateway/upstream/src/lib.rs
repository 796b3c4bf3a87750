//! Sends requests to upstreams. The modules are layers, and each uses only those below it:
//!
//! | module | purpose |
//! |---|---|
//! | [`health`] | runs active health checks, and reports the health of targets |
//! | [`mod@forward`] | forwards a request or a TCP connection, with retries, hedges and mirrors |
//! | [`attempt`] | sends a request to one target, and waits for the response |
//! | [`client`] | the client of one worker: opens connections, or takes them from its pools |
//! | [`balance`] | chooses the endpoint for an attempt |
//! | [`compiled`] | compiles an upstream from its config, and keeps its state across changes |
//! | [`connection`] | HTTP/1.1 and HTTP/2 connections, with their pools and limits |
//! | [`endpoint`] | the addresses of an upstream, with their weights, health and load |
//! | [`retry`] | the rules and the budget for retries |
//! | [`sources`] | the table from DNS names and services to their addresses |

#![warn(clippy::too_many_lines)]

pub mod attempt;
pub mod balance;
pub mod client;
pub mod compiled;
pub mod connection;
pub mod endpoint;
pub mod forward;
pub mod health;
pub mod retry;
pub mod sources;

pub use attempt::{response::TargetResponse, timeouts::Timeouts};
pub use client::Client;
pub use forward::{admit, forward};
