//! Decides which job the leader starts next. This file has no clock and no IO.
//!
//! A job orders a certificate, looks up the authority's *advice* on when to renew it (ARI, RFC
//! 9773), or deletes an obsolete order from the replicated state.
//!
//! A [`ManagedCertificate`] is a certificate of the config that an ACME authority issues.
//!
//! Each order is a task, and at most 32 run at one authority. Orders with fewer attempts go first.
//! An order with DNS-01 counts only for its first minute, because name servers can take much
//! longer.
//!
//! Advice can only advance a renewal: two thirds of the lifetime remain the latest time. It is not
//! replicated. A new leader asks once for each certificate, and picks the same time in the window,
//! by the fingerprint.
//!
//! After a failed order, the next attempts follow after 5 seconds, a minute, ten minutes, and then
//! every hour, or after the `Retry-After` of the authority or the webhook (at most a week).

use std::{collections::BTreeMap, sync::Arc};

use base::clock::Timestamp;
use model::{
    Certificate, Config, Name, Objects,
    orders::{Order, Orders},
};
use tokio_util::sync::CancellationToken;

use super::{certificate::ManagedCertificate, renewal_info::Advice};

/// The backoff after each failure, in seconds. Let's Encrypt allows five failed checks of a host in
/// an hour.
const BACKOFF_S: [u64; 4] = [5, 60, 600, 3_600];
const BACKOFF_MAX_S: u64 = BACKOFF_S[BACKOFF_S.len() - 1];
/// The number of attempts that should fit into the last third of a certificate's lifetime.
const RENEWAL_ATTEMPTS_MIN: u64 = 8;
/// A short lifetime does not reduce the backoff below this, in seconds.
const SHORT_LIVED_BACKOFF_MIN_S: u64 = BACKOFF_S[1];
/// The maximum number of running jobs of one kind at one authority.
const JOBS_MAX: usize = 32;
/// How long an order with DNS-01 counts towards [`JOBS_MAX`], in seconds. After that it is waiting
/// for name servers, which costs the authority nothing.
const DNS_SLOT_S: u64 = 60;

/// Returns the backoff after this number of attempts, in seconds. A short-lived certificate gets
/// several attempts in the last third of its lifetime.
pub(super) fn backoff_s(attempts: usize, lifetime_s: u64) -> u64 {
    let step = attempts.clamp(1, BACKOFF_S.len()) - 1;
    let last_third_s = lifetime_s / 3;
    let limit_s = (last_third_s / RENEWAL_ATTEMPTS_MIN).max(SHORT_LIVED_BACKOFF_MIN_S);
    BACKOFF_S[step].min(limit_s)
}

/// True until the order's next attempt is due. A backoff that ends much too late was recorded
/// under a wrong clock, and does not count.
fn is_backing_off(order: &Order, now_s: u64) -> bool {
    let left_s = order.retry_at_s.saturating_sub(now_s);
    (1..=2 * BACKOFF_MAX_S).contains(&left_s)
}

/// A piece of work for one certificate.
#[derive(Debug)]
pub(super) enum Job {
    /// Make the next attempt of this order.
    Order(Arc<ManagedCertificate>, Order),
    /// Get the renewal information.
    LookUp(Arc<ManagedCertificate>),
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
            Self::Order(certificate, _) => (JobKind::Order, certificate.name.clone()),
            Self::LookUp(certificate) => (JobKind::LookUp, certificate.name.clone()),
            Self::Delete(name, _) => (JobKind::Delete, name.clone()),
        }
    }
}

/// A certificate that an authority renews.
struct TrackedCertificate {
    certificate: Arc<ManagedCertificate>,
    advice: Advice,
}

impl TrackedCertificate {
    /// True if the certificate's age, a finalized order or the authority's advice calls for a
    /// renewal.
    fn is_renewal_due(&self, orders: &Orders, now_s: u64) -> bool {
        if self.certificate.due_at_s <= now_s || self.certificate.finalized_order().is_some() {
            return true;
        }
        let is_advised = self.advice.renew_at_s.is_some_and(|at_s| at_s <= now_s);
        let now = Timestamp::from_secs(now_s);
        is_advised
            && orders
                .remaining_wait(&self.certificate.early_order_wait_key, now)
                .is_zero()
    }

    /// Returns the unfinished or new order, if an attempt may start now.
    fn due_order(&self, orders: &Orders, now_s: u64) -> Option<Order> {
        let order = match self.certificate.order(orders) {
            Some(unfinished) => unfinished,
            None if self.is_renewal_due(orders, now_s) => self.certificate.new_order(),
            None => return None,
        };
        if is_backing_off(&order, now_s) || self.certificate.wait_s(orders, now_s) > 0 {
            return None;
        }
        Some(order)
    }

    /// True if it is time to ask for advice. Once the renewal is due anyway, advice is useless.
    fn is_lookup_due(&self, now_s: u64) -> bool {
        self.advice.look_up_at_s <= now_s
            && now_s < self.certificate.due_at_s
            && self.certificate.state.is_some()
    }
}

struct RunningJob {
    /// `None` for a deletion.
    certificate: Option<Arc<ManagedCertificate>>,
    cancel: CancellationToken,
    started_at_s: u64,
}

/// The certificates that authorities renew, and the running jobs.
#[derive(Default)]
pub(super) struct Schedule {
    /// The certificates of the last update.
    certificates: Objects<Certificate>,
    tracked: BTreeMap<Name, TrackedCertificate>,
    running: BTreeMap<JobId, RunningJob>,
}

impl Schedule {
    /// Follows the config. Cancels the jobs for hosts or settings that an admin has changed.
    pub(super) fn update(&mut self, config: &Config) {
        for diff in self.certificates.diff(&config.certificates) {
            let name = diff.name();
            self.tracked.remove(name);
            if let Some(certificate) = ManagedCertificate::find(config, name) {
                let tracked = TrackedCertificate {
                    certificate: Arc::new(certificate),
                    advice: Advice::default(),
                };
                self.tracked.insert(name.clone(), tracked);
            }
        }
        self.certificates = config.certificates.clone();

        for RunningJob {
            certificate,
            cancel,
            ..
        } in self.running.values()
        {
            let Some(old) = certificate else { continue };
            let current = self.tracked.get(&old.name);
            if current
                .is_none_or(|current| current.certificate.settings_digest != old.settings_digest)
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
            .or_else(|| self.next_deletion(orders))
            .or_else(|| self.next_lookup(now_s))?;

        let certificate = match &job {
            Job::Order(certificate, _) | Job::LookUp(certificate) => Some(certificate.clone()),
            Job::Delete(..) => None,
        };
        let cancel = CancellationToken::new();
        let running = RunningJob {
            certificate,
            cancel: cancel.clone(),
            started_at_s: now_s,
        };
        self.running.insert(job.id(), running);
        Some((job, cancel))
    }

    /// Ends a job. `advice` is the result of a lookup.
    pub(super) fn finish(&mut self, id: &JobId, advice: Option<Advice>) {
        let (_, name) = id;
        let certificate = self
            .running
            .remove(id)
            .and_then(|running| running.certificate);
        // The advice for a replaced certificate would renew its successor at once.
        if let Some(certificate) = certificate
            && let Some(advice) = advice
            && let Some(tracked) = self.tracked.get_mut(name)
            && tracked.certificate.fingerprint == certificate.fingerprint
        {
            // A failed lookup keeps the time of the previous advice.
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
    fn with_free_slot(&self, kind: JobKind, now_s: u64) -> Vec<&TrackedCertificate> {
        let mut jobs_by_authority = BTreeMap::<&str, usize>::new();
        for ((running_kind, _), running) in &self.running {
            let Some(certificate) = &running.certificate else {
                continue;
            };
            if *running_kind != kind {
                continue;
            }

            let holds_slot =
                certificate.acme.dns.is_none() || now_s < running.started_at_s + DNS_SLOT_S;
            if holds_slot {
                let authority = certificate.acme.directory.as_str();
                *jobs_by_authority.entry(authority).or_default() += 1;
            }
        }

        let is_free = |certificate: &ManagedCertificate| {
            let count = jobs_by_authority.get(certificate.acme.directory.as_str());
            count.is_none_or(|count| *count < JOBS_MAX) && !self.is_running(kind, &certificate.name)
        };
        self.tracked
            .values()
            .filter(|tracked| is_free(&tracked.certificate))
            .collect()
    }

    fn next_order(&self, orders: &Orders, now_s: u64) -> Option<Job> {
        let due = self
            .with_free_slot(JobKind::Order, now_s)
            .into_iter()
            .filter_map(|tracked| Some((&tracked.certificate, tracked.due_order(orders, now_s)?)));
        // Orders that keep failing must not take the slots of the others.
        let (certificate, order) =
            due.min_by_key(|(certificate, order)| (order.attempts, certificate.due_at_s))?;
        Some(Job::Order(certificate.clone(), order))
    }

    /// True if the stored order of this certificate is running, or can still be continued.
    fn needs_order(&self, name: &Name, orders: &Orders) -> bool {
        let tracked = self.tracked.get(name);
        self.is_running(JobKind::Order, name)
            || tracked.is_some_and(|tracked| tracked.certificate.order(orders).is_some())
    }

    /// Returns the deletion of an obsolete order. Only one deletion runs at a time.
    fn next_deletion(&self, orders: &Orders) -> Option<Job> {
        let is_deleting = self
            .running
            .keys()
            .any(|(kind, _)| *kind == JobKind::Delete);
        if is_deleting {
            return None;
        }

        let (name, order) = orders
            .pending
            .iter()
            .find(|(name, _)| !self.needs_order(name, orders))?;
        Some(Job::Delete(name.clone(), order.clone()))
    }

    fn next_lookup(&self, now_s: u64) -> Option<Job> {
        let tracked = self
            .with_free_slot(JobKind::LookUp, now_s)
            .into_iter()
            .find(|tracked| tracked.is_lookup_due(now_s))?;
        Some(Job::LookUp(tracked.certificate.clone()))
    }
}

#[cfg(test)]
mod tests;
