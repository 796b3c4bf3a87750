//! Logs, metrics, traces and taps, and the explanation and trial of a request.

mod access_log;
mod costs;
pub(crate) mod explain;
mod log_file;
mod reasons;
mod redaction;
pub(crate) mod sinks;
mod taps;
mod trial;
