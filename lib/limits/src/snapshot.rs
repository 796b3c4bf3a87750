//! Snapshots: the counts that a node knows, for its next process or for a peer that has missed them
//! (docs/design/limits.md#snapshots).
//!
//! A snapshot has one *part* for each boot that has counted. A part is the [`HEADER`], its time,
//! and any number of records. Entries keep their ids, so a request counts once, however many
//! snapshots contain it.
//!
//! - The entries of a window belong to the node, and not to its process. Holds end with their
//!   process, so only peers get them.
//! - The asking node names the members that answer for themselves. It gets the counts of all
//!   others, including former members. A snapshot has pages, and says which pushes it covers.
//! - Records carry their rule. So every node keeps the counts of a silent node for as long as they
//!   matter, and passes them to nodes that start.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use serde::{Deserialize, Serialize};

use crate::{
    Key, KeyName, Limiter, Malformed, NodeBoot, Rule, Scope, ShortNodeId, Timestamp,
    counter::{Context, Counter, Priority},
    limiter::Origin,
    log::Entry,
    wire::{self, ENTRIES_MAX, Record},
};

/// The start of a part, which identifies its format.
const HEADER: [u8; 16] = [0; 16];

/// Who gets a snapshot.
#[derive(Debug, Clone, Copy)]
pub enum Reader<'a> {
    /// The next process of this node. Holds end with this process.
    Successor,
    /// Another node, which does not need the counts of these nodes.
    Peer(&'a [ShortNodeId]),
}

/// The debt of a key, whose entries may have expired long ago.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDebt {
    key: Key,
    rule: Rule,
    resets: u32,
    /// When it is paid, by the wall clock.
    until: Timestamp,
}

/// The counts of all kinds of limits, without the usage of quotas that is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The input for [`Limiter::restore`]. The counts of this process are under
    /// [`NodeBoot::LOCAL`].
    pub parts: BTreeMap<NodeBoot, Vec<u8>>,
    /// The names of keys, without which a quota can't be stored, and a ban can't be lifted.
    pub names: Vec<(Key, KeyName)>,
    /// The input for [`Limiter::restore_debt`], after the parts.
    pub debts: Vec<KeyDebt>,
    /// The snapshot has the counts of all pushes with lower numbers.
    pub pushes: u64,
    /// The cursor of the next page, unless this page is the last.
    pub next: Option<usize>,
    /// The approximate size.
    bytes: usize,
}

impl Limiter {
    /// Returns a page of a snapshot, which ends soon after `bytes_max`. The `cursor` of the first
    /// page is 0.
    pub fn snapshot(
        &self,
        reader: Reader<'_>,
        cursor: usize,
        bytes_max: usize,
        now: Timestamp,
    ) -> Snapshot {
        let context = self.context(now);
        let mut snapshot = Snapshot {
            pushes: self.pushes.load(Relaxed),
            ..Snapshot::default()
        };

        for (index, shard) in self.table.shards().iter().enumerate().skip(cursor) {
            if snapshot.bytes >= bytes_max {
                snapshot.next = Some(index);
                break;
            }
            let mut shard = shard.lock();
            for (key, counter) in &mut shard.counters {
                counter.expire(context.now);
                let entries = self.entries_for(reader, *key, counter);
                snapshot.add(*key, counter, entries, context);
                if matches!(reader, Reader::Successor) || counter.rule().scope() == Scope::Cluster {
                    snapshot.add_debt(*key, counter, context);
                }

                // Only the refund of a pushed entry triggers another push. The key is watched, so
                // the pusher is polled soon.
                let is_recent = counter.push.is_watched && counter.push.has_changes();
                if is_recent && matches!(reader, Reader::Peer(_)) {
                    self.queue_push(*key, counter, Priority::Bulk);
                }
            }
        }
        snapshot
    }

    /// Returns the entries of a key that the reader needs, with their owners.
    fn entries_for(
        &self,
        reader: Reader<'_>,
        key: Key,
        counter: &Counter,
    ) -> Vec<(NodeBoot, Entry)> {
        let rule = counter.rule();
        let stored = rule.period().map(|_| self.stored(key).unwrap_or_default());
        let is_needed = |entry: &Entry| match reader {
            Reader::Successor => !entry.is_hold(),
            // Only its own node knows whether a hold still exists.
            Reader::Peer(skipped) => {
                rule.scope() == Scope::Cluster
                    && !skipped.contains(&entry.node)
                    && (entry.is_local() || !entry.is_hold())
            }
        };

        let mut entries = Vec::new();
        for entry in counter.log.entries().iter().filter(|it| is_needed(it)) {
            match &stored {
                Some(stored) if !entry.is_hold() => {
                    if stored.lacks(entry) {
                        entries.push((entry.boot(), *entry));
                    }
                }
                // These entries belong to a node, and not to a single boot.
                _ => {
                    let owner = NodeBoot {
                        node: entry.node,
                        started_at: Timestamp::EPOCH,
                    };
                    entries.push((owner, *entry));
                }
            }
        }
        entries
    }

    /// Merges a part of a snapshot. `owner` is its boot, and `me` is the boot of this
    /// limiter, both with their real ids.
    ///
    /// # Errors
    /// [`Malformed`] if the part is damaged. The records before the damage are merged.
    pub fn restore(
        &self,
        owner: NodeBoot,
        me: NodeBoot,
        part: &[u8],
        now: Timestamp,
    ) -> Result<(), Malformed> {
        let context = self.context(now);
        let mut rest = part.strip_prefix(&HEADER).ok_or(Malformed)?;
        let taken_at = wire::take(&mut rest)?;
        while !rest.is_empty() {
            let record: Record = wire::take(&mut rest)?;
            // A quota has a count for each boot. Other entries pass to the next process.
            let is_local = owner == me || (owner.node == me.node && record.rule.period().is_none());
            let from = if is_local { NodeBoot::LOCAL } else { owner };
            self.merge(from, &record, taken_at, Origin::Snapshot, context);
        }
        Ok(())
    }

    /// Merges a debt of a snapshot. It is ignored if the key has another rule here, or was reset.
    pub fn restore_debt(&self, debt: KeyDebt, now: Timestamp) {
        if debt.until <= now || !debt.rule.is_valid() {
            return;
        }
        let context = self.context(now);
        self.update(debt.key, debt.rule, context, |counter| {
            if (counter.rule(), counter.resets) == (debt.rule, debt.resets) {
                counter.restore_debt(debt.until.since(now), context.now);
            }
        });
    }
}

impl Snapshot {
    fn add_debt(&mut self, key: Key, counter: &Counter, context: Context) {
        if let Some(debt) = counter.debt(context.now) {
            // In JSON, a debt takes several times its size.
            self.bytes += 4 * size_of::<KeyDebt>();
            self.debts.push(KeyDebt {
                key,
                rule: counter.rule(),
                resets: counter.resets,
                until: context.wall_clock + debt,
            });
        }
    }

    fn add(
        &mut self,
        key: Key,
        counter: &Counter,
        mut entries: Vec<(NodeBoot, Entry)>,
        context: Context,
    ) {
        if let Some(name) = &counter.name
            && (counter.rule().period().is_some() || counter.rule().counts_failures())
            && !entries.is_empty()
        {
            self.bytes += name.limit.policy.len() + name.by.len();
            self.names.push((key, name.clone()));
        }

        entries.sort_by_key(|(owner, _)| *owner);
        for owned in entries.chunk_by(|left, right| left.0 == right.0) {
            let part = self.parts.entry(owned[0].0).or_insert_with(|| {
                let mut part = HEADER.to_vec();
                wire::append(&context.wall_clock, &mut part);
                part
            });

            let length_before = part.len();
            let entries: Vec<Entry> = owned.iter().map(|(_, entry)| *entry).collect();
            for entries in entries.chunks(ENTRIES_MAX) {
                wire::append(&Record::new(key, counter, entries, context), part);
            }
            self.bytes += part.len() - length_before;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{PolicyId, Settings, Timeframe};

    #[test]
    fn only_an_unpaid_debt_of_a_valid_rule_is_restored_and_at_most_for_its_maximum() {
        let now = Timestamp::from_secs(1_000);
        let timeframe = Timeframe::Window {
            length_ms: 1_000,
            scope: Scope::Cluster,
        };
        let valid = Rule::new(9, timeframe, PolicyId::default()).unwrap();
        for (rule, debt_s, restored_s) in [
            (valid, 5, Some(5)),
            (valid, 500, Some(101)),
            (valid, 0, None),
            (valid.raised_to(Rule::LIMIT_MAX + 1), 5, None),
        ] {
            let limiter = Limiter::new(Settings { keys: 16, seed: 0 }, || {});
            let debt = KeyDebt {
                key: Key::MIN,
                rule,
                resets: 0,
                until: now + Duration::from_secs(debt_s),
            };
            limiter.restore_debt(debt, now);
            let restored = limiter.usage(Key::MIN, now).and_then(|usage| usage.debt);
            assert_eq!(restored, restored_s.map(Duration::from_secs), "{debt:?}");
        }
    }
}
