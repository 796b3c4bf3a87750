//! Purges of cached responses. All nodes learn them in the same order.

use std::ops::RangeInclusive;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

/// The number of purges that are retained. A node that missed older ones must drop its whole cache.
pub const PURGES_MAX: u64 = 65_536;

/// Cached responses that must not be used any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purge {
    /// A hash of the route, URL, prefix or tag. The data plane computes it.
    #[serde(with = "crate::hexadecimal")]
    pub mark: [u8; 16],
    /// True if clients may get the old responses while new ones are fetched.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_soft: bool,
}

/// The numbers of the purges that [`Purges::add`] has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeNumbers {
    /// The new purges.
    pub added: RangeInclusive<u64>,
    /// The old purges that were evicted to make room.
    pub dropped: Vec<u64>,
}

/// The newest purges, each with its number. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Purges {
    newest: u64,
    retained: OrdMap<u64, Purge>,
}

impl Purges {
    /// Returns the number of the newest purge, or 0 if there was none.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Adds purges. Returns their numbers, and the numbers of the evicted purges.
    pub fn add(&mut self, purges: &[Purge]) -> PurgeNumbers {
        let first = self.newest + 1;
        for purge in purges {
            self.insert(self.newest + 1, *purge);
        }

        let oldest = (self.newest + 1).saturating_sub(PURGES_MAX);
        let dropped: Vec<u64> = self
            .retained
            .range(..oldest)
            .map(|(number, _)| *number)
            .collect();
        for number in &dropped {
            self.retained.remove(number);
        }

        PurgeNumbers {
            added: first..=self.newest,
            dropped,
        }
    }

    /// Inserts a purge with a known number.
    pub fn insert(&mut self, number: u64, purge: Purge) {
        self.newest = self.newest.max(number);
        self.retained.insert(number, purge);
    }

    /// Returns the purge with this number, if it is still retained.
    pub fn get(&self, number: u64) -> Option<&Purge> {
        self.retained.get(&number)
    }

    /// Returns all retained purges with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Purge)> {
        self.retained.iter().map(|(number, purge)| (*number, purge))
    }

    /// Returns the purges after `number`, or `None` if some were evicted or `number` is unknown.
    pub fn after(&self, number: u64) -> Option<Vec<Purge>> {
        let missed = self.newest.checked_sub(number)?;
        let purges: Vec<Purge> = self
            .retained
            .range(number + 1..)
            .map(|(_, purge)| *purge)
            .collect();
        (purges.len() as u64 == missed).then_some(purges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn purge(mark: u8) -> Purge {
        Purge {
            mark: [mark; 16],
            is_soft: mark.is_multiple_of(2),
        }
    }

    #[test]
    fn a_node_gets_the_purges_that_it_has_not_seen() {
        let mut purges = Purges::default();
        assert_eq!(purges.after(0), Some(Vec::new()));
        assert_eq!(
            purges.add(&[purge(1), purge(2)]),
            PurgeNumbers {
                added: 1..=2,
                dropped: vec![]
            }
        );
        purges.add(&[purge(3)]);
        assert_eq!(purges.after(1), Some(vec![purge(2), purge(3)]));
        assert_eq!((purges.after(3), purges.newest()), (Some(Vec::new()), 3));
        assert_eq!(purges.after(4), None);
    }

    #[test]
    fn an_older_purge_does_not_lower_the_newest_number() {
        let mut purges = Purges::default();
        purges.insert(2, purge(2));
        purges.insert(1, purge(1));
        assert_eq!(purges.add(&[purge(3)]).added, 3..=3);
    }

    #[test]
    fn marks_are_short_texts_in_json() {
        let json = serde_json::to_string(&purge(171)).unwrap();
        assert_eq!(json, format!(r#"{{"mark":"{}"}}"#, "ab".repeat(16)));
        assert_eq!(serde_json::from_str::<Purge>(&json).unwrap(), purge(171));
        assert!(serde_json::from_str::<Purge>(r#"{"mark":"+b"}"#).is_err());
    }

    #[test]
    fn old_purges_are_dropped_and_missed_by_those_who_need_them() {
        let mut purges = Purges::default();
        purges.add(&vec![purge(1); usize::try_from(PURGES_MAX).unwrap()]);
        assert!(purges.after(0).is_some());
        assert_eq!(purges.add(&[purge(2), purge(3)]).dropped, [1, 2]);
        assert_eq!((purges.after(1), purges.get(1)), (None, None));
        assert_eq!(
            purges.after(2).map(|purges| purges.len() as u64),
            Some(PURGES_MAX)
        );
    }
}
