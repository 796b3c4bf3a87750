use super::*;
use crate::{histogram, stats::Mergeable};

/// The number of times that 5 minutes fit into a day.
const DAY: usize = 288;

/// Random numbers (SplitMix64).
struct Random(u64);

impl Random {
    /// A number between 0 and 1.
    fn share(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// The number of events in a time in which `mean` events happen on average (Poisson).
    fn events(&mut self, mean: f64) -> u64 {
        if mean > 50.0 {
            // The normal distribution, from the sum of 12 random numbers.
            let deviations: f64 = (0..12).map(|_| self.share()).sum::<f64>() - 6.0;
            #[allow(clippy::cast_possible_truncation, reason = "the number is small")]
            return (mean + deviations * mean.sqrt()).round().max(0.0) as u64;
        }
        let (mut events, mut chance, mut left) = (0, (-mean).exp(), self.share());
        while left > chance && events < 1_000 {
            left -= chance;
            events += 1;
            chance *= mean / events as f64;
        }
        events
    }
}

/// A route whose traffic varies only randomly and by the time of day.
struct SteadyRoute {
    requests_per_s: f64,
    errors: f64,
    /// The share of requests in each bucket of the histogram.
    buckets: Vec<f64>,
}

impl SteadyRoute {
    /// Durations have a median of 10 ms and a log-logistic distribution. The lower `shape`, the more
    /// requests take much longer than the median.
    fn new(requests_per_s: f64, errors: f64, shape: f64) -> Self {
        let up_to = |bucket: usize| 1.0 / (1.0 + (10_000.0 / histogram::bucket_midpoint(bucket)).powf(shape));
        let buckets = (1..histogram::BUCKETS).map(|bucket| up_to(bucket) - up_to(bucket - 1)).collect();
        Self { requests_per_s, errors, buckets }
    }

    /// Returns the traffic of 5 minutes, which are numbered from the beginning of a day.
    fn five_minutes(&self, number: usize, random: &mut Random) -> RequestStats {
        let time_of_day = (number as f64 / DAY as f64 * std::f64::consts::TAU).sin();
        let requests = 300.0 * self.requests_per_s * (1.0 + 0.8 * time_of_day);
        let mut stats = RequestStats::default();
        for (bucket, share) in self.buckets.iter().enumerate().filter(|(_, share)| **share > 1e-5) {
            stats.durations.add(bucket, random.events(requests * share));
        }
        stats.tally.requests = stats.durations.count();
        stats.tally.errors = random.events(requests * self.errors).min(stats.tally.requests);
        stats
    }
}

/// Simulates a week of 100 steady routes, and returns the changes that are found. Each route is
/// checked every 5 minutes, until it is named.
fn named_in_a_week(seed: u64) -> Vec<Worse> {
    let mut random = Random(seed);
    let mut named = Vec::new();
    for requests_per_s in [0.03, 0.2, 1.0, 3.0, 10.0] {
        for errors in [0.0, 0.001, 0.005, 0.02, 0.1] {
            for shape in [1.5, 2.0, 3.0, 5.0] {
                let route = SteadyRoute::new(requests_per_s, errors, shape);
                let week: Vec<RequestStats> =
                    (0..7 * DAY).map(|number| route.five_minutes(number, &mut random)).collect();
                let change = week.windows(14).find_map(|minutes| {
                    let (hour, last) = minutes.split_at(12);
                    let mut before = RequestStats::default();
                    hour.iter().for_each(|part| before.merge(part));
                    find_change(&before, &last[0], &last[1])
                });
                named.extend(change.map(|(worse, ..)| worse));
            }
        }
    }
    named
}

#[test]
fn at_most_one_of_100_steady_routes_is_named_in_a_week() {
    for seed in 0..3 {
        let named = named_in_a_week(seed);
        assert!(named.len() <= 1, "seed {seed}: {named:?}");
    }
}
