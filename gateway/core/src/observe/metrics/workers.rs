//! Per-worker counters, which are summed when they are exported.

use std::{collections::HashMap, sync::Arc};

use prometheus::{
    core::{Collector, Desc},
    proto::{MetricFamily, MetricType},
};

use super::{Count, counter, family};

/// The counters of one part of the gateway. Each worker has its own, in cache lines that no other
/// thread writes.
///
/// To export the counters, register them as [`Exported`].
pub trait Counts: Default + Send + Sync + 'static {
    /// Returns the metrics with the sums of all workers.
    fn families(all: &Workers<Self>) -> Vec<MetricFamily>;
}

/// The counters of all workers.
#[derive(Debug)]
pub struct Workers<C>(pub(crate) Vec<Arc<C>>);

impl<C> Workers<C> {
    /// Returns the sum of one counter.
    pub fn sum(&self, read: impl Fn(&C) -> &Count) -> u64 {
        self.0.iter().fold(0, |sum, counts| sum.wrapping_add(read(counts).get()))
    }

    /// Creates a metric without labels.
    pub fn total(&self, name: &str, help: &str, read: impl Fn(&C) -> &Count) -> MetricFamily {
        family((name, help), MetricType::COUNTER, vec![counter(&[], self.sum(read))])
    }

    /// Creates a metric with one label. `values` contains each value of the label with its count.
    pub fn totals<'v>(
        &self,
        (name, label): (&str, &str),
        help: &str,
        values: impl Iterator<Item = (&'v str, u64)>,
    ) -> MetricFamily {
        let counters = values.map(|(value, count)| counter(&[(label, value)], count));
        family((name, help), MetricType::COUNTER, counters.collect())
    }
}

/// Exports [`Counts`].
pub struct Exported<C> {
    workers: Workers<C>,
    descs: Vec<Desc>,
}

impl<C: Counts> Exported<C> {
    /// Exports the sums of these workers. Fails if a metric or label has an invalid name.
    pub fn new(workers: Vec<Arc<C>>) -> Result<Self, prometheus::Error> {
        let workers = Workers(workers);
        let desc = |family: MetricFamily| {
            let metrics = family.get_metric();
            let labels = metrics.first().map_or(&[][..], |metric| metric.get_label());
            let labels = labels.iter().map(|label| label.name().to_owned()).collect();
            Desc::new(family.name().to_owned(), family.help().to_owned(), labels, HashMap::new())
        };
        let descs = C::families(&workers).into_iter().map(desc).collect::<Result<_, _>>()?;
        Ok(Self { workers, descs })
    }
}

impl<C: Counts> Collector for Exported<C> {
    fn desc(&self) -> Vec<&Desc> {
        self.descs.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        C::families(&self.workers)
    }
}
