//! Detects whether a measurement keeps growing.
//!
//! Measurements fluctuate, because segments of the log are created and removed, and because of
//! other load on the machine. A leak never shrinks, so it raises even the low values: the lower
//! quartile of the last third is higher than in the first third.

/// The fraction of measurements at the beginning that is ignored: one in this many.
const WARM_UP: usize = 4;
/// By how many percent the lower quartile may rise without counting as growth.
const FLAT_PERCENT: u64 = 10;

/// The trend of a measurement after the warm-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trend {
    /// The lower quartile of the first third.
    pub first: u64,
    /// The lower quartile of the last third.
    pub last: u64,
    /// Whether it grew by more than `FLAT_PERCENT`.
    pub grows: bool,
}

/// Returns the trend of measurements taken every minute, or `None` if there are fewer than eleven.
pub fn trend(values: &[u64]) -> Option<Trend> {
    let values = &values[values.len() / WARM_UP..];
    let third = values.len() / 3;
    if third < 3 {
        return None;
    }

    let lower_quartile = |part: &[u64]| {
        let mut sorted = part.to_vec();
        sorted.sort_unstable();
        sorted[sorted.len() / 4]
    };
    let first = lower_quartile(&values[..third]);
    let last = lower_quartile(&values[values.len() - third..]);
    Some(Trend {
        first,
        last,
        grows: last * 100 > first * (100 + FLAT_PERCENT),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_growth_is_detected_and_fluctuation_is_not() {
        let rising: Vec<u64> = (0..20).map(|minute| 1_000 + minute * 20).collect();
        assert!(trend(&rising).unwrap().grows);
        let saw: Vec<u64> = (0..60)
            .map(|minute| {
                if minute < 15 {
                    minute * 2
                } else {
                    30 + minute % 7 * 5
                }
            })
            .collect();
        assert!(!trend(&saw).unwrap().grows);

        // A leak of half a percent per minute, with the same fluctuation.
        let leaks: Vec<u64> = saw
            .iter()
            .zip(0..)
            .map(|(value, minute)| value * 200 + minute * 50)
            .collect();
        assert!(trend(&leaks).unwrap().grows);

        // Other load on the machine for a quarter of the time.
        let busy: Vec<u64> = (0..60)
            .map(|minute| if (40..55).contains(&minute) { 600 } else { 440 })
            .collect();
        assert!(!trend(&busy).unwrap().grows);
        assert_eq!(trend(&[1; 10]), None);
    }
}
