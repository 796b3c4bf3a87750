//! Records about exchanges: metrics, log lines, traces, taps, failed requests, and the counts for
//! `gwctl traffic`.

pub mod access;
pub mod failures;
pub mod metrics;
pub mod queue;
pub mod record;
pub mod redact;
pub mod samples;
pub mod tap;
pub mod trace;
pub mod traffic;

use std::time::Duration;

use http::StatusCode;

use crate::message::reason::{Fault, Reason};

/// How a request has ended.
#[derive(Debug, Clone, Copy, Default)]
pub struct Outcome {
    /// The status that the client got.
    pub status: StatusCode,
    /// Why the gateway itself refused or failed the request, if it did.
    pub reason: Option<Reason>,
    /// The size of the request body.
    pub bytes_in: u64,
    /// The size of the response body.
    pub bytes_out: u64,
    /// From the request head to the end of the response.
    pub duration: Duration,
    /// The cost that a policy has reported.
    pub cost: Option<u64>,
}

impl Outcome {
    /// Returns whose fault it is, if the gateway itself has refused or failed the request.
    #[inline]
    fn fault(&self) -> Option<Fault> {
        match self.reason? {
            // A client that leaves before the response is recorded with the status 408. With any
            // other status the response had begun, so that status counts: clients often don't read
            // the body of a 5xx.
            Reason::ClientGone if self.status != StatusCode::REQUEST_TIMEOUT => None,
            reason => Some(reason.fault()),
        }
    }
}
