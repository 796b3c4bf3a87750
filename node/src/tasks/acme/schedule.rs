//! Decides which job the leader starts next. This file has no clock and no IO.

use std::{collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use model::{
    Config, Name, Revision,
    orders::{Order, Orders},
};
use tokio_util::sync::CancellationToken;

use super::{renewal_info::Advice, target::Target};

/// The backoff after each failure, in seconds. Let's Encrypt allows five failed checks of a host in
/// an hour.
const BACKOFF_S: [u64; 4] = [5, 60, 600, 3_600];
/// The maximum number of running jobs of one kind at one authority.
const JOBS_MAX: usize = 32;
/// How long an order with DNS-01 counts towards [`JOBS_MAX`], in seconds. After that it is waiting
/// for name servers, which costs the authority nothing.
const DNS_SLOT_S: u64 = 60;

/// Returns the backoff after this number of attempts, in seconds. A short-lived certificate gets
/// several attempts in the last third of its lifetime.
pub(super) fn backoff_s(attempts: usize, lifetime_s: u64) -> u64 {
    BACKOFF_S[attempts.clamp(1, BACKOFF_S.len()) - 1].min((lifetime_s / 24).max(BACKOFF_S[1]))
}

/// A piece of work for one certificate.
#[derive(Debug)]
pub(super) enum Job {
    /// Make the next attempt of this order.
    Order(Arc<Target>, Order),
    /// Get the renewal information.
    LookUp(Arc<Target>),
    /// Delete an order that is no longer needed.
    Delete(Name, Order),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKind {
    Order,
    LookUp,
    Delete,
}

/// Identifies a running job.
pub(super) type JobId = (JobKind, Name);

impl Job {
    pub(super) fn id(&self) -> JobId {
        match self {
            Self::Order(target, _) => (JobKind::Order, target.name.clone()),
            Self::LookUp(target) => (JobKind::LookUp, target.name.clone()),
            Self::Delete(name, _) => (JobKind::Delete, name.clone()),
        }
    }
}

struct Tracked {
    changed: Revision,
    target: Arc<Target>,
    advice: Advice,
}

struct Running {
    target: Option<Arc<Target>>,
    cancel: CancellationToken,
    started_at_s: u64,
}

/// The certificates that authorities renew, and the running jobs.
#[derive(Default)]
pub(super) struct Schedule {
    tracked: BTreeMap<Name, Tracked>,
    running: BTreeMap<JobId, Running>,
}

impl Schedule {
    /// Follows the config. Cancels the jobs for hosts or settings that an admin has changed.
    pub(super) fn update(&mut self, config: &Config) {
        let changed = |name: &Name| config.certificates.get(name).map(|entry| entry.changed);
        self.tracked
            .retain(|name, tracked| changed(name) == Some(tracked.changed));
        for (name, entry) in &config.certificates {
            if !self.tracked.contains_key(name)
                && let Some(target) = Target::find(config, name)
            {
                let target = Arc::new(target);
                let advice = Advice::default();
                self.tracked.insert(
                    name.clone(),
                    Tracked {
                        changed: entry.changed,
                        target,
                        advice,
                    },
                );
            }
        }

        for Running { target, cancel, .. } in self.running.values() {
            let Some(old) = target else { continue };
            if self
                .tracked
                .get(&old.name)
                .is_none_or(|now| now.target.settings != old.settings)
            {
                cancel.cancel();
            }
        }
    }

    /// Returns the most urgent job with the token that cancels it. The job counts as running until
    /// [`Self::finish`].
    pub(super) fn start_next(
        &mut self,
        orders: &Orders,
        now_s: u64,
    ) -> Option<(Job, CancellationToken)> {
        let job = self
            .next_order(orders, now_s)
            .or_else(|| self.next_deletion(orders));
        let job = job.or_else(|| self.next_lookup(now_s))?;
        let target = match &job {
            Job::Order(target, _) | Job::LookUp(target) => Some(target.clone()),
            Job::Delete(..) => None,
        };
        let cancel = CancellationToken::new();
        self.running.insert(
            job.id(),
            Running {
                target,
                cancel: cancel.clone(),
                started_at_s: now_s,
            },
        );
        Some((job, cancel))
    }

    /// Ends a job. `advice` is the result of a lookup.
    pub(super) fn finish(&mut self, id: &JobId, advice: Option<Advice>) {
        let target = self.running.remove(id).and_then(|running| running.target);
        // The advice for a replaced certificate would renew its successor at once.
        if let (Some(target), Some(advice), Some(tracked)) =
            (target, advice, self.tracked.get_mut(&id.1))
            && tracked.target.leaf == target.leaf
        {
            let renew_at_s = advice.renew_at_s.or(tracked.advice.renew_at_s);
            tracked.advice = Advice {
                renew_at_s,
                ..advice
            };
        }
    }

    fn is_running(&self, kind: JobKind, name: &Name) -> bool {
        self.running.contains_key(&(kind, name.clone()))
    }

    /// Returns the certificates for which a job of this kind may start.
    fn with_free_slot(&self, kind: JobKind, now_s: u64) -> Vec<&Tracked> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for (_, running) in self.running.iter().filter(|(id, _)| id.0 == kind) {
            if let Some(target) = &running.target
                && (target.acme.dns.is_none() || now_s < running.started_at_s + DNS_SLOT_S)
            {
                *counts.entry(target.acme.directory.as_str()).or_default() += 1;
            }
        }

        let is_free = |target: &Target| {
            counts
                .get(target.acme.directory.as_str())
                .is_none_or(|count| *count < JOBS_MAX)
                && !self.is_running(kind, &target.name)
        };
        self.tracked
            .values()
            .filter(|tracked| is_free(&tracked.target))
            .collect()
    }

    fn next_order(&self, orders: &Orders, now_s: u64) -> Option<Job> {
        let due = self
            .with_free_slot(JobKind::Order, now_s)
            .into_iter()
            .filter_map(|tracked| {
                let Tracked { target, advice, .. } = tracked;
                let is_advised = advice.renew_at_s.is_some_and(|at_s| at_s <= now_s)
                    && orders
                        .remaining_wait(&target.early_key, Timestamp::from_secs(now_s))
                        .is_zero();
                let is_due = target.due_at_s <= now_s || is_advised;
                let order = target
                    .order(orders)
                    .or_else(|| is_due.then(|| target.new_order()))?;
                // A backoff that ends much too late was recorded under a wrong clock.
                let left_s = order.retry_at_s.saturating_sub(now_s);
                let is_backing_off = (1..=2 * backoff_s(usize::MAX, u64::MAX)).contains(&left_s);
                (!is_backing_off && target.wait_s(orders, now_s) == 0).then_some((target, order))
            });
        // Orders that keep failing must not take the slots of the others.
        let (target, order) =
            due.min_by_key(|(target, order)| (order.attempts, target.due_at_s))?;
        Some(Job::Order(target.clone(), order))
    }

    fn next_deletion(&self, orders: &Orders) -> Option<Job> {
        let is_needed = |name: &Name| {
            self.is_running(JobKind::Order, name)
                || self
                    .tracked
                    .get(name)
                    .is_some_and(|tracked| tracked.target.order(orders).is_some())
        };
        if self.running.keys().any(|id| id.0 == JobKind::Delete) {
            return None;
        }
        let (name, order) = orders.pending.iter().find(|(name, _)| !is_needed(name))?;
        Some(Job::Delete(name.clone(), order.clone()))
    }

    fn next_lookup(&self, now_s: u64) -> Option<Job> {
        let tracked = self
            .with_free_slot(JobKind::LookUp, now_s)
            .into_iter()
            .find(|tracked| {
                let Tracked { target, advice, .. } = tracked;
                advice.look_up_at_s <= now_s
                    && now_s < target.due_at_s
                    && target.spec.acme_account.is_some()
            })?;
        Some(Job::LookUp(tracked.target.clone()))
    }
}

#[cfg(test)]
mod tests;
