//! Translates a recorder's ids, which are valid for one epoch, to the ids in the aggregated counts.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::names::{NONE_ID, NameList, Names};

/// The period in which the ids of a [`Recorder`](crate::Recorder) stay valid. It ends when a table
/// of names is full. No two recorders have the same epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Epoch(u64);

impl Epoch {
    pub(crate) fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// One value for each kind of name.
#[derive(Debug, Clone, Default)]
pub(crate) struct ByKind<T> {
    pub(crate) routes: T,
    pub(crate) consumers: T,
    /// Upstreams, targets, policies and combinations of groups.
    pub(crate) keys: T,
    pub(crate) codes: T,
}

/// Maps the ids of one epoch to the ids of the same names in one [`Counts`](crate::Counts). It is
/// filled lazily, since most names of an epoch may no longer get requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdMap(Vec<u32>);

impl IdMap {
    const UNUSED: u32 = u32::MAX;

    /// Returns the id in `to` of the name that has this `id` in `from`. Adds the name if necessary.
    #[inline]
    pub(crate) fn translate(&mut self, id: u32, from: &NameList, to: &mut Names) -> u32 {
        match self.0.get(id as usize) {
            Some(&translated) if translated != Self::UNUSED => translated,
            _ => self.add(id, from, to),
        }
    }

    #[cold]
    fn add(&mut self, id: u32, from: &NameList, to: &mut Names) -> u32 {
        let Some(name) = from.get(id) else {
            return NONE_ID;
        };
        let index = id as usize;
        self.0.resize(self.0.len().max(index + 1), Self::UNUSED);
        self.0[index] = to.intern(name);
        self.0[index]
    }
}
