//! Waits for a new connection, and tells a busy target from a dead one.
//!
//! Both are silent at first. So after `timeout.connect` the wait continues, while *probes* try to
//! connect to other targets. The request moves only to a target that has accepted its probe, and
//! stays there. A probe is closed at once, because an unused connection can block a worker of the
//! target.
//!
//! Waiting requests hold connections, and the statistics can't see them. So while one request has
//! had no answer from a target for a long time, further requests don't wait for that target.
//!
//! A move costs one more connection. After 10 s of silence the default is a fixed limit, or a
//! minute of requests would pile up, and a guard would see no errors. Stored configs contain the
//! default of `timeout.connect`, so its value decides, and not its presence.
//!
//! Why not a fixed limit: a short one fails requests when all targets are busy. A long one for the
//! last target lets them hang if that target is dead.
//!
//! A request probes one more target each second. A move is a retry, so requests without retries or
//! with a sticky session stay. `timeout.attempt` and `timeout.request` end the wait early. The wait
//! counts as a failure only if the target has completed no connection and no request in that time.

use std::{cell::Cell, future::poll_fn, sync::atomic::Ordering::Relaxed, task::Poll};

use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use gateway_core::support::timer::{self, CoarseInstant};

use super::{Destination, connect};
use crate::{balance::Choice, compiled::affinity::Affinity};

/// After this many periods of `timeout.connect`, a silent target is shown as failing.
const SILENT_PERIODS: u32 = 3;
/// After this many periods without any answer, a target counts as dead. If it is only busy, its
/// backlog is full and does not move, so it could hardly serve a further request in time.
const DEAD_PERIODS: u32 = 10;

/// When an attempt leaves its target for another one that accepts a connection.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Leave {
    #[default]
    Never,
    /// If the target accepts no other new connections either.
    IfSilent,
    /// Also if the target has not answered the SYN of this connection.
    IfUnanswered,
}

/// The state of one request's search for a target that accepts connections. With the default, the
/// request stays at its target.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    affinity: Affinity,
    leave: Cell<Leave>,
    /// The index of the endpoint that has accepted a probe.
    found: Cell<Option<usize>>,
    /// True if the request has waited beyond `timeout.connect`, and no target has accepted.
    has_expired: Cell<bool>,
}

impl Failover {
    /// Creates the state for a request with this affinity.
    pub(crate) fn new(affinity: Affinity) -> Self {
        Self {
            affinity,
            ..Self::default()
        }
    }

    /// Prepares the next attempt. Returns the index of its endpoint if a probe has found one.
    /// `can_move` is true if the request can go to another target without harm.
    pub(crate) fn begin_attempt(&self, can_move: bool) -> Option<usize> {
        let found = self.found.take();
        self.leave.set(match found {
            Some(_) => Leave::Never,
            None if can_move => Leave::IfUnanswered,
            None => Leave::IfSilent,
        });
        found
    }

    /// True if the attempt stays at its target, even if others accept connections.
    pub(crate) fn stays(&self) -> bool {
        self.leave.get() == Leave::Never
    }

    /// True if the request has had all its time for a connection, so that it must not be retried.
    pub(crate) fn has_expired(&self) -> bool {
        self.has_expired.get()
    }
}

/// The step of a new connection for which the gateway waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The first answer of the target, usually to the SYN.
    FirstAnswer,
    /// The TLS handshake. The connection has its place in the target's backlog.
    Handshake,
}

/// The wait for one new connection, through all of its steps.
pub(crate) struct ConnectWait<'a, P> {
    to: Destination<'a>,
    failover: &'a Failover,
    /// Connects to another target, and returns `true` if that works.
    probe: P,
    began_at: CoarseInstant,
    ends_at: CoarseInstant,
}

impl<'a, P, R> ConnectWait<'a, P>
where
    P: Fn(Destination<'a>) -> R,
    R: Future<Output = bool>,
{
    /// Starts the clock.
    pub(crate) fn begin(to: Destination<'a>, failover: &'a Failover, probe: P) -> Self {
        Self {
            to,
            failover,
            probe,
            began_at: timer::now(),
            ends_at: timer::after(to.upstream.spec.timeout.connect_max()),
        }
    }

    /// Returns the output of `future`, or `None` if the time is over or the request should leave
    /// the target.
    pub(crate) async fn finish<F: Future + Unpin>(
        &self,
        step: Step,
        mut future: F,
    ) -> Option<F::Output> {
        let upstream = self.to.upstream;
        let timeout = &upstream.spec.timeout;
        let deadlines = &self.to.client.deadlines;
        let slow_at = self.ends_at.min(timer::after(timeout.connect));
        let silent_at = Some(upstream.silent_at(slow_at));
        if let Some(output) = deadlines.until(silent_at, &mut future).await {
            return Some(output);
        }

        // The target may have moved. So its name is resolved again while the wait continues.
        upstream.suspect_address(self.to.target);
        if let Some(output) = deadlines.until(Some(slow_at), &mut future).await {
            return Some(output);
        }
        let is_dead = step == Step::FirstAnswer && self.to.target.state.outcomes.is_dead();
        if is_dead || timeout.connect_max() == timeout.connect {
            return None;
        }

        let waiting = Box::pin(async {
            tokio::select! {
                biased;
                output = future => Some(output),
                () = self.until_leaving(step) => None,
            }
        });
        let waited = deadlines.until(Some(self.ends_at), waiting).await;
        self.failover.has_expired.set(waited.is_none());
        waited.flatten()
    }

    /// Completes when another target has accepted a probe, or when the target is gone. Starts one
    /// probe in each period of `timeout.connect`, and one after each probe that has failed.
    async fn until_leaving(&self, step: Step) {
        let upstream = self.to.upstream;
        let target = self.to.target;
        let deadlines = &self.to.client.deadlines;
        let mut others = self.other_targets();
        let mut probes = FuturesUnordered::new();

        for period in 1_u32.. {
            if self.is_silent() && (upstream.has_left_dns(target) || target.is_held()) {
                return;
            }
            self.record_silence(step, period);

            let period_ends_at = Some(timer::after(upstream.spec.timeout.connect));
            loop {
                if self.should_probe(step)
                    && let Some(index) = others.next_untried()
                {
                    let other = Destination {
                        target: others.take(index).endpoint,
                        ..self.to
                    };
                    // The requests that wait for such a target already show when it is back.
                    if !other.target.state.outcomes.is_unanswering() {
                        let probing = (self.probe)(other);
                        probes.push(probing.map(move |has_accepted| has_accepted.then_some(index)));
                    }
                }

                let next_result = poll_fn(|cx| match probes.poll_next_unpin(cx) {
                    Poll::Ready(Some(result)) => Poll::Ready(result),
                    Poll::Ready(None) | Poll::Pending => Poll::Pending,
                });
                let Some(accepted) = deadlines.until(period_ends_at, next_result).await else {
                    break;
                };
                if accepted.is_some() {
                    self.failover.found.set(accepted);
                    return;
                }
            }

            upstream.suspect_address(target);
            if probes.is_empty() && others.next_untried().is_none() {
                // A target that has refused its probe may have restarted by now.
                others = self.other_targets();
            }
        }
    }

    /// Tells operators and other requests if the target has shown no sign of life in this wait.
    fn record_silence(&self, step: Step, period: u32) {
        let outcomes = &self.to.target.state.outcomes;
        let now = timer::now();
        if period < SILENT_PERIODS || outcomes.was_alive_within(now.since(self.began_at)) {
            return;
        }
        if period == SILENT_PERIODS {
            connect::report_silence(self.to);
        }
        if step == Step::FirstAnswer {
            outcomes.unanswering_ms.store(now.as_millis(), Relaxed);
            if period >= DEAD_PERIODS {
                outcomes.dead_ms.store(now.as_millis(), Relaxed);
            }
        }
    }

    /// Returns a choice among the other targets of the upstream.
    fn other_targets(&self) -> Choice<'a> {
        let upstream = self.to.upstream;
        let mut others = Choice::with_affinity(upstream, self.failover.affinity);
        if let Some(index) = upstream.endpoints.index_of(self.to.target) {
            others.take(index);
        }
        others
    }

    fn should_probe(&self, step: Step) -> bool {
        match self.failover.leave.get() {
            Leave::Never => false,
            Leave::IfSilent => self.is_silent(),
            Leave::IfUnanswered => step == Step::FirstAnswer || self.is_silent(),
        }
    }

    /// True if the target has completed no connection in the last period of `timeout.connect`.
    fn is_silent(&self) -> bool {
        let connected_ms = self.to.target.state.outcomes.connected_ms.load(Relaxed);
        let silence = timer::now().since(CoarseInstant::from_millis(connected_ms));
        connected_ms == 0 || silence >= self.to.upstream.spec.timeout.connect
    }
}
