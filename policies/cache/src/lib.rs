//! Policy `cache`: stores responses of targets, and answers requests with them.
//!
//! The crate `cache` has the rules of HTTP for that. [`lookup`] decides about a request, and [`hook`]
//! about its response.

#![warn(clippy::too_many_lines)]

mod address;
mod admin;
mod bypass;
mod content;
mod encoded;
mod entry;
mod explain;
mod fetch;
mod hook;
mod invalidation;
mod key;
mod lookup;
mod metrics;
mod node;
mod outcome;
mod purges;
mod query;
mod repeat;
mod request;
mod spec;
mod store;
mod ttl;
mod wait;

use std::{sync::Arc, time::Duration};

use cache::Rules;
use gateway_core::{
    message::{changed_body::ChangeVersion, error::Error, refusal::Refusal},
    observe::access::LogField,
    support::violations::Violations,
};
use http::HeaderName;
use model::Name;
use policy::{
    BuildContext, BuildResult, Catalog, Policy, PolicyType, Stage, StartContext, StateMap,
    admin::Endpoint,
    cluster::{Cluster, ControlPlane},
    exchange::{Exchange, Verdict},
    stats::PolicyStats,
};

pub use self::{
    address::PageAddress,
    node::NodeCache,
    purges::{Mark, PurgeKind, Purges},
};
use self::{key::Owner, metrics::CacheCounts, outcome::CacheOutcome, query::QueryRules, spec::Spec};

/// Adds the policy types of this crate to a catalog.
pub fn register(catalog: Catalog) -> Catalog {
    catalog.with::<CachePolicy>()
}

#[cfg(test)]
static KIT: testkit::Kit = testkit::Kit::new(register);

/// The log field with the [`CacheOutcome`].
const OUTCOME: LogField = LogField::Text("cache");

/// The compiled settings of a policy.
#[derive(Debug)]
struct Settings {
    rules: Rules,
    /// For whom copies are stored. Empty: there is one copy for all.
    owners: Vec<Owner>,
    query: QueryRules,
    /// Response headers with tags.
    tags: Vec<HeaderName>,
    /// The largest body that is stored.
    bytes_max: u64,
    /// True if clients can ask for a new response.
    honors_clients: bool,
    /// Without a confirmation of the config that is at most this old, stored responses must be validated
    /// before each use.
    confirmed_within: Option<Duration>,
    has_status_header: bool,
}

#[derive(Debug)]
struct Cache {
    name: Name,
    /// A digest of the settings.
    version: u64,
    settings: Settings,
    stats: Arc<PolicyStats>,
    counts: Arc<CacheCounts>,
    node: Arc<NodeCache>,
}

/// The policy itself. Requests hold it, because its Plan may end before them.
#[derive(Debug)]
pub(crate) struct CachePolicy(Arc<Cache>);

impl PolicyType for CachePolicy {
    const NAME: &'static str = "cache";
    const STAGE: Stage = Stage::Cache;
    const IS_FOR_STEPS: bool = true;
    const IS_ONE_PER_ROUTE: bool = true;
    const LOG_FIELDS: &'static [LogField] = &[OUTCOME];
    type Spec = Spec;

    fn build(name: &Name, spec: Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let settings = spec.compile(&format!("policies.{name}"), &mut violations);
        if violations.len() > 0 {
            return Err(violations.into_vec());
        }
        let stats = context.stats();
        let version = ChangeVersion::new(&context.fields_json()).number();
        let (counts, node) = (stats.extension(), context.state());
        Ok(Arc::new(CachePolicy(Arc::new(Cache {
            name: name.clone(),
            version,
            settings,
            stats,
            counts,
            node,
        }))))
    }

    fn start(node: &mut StartContext<'_>) -> Result<(), Error> {
        let cache = Arc::new(NodeCache::new(node.limits, node.policies.clone()));
        node.state.insert(cache.clone());
        Ok(cache.register_metrics(node.registry)?)
    }

    fn connect(state: &StateMap, cluster: &Arc<dyn Cluster>, control: &mut ControlPlane) {
        let cache = state.get().unwrap_or_default();
        admin::add_responders(&mut control.responders, &cache, cluster);
        invalidation::connect(cache, cluster.clone(), control);
    }

    fn endpoints() -> Vec<Endpoint> {
        admin::endpoints()
    }
}

impl Policy for CachePolicy {
    fn name(&self) -> &Name {
        &self.0.name
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        self.0.request(exchange)
    }

    fn stats(&self) -> Option<&Arc<PolicyStats>> {
        Some(&self.0.stats)
    }
}
