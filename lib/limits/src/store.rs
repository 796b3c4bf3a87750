//! The usage of quotas and the resets that a cluster has stored
//! (docs/design/limits.md#stored-quotas).
//!
//! The limiter reads the stored usage of a key when the key enters the table. So an evicted key
//! loses none of it, and stored keys without requests take no room.

use crate::{Key, KeyName, NodeBoot, Rule, Timestamp, counter::Counter, log::Entry};

/// One version of the stored usage. Requests read it, so it must not block.
pub trait UsageStore: Send + Sync {
    /// Returns the stored usage of a key.
    fn get(&self, key: Key) -> Option<StoredUsage>;
}

/// The stored resets and counts of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredUsage {
    /// How often an admin has reset the key.
    pub resets: u32,
    /// The usage of a quota since the last reset, by boot. The old boots of a node may be
    /// merged into one count, which is marked by a start at the Unix epoch.
    pub counts: Vec<BootCount>,
}

/// The usage of a quota by one boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BootCount {
    /// The boot, or [`NodeBoot::LOCAL`].
    pub boot: NodeBoot,
    /// The sum of the final costs.
    pub used: u32,
    /// The number of refunds. Of two counts, the one with more refunds is the later one. With
    /// equally many, the larger one is.
    pub refunds: u32,
}

/// The counts of a quota that the store lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnstoredUsage {
    /// The key.
    pub key: Key,
    /// The limit and its period.
    pub rule: Rule,
    /// `None` if only other boots have had requests for the key.
    pub name: Option<KeyName>,
    /// The number of resets, and the new counts.
    pub usage: StoredUsage,
    /// The sum of this boot's holds, which are never stored.
    pub held: u64,
}

impl BootCount {
    fn to_entry(self) -> Entry {
        Entry {
            cost: self.used,
            refunds: self.refunds,
            ..Entry::for_boot(self.boot)
        }
    }
}

impl StoredUsage {
    /// True if this boot was merged into the sum of its node's old boots: the node has such
    /// a sum, and the boot is older than all its boots that are listed individually.
    pub(crate) fn is_summed(&self, boot: NodeBoot) -> bool {
        let node_counts = self
            .counts
            .iter()
            .filter(|count| count.boot.node == boot.node);

        let mut has_sum = false;
        for count in node_counts {
            if count.boot.started_at == Timestamp::EPOCH {
                has_sum = true;
            } else if count.boot.started_at <= boot.started_at {
                return false;
            }
        }
        has_sum && boot.started_at != Timestamp::EPOCH
    }

    /// True if an entry has usage that is not stored.
    pub(crate) fn lacks(&self, entry: &Entry) -> bool {
        let boot = entry.boot();
        match self.counts.iter().find(|count| count.boot == boot) {
            Some(stored) => entry.is_newer_than(&stored.to_entry()),
            // Requests that were refunded at once must not fill the store.
            None => entry.cost > 0 && !self.is_summed(boot),
        }
    }

    /// Applies the resets and the counts to the counter of the key.
    pub(crate) fn apply_to(&self, counter: &mut Counter) {
        if self.resets > counter.resets {
            counter.clear();
        }
        counter.resets = self.resets;

        if counter.rule().period().is_some() {
            counter
                .log
                .retain(|entry| entry.is_hold() || !self.is_summed(entry.boot()));
            for count in &self.counts {
                counter.log.merge(count.to_entry());
            }
        }
    }
}
