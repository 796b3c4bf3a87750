//! Limits the values of the label `policy`, in the metrics of all policy types.

use std::collections::{BTreeMap, BTreeSet};

use prometheus::proto::{Metric, MetricFamily};

use crate::observe::metrics::OTHERS;

/// The maximum number of policies with their own metrics.
const POLICIES_MAX: usize = 1_000;
const LABEL: &str = "policy";

/// Chooses the policies that have their own metrics.
#[derive(Debug, Default)]
pub(super) struct PolicyLimit {
    /// The first policies that have counted something. They stay until they are deleted, so that no
    /// counts move to [`OTHERS`].
    chosen: BTreeSet<String>,
}

impl PolicyLimit {
    /// If there are too many policies, adds up those that are not chosen under [`OTHERS`].
    pub(super) fn apply(&mut self, families: &mut [MetricFamily]) {
        let mut is_used_by_policy = BTreeMap::<&str, bool>::new();
        for metric in families.iter().flat_map(MetricFamily::get_metric) {
            if let Some(policy) = policy_of(metric) {
                *is_used_by_policy.entry(policy).or_default() |= is_used(metric);
            }
        }

        self.chosen
            .retain(|policy| is_used_by_policy.contains_key(policy.as_str()));
        for (&policy, &is_used) in &is_used_by_policy {
            if is_used && self.chosen.len() < POLICIES_MAX {
                self.chosen.insert(policy.to_owned());
            }
        }
        if is_used_by_policy.len() > POLICIES_MAX {
            for family in families {
                self.merge_others(family);
            }
        }
    }

    fn merge_others(&self, family: &mut MetricFamily) {
        let is_other = |metric: &mut Metric| {
            policy_of(metric).is_some_and(|policy| !self.chosen.contains(policy))
        };
        let mut sums = BTreeMap::<Vec<String>, Metric>::new();
        for mut metric in family.mut_metric().extract_if(.., is_other) {
            let mut label_values = Vec::new();
            for label in metric.mut_label() {
                if label.name() == LABEL {
                    label.set_value(OTHERS.to_owned());
                }
                label_values.push(label.value().to_owned());
            }
            sums.entry(label_values)
                .and_modify(|sum| add(sum, &metric))
                .or_insert(metric);
        }
        family.mut_metric().extend(sums.into_values());
    }
}

fn policy_of(metric: &Metric) -> Option<&str> {
    let label = metric
        .get_label()
        .iter()
        .find(|label| label.name() == LABEL)?;
    Some(label.value())
}

fn is_used(metric: &Metric) -> bool {
    metric.get_counter().get_value() > 0.0
        || metric.get_gauge().get_value() != 0.0
        || metric.get_histogram().get_sample_count() > 0
}

/// Adds a counter, gauge or histogram. A metric has all three parts, and the unused ones are zero.
fn add(sum: &mut Metric, metric: &Metric) {
    let mut counter = sum.get_counter().clone();
    counter.set_value(counter.get_value() + metric.get_counter().get_value());
    sum.set_counter(counter);

    let mut gauge = sum.get_gauge().clone();
    gauge.set_value(gauge.get_value() + metric.get_gauge().get_value());
    sum.set_gauge(gauge);

    let added = metric.get_histogram();
    let mut histogram = sum.get_histogram().clone();
    let mut buckets = histogram.get_bucket().to_vec();
    for (bucket, added) in buckets.iter_mut().zip(added.get_bucket()) {
        bucket.set_cumulative_count(bucket.cumulative_count() + added.cumulative_count());
    }
    histogram.set_bucket(buckets);
    histogram.set_sample_count(histogram.get_sample_count() + added.get_sample_count());
    histogram.set_sample_sum(histogram.get_sample_sum() + added.get_sample_sum());
    sum.set_histogram(histogram);
}

#[cfg(test)]
mod tests {
    use std::{ops::Range, time::Duration};

    use super::*;
    use crate::observe::metrics::{Family, histogram};

    /// Returns the metrics of these policies. Those in `used` have had one request.
    fn scrape(limit: &mut PolicyLimit, policies: Range<u32>, used: Range<u32>) -> String {
        let mut requests = Family::counter("requests", &[LABEL, "outcome"], "Requests.");
        let mut times = Family::histogram("times", &[LABEL], "Times.");
        for number in policies {
            let name = format!("p{number:04}");
            let count = u64::from(used.contains(&number));
            requests.add(&[name.as_str(), "admitted"], count);
            let bucket_count = |bucket: usize| if bucket == 0 { count } else { 0 };
            let time = Duration::from_secs(count);
            times.push(
                &[name.as_str()],
                histogram(&[Duration::from_secs(1)], bucket_count, time),
            );
        }

        let mut families = [requests.into_proto(), times.into_proto()];
        limit.apply(&mut families);
        prometheus::TextEncoder::new()
            .encode_to_string(&families)
            .unwrap()
    }

    #[test]
    fn policies_above_the_limit_share_their_metrics_until_others_are_deleted() {
        let mut limit = PolicyLimit::default();
        let text = scrape(&mut limit, 0..1_000, 0..0);
        assert_eq!(text.matches("requests{").count(), POLICIES_MAX);
        assert!(!text.contains(OTHERS));

        scrape(&mut limit, 0..2_000, 1_000..2_000);
        let text = scrape(&mut limit, 0..2_000, 997..2_000);
        assert_eq!(text.matches("requests{").count(), POLICIES_MAX + 1);
        for line in [
            r#"requests{policy="p1999",outcome="admitted"} 1"#,
            r#"requests{policy="(others)",outcome="admitted"} 3"#,
            r#"times_bucket{policy="(others)",le="1"} 3"#,
            r#"times_sum{policy="(others)"} 3"#,
            r#"times_count{policy="(others)"} 3"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}");
        }

        let text = scrape(&mut limit, 0..1_999, 997..2_000);
        assert!(text.contains("p0997") && !text.contains("p0998"));
    }
}
