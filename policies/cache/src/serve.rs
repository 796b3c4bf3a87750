//! Handles the requests of a policy. [`lookup`] decides about a request, and [`hook`] about its
//! response.

mod bypass;
mod encoded;
mod hook;
mod lookup;
mod partial;
mod repeat;
mod request;
mod signed;
#[cfg(test)]
mod tests;
mod wait;

use std::sync::Arc;

use model::Name;
use policy::LogField;

use crate::{
    node::{NodeCache, metrics::CacheCounts},
    spec::Settings,
};

/// The log field with the outcome of a request, such as `hit`.
pub(crate) const OUTCOME: LogField = LogField::Text("cache");

/// A compiled policy.
#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) name: Name,
    /// A digest of the settings.
    pub(crate) version: u64,
    pub(crate) settings: Settings,
    pub(crate) counts: Arc<CacheCounts>,
    pub(crate) node: Arc<NodeCache>,
}
