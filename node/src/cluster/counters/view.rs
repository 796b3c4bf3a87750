//! The limiter, as the admin API and the background tasks use it. This file finds the keys that
//! have used most of their limits.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use base::limit_key::consumer_in;
use limits::{Key, KeyName, Lag, Limiter, NodeBoot, Rule, ShortNodeId, Timestamp, Usage};
use model::{NodeId, Usage as CommittedUsage, Visibility, api::KeySelection, usage::NodeProcess};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

/// The time for the last pushes of a stopping node. It is enough for 200,000 keys.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The limiter, and what this node knows about the cluster that shares it.
pub(crate) struct View {
    pub(crate) limiter: Arc<Limiter>,
    /// The id of this node, or 0 until [`View::set_start`].
    me: AtomicU64,
    /// The start time of this process, or 0 until [`View::set_start`].
    started_ms: AtomicU64,
    /// The other members whose datagrams arrive.
    pub(super) reachable: Mutex<Vec<NodeBoot>>,
    lags: Mutex<BTreeMap<NodeId, PendingLag>>,
    has_lags: Notify,
    /// The committed usage that the limiter has.
    pub(super) usage: watch::Sender<CommittedUsage>,
    /// True once this process has the counts of the other members.
    pub(crate) has_caught_up: AtomicBool,
    /// Has one permit, for [`View::scan`].
    scans: Arc<Semaphore>,
}

/// Selects keys by their names.
#[derive(Clone, Copy)]
pub(crate) struct KeyFilter<'a> {
    /// A team gets only the keys of its own policies, because a shared policy also counts the
    /// requests of other owners.
    pub(crate) visibility: &'a Visibility,
    pub(crate) selection: &'a KeySelection,
    /// Only the keys of these consumers.
    pub(crate) consumers: Option<&'a BTreeSet<String>>,
}

impl KeyFilter<'_> {
    /// True if all keys match, also those without a name.
    pub(crate) fn selects_all(self) -> bool {
        self.visibility.is_all()
            && *self.selection == KeySelection::default()
            && self.consumers.is_none()
    }

    pub(super) fn matches(self, name: &KeyName) -> bool {
        self.visibility.includes(&name.limit.policy)
            && self.selection.matches(&name.limit.policy, &name.by)
            && self.consumers.is_none_or(|consumers| {
                consumer_in(&name.by).is_some_and(|consumer| consumers.contains(consumer))
            })
    }

    /// Returns the only keys that can match, or `None` if any key can.
    pub(super) fn candidates(self, limiter: &Limiter) -> Option<BTreeSet<Key>> {
        if let Some(consumer) = &self.selection.consumer {
            return Some(BTreeSet::from_iter(
                limiter.keys_of_consumer(consumer.as_str()),
            ));
        }
        let consumers = self.consumers?.iter();
        let keys = consumers.flat_map(|consumer| limiter.keys_of_consumer(consumer));
        Some(keys.collect())
    }
}

/// The [`Lag`]s behind one peer, for which no snapshot was fetched yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingLag {
    pub(crate) boot: NodeBoot,
    /// When the peer has last become reachable, if it has.
    pub(crate) returned_at: Option<Instant>,
    /// All lost pushes have lower numbers.
    pub(crate) pushes: u64,
}

/// The keys that have used most of their limits.
pub(crate) struct MostUsed {
    pub(crate) items: Vec<NamedKeyUsage>,
    /// The number of all selected keys.
    pub(crate) keys: usize,
}

/// The usage of one key.
pub(crate) struct NamedKeyUsage {
    pub(crate) usage: Usage,
    /// `None` if only other nodes have had requests for the key.
    pub(crate) name: Option<KeyName>,
    /// The part of each node in the usage.
    pub(crate) by_node: BTreeMap<NodeId, u64>,
}

impl View {
    pub(super) fn new(limiter: Arc<Limiter>) -> Self {
        Self {
            limiter,
            me: AtomicU64::new(0),
            started_ms: AtomicU64::new(0),
            reachable: Mutex::default(),
            lags: Mutex::default(),
            has_lags: Notify::new(),
            usage: watch::Sender::default(),
            has_caught_up: AtomicBool::new(false),
            scans: Arc::new(Semaphore::new(1)),
        }
    }

    /// Runs `work`, which visits a whole table of keys, on a blocking thread. Only one scan runs at
    /// a time, because Raft needs these threads too.
    pub(crate) async fn scan<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, String> {
        let permit = self.scans.clone().acquire_owned().await;
        let scanning = panics::spawn_blocking(move || {
            // The scan continues if the member cancels its call.
            let _permit = permit;
            work(&self)
        });
        scanning.await.map_err(|error| error.to_string())
    }

    /// Returns the other members whose datagrams arrive.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        let reachable = self.reachable.lock();
        let ids = reachable.iter().map(|boot| NodeId(boot.node.id()));
        ids.collect()
    }

    pub(super) fn record_lag(&self, lag: Lag, now: Instant) {
        let boot = lag.boot();
        // After a start, members count as reachable before they are heard.
        if boot.started_at == Timestamp::EPOCH {
            return;
        }

        let none = PendingLag {
            boot,
            returned_at: None,
            pushes: 0,
        };
        let mut lags = self.lags.lock();
        let pending = lags.entry(NodeId(boot.node.id())).or_insert(none);
        if pending.boot != boot {
            *pending = none;
        }
        match lag {
            Lag::Returned(_) => pending.returned_at = Some(now),
            Lag::Gap(_, pushes) => pending.pushes = pushes,
        }
        self.has_lags.notify_one();
    }

    /// Waits until no key waits for its push, for at most [`FLUSH_TIMEOUT`].
    pub(crate) async fn until_pushed(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while self.limiter.has_pushes() && Instant::now() < deadline {
            tokio::time::sleep(FLUSH_TIMEOUT / 100).await;
        }
    }

    /// Waits until this node may have a new lag.
    pub(crate) async fn until_lag(&self) {
        self.has_lags.notified().await;
    }

    /// Returns the lags since the last call.
    pub(crate) fn take_lags(&self) -> BTreeMap<NodeId, PendingLag> {
        std::mem::take(&mut self.lags.lock())
    }

    /// The id of this node, or 0 before the node has one.
    pub(crate) fn me(&self) -> NodeId {
        NodeId(self.me.load(Relaxed))
    }

    /// The running process of this node.
    pub(super) fn process(&self) -> NodeProcess {
        NodeProcess {
            node: self.me(),
            at_ms: self.started_ms.load(Relaxed),
        }
    }

    /// Sets the id of this node and the start time of its process.
    pub(crate) fn set_start(&self, start: NodeProcess) {
        self.me.store(start.node.0, Relaxed);
        self.started_ms.store(start.at_ms, Relaxed);
    }

    /// Returns the `count` most used keys that match the filter and have a wanted rule.
    /// `remote_names` are the names of matching keys on other nodes.
    pub(crate) fn most_used(
        &self,
        count: usize,
        is_wanted: impl Fn(Rule) -> bool,
        filter: KeyFilter<'_>,
        remote_names: &HashMap<Key, KeyName>,
    ) -> MostUsed {
        let selects_all = filter.selects_all();
        let mut selected = Vec::new();
        let visit = |usage: Usage, name: Option<&KeyName>| {
            if selects_all
                || name.is_some_and(|name| filter.matches(name))
                || remote_names.contains_key(&usage.key)
            {
                selected.push(usage);
            }
        };
        let now = Timestamp::now();
        match filter.candidates(&self.limiter) {
            Some(mut keys) => {
                keys.extend(remote_names.keys().copied());
                self.limiter.for_keys(keys, now, is_wanted, visit);
            }
            None => self.limiter.for_each_key(now, is_wanted, visit),
        }

        let keys = selected.len();
        // Partition first, so that only the returned keys are sorted.
        if count < keys {
            selected.select_nth_unstable_by(count, most_used_first);
            selected.truncate(count);
        }
        selected.sort_by(most_used_first);

        let items = selected.into_iter().map(|usage| NamedKeyUsage {
            usage,
            name: self
                .limiter
                .name(usage.key)
                .or_else(|| remote_names.get(&usage.key).cloned()),
            by_node: self.usage_by_node(usage.key),
        });
        MostUsed {
            items: items.collect(),
            keys,
        }
    }

    fn usage_by_node(&self, key: Key) -> BTreeMap<NodeId, u64> {
        let to_id = |node: ShortNodeId| {
            if node == ShortNodeId::LOCAL {
                self.me()
            } else {
                NodeId(node.id())
            }
        };
        self.limiter
            .usage_by_node(key)
            .into_iter()
            .map(|(node, used)| (to_id(node), used))
            .collect()
    }
}

/// Of equally used keys, those with more refusals come first.
fn most_used_first(left: &Usage, right: &Usage) -> Ordering {
    let by_use = right.used_fraction().total_cmp(&left.used_fraction());
    by_use
        .then(right.refused.cmp(&left.refused))
        .then(left.key.cmp(&right.key))
}
