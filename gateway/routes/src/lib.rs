//! Compiles a [`Config`](model::Config) for the data plane, and finds the route of a request.
//!
//! [`CompiledConfig::install`] creates the next compiled config. `gateway-proxy` serves requests
//! with it, and `gateway-check` compares two of them. Neither is needed to read this crate.

#![warn(clippy::too_many_lines)]

mod compiled;
pub mod test_faults;

pub use compiled::{
    Action, CompiledConfig, CompiledRoute, Matched, TargetIdentity, compose, explain, index,
    install, metrics, new_path, own_routes, paths, protected_headers, required, route, router,
    sinks, site, tcp, teams,
};
