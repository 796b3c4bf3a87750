//! The state of a node: how many webhooks each policy has accepted and refused.

use model::Name;
use policy::{Error, Registry};
use prometheus::{IntCounter, IntCounterVec, Opts};

/// The counters of all policies of this type.
pub(crate) struct Deliveries(IntCounterVec);

/// The counters of one policy.
#[derive(Debug)]
pub(crate) struct Counters {
    pub(crate) accepted: IntCounter,
    pub(crate) refused: IntCounter,
}

impl Default for Deliveries {
    fn default() -> Self {
        let metric = Opts::new(
            "webhook_deliveries_total",
            "webhooks whose signature was checked",
        );
        Self(IntCounterVec::new(metric, &["policy", "result"]).expect("the names are valid"))
    }
}

impl Deliveries {
    /// Adds the counters to the metrics of the node.
    pub(crate) fn register(&self, registry: &Registry) -> Result<(), Error> {
        Ok(registry.register(Box::new(self.0.clone()))?)
    }

    /// Returns the counters of a policy. This takes a lock, so requests must not call it.
    pub(crate) fn counters(&self, policy: &Name) -> Counters {
        let counter = |result: &str| self.0.with_label_values(&[policy.as_str(), result]);
        Counters {
            accepted: counter("accepted"),
            refused: counter("refused"),
        }
    }
}
