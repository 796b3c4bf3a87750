//! Compares proportions of bad requests.

use super::Symptom;

/// The number of bad requests and of all requests in an interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Proportion {
    pub(super) bad: u64,
    pub(super) all: u64,
}

/// Returns the term of a cell in the G-test.
fn g_test_term(observed: f64, expected: f64) -> f64 {
    if observed > 0.0 {
        observed * (observed / expected).ln()
    } else {
        0.0
    }
}

/// Returns the square root of the G statistic, given the sum of the terms of all cells. Rounding
/// can make that sum slightly negative.
fn g_test_z_score(terms: f64) -> f64 {
    (2.0 * terms).max(0.0).sqrt()
}

/// Returns by how many standard deviations `count` differs from the `expected` share of `all`
/// events.
pub(super) fn z_score_of_count(count: u64, all: u64, expected: f64) -> f64 {
    let count = count as f64;
    let all = all as f64;
    let terms =
        g_test_term(count, expected * all) + g_test_term(all - count, (1.0 - expected) * all);
    g_test_z_score(terms)
}

/// Returns the factor by which the noise in these runs of slices exceeds that of independent
/// requests, from 1 to about 2.2. Retries repeat a failure, so they look like more evidence than
/// they are.
///
/// This is the square root of the dispersion in a quasi-binomial model. It is estimated from the
/// differences of neighbouring slices, which a lasting rise hardly affects.
pub(super) fn noise_factor(runs: &[Vec<Proportion>]) -> f64 {
    const DISPERSION_MAX: f64 = 5.0;
    /// The limit for one pair of slices, so that the start of an outage has little weight.
    const TERM_MAX: f64 = 12.0;

    // Begin with one pair of independent requests.
    let mut terms = 1.0;
    let mut pairs = 1.0;
    for pair in runs.iter().flat_map(|run| run.windows(2)) {
        let left = pair[0];
        let right = pair[1];
        let share = Proportion {
            bad: left.bad + right.bad,
            all: left.all + right.all,
        }
        .share();
        let variance = share * (1.0 - share) * (1.0 / left.all as f64 + 1.0 / right.all as f64);
        // It is 0, infinite or NaN if the pair says nothing.
        if variance.is_normal() {
            terms += ((left.share() - right.share()).powi(2) / variance).min(TERM_MAX);
            pairs += 1.0;
        }
    }
    f64::clamp(terms / pairs, 1.0, DISPERSION_MAX).sqrt()
}

impl Proportion {
    /// Returns the fraction of bad requests, or 0 if there were no requests.
    pub(super) fn share(self) -> f64 {
        if self.all == 0 {
            0.0
        } else {
            self.bad as f64 / self.all as f64
        }
    }

    /// True if the share is above the `usual` share by the symptom's margin, and by `z_score_min`
    /// standard deviations.
    pub(super) fn has_risen(self, symptom: Symptom, usual: Self, z_score_min: f64) -> bool {
        self.share() >= usual.share() + symptom.margin(usual.share())
            && self.z_score_above(usual) >= z_score_min
    }

    /// Returns by how many standard deviations the fraction of bad requests exceeds the fraction in
    /// `earlier`, or 0 if it does not.
    ///
    /// This is the square root of the G statistic, with a continuity correction. For many errors,
    /// it equals the usual z-score. Unlike the z-score, it is also accurate for a handful of
    /// errors, and if `earlier` has none.
    pub(super) fn z_score_above(self, earlier: Self) -> f64 {
        if self.all == 0 || earlier.all == 0 {
            return 0.0;
        }
        let bad = self.bad as f64 - 0.5;
        let all = self.all as f64;
        let earlier_bad = earlier.bad as f64;
        let earlier_all = earlier.all as f64;
        if bad * earlier_all <= earlier_bad * all {
            return 0.0;
        }

        let share = (bad + earlier_bad) / (all + earlier_all);
        let row_terms = |bad: f64, all: f64| {
            g_test_term(bad, share * all) + g_test_term(all - bad, (1.0 - share) * all)
        };
        g_test_z_score(row_terms(bad, all) + row_terms(earlier_bad, earlier_all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_errors_give_the_usual_number_of_standard_deviations() {
        let earlier = Proportion {
            bad: 100_000_000,
            all: 1_000_000_000,
        };
        // The standard deviation of 10 % of 10,000 requests is 30 requests.
        for (bad, expected) in [(1_060, 2.0), (1_150, 5.0), (1_000, 0.0), (900, 0.0)] {
            let found = Proportion { bad, all: 10_000 }.z_score_above(earlier);
            assert!(
                (found - expected).abs() < 0.15,
                "{bad}: {found} instead of {expected}"
            );
        }
    }

    #[test]
    fn a_few_errors_after_none_can_be_chance() {
        let hour = Proportion { bad: 0, all: 3_600 };
        assert!(Proportion { bad: 5, all: 300 }.z_score_above(hour) < 5.0);
        assert!(Proportion { bad: 6, all: 300 }.z_score_above(hour) > 5.0);
        assert_eq!(
            Proportion { bad: 6, all: 300 }.z_score_above(Proportion::default()),
            0.0
        );
    }
}
