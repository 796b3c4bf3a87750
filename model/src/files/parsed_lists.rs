//! The address lists that a node has parsed. All copies of its config share them, so a list is
//! parsed once for the checks of a change and for all policies.
//!
//! A list stays in memory while a policy uses it. Between the check of a change and its
//! installation no policy does, so the most recently parsed lists are also *retained*.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use base::address_set::AddressSet;

use super::{Digest, Holder, ReadError};

/// The maximum memory for retained lists, which plans and refused changes also leave behind. A list
/// of the maximum size fits.
const RETAINED_BYTES_MAX: usize = 32 << 20;
/// The maximum number of retained lists.
const RETAINED_MAX: usize = 200;

/// The parsed lists, by their versions. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct ParsedLists(Arc<Mutex<Lists>>);

#[derive(Default)]
struct Lists {
    known: BTreeMap<(Holder, Digest), Weak<AddressSet>>,
    /// The oldest list comes first.
    retained: VecDeque<Arc<AddressSet>>,
    retained_bytes: usize,
}

impl ParsedLists {
    /// Returns the list of this version, and calls `parse` unless it is in memory.
    pub(crate) fn get_or_parse(
        &self,
        version: (Holder, Digest),
        parse: impl FnOnce() -> Result<AddressSet, ReadError>,
    ) -> Result<Arc<AddressSet>, ReadError> {
        let known = self.lock().find(&version);
        if let Some(list) = known {
            return Ok(list);
        }

        // Without the lock, so that no installation waits for the lists of a plan.
        let parsed = parse()?;

        let mut lists = self.lock();
        let parsed_meanwhile = lists.find(&version);
        Ok(parsed_meanwhile.unwrap_or_else(|| lists.insert(version, parsed)))
    }

    /// Frees the lists that nothing uses.
    pub(crate) fn release(&self) {
        let mut lists = self.lock();
        lists.retained.clear();
        lists.retained_bytes = 0;
        lists.known.retain(|_, list| list.strong_count() > 0);
    }

    fn lock(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lists {
    fn find(&self, version: &(Holder, Digest)) -> Option<Arc<AddressSet>> {
        self.known.get(version)?.upgrade()
    }

    fn insert(&mut self, version: (Holder, Digest), list: AddressSet) -> Arc<AddressSet> {
        self.retained_bytes += list.memory_bytes();
        while (self.retained_bytes > RETAINED_BYTES_MAX || self.retained.len() >= RETAINED_MAX)
            && let Some(oldest) = self.retained.pop_front()
        {
            self.retained_bytes -= oldest.memory_bytes();
        }
        self.known.retain(|_, list| list.strong_count() > 0);

        let list = Arc::new(list);
        self.retained.push_back(list.clone());
        self.known.insert(version, Arc::downgrade(&list));
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks for the list with this number, and returns whether it had to be parsed.
    fn is_parsed(lists: &ParsedLists, number: u8, list: &AddressSet) -> bool {
        let mut is_parsed = false;
        let parse = || {
            is_parsed = true;
            Ok(list.clone())
        };
        let version = (Holder(None), Digest([number; 32]));
        lists.get_or_parse(version, parse).unwrap();
        is_parsed
    }

    #[test]
    fn a_list_stays_until_it_is_released_and_then_only_while_it_is_used() {
        let lists = ParsedLists::default();
        let list = AddressSet::default();
        assert!(is_parsed(&lists, 1, &list));
        assert!(!is_parsed(&lists.clone(), 1, &list));

        let version = (Holder(None), Digest([1; 32]));
        let used = lists.get_or_parse(version, || Err(ReadError::Unknown));
        lists.release();
        assert!(!is_parsed(&lists, 1, &list));

        drop(used);
        assert!(is_parsed(&lists, 1, &list));
    }

    #[test]
    fn the_oldest_unused_lists_give_way() {
        let address = |number: u128| std::net::Ipv6Addr::from_bits((1_u128 << 127) | (number << 1));
        let addresses = (0..10_000).map(|number| std::net::IpAddr::V6(address(number)));
        let large: AddressSet = addresses.map(base::cidr::Cidr::from).collect();
        let fitting = RETAINED_BYTES_MAX / large.memory_bytes();

        for (list, count) in [(&large, fitting), (&AddressSet::default(), RETAINED_MAX)] {
            let lists = ParsedLists::default();
            for number in 0..=u8::try_from(count).unwrap() {
                assert!(is_parsed(&lists, number, list));
            }
            assert!(!is_parsed(&lists, 1, list));
            assert!(is_parsed(&lists, 0, list));
        }
    }
}
