//! Snapshots: the charges of one node under all long windows, for a process that starts
//! (docs/adr/0015).
//!
//! A snapshot is the [`HEADER`], its time, and any number of records. Entries keep their ids, so a
//! request counts once, however many snapshots contain it.

use crate::{
    Limiter, Malformed, Node, Process, Timestamp,
    counter::{Context, Counter},
    log::Entry,
    wire::{self, ENTRIES_MAX, Record},
};

/// The start of a snapshot, which identifies its format.
const HEADER: [u8; 16] = [0; 16];

impl Limiter {
    /// Returns a snapshot of a node's charges, of at most `bytes_max`. If not all keys fit, those
    /// that have used half of their limit come first. This reads the whole table.
    pub fn snapshot(&self, node: Node, bytes_max: usize, now: Timestamp) -> Vec<u8> {
        let context = self.context(now);
        let mut bytes = HEADER.to_vec();
        wire::append(&now, &mut bytes);

        // Two passes, so that the keys with little usage are left out if the snapshot is full.
        for is_first_pass in [true, false] {
            for shard in self.table.shards() {
                let mut shard = shard.lock();
                for (key, counter) in &mut shard.counters {
                    counter.expire(context.now);
                    let is_half_used = counter.remaining() <= counter.rule().limit() / 2;
                    if is_half_used != is_first_pass {
                        continue;
                    }
                    for entries in persistent_entries(counter, node).chunks(ENTRIES_MAX) {
                        let length_before = bytes.len();
                        wire::append(&Record::new(*key, counter, entries, context), &mut bytes);
                        if bytes.len() > bytes_max {
                            bytes.truncate(length_before);
                            return bytes;
                        }
                    }
                }
            }
        }
        bytes
    }

    /// Merges a snapshot of a node. Use [`Node::LOCAL`] for the former processes of this node.
    ///
    /// # Errors
    /// [`Malformed`] if the snapshot is damaged. The records before the damage are merged.
    pub fn restore(&self, node: Node, snapshot: &[u8], now: Timestamp) -> Result<(), Malformed> {
        let context = self.context(now);
        let mut rest = snapshot.strip_prefix(&HEADER).ok_or(Malformed)?;
        let taken_at = wire::take(&mut rest)?;
        while !rest.is_empty() {
            let record = wire::take(&mut rest)?;
            self.restore_record(node, &record, taken_at, context);
        }
        Ok(())
    }

    fn restore_record(&self, node: Node, record: &Record, taken_at: Timestamp, context: Context) {
        if record.rule.has_long_window() {
            // The entries of a window belong to a node, and not to a single process.
            let from = Process {
                node,
                started_at: Timestamp::EPOCH,
            };
            self.merge(from, record, taken_at, context);
        }
    }
}

/// Returns the entries of a node that matter after a restart.
fn persistent_entries(counter: &Counter, node: Node) -> Vec<Entry> {
    if !counter.rule().has_long_window() {
        return Vec::new();
    }
    let entries = counter.log.entries().iter();
    entries
        .filter(|entry| entry.node == node && !entry.is_hold())
        .copied()
        .collect()
}
