//! The health checks of one target: when they are due, which node runs them, and how their results
//! change its health.
//!
//! Nodes can share the work: only `checkers` nodes are responsible for a target, and they publish
//! their results. Another node skips its check while these results are healthy and its own requests
//! succeed. Only a node's own checks change the health of the target on that node.
//!
//! A check is skipped if `limits.connections` is reached. A check that times out still passes if
//! the same port has served a request of this node meanwhile.

use std::{
    cell::{Cell, RefCell},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base::random;
use gateway_core::support::timer::{self, CoarseInstant};
use model::{Name, upstream::Active};
use siphasher::sip128::SipHasher13;

use super::{
    check_history::{CheckHistory, OtherNodes, result_ttl},
    checks::{CheckResult, CheckingNodes, Checks},
    probe::CheckFailure,
};
use crate::{
    compiled::CompiledUpstream,
    endpoint::{Endpoint, state::NodeResult},
};

/// The keys of the hash function for digests: digits of e. They must never change, because all
/// nodes must compute the same digests.
const DIGEST_KEYS: (u64, u64) = (2_718_281_828_459_045_235, 3_602_874_713_526_624_977);
/// After a failed request, this node checks the target itself for this many intervals.
const OWN_CHECK_INTERVALS: u64 = 10;

/// A target with health checks.
pub(super) struct CheckedTarget {
    upstream: RefCell<Arc<CompiledUpstream>>,
    /// The index of its endpoint in the upstream.
    index: Cell<usize>,
    /// Identifies the target and its check settings in the results that nodes exchange.
    digest: Cell<u64>,
    due_at: Cell<CoarseInstant>,
    is_running: Cell<bool>,
    history: RefCell<CheckHistory>,
    /// The last result of this node.
    last_own_result: Cell<Option<NodeResult>>,
    /// Until this time, results from other nodes may still be in transit.
    awaits_results_until: Cell<CoarseInstant>,
    /// Until this time, this node checks the target itself, regardless of other nodes' reports.
    own_checks_until: Cell<CoarseInstant>,
    /// The number of consecutive failed requests when this was last read.
    seen_failures: Cell<u32>,
}

impl CheckedTarget {
    /// Starts the health checks of the endpoint at this index. `is_shared` is true if other nodes
    /// take part in the checks.
    pub(super) fn new(
        upstream: &Arc<CompiledUpstream>,
        index: usize,
        active: &Active,
        is_shared: bool,
    ) -> Self {
        let interval_ms = timer::millis(active.interval);
        let now = timer::now();
        let checked = Self {
            upstream: RefCell::new(upstream.clone()),
            index: Cell::new(index),
            digest: Cell::new(0),
            // The random delay keeps all nodes from checking all targets at once after a change.
            due_at: Cell::new(now + Duration::from_millis(random::below(interval_ms / 4))),
            is_running: Cell::new(false),
            history: RefCell::default(),
            last_own_result: Cell::new(None),
            awaits_results_until: Cell::new(if is_shared {
                now + result_ttl(active)
            } else {
                CoarseInstant::ZERO
            }),
            own_checks_until: Cell::new(CoarseInstant::ZERO),
            seen_failures: Cell::new(0),
        };
        checked.digest.set(checked.compute_digest(active));
        checked
    }

    /// Returns a digest of the target and its health check settings.
    pub(super) fn digest(&self) -> u64 {
        self.digest.get()
    }

    fn compute_digest(&self, active: &Active) -> u64 {
        let upstream = self.upstream.borrow();
        let Some(target) = upstream.endpoints.all().get(self.index.get()) else {
            return 0;
        };
        // Can't fail: all fields are plain values.
        let settings = serde_json::to_string(active).unwrap_or_default();
        let text = format!("{}\0{}\0{settings}", upstream.name, target.label);
        SipHasher13::new_with_keys(DIGEST_KEYS.0, DIGEST_KEYS.1)
            .hash(text.as_bytes())
            .h1
    }

    /// Continues the checks with a new version of the upstream, where the endpoint has this index.
    pub(super) fn follow(&self, upstream: &Arc<CompiledUpstream>, index: usize, active: &Active) {
        if self.is_current(upstream) {
            return;
        }

        *self.upstream.borrow_mut() = upstream.clone();
        self.index.set(index);
        let latest_due_at = timer::after(active.interval);
        self.due_at.set(self.due_at.get().min(latest_due_at));

        let digest = self.compute_digest(active);
        let old_digest = self.digest.replace(digest);
        if old_digest != digest {
            // The other nodes' results were for the old settings.
            self.history.borrow_mut().forget_others();
            self.awaits_results_until
                .set(timer::after(result_ttl(active)));
        }
    }

    /// True if the target is still checked for this version of the upstream.
    pub(super) fn is_current(&self, upstream: &Arc<CompiledUpstream>) -> bool {
        Arc::ptr_eq(&self.upstream.borrow(), upstream)
    }

    /// Returns the upstream, and the index of the endpoint.
    pub(super) fn upstream(&self) -> (Arc<CompiledUpstream>, usize) {
        (self.upstream.borrow().clone(), self.index.get())
    }

    /// Resets the target to healthy, because no further check will run that could restore it.
    pub(super) fn reset(&self) {
        let upstream = self.upstream.borrow();
        let Some((_, target)) = self.settings_and_endpoint(&upstream) else {
            return;
        };
        target.state.unhealthy.store(false, Relaxed);
        target.state.check_results.store(None);
        target.state.is_checked_by_others.store(false, Relaxed);
    }

    /// Returns the settings of the health check, and the endpoint.
    fn settings_and_endpoint<'u>(
        &self,
        upstream: &'u CompiledUpstream,
    ) -> Option<(&'u Active, &'u Endpoint)> {
        let active: &Active = upstream.spec.health.active.as_ref()?;
        let target = upstream.endpoints.all().get(self.index.get())?;
        Some((active, target))
    }

    /// Starts a check if it is due and this node must run it, and returns `true` then. The check is
    /// in progress until [`Self::end`].
    pub(super) fn begin(&self, nodes: &CheckingNodes) -> bool {
        if self.due_at.get() > timer::now() || self.is_running.get() {
            return false;
        }
        let upstream = self.upstream.borrow();
        let Some((active, target)) = self.settings_and_endpoint(&upstream) else {
            return false;
        };

        self.watch_request_failures(active, target);
        let is_skipped = self.is_checked_by_others(active, target, nodes);
        // Read before writing, to avoid invalidating the cache line on other cores.
        if target.state.is_checked_by_others.load(Relaxed) != is_skipped {
            target.state.is_checked_by_others.store(is_skipped, Relaxed);
        }

        let interval_ms = timer::millis(active.interval);
        let delay_ms = if is_skipped {
            // Re-evaluate after 1/8 to 1/4 of the interval, because the other nodes may stop
            // reporting.
            interval_ms / 8 + random::below(interval_ms / 8)
        } else {
            // The interval, with a jitter of 10 %.
            interval_ms - interval_ms / 10 + random::below(interval_ms / 5)
        };
        self.due_at
            .set(timer::after(Duration::from_millis(delay_ms)));
        self.is_running.set(!is_skipped);
        !is_skipped
    }

    /// After a new failed request, makes this node check the target itself for a while.
    fn watch_request_failures(&self, active: &Active, target: &Endpoint) {
        let failures = target.state.failures.load(Relaxed);
        let seen_failures = self.seen_failures.replace(failures);
        if failures > seen_failures {
            let own_checks_ms = timer::millis(active.interval).saturating_mul(OWN_CHECK_INTERVALS);
            self.own_checks_until
                .set(timer::now() + Duration::from_millis(own_checks_ms));
        }
    }

    /// True if this node can rely on the checks of other nodes.
    fn is_checked_by_others(
        &self,
        active: &Active,
        target: &Endpoint,
        nodes: &CheckingNodes,
    ) -> bool {
        let now = timer::now();
        let is_suspect = target.state.unhealthy.load(Relaxed) || now < self.own_checks_until.get();
        if !are_checks_shared(active, nodes)
            || is_suspect
            || nodes.is_responsible(self.digest.get(), active.checkers)
        {
            return false;
        }

        match self.history.borrow().others(active, now) {
            OtherNodes::Healthy => true,
            OtherNodes::Unhealthy => false,
            OtherNodes::Unknown => now < self.awaits_results_until.get(),
        }
    }

    /// Ends a check, whatever its result.
    pub(super) fn end(&self) {
        self.is_running.set(false);
    }

    /// Applies the result of a check by this node, and sends it to the other nodes if this node is
    /// responsible for the target.
    pub(super) fn apply(&self, checks: &Checks, result: Result<(), CheckFailure>) {
        let nodes = checks.nodes();
        let upstream = self.upstream.borrow();
        let Some((active, target)) = self.settings_and_endpoint(&upstream) else {
            return;
        };

        let is_healthy = self.update_health(&upstream.name, active, target, result);
        let previous = self.last_own_result.replace(Some(NodeResult {
            by: nodes.me,
            is_healthy,
            at: timer::now(),
        }));

        if are_checks_shared(active, &nodes)
            && nodes.is_responsible(self.digest.get(), active.checkers)
        {
            let has_changed = previous.is_none_or(|previous| previous.is_healthy != is_healthy);
            let outgoing = CheckResult {
                target: self.digest.get(),
                is_healthy,
            };
            checks.publish(outgoing, has_changed);
        }
        self.update_view(active, target);
    }

    /// Records a check in the target's state, and logs a change. Returns `true` if the target is
    /// healthy now.
    fn update_health(
        &self,
        upstream: &Name,
        active: &Active,
        endpoint: &Endpoint,
        result: Result<(), CheckFailure>,
    ) -> bool {
        let state = &endpoint.state;
        let was_unhealthy = state.unhealthy.load(Relaxed);
        let is_unhealthy =
            self.history
                .borrow_mut()
                .record_own(active, was_unhealthy, result.is_ok());
        state.outcomes.record_check(result.is_ok());

        let target = &endpoint.label;
        match result {
            Err(failure) if is_unhealthy => {
                if !was_unhealthy {
                    tracing::warn!(
                        %upstream,
                        %target,
                        reason = %failure,
                        "a target gets no more requests, because its health checks fail"
                    );
                }
                state.problem.store(Some(Arc::new(failure.into_owned())));
            }
            Ok(()) if was_unhealthy && !is_unhealthy => {
                let now_ms = timer::now().as_millis();
                // The slow start begins now.
                state.in_use_since_ms.store(now_ms, Relaxed);
                tracing::info!(
                    %upstream,
                    %target,
                    "a target gets requests again: its health checks succeed"
                );
            }
            _ => {}
        }

        state.unhealthy.store(is_unhealthy, Relaxed);
        !is_unhealthy
    }

    /// Applies a result of another node.
    pub(super) fn receive(&self, node_id: u64, is_healthy: bool) {
        let upstream = self.upstream.borrow();
        let Some((active, target)) = self.settings_and_endpoint(&upstream) else {
            return;
        };

        let result = NodeResult {
            by: node_id,
            is_healthy,
            at: timer::now(),
        };
        let is_unhealthy = target.state.unhealthy.load(Relaxed);
        let needs_check = self
            .history
            .borrow_mut()
            .receive(active, is_unhealthy, result);
        // With 0 checkers, nothing is shared: each node checks the target itself.
        if active.checkers == 0 {
            return;
        }

        if needs_check {
            // A random delay keeps all nodes from checking at the same moment.
            let delay_ms = random::below(timer::millis(active.interval) / 8);
            let soon = timer::after(Duration::from_millis(delay_ms));
            self.due_at.set(self.due_at.get().min(soon));
        }
        self.update_view(active, target);
    }

    /// Updates the results that the admin API shows.
    fn update_view(&self, active: &Active, target: &Endpoint) {
        let history = self.history.borrow();
        let mut results: Vec<NodeResult> = history.results(active, timer::now()).copied().collect();
        results.extend(self.last_own_result.get());
        results.sort_by_key(|result| result.by);
        target.state.check_results.store(Some(Arc::new(results)));
    }
}

/// True if this node shares the checks with other nodes. `checkers: 0` turns the sharing off.
fn are_checks_shared(active: &Active, nodes: &CheckingNodes) -> bool {
    active.checkers > 0 && !nodes.is_alone()
}
