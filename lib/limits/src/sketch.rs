//! Approximate counters for keys that do not fit into the table: a count-min sketch (Cormode and
//! Muthukrishnan, "An improved data stream summary: the count-min sketch and its applications",
//! 2005). The count of a key can be too high if other keys share its cells.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{AcqRel, Relaxed},
};

use base::random::mix_bits;

use crate::rule::Rule;

const ROWS: u64 = 2;
const CELLS: u64 = 1 << 16;

/// Each cell stores a window number in the upper half and the number of admitted requests in the
/// lower half.
#[derive(Debug)]
pub(crate) struct Sketch {
    cells: Box<[AtomicU64]>,
}

impl Sketch {
    pub(crate) fn new() -> Self {
        Self { cells: (0..ROWS * CELLS).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Counts a request if the key stays within `limit`. The count includes other keys that share
    /// both cells of this key.
    pub(crate) fn acquire(&self, key: u64, rule: Rule, limit: f64, cost: u32, now_us: u64) -> bool {
        let (window, _) = rule.window(now_us);
        let cells = [0, 1].map(|row: u64| {
            let hash = mix_bits(key.wrapping_add((row + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)));
            &self.cells[usize::try_from(row * CELLS + hash % CELLS).unwrap_or_default()]
        });
        // A cell with another window number has no count for this window.
        let count = |cell: &AtomicU64| {
            let state = cell.load(Relaxed);
            (state >> 32 == u64::from(window)).then_some(state & u64::from(u32::MAX))
        };
        let admitted = cells.into_iter().filter_map(count).min().unwrap_or_default() + u64::from(cost);
        if admitted as f64 > limit {
            return false;
        }
        for cell in cells {
            // This may overwrite the count of another window. That count survives only in its other
            // cell.
            let next = u64::from(window) << 32 | admitted.min(u64::from(u32::MAX));
            let _ = cell.fetch_update(AcqRel, Relaxed, |state| {
                (state >> 32 != u64::from(window) || state < next).then_some(next)
            });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_gets_its_limit_in_each_window() {
        let (sketch, rule) = (Sketch::new(), Rule::new(10, 1_000).unwrap());
        let admitted = |key, now_us| (0..20).filter(|_| sketch.acquire(key, rule, 10.0, 1, now_us)).count();
        assert_eq!(admitted(7, 5_000_000), 10);
        assert_eq!(admitted(8, 5_000_000), 10);
        assert_eq!(admitted(7, 5_999_999), 0);
        assert_eq!(admitted(7, 6_000_000), 10);
    }
}
