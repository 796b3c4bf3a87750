//! One request on its way through the policies of a route.

pub(crate) mod body;
pub(crate) mod cost;
pub(crate) mod exchange;
pub(crate) mod hooks;
pub mod notes;
mod origin;
pub mod outbound;
pub(crate) mod parts;
pub mod remaining_chain;
pub(crate) mod snapshot;
