//! A persistent hash table: clones share their data, and a change copies only a small part of it. A
//! look-up needs as few memory accesses as possible.
//!
//! The first bits of a hash select a branch, and the next bits select a leaf of the branch. A leaf
//! is an array sorted by hash. Hashes are evenly distributed, so the position in the array can be
//! estimated (interpolation search, W. W. Peterson, "Addressing for Random-Access Storage", 1957).
//! In a usual persistent trie with 100,000 values, a look-up has two cache misses. Here it has one,
//! because the branches are small enough for the cache.
//!
//! The persistent maps of `imbl` would need eight cache misses to find a route. These tables need
//! one for the host and one for the match, besides the route itself. Short host names are stored in
//! the table, and short paths in their route, instead of behind a pointer.
//!
//! Adding an entry copies one leaf. When leaves have more than 32 entries on average, the table
//! doubles, which copies all of it. It never shrinks. A property test compares it with an ordered
//! map.

use std::{array, sync::Arc};

// The following sizes are small in tests, so that tables grow quickly.

/// The number of leaves in a branch.
const LEAVES: usize = if cfg!(test) { 4 } else { 64 };
/// The minimum number of branches, a power of two. Every change copies the array of branches.
const BRANCHES_MIN: usize = if cfg!(test) { 2 } else { 64 };
/// The table doubles its branches when leaves have more values than this on average. A change
/// copies one leaf. For 100,000 values, the branches take 64 KiB.
const LEAF_MEAN_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// Values by their hash. Nearly always, each hash has only one value.
#[derive(Clone)]
pub(super) struct Table<T> {
    /// The number of branches is a power of two.
    root: Arc<[Option<Branch<T>>]>,
    len: usize,
}

type Branch<T> = Arc<[Option<Leaf<T>>; LEAVES]>;

/// The values of a leaf. There is at least one.
type Leaf<T> = Arc<[Slot<T>]>;

#[derive(Clone)]
struct Slot<T> {
    hash: u64,
    value: T,
}

/// Splits the hash space into equal ranges. Returns the index of this hash's range, and its
/// position within that range, rescaled to a full hash. For example, with 4 ranges, these are the
/// top two bits of the hash, and the hash shifted left by two.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the upper half is below `ranges`, and the lower half is 64 bits"
)]
fn split_hash(hash: u64, ranges: usize) -> (usize, u64) {
    let product = u128::from(hash) * ranges as u128;
    let range_index = (product >> u64::BITS) as usize;
    let position = product as u64;
    (range_index, position)
}

impl<T: Clone> Table<T> {
    pub(super) fn new() -> Self {
        Self {
            root: vec![None; BRANCHES_MIN].into(),
            len: 0,
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns all values.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        let leaves = self
            .root
            .iter()
            .flatten()
            .flat_map(|branch| branch.iter().flatten());
        leaves.flat_map(|leaf| leaf.iter()).map(|slot| &slot.value)
    }

    /// Returns the values with this hash.
    pub(super) fn get(&self, hash: u64) -> impl Iterator<Item = &T> {
        let (leaf, begin) = self.find(hash);
        leaf[begin..]
            .iter()
            .take_while(move |slot| slot.hash == hash)
            .map(|slot| &slot.value)
    }

    /// Returns the leaf of a hash, and the position of the first value with this hash or a higher
    /// one.
    fn find(&self, hash: u64) -> (&[Slot<T>], usize) {
        let (branch_index, rest) = split_hash(hash, self.root.len());
        let (leaf_index, rest) = split_hash(rest, LEAVES);
        let Some(leaf) = self.root[branch_index]
            .as_ref()
            .and_then(|leaves| leaves[leaf_index].as_ref())
        else {
            return (&[], 0);
        };

        // Start at the estimated position, and walk to the exact one.
        let (mut index, _) = split_hash(rest, leaf.len());
        while index > 0 && leaf[index - 1].hash >= hash {
            index -= 1;
        }
        while index < leaf.len() && leaf[index].hash < hash {
            index += 1;
        }
        (leaf, index)
    }

    /// Returns the value with this hash that satisfies the condition. Copies data that is shared
    /// with clones.
    pub(super) fn get_mut(&mut self, hash: u64, condition: impl Fn(&T) -> bool) -> Option<&mut T> {
        let (leaf, begin) = self.find(hash);
        let mut same_hash = leaf[begin..].iter().take_while(|slot| slot.hash == hash);
        let index = begin + same_hash.position(|slot| condition(&slot.value))?;
        self.leaf_mut(hash)
            .as_mut()
            .map(|leaf| &mut Arc::make_mut(leaf)[index].value)
    }

    /// Adds a value.
    pub(super) fn insert(&mut self, hash: u64, value: T) {
        if self.len >= self.root.len() * LEAVES * LEAF_MEAN_MAX {
            self.grow();
        }

        let (old, index) = self.find(hash);
        let (before, after) = old.split_at(index);
        let new = before
            .iter()
            .cloned()
            .chain([Slot { hash, value }])
            .chain(after.iter().cloned())
            .collect();
        *self.leaf_mut(hash) = Some(new);
        self.len += 1;
    }

    /// Removes the values with this hash that satisfy the condition.
    pub(super) fn remove(&mut self, hash: u64, condition: impl Fn(&T) -> bool) {
        let (old, _) = self.find(hash);
        let is_removed = |slot: &Slot<T>| slot.hash == hash && condition(&slot.value);
        let removed = old.iter().filter(|slot| is_removed(slot)).count();
        if removed > 0 {
            let mut new = Vec::with_capacity(old.len() - removed);
            new.extend(old.iter().filter(|slot| !is_removed(slot)).cloned());
            *self.leaf_mut(hash) = into_leaf(new);
            self.len -= removed;
        }
    }

    /// Returns the leaf of a hash. Creates its branch if necessary, and copies the root and the
    /// branch if they are shared with clones.
    fn leaf_mut(&mut self, hash: u64) -> &mut Option<Leaf<T>> {
        let (branch_index, rest) = split_hash(hash, self.root.len());
        let (leaf_index, _) = split_hash(rest, LEAVES);

        let branch = &mut Arc::make_mut(&mut self.root)[branch_index];
        let leaves = branch.get_or_insert_with(|| Arc::new(array::from_fn(|_| None)));
        &mut Arc::make_mut(leaves)[leaf_index]
    }

    /// Doubles the number of branches. Each new branch gets half of the leaves of an old one, and
    /// each of these leaves is split.
    fn grow(&mut self) {
        let branches = 2 * self.root.len();
        self.root = (0..branches)
            .map(|index| {
                let old = self.root[index / 2].as_ref()?;
                Some(split_branch(old, index % 2, branches))
            })
            .collect();
    }
}

/// Returns the lower (0) or upper (1) half of a branch, for a table with this many branches.
fn split_branch<T: Clone>(old: &Branch<T>, half: usize, branches: usize) -> Branch<T> {
    Arc::new(array::from_fn(|index| {
        // Each old leaf becomes two adjacent leaves: an even one and an odd one.
        let old_leaf = old[(half * LEAVES + index) / 2].as_ref()?;
        let slots = old_leaf.iter().filter(|slot| {
            let (_, rest) = split_hash(slot.hash, branches);
            let (new_index, _) = split_hash(rest, LEAVES);
            new_index % 2 == index % 2
        });
        into_leaf(slots.cloned().collect())
    }))
}

/// Returns `None` for an empty list, because a leaf has at least one value.
fn into_leaf<T>(slots: Vec<Slot<T>>) -> Option<Leaf<T>> {
    (!slots.is_empty()).then(|| slots.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Returns hashes of which many share a leaf, some are equal, and some are the lowest and
    /// highest ones.
    fn hash() -> impl Strategy<Value = u64> {
        prop_oneof![
            0..4u64,
            any::<u64>(),
            (0..4u64).prop_map(|low| u64::MAX - low),
            (0..64u64).prop_map(|high| high << 46)
        ]
    }

    proptest! {
        #[test]
        fn the_table_behaves_like_an_ordered_map(
            changes in prop::collection::vec((any::<bool>(), hash(), 0..3u8), 0..200),
        ) {
            let mut table = Table::<(u8, u32)>::new();
            let mut list = BTreeMap::<(u64, u8), u32>::new();
            let mut versions = Vec::new();
            for (is_put, hash, name) in changes {
                versions.push((table.clone(), list.clone()));
                if is_put {
                    match table.get_mut(hash, |one| one.0 == name) {
                        Some((_, times)) => *times += 1,
                        None => table.insert(hash, (name, 1)),
                    }
                    *list.entry((hash, name)).or_default() += 1;
                } else {
                    table.remove(hash, |one| one.0 == name);
                    list.remove(&(hash, name));
                }
            }
            versions.push((table, list));
            // Clones must not change.
            for (table, list) in versions {
                prop_assert_eq!(table.len(), list.len());
                for (hash, _) in list.keys() {
                    let mut have: Vec<_> = table.get(*hash).copied().collect();
                    have.sort_unstable();
                    let want = list.range((*hash, 0)..=(*hash, u8::MAX));
                    prop_assert_eq!(
                        have,
                        want.map(|((_, name), times)| (*name, *times))
                            .collect::<Vec<_>>()
                    );
                    prop_assert_eq!(table.get(hash ^ 1 << 40).count(), 0);
                }
            }
        }
    }

    #[test]
    fn all_values_of_a_large_table_are_found() {
        let hash = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut table = Table::new();
        let count = 20_000;
        for number in 0..count {
            table.insert(hash(number), number);
        }

        let mean = table.len().div_ceil(table.root.len() * LEAVES);
        assert!((1..=LEAF_MEAN_MAX).contains(&mean), "{mean}");
        for number in 0..count {
            assert_eq!(table.get(hash(number)).collect::<Vec<_>>(), [&number]);
            assert_eq!(table.get(hash(number + count)).count(), 0);
        }
        for number in 0..count {
            table.remove(hash(number), |_| true);
        }
        assert!(
            table.len() == 0
                && table
                    .root
                    .iter()
                    .flatten()
                    .all(|branch| branch.iter().all(Option::is_none))
        );
    }
}
