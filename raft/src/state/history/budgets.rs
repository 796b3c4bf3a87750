//! The limits of the history. A full budget drops the oldest record of the owner that has the most
//! in it.

use std::sync::Arc;

use imbl::OrdMap;
use model::{Config, Kind, Name, cluster::Role, event::Event};

use super::{
    CHANGES_MAX, EVENT_BYTES_MAX, EVENTS_MAX, History, HistoryKey, OLD_BYTES_MAX, event_size,
    first_key, is_controller_revision,
};

/// Records with common limits. Each event is in one budget, unless it is a controller's revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Budget {
    /// The changes that can be undone, except those of the next variant.
    Changes,
    /// The changes of only consumers, such as sign-ups.
    ConsumerChanges,
    /// The other events of one role, or with `None` of the cluster itself.
    Events(Option<Role>),
}

impl Budget {
    /// True if one more record does not fit beside this many, or if these are too large.
    fn is_full(self, count: usize, bytes: u64) -> bool {
        match self {
            Self::Events(_) => count as u64 >= EVENTS_MAX || bytes > EVENT_BYTES_MAX,
            Self::Changes | Self::ConsumerChanges => count >= CHANGES_MAX || bytes > OLD_BYTES_MAX,
        }
    }
}

/// The records of one owner in one budget.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Records {
    /// The size of each record, by the number of its event.
    sizes: OrdMap<u64, u64>,
    bytes: u64,
}

/// The sum of the records that count for one owner.
#[derive(Default)]
struct Total {
    count: usize,
    bytes: u64,
    /// The number of the oldest event.
    oldest: Option<u64>,
}

impl Total {
    fn add(&mut self, records: &Records) {
        self.count += records.sizes.len();
        self.bytes += records.bytes;
        let oldest = records.sizes.get_min().map(|(number, _)| *number);
        self.oldest = self.oldest.into_iter().chain(oldest).min();
    }
}

/// An index of the events by budget and team. It is not stored, because the records determine it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Budgets(OrdMap<(Budget, Option<Name>), Records>);

impl Budgets {
    fn insert(&mut self, budget: Budget, event: &Event, bytes: u64) {
        let key = (budget, event.action.team.clone());
        let records = self.0.entry(key).or_default();
        records.sizes.insert(event.number, bytes);
        records.bytes += bytes;
    }

    pub(super) fn remove(&mut self, event: &Event) {
        let events = Budget::Events(event.action.role);
        for budget in [Budget::Changes, Budget::ConsumerChanges, events] {
            let key = (budget, event.action.team.clone());
            let Some(records) = self.0.get_mut(&key) else {
                continue;
            };
            let bytes = records.sizes.remove(&event.number).unwrap_or(0);
            records.bytes -= bytes;
            if records.sizes.is_empty() {
                self.0.remove(&key);
            }
        }
    }

    /// Returns the total of each owner in a budget. All deleted teams count as one owner. Otherwise
    /// their last records would stay forever, and would in the end fill the budget.
    fn by_owner(&self, budget: Budget, config: &Config) -> Vec<Total> {
        let mut totals = Vec::new();
        let mut of_deleted_teams = Total::default();
        let first: (Budget, Option<Name>) = (budget, None);
        for (key, records) in self.0.range(first..).take_while(|(key, _)| key.0 == budget) {
            let team = key.1.as_ref();
            if team.is_some_and(|team| !config.teams.contains_key(team)) {
                of_deleted_teams.add(records);
            } else {
                let mut total = Total::default();
                total.add(records);
                totals.push(total);
            }
        }
        totals.push(of_deleted_teams);
        totals
    }
}

impl History {
    /// Returns the budget of an event, or `None` for the revision of a controller.
    pub(super) fn budget_of(&self, event: &Event) -> Option<Budget> {
        if is_controller_revision(event) {
            return None;
        }
        let Some(revision) = event.revision.filter(|revision| self.can_undo(*revision)) else {
            return Some(Budget::Events(event.action.role));
        };

        // The old versions are ordered by kind, so the first and the last one decide.
        let kinds = || {
            let keys = first_key(revision)..first_key(revision.next());
            self.old.range(keys).map(|(key, _)| key.1)
        };
        if [kinds().next(), kinds().next_back()] == [Some(Kind::Consumer); 2] {
            Some(Budget::ConsumerChanges)
        } else {
            Some(Budget::Changes)
        }
    }

    /// Updates the index after an event, or the old versions of its revision, have changed.
    pub(super) fn assign_budget(&mut self, event: &Event) {
        let Some(budget) = self.budget_of(event) else {
            return;
        };
        let old_bytes = event
            .revision
            .and_then(|revision| self.changes.get(&revision).copied());
        let bytes = old_bytes.unwrap_or_else(|| event_size(event));
        self.budgets.remove(event);
        self.budgets.insert(budget, event, bytes);
    }

    /// Drops records until a budget has room for one more, which may then have any size.
    pub(super) fn make_room(
        &mut self,
        budget: Budget,
        config: &Config,
        touched: &mut Vec<HistoryKey>,
    ) {
        while let Some(event) = self.next_to_drop(budget, config) {
            let Some(revision) = event.revision.filter(|revision| self.can_undo(*revision)) else {
                self.drop_event(event.number, touched);
                continue;
            };

            if budget == Budget::ConsumerChanges {
                self.advance_consumers_since(event.owner(), revision, touched);
            } else {
                self.advance_since(revision, touched);
            }
            // The event stays in the audit log.
            self.make_room(Budget::Events(event.action.role), config, touched);
            self.drop_change(revision, touched);
        }
    }

    /// Returns the oldest event of the owner that has the most, if the budget is full. Returns
    /// `None` while that event is needed, so that no other owner loses a record instead.
    fn next_to_drop(&self, budget: Budget, config: &Config) -> Option<Arc<Event>> {
        let owners = self.budgets.by_owner(budget, config);
        let count: usize = owners.iter().map(|total| total.count).sum();
        let bytes: u64 = owners.iter().map(|total| total.bytes).sum();
        if !budget.is_full(count, bytes) {
            return None;
        }

        let is_too_large = budget.is_full(0, bytes);
        let largest = if is_too_large {
            owners.iter().max_by_key(|total| total.bytes)?
        } else {
            owners.iter().max_by_key(|total| total.count)?
        };
        let number = largest.oldest?;
        let event = self.events.get(&number)?;

        let is_needed = if let Budget::Events(_) = budget {
            // A sink that is down needs some time to move its records to its spool.
            let waiting_max = if is_too_large {
                CHANGES_MAX as u64
            } else {
                EVENTS_MAX
            };
            number + waiting_max > self.newest_number()
                && self.delivered().values().any(|last| *last < number)
        } else {
            // The config before the open change must stay known.
            self.unconfirmed()
                .is_some_and(|open| event.revision >= Some(open.revision))
        };
        (!is_needed).then(|| Arc::clone(event))
    }
}
