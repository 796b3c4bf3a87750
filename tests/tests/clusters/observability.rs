//! Logs, metrics, traffic statistics, and the diagnosis of problems.

mod billing;
mod blocked_logs;
mod doctor;
mod incidents;
mod monitoring;
mod request_lookup;
mod sinks;
mod taps;
mod traffic;
mod webhooks;
