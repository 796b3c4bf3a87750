//! Counts requests by route, consumer, upstream and target, and finds the routes that have become
//! worse.
//!
//! - A [`Recorder`] collects the [`Record`]s of the requests of one thread in a [`Batch`].
//! - [`Counts`] adds up batches, and the summaries of other minutes and nodes.
//! - A [`Summary`] is what a node stores of a minute, an hour or a day, and sends to other nodes.
//! - A [`Query`] returns the rows of `gwctl traffic`, for example the errors of each route.
//! - A [`Bill`] has the exact counts of each consumer, for `gwctl usage --month`.
//! - A [`History`] has the recent [`Responses`] of each route, in which [`Regression::find`]
//!   detects that it has become worse. A [`Measurement`] judges a guarded change or a canary by the
//!   same comparison.
//!
//! ```
//! use std::time::Duration;
//!
//! use base::clock::Timestamp;
//! use traffic::{Counts, Parts, Query, Record, Sum, Summary};
//!
//! let mut minute = Counts::new(&["timeout"]);
//! let route = minute.route_id("orders");
//! let duration = Duration::from_secs(30);
//! let record = Record { route, status: 504, code: 1, duration, ..Record::default() };
//! minute.count(&record);
//! let stored = minute.summary(Timestamp::range_from_secs(60..120), Parts::ALL).encode();
//!
//! let query = Query::new("reason".parse().unwrap());
//! let mut sum = Sum::default();
//! sum.add("node-1", &Summary::decode(&stored, query.parts()).unwrap());
//! let answer = query.answer(&sum, |_| None).unwrap();
//! assert_eq!(answer.rows[0].keys, ["timeout"]);
//! ```
//!
//! Sums are exact, in whichever order they were added up. Quantiles of durations are at most 4.4 %
//! off. This crate has no clock and does no IO.

mod bill;
mod counts;
mod epoch;
mod frequent;
mod grid;
mod histogram;
mod judge;
mod names;
pub mod otlp;
mod query;
mod record;
mod recorder;
mod stats;
mod summary;

pub use bill::{Bill, BillCounts, BillQuery, BillRow, GROUP_SEPARATOR};
pub use counts::Counts;
pub use epoch::Epoch;
pub use frequent::{Frequent, Sampled, TopNames, path_shape, shape_segments};
pub use histogram::Histogram;
pub use judge::{
    Client, Doubt, Failure, Harm, History, LostClients, Measurement, Outcomes, Regression,
    Responses, SLICE, Symptom, Watcher, compare_stored,
};
pub use names::{NONE, OTHERS, RESPOND, TARGET_ERROR, UNKNOWN};
pub use query::{Answer, Busiest, By, Columns, Quantiles, Query, QueryError, QueryTotal, Row, Sum};
pub use record::{Fault, Record, ReportedClient, Variant, Verdict};
pub use recorder::{Batch, Recorder};
pub use stats::{RequestStats, Tally, TargetResponse, Totals};
pub use summary::{InvalidSummary, Parts, Selection, Summary};

/// The maximum number of rows of one kind that [`Counts`] adds up, such as pairs of route and
/// consumer. Further rows count as [`OTHERS`]. A [`Bill`] has no limit.
pub const ROWS_MAX: usize = 100_000;
/// The maximum number of rows of one kind in a [`Summary`]. These are the busiest, and the rest
/// counts as [`OTHERS`]. Each route has its own row for that rest, so the sums of routes stay
/// exact.
pub const SUMMARY_ROWS_MAX: usize = 20_000;
