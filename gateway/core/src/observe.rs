//! Records about exchanges: metrics, log lines, traces, taps, and the counts for `gwctl traffic`.

pub(crate) mod access;
pub(crate) mod metrics;
pub(crate) mod queue;
pub(crate) mod samples;
pub(crate) mod tap;
pub(crate) mod trace;
pub(crate) mod traffic;

use std::time::Duration;

use http::StatusCode;

use crate::message::reason::Reason;

/// How a request has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outcome {
    pub(crate) status: StatusCode,
    /// Why the gateway itself refused or failed the request, if it did.
    pub(crate) reason: Option<Reason>,
    /// The size of the request body.
    pub(crate) bytes_in: u64,
    /// The size of the response body.
    pub(crate) bytes_out: u64,
    /// From the request head to the end of the response.
    pub(crate) duration: Duration,
}
