//! Decides whether clients get fewer successes than they did (docs/adr/0135).
//!
//! One comparison serves guards, canaries, `doctor` and `traffic --compare`. They only differ in
//! their baseline, and in how long the harm must last.

mod compare;
mod history;
mod measurement;
mod outcomes;
mod proportion;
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
