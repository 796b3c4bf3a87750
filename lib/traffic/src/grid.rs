//! Statistics that are keyed by several names, such as a route and an upstream.

use ahash::HashMap;

use crate::{
    ROWS_MAX,
    names::{Names, OTHERS_ID},
    stats::{LatencyStats, Mergeable},
};

/// Rows that are keyed by the ids of `N` names. Beyond [`ROWS_MAX`] rows, the last name of a new
/// row counts as "others". Beyond twice as many rows, all names do.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grid<const N: usize>(HashMap<[u32; N], LatencyStats>);

impl<const N: usize> Grid<N> {
    /// Returns the row with this key, and adds it if it is new.
    pub(crate) fn row(&mut self, mut key: [u32; N]) -> &mut LatencyStats {
        if self.0.len() >= ROWS_MAX && !self.0.contains_key(&key) {
            key[N - 1] = OTHERS_ID;
            if self.0.len() >= 2 * ROWS_MAX && !self.0.contains_key(&key) {
                key = [OTHERS_ID; N];
            }
        }
        self.0.entry(key).or_default()
    }

    /// Returns all rows in any order, with the names of their keys.
    pub(crate) fn iter<'a>(
        &'a self,
        names: &'a Names,
    ) -> impl Iterator<Item = ([&'a str; N], &'a LatencyStats)> {
        self.0
            .iter()
            .map(move |(key, row)| (key.map(|id| names.name(id)), row))
    }

    /// Returns all rows in any order, with the ids of their keys.
    pub(crate) fn iter_ids(&self) -> impl Iterator<Item = ([u32; N], &LatencyStats)> {
        self.0.iter().map(|(key, row)| (*key, row))
    }

    /// Merges `other`. `ids` maps its ids to the ids of `self`.
    pub(crate) fn merge(&mut self, other: &Self, ids: &[u32]) {
        for (key, row) in &other.0 {
            self.row(key.map(|id| ids[id as usize])).merge(row);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_rows_is_limited_and_no_request_is_lost() {
        let mut grid = Grid::<2>::default();
        let requests = u32::try_from(3 * ROWS_MAX).unwrap();
        for id in 2..requests + 2 {
            grid.row([id, id]).tally.requests += 1;
        }
        assert_eq!(grid.0.len(), 2 * ROWS_MAX + 1);
        assert_eq!(
            grid.0.values().map(LatencyStats::requests).sum::<u64>(),
            u64::from(requests)
        );
    }
}
