//! Reports the usage of keys, for the admin API.

use std::{collections::BTreeMap, time::Duration};

use crate::{Key, KeyName, Limiter, Rule, ShortNodeId, Timestamp, counter::Counter};

/// The usage of a key, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The key.
    pub key: Key,
    /// The limit.
    pub rule: Rule,
    /// The sum of the costs that count now, on all nodes.
    pub used: u64,
    /// For how long the key is refused, because it has exceeded its rate limit.
    pub debt: Option<Duration>,
    /// The sum of the costs that this node has refused since the key entered its table. Wraps
    /// around.
    pub refused: u32,
    /// How often an admin has reset the key.
    pub resets: u32,
}

impl Usage {
    fn new(key: Key, counter: &Counter, now: Timestamp) -> Self {
        Self {
            key,
            rule: counter.rule(),
            used: counter.log.used(),
            debt: counter.debt(now),
            refused: counter.refused(),
            resets: counter.resets,
        }
    }

    /// Removes the expired entries of a key, and returns its usage if it is still in use.
    fn if_in_use(key: Key, counter: &mut Counter, now: Timestamp) -> Option<Self> {
        counter.expire(now);
        let is_in_use = counter.used() > 0 || counter.is_contended(now);
        is_in_use.then(|| Self::new(key, counter, now))
    }

    /// Returns how much of the limit is left.
    pub fn remaining(&self) -> u32 {
        if self.debt.is_some() {
            return 0;
        }
        self.rule
            .limit()
            .saturating_sub(u32::try_from(self.used).unwrap_or(u32::MAX))
    }

    /// Returns the used fraction of the limit: 1 if nothing remains.
    pub fn used_fraction(&self) -> f64 {
        1.0 - f64::from(self.remaining()) / f64::from(self.rule.limit())
    }
}

impl Limiter {
    /// Calls `visit` for each key that is in use and has a wanted rule, with its name if this node
    /// has had a request for it. This reads the rule of each key in the table. Both functions must
    /// be quick, and must not call the limiter.
    pub fn for_each_key(
        &self,
        now: Timestamp,
        is_wanted: impl Fn(Rule) -> bool,
        mut visit: impl FnMut(Usage, Option<&KeyName>),
    ) {
        let now = self.context(now).now;
        for shard in self.table.shards() {
            let mut shard = shard.lock();
            for (key, counter) in &mut shard.counters {
                if is_wanted(counter.rule())
                    && let Some(usage) = Usage::if_in_use(*key, counter, now)
                {
                    visit(usage, counter.name.as_ref());
                }
            }
        }
    }

    /// Like [`Self::for_each_key`], but reads only these keys.
    pub fn for_keys(
        &self,
        keys: impl IntoIterator<Item = Key>,
        now: Timestamp,
        is_wanted: impl Fn(Rule) -> bool,
        mut visit: impl FnMut(Usage, Option<&KeyName>),
    ) {
        let now = self.context(now).now;
        for key in keys {
            let mut shard = self.table.lock(key);
            if let Some(counter) = shard.counters.get_mut(&key)
                && is_wanted(counter.rule())
                && let Some(usage) = Usage::if_in_use(key, counter, now)
            {
                visit(usage, counter.name.as_ref());
            }
        }
    }

    /// Returns the keys whose names have this consumer, or one with the same 64-bit digest. Reads
    /// no other keys.
    pub fn keys_of_consumer(&self, consumer: &str) -> Vec<Key> {
        self.table.consumers.find(consumer)
    }

    /// Returns the usage of a key, or `None` if it is not in the table.
    pub fn usage(&self, key: Key, now: Timestamp) -> Option<Usage> {
        let mut shard = self.table.lock(key);
        let counter = shard.counters.get_mut(&key)?;
        let now = self.context(now).now;
        counter.expire(now);
        Some(Usage::new(key, counter, now))
    }

    /// Returns the name of a key, if this node has had a request for it.
    pub fn name(&self, key: Key) -> Option<KeyName> {
        self.table.lock(key).counters.get(&key)?.name.clone()
    }

    /// Returns the part of each node in the usage of a key. This node is [`ShortNodeId::LOCAL`].
    pub fn usage_by_node(&self, key: Key) -> BTreeMap<ShortNodeId, u64> {
        let mut by_node = BTreeMap::from([(ShortNodeId::LOCAL, 0)]);
        let shard = self.table.lock(key);
        if let Some(counter) = shard.counters.get(&key) {
            for entry in counter.log.entries().iter().filter(|entry| entry.cost > 0) {
                *by_node.entry(entry.node).or_default() += u64::from(entry.cost);
            }
        }
        by_node
    }
}
