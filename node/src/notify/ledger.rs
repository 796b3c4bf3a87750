//! The last delivered notification for each sink and key. A sink is a webhook, and a key identifies
//! a problem. Each node has a copy of the ledger, so that a new sender repeats nothing.
//!
//! Each entry has a counter, and the highest counter wins. The sender exchanges the entries with
//! all nodes in each round and after each delivery. A separate task writes them to the data
//! directory, so a hanging disk delays no delivery. A damaged file counts as empty.

use std::collections::BTreeMap;

use model::NodeId;
use serde::{Deserialize, Serialize};

use super::message::Notification;

/// How long a record is kept after its problem has ended. Reverts are reported for half of this
/// time.
pub(super) const RETENTION_MS: u64 = 2 * 3_600_000;

/// A notification that is due or was delivered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Grows with each notification for a sink and key. It is at least the Unix time in
    /// milliseconds, so it also grows after the previous record was pruned.
    pub(super) counter: u64,
    pub(super) notification: Notification,
    /// The nodes that have found the problem.
    pub(super) finders: Vec<NodeId>,
}

/// The records by the id of the sink, and by key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger(BTreeMap<String, BTreeMap<String, Record>>);

impl Ledger {
    pub(super) fn get(&self, sink: &str, key: &str) -> Option<&Record> {
        self.0.get(sink)?.get(key)
    }

    /// Returns the problems that a sink has got as `found`, and not yet as `resolved`.
    pub(super) fn open(&self, sink: &str) -> Vec<&Record> {
        let records = self.0.get(sink).into_iter().flat_map(BTreeMap::values);
        records
            .filter(|record| record.notification.is_open())
            .collect()
    }

    /// Adds delivered records. The higher counter wins.
    pub(super) fn add(&mut self, sink: &str, records: impl IntoIterator<Item = Record>) {
        let latest = self.0.entry(sink.to_owned()).or_default();
        for record in records {
            let key = &record.notification.key;
            let is_newer = latest
                .get(key)
                .is_none_or(|old| old.counter < record.counter);
            if is_newer {
                latest.insert(key.clone(), record);
            }
        }
    }

    /// Adds the records of another node.
    pub(super) fn merge(&mut self, other: Self) {
        for (sink, records) in other.0 {
            self.add(&sink, records.into_values());
        }
    }

    /// Removes old records, except for the open problems of sinks that exist.
    pub(super) fn prune(&mut self, exists: impl Fn(&str) -> bool, now_ms: u64) {
        for (sink, records) in &mut self.0 {
            records.retain(|_, record| {
                let is_recent = now_ms.saturating_sub(record.counter) < RETENTION_MS;
                is_recent || (record.notification.is_open() && exists(sink))
            });
        }
        self.0.retain(|_, records| !records.is_empty());
    }
}
