//! Histograms of durations.
//!
//! Bucket `n` ends at 2^(n/8) µs, so each bucket is 9 % wider than the one before. This is scale 3
//! of OpenTelemetry's exponential histograms.

use std::iter::repeat_n;

/// The number of buckets per doubling of the duration.
pub(crate) const BUCKETS_PER_DOUBLING: usize = 8;
/// The number of buckets. The last one contains all durations above 12 days.
pub(crate) const BUCKETS: usize = 40 * BUCKETS_PER_DOUBLING + 1;
/// The number 1 in the fixed-point format of [`BOUNDS`].
const ONE: u64 = 1 << 63;
/// The fractions 2^(1/8) to 2^(7/8), multiplied by 2^63.
const BOUNDS: [u64; BUCKETS_PER_DOUBLING - 1] = [
    0x8b95_c1e3_ea8b_d6e6,
    0x9837_f051_8db8_a96f,
    0xa5fe_d6a9_b151_38ea,
    0xb504_f333_f9de_6484,
    0xc567_2a11_5506_dadd,
    0xd744_fcca_d69d_6af4,
    0xeac0_c6e7_dd24_392e,
];

/// Returns the bucket of a duration.
pub(crate) fn bucket(us: u64) -> usize {
    if us <= 1 {
        return 0;
    }
    let doublings = us.ilog2();
    // Between 1 and 2, multiplied by 2^63.
    let mantissa = us << (63 - doublings);
    let steps = match mantissa {
        // An exact power of two is the upper bound of its bucket.
        ONE => 0,
        mantissa => 1 + BOUNDS.iter().filter(|bound| **bound < mantissa).count(),
    };
    (doublings as usize * BUCKETS_PER_DOUBLING + steps).min(BUCKETS - 1)
}

/// Returns the harmonic mean of a bucket's bounds, in microseconds. It is within 4.4 % of each
/// bound.
pub(crate) fn bucket_midpoint(bucket: usize) -> f64 {
    if bucket == 0 {
        return 1.0;
    }
    let width = (1.0 / BUCKETS_PER_DOUBLING as f64).exp2();
    let end = (bucket as f64 / BUCKETS_PER_DOUBLING as f64).exp2();
    2.0 * end / (width + 1.0)
}

/// The distribution of durations. Histograms of several minutes or nodes can be added up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The bucket of the first count.
    first: usize,
    /// The counts, without empty buckets at both ends.
    counts: Buckets,
}

/// The counts of consecutive buckets. Each route has several histograms, and most of them have few
/// durations.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Buckets {
    /// Used as long as the sum of all counts fits into 16 bits.
    Narrow {
        counts: Vec<u16>,
        sum: u16,
    },
    Wide(Vec<u64>),
}

impl Default for Buckets {
    fn default() -> Self {
        Self::Narrow {
            counts: Vec::new(),
            sum: 0,
        }
    }
}

/// Returns `length` counts from bucket `from` on. `counts` begins at bucket `first`, and is
/// extended if it lacks some of these buckets.
fn ensure_range<'c, T: Copy + Default>(
    first: &mut usize,
    counts: &'c mut Vec<T>,
    from: usize,
    length: usize,
) -> &'c mut [T] {
    if counts.is_empty() {
        *first = from;
    }
    let before = first.saturating_sub(from);
    let after = (from + length).saturating_sub(*first + counts.len());
    if before + after > 0 {
        // The range soon stops growing, so spare capacity would stay unused.
        counts.reserve_exact(before + after);
        counts.extend(repeat_n(T::default(), before + after));
        counts.rotate_right(before);
        *first -= before;
    }
    &mut counts[from - *first..][..length]
}

impl Histogram {
    /// Adds `count` durations to a bucket, which must be below [`BUCKETS`].
    #[inline]
    pub(crate) fn add(&mut self, bucket: usize, count: u64) {
        // The fast path of each request: the bucket usually exists already.
        // A bucket below `first` wraps to a large index, and takes the slow path.
        let index = bucket.wrapping_sub(self.first);
        match &mut self.counts {
            Buckets::Narrow { counts, sum }
                if count == 1 && index < counts.len() && *sum < u16::MAX =>
            {
                *sum += 1;
                counts[index] += 1;
            }
            Buckets::Wide(counts) if index < counts.len() => {
                counts[index] = counts[index].saturating_add(count)
            }
            _ => self.merge_counts(bucket, &[count]),
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        match &other.counts {
            Buckets::Narrow { counts, .. } => self.merge_counts(other.first, counts.as_slice()),
            Buckets::Wide(counts) => self.merge_counts(other.first, counts.as_slice()),
        }
    }

    /// Adds the counts of consecutive buckets, starting at bucket `first`.
    #[inline]
    pub(crate) fn merge_counts<T: Copy + Into<u64>>(&mut self, first: usize, counts: &[T]) {
        let is_used = |count: &T| Into::<u64>::into(*count) > 0;
        let Some(skipped) = counts.iter().position(is_used) else {
            return;
        };
        let last = counts.iter().rposition(is_used).unwrap_or(skipped);

        let from = first + skipped;
        let length = last + 1 - skipped;
        let added = counts[skipped..=last]
            .iter()
            .map(|count| Into::<u64>::into(*count));
        if let Buckets::Narrow { counts, sum } = &mut self.counts {
            let new_sum = added.clone().fold(u64::from(*sum), u64::saturating_add);
            if let Ok(new_sum) = u16::try_from(new_sum) {
                *sum = new_sum;
                let buckets = ensure_range(&mut self.first, counts, from, length);
                for (total, count) in buckets.iter_mut().zip(added) {
                    *total += u16::try_from(count).unwrap_or_default();
                }
                return;
            }
            self.counts = Buckets::Wide(counts.iter().copied().map(u64::from).collect());
        }

        if let Buckets::Wide(counts) = &mut self.counts {
            let buckets = ensure_range(&mut self.first, counts, from, length);
            // Real counts never overflow, and this loop is several times faster without an overflow
            // check.
            for (total, count) in buckets.iter_mut().zip(added) {
                *total = total.wrapping_add(count);
            }
        }
    }

    /// The bucket of the first count.
    pub(crate) fn first_bucket(&self) -> usize {
        self.first
    }

    /// Returns the counts of consecutive buckets, from [`Self::first_bucket`] on.
    pub(crate) fn counts(&self) -> impl Iterator<Item = u64> {
        let (narrow, wide): (&[u16], &[u64]) = match &self.counts {
            Buckets::Narrow { counts, .. } => (counts.as_slice(), &[]),
            Buckets::Wide(counts) => (&[], counts.as_slice()),
        };
        narrow
            .iter()
            .copied()
            .map(u64::from)
            .chain(wide.iter().copied())
    }

    /// The number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count_from(0)
    }

    /// The number of durations in this bucket and all higher ones.
    pub(crate) fn count_from(&self, bucket: usize) -> u64 {
        let skipped = bucket.saturating_sub(self.first);
        self.counts().skip(skipped).fold(0, u64::saturating_add)
    }

    /// Returns the given percentile in microseconds, with an error of at most 4.4 %, or `None` if
    /// there were no requests.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> Option<f64> {
        self.percentile_bucket(percent).map(bucket_midpoint)
    }

    pub(crate) fn percentile_bucket(&self, percent: u64) -> Option<usize> {
        let rank = (u128::from(self.count()) * u128::from(percent))
            .div_ceil(100)
            .max(1);
        let mut seen = 0;
        for (index, count) in self.counts().enumerate() {
            seen += u128::from(count);
            if seen >= rank {
                return Some(self.first + index);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn histogram(durations: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        for us in durations {
            histogram.add(bucket(*us), 1);
        }
        histogram
    }

    /// Returns durations of up to 12 days, most of them short.
    fn durations() -> impl Strategy<Value = Vec<u64>> {
        prop::collection::vec(
            (0..40_u32, any::<u64>()).prop_map(|(bits, any)| any % (2 << bits)),
            1..200,
        )
    }

    proptest! {
        #[test]
        fn percentiles_are_at_most_4_4_percent_off(
            mut durations in durations(),
            percent in 0..=100_u64,
        ) {
            let found = histogram(&durations).percentile(percent).unwrap();
            durations.sort_unstable();
            let rank = (durations.len() * usize::try_from(percent).unwrap())
                .div_ceil(100)
                .max(1);
            let exact = durations[rank - 1].max(1) as f64;
            prop_assert!(
                (found - exact).abs() <= 0.044 * exact,
                "{found} instead of {exact}"
            );
        }

        #[test]
        fn merging_is_the_same_as_counting_together(one in durations(), other in durations()) {
            let mut merged = histogram(&one);
            merged.merge(&histogram(&other));
            prop_assert_eq!(merged, histogram(&[one, other].concat()));
        }
    }

    #[test]
    fn counts_take_two_bytes_until_their_sum_is_too_large() {
        let mut histogram = Histogram::default();
        for (bucket, count) in [(11, 65_533), (13, 1), (10, 1)] {
            histogram.add(bucket, count);
        }
        assert_eq!(
            histogram.counts,
            Buckets::Narrow {
                counts: vec![1, 65_533, 0, 1],
                sum: u16::MAX
            }
        );

        histogram.merge(&histogram.clone());
        histogram.add(9, 1);
        assert_eq!(
            (histogram.first, histogram.counts),
            (9, Buckets::Wide(vec![1, 2, 131_066, 0, 2]))
        );
    }

    #[test]
    fn a_bucket_ends_where_the_next_one_begins() {
        let mut last = 0;
        for exponent in 0..BUCKETS - 1 {
            #[allow(clippy::cast_possible_truncation, reason = "buckets end below 2^64")]
            let end = (exponent as f64 / BUCKETS_PER_DOUBLING as f64)
                .exp2()
                .floor() as u64;
            assert!(
                bucket(end) <= exponent && bucket(end + 1) > exponent,
                "bucket {exponent} at {end}"
            );
            assert!(bucket(end) >= last);
            last = bucket(end);
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }
}
