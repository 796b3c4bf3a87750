//! Judges a change of the config before it is made. No request runs this code.
//!
//! The modules are layers, from top to bottom:
//!
//! | module | finds |
//! |---|---|
//! | `effects` | all that a valid change does: the result of a plan |
//! | `gate` | the losses that the sender of a change has not confirmed |
//! | `warnings` | what is only useless or slow |
//! | `protection` | the requests that get past a protection |
//! | `errors` | what makes a change invalid |
//! | `search` | a request that some matches take, and others don't |
//! | `affected` | the routes that a change concerns |
//! | `tunings` | the edits that concern no route |

#![warn(clippy::too_many_lines)]

mod affected;
mod effects;
mod errors;
mod gate;
mod protection;
mod search;
mod tunings;
mod warnings;

pub use effects::{Effects, effects, reroutes, reroutes_since};
pub use errors::{Input, certificates::certificate_warnings, check, check_applied};
pub use gate::{Write, gate};
pub use protection::losses::unprotected;
pub use warnings::{
    client_certificates::{UnfitCertificate, unfit_client_certificates},
    lost_hosts::{UncoveredHost, lost_hosts},
    unreachable::lost_requests,
    warnings,
};
