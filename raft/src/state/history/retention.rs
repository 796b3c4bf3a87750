//! The limits of the audit log below feature level 3. Each role has its own, so that it can't
//! displace the events of another role. The cluster's own events count as one more role.

use std::collections::BTreeMap;

use imbl::OrdSet;
use model::{cluster::Role, event::Event};

use super::{CHANGES_MAX, EVENT_BYTES_MAX, EVENTS_MAX, History, HistoryKey, event_size};

/// The feature level from which each role has its own limits. Below it, all events share the
/// limits. This build proposes no such entries, but a leader of version 0.3.0 does, and all nodes
/// must drop the same records.
pub(super) const PER_ROLE_LEVEL: u32 = 2;

/// A set of events with common limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pool {
    /// All events. Its limits apply below [`PER_ROLE_LEVEL`].
    All,
    /// The events of one role, or with `None` the cluster's own events.
    Role(Option<Role>),
}

/// The events of a pool.
#[derive(Debug, Clone, Default)]
struct Contents {
    numbers: OrdSet<u64>,
    bytes: u64,
}

impl Contents {
    /// Returns the lowest number that is at least `from`.
    fn first_from(&self, from: u64) -> Option<u64> {
        self.numbers.range(from..).next().copied()
    }
}

/// An index of all events, except the events of controllers.
#[derive(Debug, Clone, Default)]
pub(super) struct Pools(BTreeMap<Pool, Contents>);

impl Pools {
    pub(super) fn insert(&mut self, event: &Event) {
        for pool in [Pool::All, Pool::Role(event.action.role)] {
            let contents = self.0.entry(pool).or_default();
            contents.numbers.insert(event.number);
            contents.bytes += event_size(event);
        }
    }

    pub(super) fn remove(&mut self, event: &Event) {
        for contents in self.0.values_mut() {
            if contents.numbers.remove(&event.number).is_some() {
                contents.bytes -= event_size(event);
            }
        }
    }

    /// The size of all events.
    pub(super) fn bytes(&self) -> u64 {
        self.0.get(&Pool::All).map_or(0, |all| all.bytes)
    }
}

impl History {
    /// Drops the oldest events of a pool until the others are within the limits.
    pub(super) fn drop_excess_events(&mut self, pool: Pool, touched: &mut Vec<HistoryKey>) {
        let count_max = EVENTS_MAX + self.changes.len() as u64;
        let newest = self.newest_number();

        // A cursor is needed, because `drop_event` keeps the events of changes that can be undone.
        let mut from = 0_u64;
        while let Some(contents) = self.pools.0.get(&pool) {
            if contents.numbers.len() as u64 <= count_max && contents.bytes <= EVENT_BYTES_MAX {
                break;
            }
            let Some(oldest) = contents.first_from(from) else {
                break;
            };
            // The latest events always stay.
            if oldest + CHANGES_MAX as u64 > newest {
                break;
            }

            self.drop_event(oldest, touched);
            from = oldest + 1;
        }
    }
}
