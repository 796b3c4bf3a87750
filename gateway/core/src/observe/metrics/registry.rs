//! The registry of metrics.

mod policy_limit;

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use prometheus::{
    core::{Collector, Desc},
    proto::{Metric, MetricFamily, MetricType},
};

use self::policy_limit::PolicyLimit;
use super::Family;

/// The metrics of a process. Unlike [`prometheus::Registry`], it can also list metrics that have no
/// values yet. Clones share their metrics.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    collectors: prometheus::Registry,
    descs: Arc<Mutex<Vec<Desc>>>,
    policy_limit: Arc<Mutex<PolicyLimit>>,
}

impl Registry {
    /// Creates an empty registry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the metrics of a collector.
    ///
    /// # Errors
    /// Fails if the registry already has a metric with the same name.
    pub fn register(&self, collector: Box<dyn Collector>) -> Result<(), prometheus::Error> {
        let descs: Vec<Desc> = collector.desc().into_iter().cloned().collect();
        self.collectors.register(collector)?;
        self.descs.lock().extend(descs);
        Ok(())
    }

    /// Adds a metric with this name and help text. Each scrape calls `read` for its values.
    ///
    /// # Errors
    /// Fails if the name is not valid, or if the registry already has it.
    pub fn add(
        &self,
        kind: MetricType,
        (name, help): (&'static str, &'static str),
        labels: &[&str],
        read: impl Fn() -> Vec<Metric> + Send + Sync + 'static,
    ) -> Result<(), prometheus::Error> {
        let empty = Family::new(kind, name, labels, help);
        self.add_families(move || {
            let mut family = empty.clone();
            family.values = read();
            vec![family]
        })
    }

    /// Adds the metrics that `read` computes in one pass, at each scrape. `read` must always return
    /// all of them, also those without values, because a first call declares them.
    ///
    /// # Errors
    /// As for [`add`](Self::add).
    pub fn add_families(
        &self,
        read: impl Fn() -> Vec<Family> + Send + Sync + 'static,
    ) -> Result<(), prometheus::Error> {
        let mut descs = Vec::new();
        for family in read() {
            let desc = Desc::new(
                family.name.into(),
                family.help.into(),
                family.labels,
                HashMap::new(),
            )?;
            descs.push(desc);
        }
        self.register(Box::new(ReadOnScrape {
            descs,
            read: Box::new(read),
        }))
    }

    /// Returns the current values. Metrics without values are left out.
    pub fn gather(&self) -> Vec<MetricFamily> {
        let mut families = self.collectors.gather();
        self.policy_limit.lock().apply(&mut families);
        families
    }

    /// Returns the name, help text and labels of every metric.
    pub fn descs(&self) -> Vec<Desc> {
        self.descs.lock().clone()
    }
}

/// Metrics whose values are computed by a callback on each scrape.
struct ReadOnScrape {
    descs: Vec<Desc>,
    read: Box<dyn Fn() -> Vec<Family> + Send + Sync>,
}

impl Collector for ReadOnScrape {
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        (self.read)().into_iter().map(Family::into_proto).collect()
    }
}
