//! Carries the excess of a rate limit into the next windows.
//!
//! A client can exceed a limit on purpose: by a burst on all nodes at once, or by costs that only
//! the responses show. When such charges expire, they become a *debt*. The key is then refused for
//! the time in which its limit would have allowed them.
//!
//! Each node derives the debt from its own log, so no datagram carries it, and refunds need no
//! correction. A debt that only lowered the limit would let a client with bursts keep half of its
//! excess.

use std::time::Duration;

use super::{Counter, ENTRY_COST_DIVISOR};
use crate::{Rule, Timestamp, log::Entry};

/// A debt lasts for at most this many windows, and never longer than the longest window.
const DEBT_WINDOWS_MAX: u32 = 100;
/// The times of peers' entries are not exact. So charges count as simultaneous only if they are
/// closer than the window, less this fraction of it.
const TIME_MARGIN_DIVISOR: u32 = 16;

/// The debt of a key.
#[derive(Debug, Default)]
pub(super) struct Debt {
    /// When the debt is paid. `None` if there is none.
    until: Option<Timestamp>,
    /// The entries that expire until then create no debt.
    forgiven_until: Timestamp,
}

impl Counter {
    /// Returns when the debt is paid, if the key has one.
    pub(crate) fn debt_until(&self) -> Option<Timestamp> {
        self.overload.as_ref()?.debt.until
    }

    /// Returns the time until the debt is paid, including the excess that has not expired yet.
    pub(crate) fn debt(&self, now: Timestamp) -> Option<Duration> {
        let until = if self.exceeds_limit(self.log.used()) {
            self.debt_after(self.rule.window()?, |_| true)
        } else {
            self.debt_until()
        };
        Some(until?.since(now))
    }

    /// Takes over the [`Self::debt`] of another process, which includes the current entries.
    pub(crate) fn restore_debt(&mut self, debt: Duration, now: Timestamp) {
        if let Some(window) = self.rule.window() {
            let until = Some(now + debt.min(debt_max(window) + window));
            let own = self.debt(now).map(|own| now + own);
            self.overload.get_or_insert_default().debt.until = until.max(own);
            self.forgive_excess(now);
        }
    }

    /// Turns the excess in the entries that expire at `now` into debt, and ends a paid debt.
    pub(super) fn update_debt(&mut self, window: Duration, now: Timestamp) {
        if self.exceeds_limit(self.log.used()) {
            let debt_until = self.debt_after(window, |entry| entry.at + window <= now);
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
    fn debt_after(&self, window: Duration, expires: impl Fn(&Entry) -> bool) -> Option<Timestamp> {
        let forgiven_until = self.overload.as_ref().map(|it| it.debt.forgiven_until);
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
