//! The rate limit usage that the admin API shows: the keys that have used most of their limits,
//! with names, and the requests admitted by each node.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use base::clock;
use gateway::{KeyName, RateLimits};
use limits::{GaugeUsage, PeriodUsage, Usage};
use model::{
    NodeId, Usage as CommittedUsage,
    api::KeySelection,
    usage::{Count, NodeProcess, QuotaUsage},
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::windows::Learned;

/// The maximum number of key names kept in memory. Above that, names of unused keys are removed
/// first.
const NAMES_MAX: usize = 131_072;
/// Key names in the Raft log are truncated to this many characters.
const TEXT_CHARS_MAX: usize = 100;
/// How long the usage of a period is still reported after its end, in seconds.
pub(crate) const PERIOD_END_GRACE_S: u64 = 300;
const MONTH_HOURS: u64 = 31 * 24;

/// The rate limit usage that the admin API shows.
pub(crate) struct View {
    me: AtomicU64,
    started_ms: AtomicU64,
    pub(super) rates: Arc<RateLimits>,
    pub(super) seen: Mutex<ViewState>,
    pub(super) learned: Mutex<Vec<Learned>>,
    /// Signals that the limiter has received changes of the committed usage.
    pub(super) seeded: watch::Sender<()>,
    /// True once this process has the counts of long windows from the other members.
    pub(crate) has_caught_up: AtomicBool,
    /// Has one permit, for [`View::scan`].
    scans: Arc<Semaphore>,
}

#[derive(Default)]
pub(super) struct ViewState {
    names: HashMap<NonZeroU64, KeyName>,
    /// The process of each limiter number, and whether it was heard from recently.
    pub(super) starts: Vec<(NodeProcess, bool)>,
}

impl ViewState {
    /// True if the key is known to be selected, or if all keys are.
    fn is_selected(&self, key: NonZeroU64, selection: &KeySelection) -> bool {
        *selection == KeySelection::default()
            || self.names.get(&key).is_some_and(|name| selection.matches(name.policy.as_str(), &name.by))
    }
}

/// The usage of one key.
pub(crate) struct NamedKeyUsage {
    pub(crate) usage: Usage,
    /// The name of the key. `None` until a worker has reported it.
    pub(crate) name: Option<KeyName>,
    /// Requests that each node admitted in this window, ordered by node id.
    pub(crate) by_node: Vec<(NodeId, u64)>,
}

impl View {
    pub(super) fn new(rates: Arc<RateLimits>) -> Self {
        Self {
            me: AtomicU64::new(0),
            started_ms: AtomicU64::new(0),
            rates,
            seen: Mutex::default(),
            learned: Mutex::default(),
            seeded: watch::Sender::new(()),
            has_caught_up: AtomicBool::new(false),
            scans: Arc::new(Semaphore::new(1)),
        }
    }

    /// Runs `work`, which reads the whole table for a member, on a blocking thread. Only one scan
    /// runs at a time, because Raft needs these threads too.
    pub(super) async fn scan<T: Send + 'static>(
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

    /// The id of this node, or 0 before the node has one.
    pub(crate) fn me(&self) -> NodeId {
        NodeId(self.me.load(Relaxed))
    }

    /// The running process of this node.
    pub(crate) fn start(&self) -> NodeProcess {
        NodeProcess { node: self.me(), at_ms: self.started_ms.load(Relaxed) }
    }

    /// Sets the id of this node and the start time of its process.
    pub(crate) fn set_start(&self, start: NodeProcess) {
        self.me.store(start.node.0, Relaxed);
        self.started_ms.store(start.at_ms, Relaxed);
    }

    /// The number of reachable nodes including this one, and true if they lack most voters.
    pub(crate) fn reached(&self) -> (u32, bool) {
        let limiter = self.rates.limiter();
        (limiter.nodes(), limiter.is_isolated())
    }

    /// Updates the known processes, and collects the key names that workers have reported.
    /// Returns true if there were any.
    pub(super) fn update(&self, starts: impl Iterator<Item = (NodeProcess, bool)>) -> bool {
        let mut seen = self.seen.lock();
        seen.starts.clear();
        seen.starts.extend(starts);
        let has_new_names = self.take_names(&mut seen);
        if seen.names.len() > NAMES_MAX {
            let limiter = self.rates.limiter();
            let counted = limiter.usage(clock::unix_us()).map(|usage| usage.key);
            let in_flight = self.rates.gauges().usage().map(|usage| usage.key);
            let periods = limiter.periods().map(|known| known.key);
            let used: HashSet<_> = counted.chain(in_flight).chain(periods).collect();
            seen.names.retain(|key, _| used.contains(key));
            // Evict in a batch, so that the next new name doesn't trigger another eviction.
            let surplus = seen.names.len().saturating_sub(NAMES_MAX / 4 * 3);
            let any: Vec<_> = seen.names.keys().copied().take(surplus).collect();
            any.iter().for_each(|key| drop(seen.names.remove(key)));
        }
        has_new_names
    }

    /// Returns true if there were any.
    fn take_names(&self, seen: &mut ViewState) -> bool {
        let mut names = std::iter::from_fn(|| self.rates.next_name()).peekable();
        let has_names = names.peek().is_some();
        seen.names.extend(names.map(|name| (name.key, name)));
        has_names
    }

    /// Makes the limiter read the committed usage now.
    pub(crate) fn seed_now(&self) {
        self.rates.wake();
    }

    /// The known names of the selected keys, without those of periods that have ended.
    pub(super) fn names(&self, selection: &KeySelection) -> HashMap<NonZeroU64, KeyName> {
        let (mut seen, now_s) = (self.seen.lock(), clock::unix_s());
        self.take_names(&mut seen);
        let selected = seen.names.values().filter(|name| {
            name.quota.is_none_or(|quota| quota.ends_at_s > now_s)
                && selection.matches(name.policy.as_str(), &name.by)
        });
        selected.map(|name| (name.key, name.clone())).collect()
    }

    /// The `count` selected keys that have used most of their concurrency limit, with their names.
    pub(crate) fn in_flight(
        &self,
        count: usize,
        selection: &KeySelection,
    ) -> Vec<(GaugeUsage, Option<KeyName>)> {
        let seen = self.seen.lock();
        let named = self.rates.gauges().usage().map(|usage| (usage, seen.names.get(&usage.key)));
        let mut all: Vec<_> = named.filter(|(usage, _)| seen.is_selected(usage.key, selection)).collect();
        let full = |usage: &GaugeUsage| {
            (f64::from(usage.in_flight) + f64::from(usage.others)) / f64::from(usage.limit.limit())
        };
        all.sort_by(|(one, _), (other, _)| {
            let by_use = full(other).total_cmp(&full(one));
            by_use.then(other.refused.cmp(&one.refused)).then(one.key.cmp(&other.key))
        });
        all.into_iter().take(count).map(|(usage, name)| (usage, name.cloned())).collect()
    }

    /// The `count` keys that have used most of their limits, and the number of all keys. Of keys
    /// with equal usage, those with more rejected requests come first. A key without a known name
    /// matches only the empty selection. `selected` are matching names from other nodes.
    pub(crate) fn most_used(
        &self,
        count: usize,
        selection: &KeySelection,
        selected: &HashMap<NonZeroU64, KeyName>,
    ) -> (Vec<NamedKeyUsage>, usize) {
        let seen = self.seen.lock();
        let is_wanted =
            |usage: &Usage| selected.contains_key(&usage.key) || seen.is_selected(usage.key, selection);
        let limiter = self.rates.limiter();
        let mut all: Vec<Usage> = limiter.usage(clock::unix_us()).filter(is_wanted).collect();
        let keys = all.len();
        let order = |one: &Usage, other: &Usage| {
            let by_use = other.used_fraction().total_cmp(&one.used_fraction());
            by_use.then(other.refused.cmp(&one.refused)).then(one.key.cmp(&other.key))
        };
        if keys > count && count > 0 {
            all.select_nth_unstable_by(count - 1, order);
        }
        all.truncate(count);
        all.sort_by(order);
        let used = all.into_iter().map(|usage| {
            let mut by_node = BTreeMap::from([(self.me(), u64::from(usage.admitted))]);
            for peer in &usage.peers {
                if let Some((start, _)) = seen.starts.get(peer.number) {
                    *by_node.entry(start.node).or_default() += u64::from(peer.admitted);
                }
            }
            NamedKeyUsage {
                name: seen.names.get(&usage.key).or(selected.get(&usage.key)).cloned(),
                by_node: by_node.into_iter().collect(),
                usage,
            }
        });
        (used.collect(), keys)
    }

    /// The quota usage that is not in the Raft log yet: this node's own counts, and the last counts
    /// received from nodes that can't report them now.
    pub(crate) fn unreported(&self, agreed: &CommittedUsage) -> Vec<QuotaUsage> {
        // This scans the whole table, so do it before taking the lock that the gossip task needs.
        let known: Vec<PeriodUsage> = self.rates.limiter().periods().collect();
        let mut seen = self.seen.lock();
        self.take_names(&mut seen);
        // Once the replicated usage is full, skip new keys. The log would reject them, and they
        // would be reported forever.
        let may_be = |known: &PeriodUsage| !agreed.is_full() || agreed.get(known.key.get()).is_some();
        let known = known.into_iter().filter(may_be);
        known.filter_map(|known| self.unreported_counts(&known, &seen, agreed.get(known.key.get()))).collect()
    }

    fn unreported_counts(
        &self,
        known: &PeriodUsage,
        seen: &ViewState,
        agreed: Option<&Arc<QuotaUsage>>,
    ) -> Option<QuotaUsage> {
        // The limiter has not applied a reset yet.
        if agreed.map_or(0, |agreed| agreed.resets) != known.resets {
            return None;
        }
        let own = (self.start(), Count { refunds: known.refunds, used: known.admitted.into() });
        let heard = known.peers.iter().filter_map(|peer| {
            let (start, is_there) = seen.starts.get(peer.number)?;
            (!is_there).then_some((*start, Count { refunds: peer.refunds, used: peer.admitted.into() }))
        });
        let is_new = |(start, count): &(NodeProcess, Count)| {
            // Requests that were refunded at once must not fill the log.
            let before = agreed.and_then(|agreed| agreed.counts.get(start));
            before.map_or(count.used > 0, |before| count > before)
                && !agreed.is_some_and(|agreed| agreed.is_in_old_total(*start))
        };
        let counts: BTreeMap<NodeProcess, Count> = [own].into_iter().chain(heard).filter(is_new).collect();
        if counts.is_empty() {
            return None;
        }
        // If this node doesn't know the name of the key, another node may have reported it.
        let named = seen.names.get(&known.key).map(named_usage);
        let used = named.or_else(|| agreed.map(|agreed| QuotaUsage::clone(agreed)))?;
        // The leader may have deleted an ended period to make room.
        let is_wanted =
            agreed.is_some() || used.ends_at_s.saturating_add(PERIOD_END_GRACE_S) > clock::unix_s();
        is_wanted.then_some(QuotaUsage { counts, resets: known.resets, ..used })
    }

    /// Removes the counts of quota periods that are over.
    pub(crate) fn end_periods(&self, agreed: &CommittedUsage) {
        let now_s = clock::unix_s();
        let seen = self.seen.lock();
        let quotas: HashMap<_, _> =
            seen.names.values().filter_map(|name| Some((name.key, name.quota?.ends_at_s))).collect();
        drop(seen);
        self.rates.limiter().end_periods(|key, number| {
            let known =
                quotas.get(&key).copied().or_else(|| agreed.get(key.get()).map(|used| used.ends_at_s));
            // No period is longer than a month and an hour, or begins an hour after its number.
            let ends_at_s = known.unwrap_or((u64::from(number) + MONTH_HOURS + 2) * 3_600);
            ends_at_s.saturating_add(PERIOD_END_GRACE_S) < now_s
        });
    }

    /// The number of resets and the usage of each quota key, as far as this node knows.
    pub(crate) fn period_usage(&self) -> HashMap<u64, (u32, u64)> {
        let known = self.rates.limiter().periods();
        known.map(|known| (known.key.get(), (known.resets, known.total()))).collect()
    }
}

/// Returns the usage of a key without any counts.
pub(super) fn named_usage(name: &KeyName) -> QuotaUsage {
    QuotaUsage {
        key: name.key.get(),
        period: name.quota.map_or(0, |quota| quota.number),
        ends_at_s: name.quota.map_or(0, |quota| quota.ends_at_s),
        policy: name.policy.to_string(),
        limit_name: name.limit.as_ref().map(ToString::to_string).unwrap_or_default(),
        by: name.by.chars().take(TEXT_CHARS_MAX).collect(),
        limit: name.quota.map_or(0, |quota| quota.limit.into()),
        ..QuotaUsage::default()
    }
}
