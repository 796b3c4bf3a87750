//! Tests that span several crates, most of them with clusters of real processes. They are one
//! program to link only once.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod acme;
mod backup;
mod balancing;
mod cache;
mod checks;
mod cluster;
mod comeback;
mod command_line;
mod concurrency;
mod console;
mod containers;
mod contexts;
mod disks;
mod docs;
mod doctor;
mod extremes;
mod failures;
mod fields;
mod gwctl;
mod histories;
mod history;
mod identity;
mod installation;
mod isolation;
mod layers;
mod limits;
mod logins;
mod logs;
mod monitoring;
mod names;
mod objects;
mod panics;
mod partitions;
mod peers;
mod quotas;
mod rate_limits;
mod resilience;
mod restore;
mod roles;
mod scenarios;
mod secrets;
mod security;
mod sinks;
mod stolen_node;
mod taps;
mod tcp_routes;
mod tls;
mod traffic;
mod trials;
mod undo;
mod upgrade;
mod viewers;
mod waf;
