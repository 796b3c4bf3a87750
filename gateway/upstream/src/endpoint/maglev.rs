//! Maglev hashing: a table that assigns keys to endpoints by weight. Few keys move if endpoints are
//! added or removed.

use std::sync::Arc;

use siphasher::sip128::SipHasher13;

/// The size of a table. It must be prime. With this size, the shares of 100 endpoints differ by
/// about 1 %.
const SIZE: usize = 65_537;
/// The keys of the hash function: digits of pi. They must never change, because all nodes must
/// build the same table.
const SEED: (u64, u64) = (0x2435_F6A8_885A_308D, 0x1319_8A2E_0370_7344);
/// Marks an entry without an endpoint while the table is filled.
const FREE: u16 = u16::MAX;

/// A hash table for consistent hashing (D. E. Eisenbud et al., "Maglev: A fast and reliable
/// software network load balancer", NSDI 2016, section 3.4; weights as in Envoy).
#[derive(Debug)]
pub(crate) struct Table {
    /// The index of the endpoint for each entry.
    entries: Box<[u16]>,
    /// A fingerprint of the endpoints and weights.
    fingerprint: u128,
}

/// The state of one endpoint while the table is filled.
struct FillState {
    index: u16,
    /// The first entry of the endpoint's permutation.
    offset: usize,
    /// The distance between two entries of the permutation.
    skip: usize,
    /// How many entries of the permutation were tried.
    tried: usize,
    weight: u64,
    /// The endpoint gets its next entry when `turn * weight` reaches this value.
    due: u64,
}

impl FillState {
    fn new(index: u16, label: &str, weight: u32) -> Self {
        let hash = SipHasher13::new_with_keys(SEED.0, SEED.1).hash(label.as_bytes());
        Self {
            index,
            offset: usize::try_from(hash.h1 % SIZE as u64).unwrap_or(0),
            skip: usize::try_from(hash.h2 % (SIZE as u64 - 1)).unwrap_or(0) + 1,
            tried: 0,
            weight: weight.into(),
            due: 0,
        }
    }

    /// Takes the next free entry of the endpoint's permutation. The table must not be full.
    fn claim_entry(&mut self, entries: &mut [u16]) {
        loop {
            let entry = (self.offset + self.skip * self.tried) % SIZE;
            self.tried += 1;
            if entries[entry] == FREE {
                entries[entry] = self.index;
                return;
            }
        }
    }
}

impl Table {
    /// Builds the table for endpoints with these labels and weights, at most 65,536. Returns the
    /// existing table from `old_tables` if it is for the same endpoints. The order of the endpoints
    /// does not matter to the keys.
    pub(crate) fn build<'a>(
        endpoints: impl Iterator<Item = (&'a str, u32)> + Clone,
        mut old_tables: impl Iterator<Item = &'a Arc<Table>>,
    ) -> Arc<Self> {
        let fingerprint = fingerprint_of(endpoints.clone());
        if let Some(table) = old_tables.find(|table| table.fingerprint == fingerprint) {
            return table.clone();
        }
        Arc::new(Self {
            entries: fill_entries(endpoints),
            fingerprint,
        })
    }

    /// Returns the index of the endpoint for the hash of a key.
    pub(crate) fn at(&self, hash: u64) -> usize {
        let entry = usize::try_from(hash % SIZE as u64).unwrap_or(0);
        self.entries.get(entry).copied().map_or(0, usize::from)
    }
}

/// Returns the hash for the next choice of a key whose endpoint is unavailable. It differs by key,
/// so that the keys of one endpoint are spread over all others. All nodes must compute the same.
pub(crate) fn next_choice(hash: u64, choice: u64) -> u64 {
    // The factor is 2⁶⁴ divided by the golden ratio, which spreads small numbers over all bits.
    base::random::mix_bits(hash ^ choice.wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

fn fingerprint_of<'a>(endpoints: impl Iterator<Item = (&'a str, u32)>) -> u128 {
    let mut text = Vec::new();
    for (label, weight) in endpoints {
        text.extend_from_slice(&(label.len() as u64).to_le_bytes());
        text.extend_from_slice(label.as_bytes());
        text.extend_from_slice(&weight.to_le_bytes());
    }
    SipHasher13::new_with_keys(SEED.1, SEED.0)
        .hash(&text)
        .as_u128()
}

/// Fills the entries of a table. Returns no entries if all weights are 0.
fn fill_entries<'a>(endpoints: impl Iterator<Item = (&'a str, u32)>) -> Box<[u16]> {
    let mut labelled: Vec<(&str, FillState)> = endpoints
        .zip(0_u16..)
        .map(|((label, weight), index)| (label, FillState::new(index, label, weight)))
        .collect();
    // Sorting by label makes the table independent of the order of the endpoints.
    labelled.sort_unstable_by_key(|(label, _)| *label);

    let heaviest = labelled
        .iter()
        .map(|(_, endpoint)| endpoint.weight)
        .max()
        .unwrap_or(0);
    if heaviest == 0 {
        return Box::default();
    }

    let mut entries = vec![FREE; SIZE];
    let mut filled = 0;
    // In each turn, an endpoint takes the next free entry of its own permutation. An endpoint with
    // a third of the largest weight takes part in every third turn.
    for turn in 1_u64.. {
        for (_, endpoint) in &mut labelled {
            if endpoint.weight == 0 || turn * endpoint.weight < endpoint.due {
                continue;
            }
            endpoint.due += heaviest;
            endpoint.claim_entry(&mut entries);

            filled += 1;
            if filled == SIZE {
                return entries.into();
            }
        }
    }
    Box::default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn table(endpoints: &[(String, u32)]) -> Arc<Table> {
        Table::build(
            endpoints.iter().map(|(label, weight)| (&**label, *weight)),
            [].into_iter(),
        )
    }

    fn endpoints(weights: &[u32]) -> Vec<(String, u32)> {
        weights
            .iter()
            .enumerate()
            .map(|(at, weight)| (format!("10.0.0.{at}:80"), *weight))
            .collect()
    }

    /// Returns the label for each entry.
    fn labels<'p>(table: &Table, endpoints: &'p [(String, u32)]) -> Vec<&'p str> {
        table
            .entries
            .iter()
            .map(|index| &*endpoints[usize::from(*index)].0)
            .collect()
    }

    #[test]
    fn the_assignment_of_keys_never_changes() {
        let endpoints = endpoints(&[1, 1, 1, 2]);
        let table = table(&endpoints);
        let first: Vec<usize> = (0..12).map(|hash| table.at(hash)).collect();
        assert_eq!(first, [3, 0, 2, 3, 1, 2, 3, 3, 0, 3, 1, 3]);
    }

    #[test]
    fn the_same_endpoints_reuse_the_table() {
        let some = endpoints(&[1, 2]);
        let others = endpoints(&[2, 1]);
        let first = table(&some);
        let build = |endpoints: &[(String, u32)]| {
            Table::build(
                endpoints.iter().map(|(label, weight)| (&**label, *weight)),
                [&first].into_iter(),
            )
        };
        assert!(Arc::ptr_eq(&first, &build(&some)) && !Arc::ptr_eq(&first, &build(&others)));
    }

    #[test]
    fn a_table_can_be_empty() {
        assert_eq!(table(&[]).at(7), 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn shares_follow_the_weights_in_any_order(
            weights in proptest::collection::vec(0_u32..20, 1..12),
        ) {
            prop_assume!(weights.iter().any(|weight| *weight > 0));
            let some = endpoints(&weights);
            let table_of_some = table(&some);
            let total: u32 = weights.iter().sum();
            for (at, weight) in weights.iter().enumerate() {
                let entries = table_of_some.entries.iter();
                let count = entries.filter(|index| usize::from(**index) == at).count();
                let want = SIZE as f64 * f64::from(*weight) / f64::from(total);
                let deviation = (count as f64 - want).abs();
                prop_assert!(deviation <= SIZE as f64 / 100.0, "{count} of {want}");
            }
            let reversed: Vec<_> = some.iter().rev().cloned().collect();
            prop_assert_eq!(
                labels(&table_of_some, &some),
                labels(&table(&reversed), &reversed)
            );
        }

        #[test]
        fn few_keys_move_when_an_endpoint_is_removed(count in 2_usize..20, removed in 0_usize..20) {
            let removed = removed % count;
            let before = endpoints(&vec![1; count]);
            let mut after = before.clone();
            let (label, _) = after.remove(removed);
            let old = table(&before);
            let new = table(&after);
            let moved = labels(&old, &before).into_iter().zip(labels(&new, &after));
            // Keys of the removed endpoint must move. Only few others do.
            let moved = moved
                .filter(|(old, new)| *old != label && old != new)
                .count();
            prop_assert!(moved < SIZE / 10, "{moved} of {SIZE}");
        }
    }
}
