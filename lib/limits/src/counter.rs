//! The state of one key, and the decision whether a request fits into its limit.
//!
//! Each admitted request adds its cost to an entry of the key's [`Log`]. A *charge* is final. A
//! *hold* lasts until its request ends: see [`holds`]. To bound the memory, requests that are close
//! in time share one entry.
//!
//! The log also has the entries of other nodes. Each node *pushes* its own entries to its peers.
//!
//! With 9,600 requests a minute on three nodes, an entry holds about 100 requests (1/32 of the
//! node's even part of the limit), or all within 0.12 s (1/512 of the window).
//!
//! Requests that share an entry expire with the first one, so never late.
//!
//! An excess becomes a debt when its entries expire. The key is refused until the limit would have
//! allowed the excess. If the log shows that a node has missed pushes, the excess is forgiven.

mod debt;
mod holds;
mod pushes;

use std::{sync::Arc, time::Duration};

use base::clock::micros;
use base::random::{mix_bits, scaled};

pub(crate) use self::{
    debt::Charging,
    holds::HoldSize,
    pushes::{PAUSE, Priority},
};
use self::{debt::Debt, pushes::PushState};
use crate::{
    Key, NodeBoot, Request, Rule, Scope, ShortNodeId, Timestamp,
    log::{Entry, EntryId, Kind, Log},
};

/// Requests share an entry until its cost reaches `limit / nodes / ENTRY_COST_DIVISOR`. They all
/// expire with the first request, so at most 1/32 of a limit expires early.
const ENTRY_COST_DIVISOR: u64 = 32;
/// Requests of any cost share an entry if they arrive within `window / ENTRY_TIME_DIVISOR`. This
/// bounds the number of entries of a key whose costs are refunded.
const ENTRY_TIME_DIVISOR: u32 = 512;
/// A key counts as flooded for this long after a refusal. Its entries then expire with a jitter.
const FLOODED_FOR: Duration = Duration::from_millis(20);
/// A key counts as contended for this long after a refusal. Its permits then need an allowance.
const CONTENDED_FOR: Duration = Duration::from_secs(1);
/// The jitter of a flooded key is at most this fraction of the window.
const JITTER_DIVISOR: u32 = 50;
/// The wait for a quota that only open requests fill. They may be refunded at any moment.
const HOLD_RETRY_AFTER: Duration = Duration::from_secs(5);
/// The maximum time for which a thread is suspended after it has read the clock. An entry that is
/// further in the future means that the clock was set back.
const CLOCK_LAG_MAX: Duration = Duration::from_secs(10);

/// Whether a request may pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decision {
    /// `None` if the request is refused.
    pub admission: Option<Admission>,
    /// For an admitted request, the time until the remainder grows. For a refused one, the time
    /// until its cost fits, if no other request comes first. `None` unless the rule has a window.
    pub refill_after: Option<Duration>,
    /// True if the key has no name yet: see [`Limiter::set_name`](crate::Limiter::set_name).
    pub needs_name: bool,
}

/// Why a cost does not fit into a limit now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// How much of the limit is left, as far as this node knows.
    pub remaining: u32,
    /// The time after which a retry can succeed, if no other request comes first.
    pub wait: Duration,
}

/// An admitted request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    /// How much of the limit is left, as far as this node knows.
    pub remaining: u32,
    /// The proof of the charge, with which its cost can be corrected.
    pub receipt: Receipt,
}

/// The charge of an admitted request. Settle or refund it at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The request, with the cost that was charged.
    pub request: Request,
    /// When the request was admitted.
    pub(crate) at: Timestamp,
    pub(crate) entry: EntryId,
    /// The key's number of resets at the admission. A later reset makes the receipt void.
    resets: u32,
}

/// A readable name for a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyName {
    /// The limit. All its keys share this.
    pub limit: Arc<LimitName>,
    /// The subject of the limit, such as `consumer acme`. Empty if all requests count together.
    pub by: Box<str>,
}

/// The name of a limit in the config.
#[derive(Debug, PartialEq, Eq)]
pub struct LimitName {
    /// The name of the policy.
    pub policy: String,
    /// The name of the limit, if the policy has several.
    pub limit: Option<String>,
}

/// What a decision depends on, apart from the key's own state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Context {
    /// The wall clock, corrected for its jumps. All entries and timers use this time.
    pub(crate) now: Timestamp,
    /// The uncorrected wall clock, for messages to other nodes and for calendar periods.
    pub(crate) wall_clock: Timestamp,
    /// The number of reachable nodes, including this one.
    pub(crate) nodes: u32,
    /// A random number that differs between nodes.
    pub(crate) seed: u64,
}

/// The state of one key.
#[derive(Debug)]
pub(crate) struct Counter {
    rule: Rule,
    pub(crate) log: Log,
    pub(crate) name: Option<KeyName>,
    /// How often an admin has reset the key. Reports with another number are ignored.
    pub(crate) resets: u32,
    /// How much this node may hold without asking its peers: see [`holds`].
    pub(crate) allowance: u32,
    pub(crate) push: PushState,
    charging: Charging,
    /// Allocated once the key reaches its limit, which few keys do.
    overload: Option<Box<Overload>>,
}

/// The state of a key that has reached its limit.
#[derive(Debug, Default)]
struct Overload {
    /// The sum of the refused costs. Wraps around.
    refused: u32,
    /// When this node last had evidence that the key exceeds its limit.
    overloaded_at: Option<Timestamp>,
    /// The highest usage above the limit since `excess_since`.
    excess_max: u64,
    /// When this node began to measure `excess_max`.
    excess_since: Timestamp,
    debt: Debt,
}

impl Counter {
    pub(crate) fn new(rule: Rule) -> Self {
        Self {
            rule,
            log: Log::default(),
            name: None,
            resets: 0,
            allowance: 0,
            push: PushState::new(),
            charging: Charging::OnAdmission,
            overload: None,
        }
    }

    pub(crate) fn rule(&self) -> Rule {
        self.rule
    }

    /// Applies the current rule, and removes the entries that no longer count.
    pub(crate) fn refresh(&mut self, key: Key, rule: Rule, context: Context) {
        if rule != self.rule {
            self.rule = rule;
            self.allowance = 0;
            if rule.scope() == Scope::Node {
                self.log.retain(Entry::is_local);
            }
            self.cancel_debt();
            self.forgive_excess(context.now);
        }

        let newest = self.log.entries().last();
        let was_clock_set_back = rule.window().is_some()
            && newest.is_some_and(|entry| entry.at > context.now + CLOCK_LAG_MAX);
        if was_clock_set_back {
            self.log.clamp(context.now);
            // The entries have new times, so the next push must include all of them.
            self.push.include_all();
        }

        self.expire(context.now - self.jitter(key, context));
    }

    /// Removes the entries that are at least one window old. Their excess becomes a [`debt`].
    pub(crate) fn expire(&mut self, now: Timestamp) {
        if let Some(window) = self.rule.window() {
            self.update_debt(window, now);
            self.remove_expired(now);
        }
    }

    /// Removes the merged entries that have expired already. They create no debt, because a report
    /// may be repeated.
    pub(crate) fn discard_late(&mut self, key: Key, context: Context) {
        self.remove_expired(context.now - self.jitter(key, context));
    }

    fn remove_expired(&mut self, now: Timestamp) {
        let Some(window) = self.rule.window() else {
            return;
        };

        let mut expired = 0;
        for entry in self.log.entries() {
            if entry.at + window > now {
                break;
            }
            self.push.record_expiry(entry);
            expired += 1;
        }
        self.log.remove_oldest(expired);
    }

    /// Returns how much longer entries count on this node.
    ///
    /// If a client floods several nodes, each would admit a request at the moment when an old one
    /// expires. So each node waits for a random time, in which it can hear from a faster node.
    fn jitter(&self, key: Key, context: Context) -> Duration {
        let Some(window) = self.rule.window() else {
            return Duration::ZERO;
        };
        if !self.is_flooded(context.now) || self.nodes(context) == 1 {
            return Duration::ZERO;
        }

        // The jitter stays the same for a key, a node and a window, without being stored.
        let window_number = context.now.as_micros() / micros(window);
        let random = mix_bits(key.get() ^ context.seed ^ mix_bits(window_number));
        let jitter_max = FLOODED_FOR.min(window / JITTER_DIVISOR);
        Duration::from_micros(scaled(random, micros(jitter_max)))
    }

    /// Returns the number of nodes that count this key together.
    fn nodes(&self, context: Context) -> u32 {
        match self.rule.scope() {
            Scope::Cluster => context.nodes,
            Scope::Node => 1,
        }
    }

    /// Returns the sum of the known costs. A debt takes the whole limit.
    pub(crate) fn used(&self) -> u64 {
        match self.debt_until() {
            Some(_) => self.log.used().max(self.rule.limit().into()),
            None => self.log.used(),
        }
    }

    /// Returns how much of the limit the known requests leave.
    pub(crate) fn remaining(&self) -> u32 {
        let used = u32::try_from(self.used()).unwrap_or(u32::MAX);
        self.rule.limit().saturating_sub(used)
    }

    /// True if the known requests leave room for this cost.
    pub(crate) fn fits(&self, cost: u32) -> bool {
        self.used() + u64::from(cost) <= self.rule.limit().into()
    }

    /// Admits or refuses a request by the entries that this node knows, without asking the peers.
    pub(crate) fn decide(&mut self, request: Request, kind: Kind, context: Context) -> Decision {
        if self.fits(request.cost) {
            return self.admit(request, kind, context);
        }
        self.record_overload(context.now);
        self.refuse(request, context)
    }

    /// Counts a request, even if that exceeds the limit.
    pub(crate) fn admit(&mut self, request: Request, kind: Kind, context: Context) -> Decision {
        let entry = self.add(kind, request.cost, context.now, context);
        self.allowance = self.allowance.saturating_sub(request.cost);

        let receipt = Receipt {
            request,
            at: context.now,
            entry,
            resets: self.resets,
        };
        let remaining = self.remaining();
        Decision {
            admission: Some(Admission { remaining, receipt }),
            // The remainder grows as soon as one more unit fits.
            refill_after: self.time_until_room_for(remaining + 1, context.now),
            needs_name: self.name.is_none(),
        }
    }

    /// Records a refusal, and returns the decision with the time until the cost fits.
    pub(crate) fn refuse(&mut self, request: Request, context: Context) -> Decision {
        self.count_refusal(request.cost);
        Decision {
            admission: None,
            refill_after: self.retry_after(request.cost, context),
            needs_name: self.name.is_none(),
        }
    }

    pub(crate) fn count_refusal(&mut self, cost: u32) {
        let overload = self.overload.get_or_insert_default();
        overload.refused = overload.refused.wrapping_add(cost);
    }

    /// Returns what a client must know about a cost that does not fit, or `None` if it fits.
    pub(crate) fn shortage(&self, cost: u32, context: Context) -> Option<Shortage> {
        if self.fits(cost) {
            return None;
        }

        let charged = || self.log.sum(|entry| !entry.is_hold()) + u64::from(cost);
        let wait = match self.rule.period() {
            Some(period) if charged() > self.rule.limit().into() => {
                period.ends_at().since(context.wall_clock)
            }
            Some(period) => period
                .ends_at()
                .since(context.wall_clock)
                .min(HOLD_RETRY_AFTER),
            None => self.retry_after(cost, context).unwrap_or_default(),
        };
        let remaining = self.remaining();
        Some(Shortage { remaining, wait })
    }

    /// Returns the time until a refused cost fits, or `None` if the rule has no window.
    fn retry_after(&self, cost: u32, context: Context) -> Option<Duration> {
        let wait = self.time_until_room_for(cost, context.now)?;
        let debt = self.debt(context.now).unwrap_or_default();

        // While the key is flooded, the jitter delays the expiry of entries. So the client must
        // wait at least until the key no longer counts as flooded.
        let wait_min = if self.nodes(context) > 1 {
            FLOODED_FOR
        } else {
            Duration::ZERO
        };
        Some(wait.max(debt).max(wait_min))
    }

    /// Returns the time until enough entries have expired, or `None` if the rule has no window.
    fn time_until_room_for(&self, cost: u32, now: Timestamp) -> Option<Duration> {
        let window = self.rule.window()?;
        let mut used = self.log.used();
        if used + u64::from(cost) <= self.rule.limit().into() {
            return Some(Duration::ZERO);
        }
        for entry in self.log.entries() {
            used -= u64::from(entry.cost);
            if used + u64::from(cost) <= self.rule.limit().into() {
                // The clock of another thread may be ahead, but no wait is longer than the window.
                return Some((entry.at + window).since(now).min(window));
            }
        }
        // The cost is higher than the whole limit.
        Some(window)
    }

    /// Replaces the cost of an admitted request by its final cost.
    pub(crate) fn settle(&mut self, receipt: Receipt, cost: u32, context: Context) {
        let charged = receipt.request.cost;
        let confirmed = cost.min(charged);

        // A reset has already removed the original charge.
        if receipt.resets == self.resets {
            match receipt.entry.kind() {
                Kind::Charge => self.subtract(receipt.entry, charged - confirmed),
                Kind::Hold => self.release(receipt, confirmed, context),
            }
        }
        if cost > charged {
            self.set_charging(Charging::OnResponse);
            self.add(Kind::Charge, cost - charged, context.now, context);
        }
    }

    /// Adds a cost to this node's entries, and returns the entry that has it.
    fn add(&mut self, kind: Kind, cost: u32, at: Timestamp, context: Context) -> EntryId {
        let mut entry = self.entry_for(kind, cost, at, context);
        entry.cost = entry.cost.saturating_add(cost);
        self.merge_local(entry);
        self.push.active_at = self.push.active_at.max(context.now);
        entry.id
    }

    /// Returns the entry for a request at the time `at`: an existing one if possible, or a new one.
    fn entry_for(&self, kind: Kind, cost: u32, at: Timestamp, context: Context) -> Entry {
        // The charges of a quota don't expire, so each boot needs only one entry for them.
        if self.rule.window().is_none() && kind == Kind::Charge {
            let empty = Entry::for_boot(NodeBoot::LOCAL);
            return self.log.get(empty.node, empty.id).unwrap_or(empty);
        }

        match self.find_shareable_entry(kind, cost, at, context) {
            // The sum of the released costs must not overflow.
            Some(entry) if entry.refunds < Rule::LIMIT_MAX => *entry,
            _ => Entry {
                at,
                node: ShortNodeId::LOCAL,
                id: EntryId::new(kind, at),
                cost: 0,
                refunds: 0,
            },
        }
    }

    /// Returns this node's latest entry of a kind, if a request at the time `at` may share it.
    fn find_shareable_entry(
        &self,
        kind: Kind,
        cost: u32,
        at: Timestamp,
        context: Context,
    ) -> Option<&Entry> {
        let mut newest_first = self
            .log
            .entries()
            .iter()
            .rev()
            .filter(|entry| entry.is_local() && entry.id.kind() == kind);
        let Some(window) = self.rule.window() else {
            return newest_first.next();
        };
        let latest = newest_first.find(|entry| entry.at <= at)?;

        let entries_per_limit = ENTRY_COST_DIVISOR * u64::from(self.nodes(context));
        let cost_max = u64::from(self.rule.limit()) / entries_per_limit;
        let has_room = u64::from(latest.cost) + u64::from(cost) <= cost_max;
        if has_room || at.since(latest.at) <= window / ENTRY_TIME_DIVISOR {
            Some(latest)
        } else {
            None
        }
    }

    /// Subtracts a cost from a local entry, unless the entry has expired.
    fn subtract(&mut self, id: EntryId, cost: u32) {
        if cost == 0 {
            return;
        }
        let Some(mut entry) = self.log.get(ShortNodeId::LOCAL, id) else {
            return;
        };

        // A hold sums its released costs. A charge only counts its refunds.
        let refunds = if entry.is_hold() { cost } else { 1 };
        entry.cost = entry.cost.saturating_sub(cost);
        entry.refunds = entry.refunds.saturating_add(refunds);
        self.merge_local(entry);
    }

    /// Stores a new version of a local entry, and marks it for the next push.
    fn merge_local(&mut self, entry: Entry) {
        let used_before = self.log.used();
        self.log.merge(entry);
        // The growth is negative after a refund.
        let growth = self.log.used().wrapping_sub(used_before).cast_signed();
        self.push.record_change(entry.at, growth, self.rule.limit());
    }

    /// Removes all counts.
    pub(crate) fn clear(&mut self) {
        self.log = Log::default();
        self.push = PushState::new();
        self.overload = None;
    }

    /// Returns how far the usage above the limit has risen beyond its earlier peak in this window,
    /// and records the new peak. So each excess is reported only once.
    pub(crate) fn take_new_excess(&mut self, now: Timestamp) -> u64 {
        let excess = self.log.used().saturating_sub(self.rule.limit().into());
        if excess == 0 {
            return 0;
        }

        let overload = self.overload.get_or_insert_default();
        if let Some(window) = self.rule.window()
            && overload.excess_since + window <= now
        {
            overload.excess_max = 0;
            overload.excess_since = now;
        }

        let new_excess = excess.saturating_sub(overload.excess_max);
        overload.excess_max += new_excess;
        new_excess
    }

    /// Notes that the key has asked for more than its limit.
    pub(crate) fn record_overload(&mut self, now: Timestamp) {
        self.overload.get_or_insert_default().overloaded_at = Some(now);
    }

    /// Returns the sum of the costs that this node has refused. Wraps around.
    pub(crate) fn refused(&self) -> u32 {
        self.overload
            .as_ref()
            .map_or(0, |overload| overload.refused)
    }

    fn is_flooded(&self, now: Timestamp) -> bool {
        self.was_overloaded_within(FLOODED_FOR, now)
    }

    pub(crate) fn is_contended(&self, now: Timestamp) -> bool {
        self.was_overloaded_within(CONTENDED_FOR, now)
    }

    fn was_overloaded_within(&self, duration: Duration, now: Timestamp) -> bool {
        let overloaded_at = self
            .overload
            .as_ref()
            .and_then(|overload| overload.overloaded_at);
        // A refusal far in the future means that the clock was set back.
        overloaded_at.is_some_and(|at| at < now + CLOCK_LAG_MAX && now < at + duration)
    }

    /// True if forgetting the key changes no decision, on this node or on a peer.
    pub(crate) fn is_idle(&self, context: Context) -> bool {
        let is_unused = match self.rule.period() {
            Some(period) => period.is_over(context.wall_clock),
            None => self.used() == 0,
        };
        is_unused && self.push.queued.is_none()
    }
}
