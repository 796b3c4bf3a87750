//! Carries the excess of a rate limit into the next windows.
//!
//! A client can exceed a limit on purpose: by a burst on all nodes at once, or by costs that only
//! the responses show. When such charges expire, they become a *debt*. The key is then refused for
//! the time in which its limit would have allowed them.
//!
//! Each node derives the debt from its own log, so no datagram carries it, and refunds need no
//! correction. A debt that only lowered the limit would let a client with bursts keep half of its
//! excess.
//!
//! A fault of the cluster creates no debt. No message reports a cut link to a third node, but the
//! log shows it: a node has admitted a request long after the other nodes had used up the limit.
//! The excess until that *blind* admission is forgiven.

use std::time::Duration;

use super::{Counter, ENTRY_COST_DIVISOR, ENTRY_TIME_DIVISOR};
use crate::{Rule, Timestamp, log::Entry};

/// A debt lasts for at most this many windows, and never longer than the longest window.
const DEBT_WINDOWS_MAX: u32 = 100;
/// The times of peers' entries are not exact. So charges count as simultaneous only if they are
/// closer than the window, less this fraction of it.
const TIME_MARGIN_DIVISOR: u32 = 16;
/// Without a fault, a node knows the pushed entries of its peers after this time. A slower network
/// only forgives more.
const PUSH_TIME: Duration = Duration::from_millis(50);
/// The unpushed costs of its peers let a node overrate the room in a limit by up to this fraction.
const UNPUSHED_DIVISOR: u64 = 3;

/// How the requests of a key are counted, as far as this node has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Charging {
    /// Each charge is an admission.
    OnAdmission,
    /// The same, for a key of many clients. It has no debt, which all of them would have to pay.
    Shared,
    /// Each hold is an admission, and the responses decide the charges.
    OnResponse,
}

/// The debt of a key.
#[derive(Debug, Default)]
pub(super) struct Debt {
    /// When the debt is paid. `None` if there is none.
    until: Option<Timestamp>,
    /// The entries that expire until then create no debt.
    forgiven_until: Timestamp,
}

impl Counter {
    /// Records how the requests of the key are counted.
    pub(crate) fn set_charging(&mut self, charging: Charging) {
        self.charging = charging;
        if charging == Charging::Shared {
            self.cancel_debt();
        }
    }

    /// True if the entries exceed the limit of a key that can have a debt.
    fn has_excess(&self) -> bool {
        self.charging != Charging::Shared
            && !self.rule.counts_failures()
            && self.exceeds_limit(self.log.used())
    }

    /// Returns when the debt is paid, if the key has one.
    pub(crate) fn debt_until(&self) -> Option<Timestamp> {
        self.overload.as_ref()?.debt.until
    }

    /// Returns the time until the debt is paid, including the excess that has not expired yet.
    pub(crate) fn debt(&self, now: Timestamp) -> Option<Duration> {
        let until = if self.has_excess() {
            let window = self.rule.window()?;
            self.debt_after(window, self.forgiven_until(window), |_| true)
        } else {
            self.debt_until()
        };
        Some(until?.since(now))
    }

    /// Takes over the [`Self::debt`] of another process, which includes the current entries.
    pub(crate) fn restore_debt(&mut self, debt: Duration, now: Timestamp) {
        if let Some(window) = self.rule.window()
            && self.charging != Charging::Shared
        {
            let until = Some(now + debt.min(debt_max(window) + window));
            let own = self.debt(now).map(|own| now + own);
            self.overload.get_or_insert_default().debt.until = until.max(own);
            self.forgive_excess(now);
        }
    }

    /// Turns the excess in the entries that expire at `now` into debt, and ends a paid debt.
    pub(super) fn update_debt(&mut self, window: Duration, now: Timestamp) {
        let expires = |entry: &Entry| entry.at + window <= now;
        if self.has_excess() && self.log.entries().first().is_some_and(expires) {
            let forgiven_until = self.forgiven_until(window);
            // The entries that show the fault expire before those that it has caused.
            if let Some(until) = forgiven_until {
                self.overload.get_or_insert_default().debt.forgiven_until = until;
            }

            let debt_until = self.debt_after(window, forgiven_until, expires);
            if debt_until.is_some() {
                self.overload.get_or_insert_default().debt.until = debt_until;
            }
        }

        if let Some(overload) = &mut self.overload {
            let unpaid = overload.debt.until.filter(|until| *until > now);
            // The clock may have been set back.
            overload.debt.until = unpaid.map(|until| until.min(now + debt_max(window) + window));
        }
    }

    /// Returns when the debt is paid once the oldest entries have expired, as far as they are
    /// selected.
    fn debt_after(
        &self,
        window: Duration,
        forgiven_until: Option<Timestamp>,
        expires: impl Fn(&Entry) -> bool,
    ) -> Option<Timestamp> {
        let span = window - window / TIME_MARGIN_DIVISOR;
        let charges = || self.log.entries().iter().filter(|entry| !entry.is_hold());

        let mut until = self.debt_until();
        let mut later = charges().peekable();
        // The sum of the charges from `entry` on that are simultaneous with it.
        let mut sum = 0;
        for entry in charges().take_while(|entry| expires(entry)) {
            while let Some(next) = later.next_if(|next| next.at <= entry.at + span) {
                sum += u64::from(next.cost);
            }

            let expires_at = entry.at + window;
            if self.exceeds_limit(sum) && forgiven_until < Some(expires_at) {
                let limit = self.rule.limit();
                let excess = u32::try_from(sum - u64::from(limit)).unwrap_or(u32::MAX);
                let time = window * excess.min(entry.cost) / limit;
                let from = until.unwrap_or_default().max(expires_at);
                until = Some((from + time).min(expires_at + debt_max(window)));
            }
            sum -= u64::from(entry.cost);
        }
        until
    }

    /// Returns the time until which expiring entries create no debt.
    fn forgiven_until(&self, window: Duration) -> Option<Timestamp> {
        let stored = self.overload.as_ref().map(|it| it.debt.forgiven_until);
        let blind = self.last_blind_admission(window);
        stored.max(blind.map(|entry| entry.at + window))
    }

    /// Returns the latest admission that its node would have refused without a fault.
    fn last_blind_admission(&self, window: Duration) -> Option<&Entry> {
        // An entry also has the requests that came shortly after its time.
        let delay = PUSH_TIME + window / ENTRY_TIME_DIVISOR;
        let limit = u64::from(self.rule.limit());
        let newest_first = || self.log.entries().iter().rev();
        let has_holds = self.charging == Charging::OnResponse;

        let mut charges = newest_first().filter(|it| !it.is_hold()).peekable();
        // The sum of the charges that the node of `entry` should have known.
        let mut known = self.log.sum(|it| !it.is_hold());
        for entry in newest_first().filter(|it| it.is_hold() == has_holds) {
            let is_known = |charge: &Entry| charge.at + delay <= entry.at;
            while let Some(recent) = charges.next_if(|charge| !is_known(charge)) {
                known -= u64::from(recent.cost);
            }

            // A released hold no longer shows its cost.
            let cost = if has_holds { 1 } else { u64::from(entry.cost) };
            let room = (limit + limit / ENTRY_COST_DIVISOR).saturating_sub(known);
            if cost <= room + room / UNPUSHED_DIVISOR {
                continue;
            }

            // No fault hides a node's own charges. Only a response can add a cost beyond them.
            let is_own = |it: &Entry| it.node == entry.node && !it.is_hold() && is_known(it);
            if !self.exceeds_limit(self.log.sum(is_own) + cost) {
                return Some(entry);
            }
        }
        None
    }

    /// True if a sum of costs is above the limit by more than shared entries can explain.
    fn exceeds_limit(&self, sum: u64) -> bool {
        let limit = u64::from(self.rule.limit());
        sum > limit + limit / ENTRY_COST_DIVISOR
    }

    /// Keeps the current entries from creating debt, because another rule may have admitted them.
    pub(crate) fn forgive_excess(&mut self, now: Timestamp) {
        if let Some(window) = self.rule.window()
            && self.log.used() > self.rule.limit().into()
        {
            self.overload.get_or_insert_default().debt.forgiven_until = now + window;
        }
    }

    pub(super) fn cancel_debt(&mut self) {
        if let Some(overload) = &mut self.overload {
            overload.debt.until = None;
        }
    }
}

fn debt_max(window: Duration) -> Duration {
    (window * DEBT_WINDOWS_MAX).min(Rule::WINDOW_MAX)
}
