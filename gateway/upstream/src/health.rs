//! Active health checks, and the health of targets for the admin API.

pub mod active;
pub mod availability;
mod check_history;
mod checked_target;
pub mod checks;
pub mod diagnosis;
mod probe;
pub mod view;
