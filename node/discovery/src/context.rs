//! The handles that the client of one registry works with.

use std::{collections::HashMap, sync::Arc};

use gateway_core::outside::Connector;
use model::{
    Name,
    registry::{Registry, ServiceQuery},
};
use upstream::sources::{Sources, UsedService};

use crate::failures::Failures;

/// For each service, its queries. A query has `true` if it has been answered.
pub(crate) type Queries = HashMap<String, Vec<(ServiceQuery, bool)>>;

pub(crate) struct Context {
    /// The name of the registry.
    pub(crate) name: Name,
    pub(crate) registry: Registry,
    pub(crate) sources: Arc<Sources>,
    pub(crate) connector: Connector,
    pub(crate) failures: Failures,
}

impl Context {
    /// Returns the queries that upstreams have for this registry. It looks at all sources of the
    /// node, so don't call it for each answer.
    pub(crate) fn queries(&self) -> Queries {
        let mut queries = Queries::new();
        for UsedService { query, is_answered } in self.sources.services() {
            if query.registry == self.name {
                queries
                    .entry(query.service.clone())
                    .or_default()
                    .push((query, is_answered));
            }
        }
        queries
    }
}
