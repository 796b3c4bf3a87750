//! The position of each sink in the audit log, so that a new leader resumes there
//! (docs/design/statistics.md#audit-positions).
//!
//! Applying the change that creates a sink sets its first position. An entry with new positions
//! makes no event and no revision.

use std::collections::BTreeMap;

use model::{Config, Kind, Name};

use super::{History, HistoryKey};

/// A new sink begins with this many of the latest events.
const BACKFILL_EVENTS: u64 = 100;

impl History {
    /// The number of the last delivered event, for each sink that gets the audit log.
    pub fn delivered(&self) -> &BTreeMap<Name, u64> {
        &self.head.delivered
    }

    /// Adds and removes positions, so that exactly the sinks with `audit` have one.
    pub(super) fn follow_sinks(&mut self, config: &Config, touched: &mut Vec<HistoryKey>) {
        let start = self.newest_number().saturating_sub(BACKFILL_EVENTS);
        // An unreadable sink gets its records after its correction.
        let mut positions = self.head.delivered.clone();
        positions.retain(|name, _| config.unreadable.contains_key(&(Kind::Sink, name.clone())));
        for (name, _) in config.sinks.iter().filter(|(_, sink)| sink.spec.audit) {
            let position = self.head.delivered.get(name).copied().unwrap_or(start);
            positions.insert(name.clone(), position);
        }

        if positions != self.head.delivered {
            self.head.delivered = positions;
            touched.push(HistoryKey::Head);
        }
    }

    /// Advances the positions of these sinks. A position never goes back or beyond the newest
    /// event.
    pub(crate) fn set_delivered(
        &mut self,
        reported: &BTreeMap<Name, u64>,
        touched: &mut Vec<HistoryKey>,
    ) {
        let newest = self.newest_number();
        for (name, position) in &mut self.head.delivered {
            if let Some(&delivered) = reported.get(name) {
                *position = delivered.min(newest).max(*position);
            }
        }
        touched.push(HistoryKey::Head);
    }

    /// The number of the newest event, or 0 if there is none.
    pub(super) fn newest_number(&self) -> u64 {
        self.events.get_max().map_or(0, |(newest, _)| *newest)
    }
}
