//! The handles that the client of one registry works with.

use std::{collections::HashMap, sync::Arc};

use gateway_core::outside::Connector;
use model::{Name, registry::Registry};
use upstream::sources::{Sources, UsedService};

use crate::failures::Failures;

/// The queries of upstreams, by the name of the service.
pub(crate) type Queries = HashMap<String, Vec<UsedService>>;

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
        for used in self.sources.services() {
            if used.query.registry == self.name {
                let service = used.query.service.clone();
                queries.entry(service).or_default().push(used);
            }
        }
        queries
    }
}
