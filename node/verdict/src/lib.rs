//! Decides whether a change of the config has harmed clients
//! (docs/design/operations.md#judging-traffic).
//!
//! The crate `traffic` finds *harm* in the responses of a route. This crate knows the config too:
//!
//! - A [`Change`] says whether a revision can be the cause of harm, also by its [`Moves`].
//! - [`Incidents`] apply that to all routes, for `doctor`.
//! - A [`Judge`] applies that to the [`Rows`] of a guard.
//! - A [`PhaseJudge`] decides when a guard ends, and with which verdict.
//! - A [`WayBack`] decides whether a rollback would serve fewer clients.
//!
//! This crate has no clock and does no IO, so its tests run thousands of guards in simulated time.

mod bans;
mod blame;
mod guard;
mod incidents;
mod moves;
mod phase;
mod rows;
mod way_back;
mod wording;

pub use self::{
    bans::is_ban,
    blame::Change,
    guard::{Judge, Meaning, RowHarm, without_single_client_harm},
    incidents::{
        Analyses, Incident, Incidents, LISTED_S, NodeTraffic, Observer, ROUTES_MAX, RouteGroup,
        Survey,
    },
    moves::Moves,
    phase::{Assessment, Decision, Next, PhaseJudge, Round, has_enough_slices, is_over},
    rows::{LISTED_MAX, Row, Rows, add_rows, counted_routes, find_rows, measure_rows},
    way_back::{Evidence, Return, WayBack},
    wording::{describe_effect, describe_symptom, explain, percent},
};
