//! Connects the limiter with the Raft log, which has the usage of quotas and all resets.

use std::time::Duration;

use limits::{
    Key, KeyName, Process, ProcessCount, Rule, StoredUsage, Timestamp, UnstoredUsage, UsageStore,
};
use model::{
    NodeId, Usage,
    usage::{Count, NodeProcess, QuotaUsage},
};

use super::{View, to_process};

/// Key names in the Raft log are truncated to this many characters.
const TEXT_CHARS_MAX: usize = 100;

/// One version of the committed usage, as the limiter reads it.
struct CommittedUsage {
    usage: Usage,
    me: NodeProcess,
}

impl UsageStore for CommittedUsage {
    fn get(&self, key: Key) -> Option<StoredUsage> {
        let stored = self.usage.get(key.get())?;
        let counts = stored.counts.iter().map(|(process, count)| ProcessCount {
            process: if *process == self.me {
                Process::LOCAL
            } else {
                to_process(*process)
            },
            used: u32::try_from(count.used).unwrap_or(u32::MAX),
            refunds: count.refunds,
        });
        Some(StoredUsage {
            resets: stored.resets,
            counts: counts.collect(),
        })
    }

    fn is_full(&self) -> bool {
        self.usage.is_full()
    }
}

impl View {
    /// Passes the newest committed usage to the limiter.
    pub(crate) fn set_usage(&self, usage: Usage) {
        let changed = usage.changed_since(&self.usage.borrow());
        let committed = CommittedUsage {
            usage: usage.clone(),
            me: self.process(),
        };
        self.limiter
            .set_store(committed, changed.into_iter().filter_map(Key::new));
        self.usage.send_replace(usage);
    }

    /// Waits until the limiter has applied this number of resets to a key.
    pub(crate) async fn until_reset(&self, key: Key, resets: u32) {
        let is_reset = |usage: &Usage| {
            usage
                .get(key.get())
                .is_some_and(|used| used.resets >= resets)
        };
        // The sender is a field, so this can't fail.
        let _ = self.usage.subscribe().wait_for(is_reset).await;
    }

    /// Returns the usage of about `keys_max` quotas that is not in the Raft log yet: this node's
    /// own counts, and the last counts of processes that can't report them now.
    pub(crate) fn unreported(&self, keys_max: usize) -> Vec<QuotaUsage> {
        let reachable = self.members.lock().reachable.clone();
        let is_silent = |process| !reachable.contains(&process);
        let unstored = self
            .limiter
            .unstored_usage(keys_max, is_silent, Timestamp::now());
        unstored
            .into_iter()
            .filter_map(|usage| self.to_report(usage))
            .collect()
    }

    fn to_report(&self, unstored: UnstoredUsage) -> Option<QuotaUsage> {
        let UnstoredUsage {
            key,
            rule,
            name,
            usage,
        } = unstored;
        let described = match name {
            Some(name) => describe(key, rule, &name),
            // Only another node has had requests for the key.
            None => QuotaUsage::clone(self.usage.borrow().get(key.get())?),
        };

        let counts = usage.counts.iter().map(|count| {
            let process = self.to_node_process(count.process);
            let count = Count {
                refunds: count.refunds,
                used: count.used.into(),
            };
            (process, count)
        });
        Some(QuotaUsage {
            resets: usage.resets,
            counts: counts.collect(),
            ..described
        })
    }

    fn to_node_process(&self, process: Process) -> NodeProcess {
        if process == Process::LOCAL {
            return self.process();
        }
        NodeProcess {
            node: NodeId(process.node.id()),
            at_ms: base::clock::millis(since_epoch(process.started_at)),
        }
    }
}

/// Returns the description of a key for the Raft log, without any counts.
pub(super) fn describe(key: Key, rule: Rule, name: &KeyName) -> QuotaUsage {
    let mut described = QuotaUsage {
        key: key.get(),
        policy: name.limit.policy.clone(),
        limit_name: name.limit.limit.clone().unwrap_or_default(),
        by: name.by.chars().take(TEXT_CHARS_MAX).collect(),
        ..QuotaUsage::default()
    };
    if let Some(period) = rule.period() {
        described.period = period.number;
        described.ends_at_s = since_epoch(period.ends_at()).as_secs();
        described.limit = rule.limit().into();
    }
    described
}

fn since_epoch(at: Timestamp) -> Duration {
    at.since(Timestamp::EPOCH)
}
