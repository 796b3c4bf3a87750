//! A metric with its values at one scrape.

use prometheus::proto::{Metric, MetricFamily, MetricType};

use super::{counter, gauge, labels, responses::Responses};

/// A metric with its values at one scrape. See
/// [`Registry::add_families`](super::Registry::add_families).
#[derive(Debug, Clone)]
pub struct Family {
    kind: MetricType,
    pub(super) name: &'static str,
    pub(super) labels: Vec<String>,
    pub(super) help: &'static str,
    /// The values, each with its labels.
    pub values: Vec<Metric>,
}

impl Family {
    pub(super) fn new(
        kind: MetricType,
        name: &'static str,
        labels: &[&str],
        help: &'static str,
    ) -> Self {
        let labels = labels.iter().map(|label| (*label).to_owned()).collect();
        Self {
            kind,
            name,
            labels,
            help,
            values: Vec::new(),
        }
    }

    /// Creates a counter without values.
    pub fn counter(name: &'static str, labels: &[&str], help: &'static str) -> Self {
        Self::new(MetricType::COUNTER, name, labels, help)
    }

    /// Creates a gauge without values.
    pub fn gauge(name: &'static str, labels: &[&str], help: &'static str) -> Self {
        Self::new(MetricType::GAUGE, name, labels, help)
    }

    /// Creates a histogram without values.
    pub fn histogram(name: &'static str, labels: &[&str], help: &'static str) -> Self {
        Self::new(MetricType::HISTOGRAM, name, labels, help)
    }

    /// Creates a counter that has no labels.
    pub fn total(name: &'static str, help: &'static str, value: u64) -> Self {
        let mut family = Self::counter(name, &[], help);
        family.add(&[], value);
        family
    }

    /// Adds a value of a counter or gauge. `label_values` has the order of the labels.
    pub fn add(&mut self, label_values: &[&str], value: u64) {
        let metric = if self.kind == MetricType::GAUGE {
            gauge(&[], value as f64)
        } else {
            counter(&[], value)
        };
        self.push(label_values, metric);
    }

    /// Like [`add`](Self::add), for a fraction or a histogram.
    pub fn push(&mut self, label_values: &[&str], mut value: Metric) {
        let pairs: Vec<_> = self
            .labels
            .iter()
            .map(String::as_str)
            .zip(label_values.iter().copied())
            .collect();
        value.set_label(labels(&pairs));
        self.values.push(value);
    }

    /// Adds the responses of a route or upstream to this counter, and their times to `durations`.
    pub fn add_responses(&mut self, durations: &mut Self, name: &str, responses: &Responses) {
        for (class, count) in responses.by_class() {
            self.add(&[name, class], count);
        }
        durations.push(&[name], responses.durations());
    }

    pub(super) fn into_proto(self) -> MetricFamily {
        let mut family = MetricFamily::default();
        family.set_name(self.name.into());
        family.set_help(self.help.into());
        family.set_field_type(self.kind);
        family.set_metric(self.values);
        family
    }
}
