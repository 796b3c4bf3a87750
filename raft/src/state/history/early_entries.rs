//! Applies the stored log entries of the feature levels 1 and 2 as they were applied when they were
//! written.
//!
//! No node of this version proposes such an entry, and each has its cluster raised to level 3 at its
//! start. But a node still applies the entries that it has missed while it was upgraded. And after a
//! reboot, it rebuilds its store from all entries since its snapshot. With the present limits, it
//! would then keep other records than the members that have applied these entries earlier.

use model::{Config, event::Event, usage::KEYS_MAX};

use super::{
    CHANGES_MAX, EVENT_BYTES_MAX, EVENTS_MAX, History, HistoryKey, OLD_BYTES_MAX, event_size,
    is_controller_revision,
};

/// The highest level of these entries.
pub(super) const LEVEL_MAX: u32 = 2;
/// The maximum number of keys of quotas that these entries store.
const USAGE_KEYS_MAX: usize = 100_000;

/// Returns the maximum number of keys of quotas for an entry at this level.
pub(in crate::state) fn usage_capacity(level: u32) -> usize {
    if level <= LEVEL_MAX {
        USAGE_KEYS_MAX
    } else {
        KEYS_MAX
    }
}

impl History {
    /// Adds an event. All owners share the limits, and at level 1 all roles do.
    pub(super) fn add_early_event(
        &mut self,
        mut event: Event,
        level: u32,
        config: &Config,
        touched: &mut Vec<HistoryKey>,
    ) {
        for object in &mut event.objects {
            object.consumer = None;
        }
        let role = event.action.role;
        let is_change = event.revision.is_some();

        self.insert_event(event);
        self.drop_oldest_changes(touched);
        self.drop_controller_revisions(touched);
        self.drop_oldest_events(|event| level < 2 || event.action.role == role, touched);
        if is_change {
            self.forget_changes_of_deleted_teams(config, touched);
        }
    }

    /// Drops the oldest changes until the others are within the limits. The newest change stays at
    /// any size, and so does the open one.
    fn drop_oldest_changes(&mut self, touched: &mut Vec<HistoryKey>) {
        while let Some((oldest, _)) = self.changes.get_min().copied() {
            let count = self.changes.len();
            let is_full = count > CHANGES_MAX || (self.bytes > OLD_BYTES_MAX && count > 1);
            let is_open = self
                .unconfirmed()
                .is_some_and(|open| open.revision == oldest);
            if !is_full || is_open {
                return;
            }
            self.advance_since(oldest, touched);
            self.drop_change(oldest, touched);
        }
    }

    /// Drops the oldest of the selected events until the others are within the limits.
    fn drop_oldest_events(
        &mut self,
        is_selected: impl Fn(&Event) -> bool,
        touched: &mut Vec<HistoryKey>,
    ) {
        let count_max = EVENTS_MAX + self.changes.len() as u64;
        let fits = |count: u64, bytes: u64| count <= count_max && bytes <= EVENT_BYTES_MAX;
        if fits(self.events.len() as u64, self.event_bytes) {
            return;
        }

        let events = self.events.clone();
        let selected = || {
            let all = events.values();
            all.filter(|event| is_selected(event) && !is_controller_revision(event))
        };
        let mut count = selected().count() as u64;
        let mut bytes: u64 = selected().map(|event| event_size(event)).sum();
        let newest = self.newest_number();
        for event in selected() {
            // The latest events always stay.
            if fits(count, bytes) || event.number + CHANGES_MAX as u64 > newest {
                return;
            }
            // The event of a change that can be undone stays too.
            self.drop_event(event.number, touched);
            if !self.events.contains_key(&event.number) {
                count -= 1;
                bytes -= event_size(event);
            }
        }
    }
}
