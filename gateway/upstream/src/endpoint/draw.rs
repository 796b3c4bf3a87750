//! Chooses items by weight, in rotation or at random.

use base::random;

/// The step between two positions of a weighted rotation, so that heavy items are spread evenly.
/// Being prime, it reaches every position if the total weight is smaller.
const STRIDE: u64 = 2_654_435_761;

/// Items with weights. A choice takes logarithmic time at most.
#[derive(Debug, Default)]
pub(crate) struct WeightedChoice {
    count: usize,
    total: u64,
    /// The cumulative weights. Empty if all weights are equal.
    sums: Box<[u64]>,
}

impl WeightedChoice {
    /// Items with weight 0 are never chosen, unless all weights are 0.
    pub(crate) fn new(weights: impl Iterator<Item = u32> + Clone) -> Self {
        let first = weights.clone().next().unwrap_or(0);
        let mut sums = Vec::new();
        let mut total = 0_u64;
        for weight in weights.clone() {
            total += u64::from(weight);
            sums.push(total);
        }

        let count = sums.len();
        if weights.clone().all(|weight| weight == first) {
            return Self {
                count,
                total: count as u64,
                sums: Box::default(),
            };
        }
        Self {
            count,
            total,
            sums: sums.into(),
        }
    }

    /// Returns the number of items.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// True if all items have the same weight.
    pub(crate) fn is_even(&self) -> bool {
        self.sums.is_empty()
    }

    /// Returns the item for this position of the rotation. Each full rotation contains every item
    /// exactly as often as its weight.
    pub(crate) fn in_rotation(&self, step: u64) -> usize {
        if self.total == 0 {
            return 0;
        }
        let step = step % self.total;
        let stride = if self.is_even() {
            1
        } else {
            STRIDE % self.total
        };
        let position = u128::from(step) * u128::from(stride) % u128::from(self.total);
        self.item_at(u64::try_from(position).unwrap_or(0))
    }

    /// Maps a 64-bit number to an item, in proportion to the weights.
    pub(crate) fn pick(&self, number: u64) -> usize {
        self.item_at(random::scaled(number, self.total))
    }

    /// Returns a random item.
    pub(crate) fn at_random(&self) -> usize {
        self.pick(random::number())
    }

    /// Returns two random items. If all weights are equal, they differ. Otherwise they may be the
    /// same, because an item with a small weight would otherwise be drawn too often.
    pub(crate) fn two_at_random(&self) -> (usize, usize) {
        let first = self.at_random();
        if !self.is_even() || self.count < 2 {
            return (first, self.at_random());
        }
        let others = self.count as u64 - 1;
        // A step from 1 to `count - 1` reaches each other item with the same probability.
        let step = usize::try_from(random::below(others)).unwrap_or(0) + 1;
        (first, (first + step) % self.count)
    }

    /// Returns the item at this position among the cumulative weights.
    fn item_at(&self, position: u64) -> usize {
        if self.is_even() {
            return usize::try_from(position).unwrap_or(0);
        }
        self.sums.partition_point(|sum| *sum <= position)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn counts(
        weights: &[u32],
        draws: u64,
        mut draw: impl FnMut(&WeightedChoice, u64) -> usize,
    ) -> Vec<u64> {
        let drawn = WeightedChoice::new(weights.iter().copied());
        let mut counts = vec![0_u64; weights.len()];
        for step in 0..draws {
            counts[draw(&drawn, step)] += 1;
        }
        counts
    }

    #[test]
    fn a_full_rotation_matches_the_weights_exactly() {
        for weights in [&[1, 1, 1][..], &[100, 50], &[1, 0, 2], &[65_535, 1], &[7]] {
            let total: u64 = weights.iter().copied().map(u64::from).sum();
            let want: Vec<u64> = weights
                .iter()
                .map(|weight| u64::from(*weight) * 2)
                .collect();
            assert_eq!(
                counts(weights, total * 2, WeightedChoice::in_rotation),
                want
            );
        }
    }

    proptest! {
        #[test]
        fn random_choices_are_close_to_the_weights(
            weights in proptest::collection::vec(0_u32..100, 1..8),
        ) {
            prop_assume!(weights.iter().any(|weight| *weight > 0));
            let total: u64 = weights.iter().copied().map(u64::from).sum();
            let counts = counts(&weights, 20_000, |draw, _| draw.at_random());
            for (count, weight) in counts.iter().zip(&weights) {
                let want = 20_000 * u64::from(*weight) / total;
                prop_assert!(count.abs_diff(want) < 900, "{count} of {want}");
                prop_assert!(*weight > 0 || *count == 0);
            }
        }

        #[test]
        fn two_random_items_of_equal_weight_differ(count in 2_usize..20) {
            let draw = WeightedChoice::new(std::iter::repeat_n(3, count));
            for _ in 0..100 {
                let (one, other) = draw.two_at_random();
                prop_assert!(one != other && one < count && other < count);
            }
        }
    }
}
