//! A cache for the conditions that recent values satisfy. Most requests share some values, such as
//! names and `User-Agent`, and a large JSON document repeats many of its own.

use ahash::RandomState;

use super::{filter::ConditionSet, target::List};

const SLOTS: usize = 1024;
/// The maximum length of a cached value, in bytes.
const VALUE_BYTES_MAX: usize = 256;
/// The name prefixes of the headers whose values repeat and contain no secrets.
const SHARED_HEADER_PREFIXES: [&[u8]; 6] = [
    b"accept",
    b"content-type",
    b"host",
    b"origin",
    b"sec-ch-",
    b"user-agent",
];

/// A direct-mapped cache of one thread or one request, for one program. A new value evicts the old
/// value in its slot.
#[derive(Debug, Default)]
pub(super) struct ConditionCache {
    slots: Vec<Option<Box<Entry>>>,
    hasher: RandomState,
}

/// Identifies the rules that read a value, by the indexes of its list and of its reader group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct ReadersId {
    list: usize,
    group: usize,
}

#[derive(Debug, Default)]
struct Entry {
    readers: ReadersId,
    value: Vec<u8>,
    met: ConditionSet,
}

/// A cache key: a value, and the rules that read it.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Key<'a> {
    readers: ReadersId,
    value: &'a [u8],
}

impl<'a> Key<'a> {
    /// Returns `None` for a value that is too long.
    pub(super) fn new(list: List, group: usize, value: &'a [u8]) -> Option<Self> {
        if value.len() > VALUE_BYTES_MAX {
            return None;
        }
        let readers = ReadersId {
            list: list as usize,
            group,
        };
        Some(Self { readers, value })
    }
}

/// True for values that repeat across requests and contain no secrets.
pub(super) fn is_shared(list: List, name: &[u8]) -> bool {
    match list {
        List::HeaderNames | List::CookieNames | List::QueryNames | List::BodyNames => true,
        List::Headers => SHARED_HEADER_PREFIXES
            .iter()
            .any(|start| name.starts_with(start)),
        _ => false,
    }
}

impl ConditionCache {
    fn slot(&self, key: Key<'_>) -> usize {
        usize::try_from(self.hasher.hash_one(key) % SLOTS as u64).unwrap_or_default()
    }

    /// Returns the conditions that a value satisfies, before or after transformations.
    pub(super) fn get(&self, key: Key<'_>) -> Option<ConditionSet> {
        let entry = self.slots.get(self.slot(key))?.as_ref()?;
        (entry.readers == key.readers && entry.value == key.value).then_some(entry.met)
    }

    pub(super) fn insert(&mut self, key: Key<'_>, met: ConditionSet) {
        // The slots are allocated on first use.
        self.slots.resize_with(SLOTS, || None);
        let index = self.slot(key);
        if let Some(slot) = self.slots.get_mut(index) {
            let entry = slot.get_or_insert_default();
            entry.readers = key.readers;
            entry.met = met;
            key.value.clone_into(&mut entry.value);
        }
    }
}
