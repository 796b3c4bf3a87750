//! Connections to targets and the choice among them: health, timeouts, retries and canaries.

mod availability;
mod bounds;
mod busy_targets;
mod canary;
mod health;
mod hedges;
mod http_proxy;
mod mirror;
mod resilience;
mod retries;
mod transports;
