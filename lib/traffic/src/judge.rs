//! Decides whether clients get fewer successes than they did
//! (docs/design/operations.md#judging-traffic).
//!
//! One comparison serves guards, canaries, `doctor` and `traffic --compare`. They only differ in
//! their baseline, and in how long the harm must last.
//!
//! - Harm must exceed a margin and be significant by a G-test, which is also right for a handful of
//!   errors. Retries repeat a failure, so the threshold rises with the noise between neighbouring
//!   slices. Traffic with clearly more successes is never worse.
//! - Redirects and preflights are no successes, because they only lead to another request. Any
//!   client can add these and 4xx, so against an earlier time they count only if the rate of
//!   successes falls.
//! - Each reason declares whose fault it is. A 5xx that any client can cause is a client error, and
//!   so is an expired gRPC deadline of the client.
//! - Blocks and maintenances are deliberate, so their requests count as never sent. They are
//!   neither harm nor a baseline.
//! - Latency is the time from the end of the request to the response head, so slow clients can't
//!   raise it. The limit for slow responses is learned from successes, because errors are often
//!   fast. Each node learns its own limit, so near that limit a first node can look slow while the
//!   others don't.
//! - Only slices with requests count, so quiet routes and jobs are judged, and a baseline outlasts
//!   a night. After a restart, the baseline comes from the stored statistics.

mod compare;
mod history;
mod measurement;
mod outcomes;
mod proportion;
mod proxies;
mod regression;
mod regulars;
mod responses;
mod stored;
#[cfg(test)]
mod tests;
mod visits;

use self::responses::SLICE_S;
pub use self::{
    compare::{Doubt, Harm, LostClients},
    history::{History, Watcher},
    measurement::Measurement,
    outcomes::{Outcomes, Symptom},
    regression::Regression,
    responses::{Client, Failure, Responses, SLICE},
    stored::compare_stored,
};
