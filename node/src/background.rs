//! Helpers that own background tasks, restart them after a panic, and run them at intervals.
//!
//! `Node.tasks` owns all background tasks. A task that needs the cluster starts with the cluster
//! handle, and ends before the handle stops. A process is a member at most once, so no task must
//! handle a node without a cluster.
//!
//! A task acts for the cluster only while `leading_term` returns a term, which needs a quorum. Only
//! the export of the audit log continues without a quorum, because it changes nothing.

use std::{sync::LazyLock, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, sleep_until};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Periodic tasks wake together, at multiples of this time. Waking a thread costs more than most of
/// their rounds.
const TICK: Duration = Duration::from_millis(200);

/// Owns tasks, and waits for them when it stops. A panic in a task aborts the process, unless the
/// task is [`restarted`].
#[derive(Default)]
pub(crate) struct Tasks {
    stop: CancellationToken,
    running: TaskTracker,
}

impl Tasks {
    /// Runs a task, and cancels it at [`Self::stop`].
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Not generic, so that tokio's task is compiled once.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.spawn_graceful(stop.run_until_cancelled_owned(task).map(drop));
    }

    /// Runs a task that [`Self::stop`] does not cancel, such as a server that finishes its
    /// requests.
    pub(crate) fn spawn_graceful(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.spawn(task.boxed());
    }

    /// Cancelled when the tasks must end.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    /// Ends the tasks, and waits for them. It may be called again.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.running.close();
        self.running.wait().await;
    }
}

/// Calls `start` with a clone of `handles` and runs the returned task. Repeats this after a panic.
pub(crate) fn restarted<H, S, F>(handles: &H, start: S) -> impl Future<Output = ()> + use<H, S, F>
where
    H: Clone,
    S: Fn(H) -> F,
    F: Future<Output = ()>,
{
    let handles = handles.clone();
    panics::restart(move || start(handles.clone()))
}

/// Sleeps until the last [`TICK`] within `interval`, so it may return up to one tick early. Use it
/// for polling, and not where a minimum time matters.
pub(crate) async fn sleep_to_tick(interval: Duration) {
    static FIRST_TICK: LazyLock<Instant> = LazyLock::new(Instant::now);
    let first_tick = *FIRST_TICK;
    sleep_until(last_tick_within(interval, Instant::now(), first_tick)).await;
}

/// Returns the last tick within `interval` after `now`, or the end of an interval without a tick.
fn last_tick_within(interval: Duration, now: Instant, first_tick: Instant) -> Instant {
    let end = now + interval;
    let excess_ns = (end - first_tick).as_nanos() % TICK.as_nanos();
    let excess = Duration::from_nanos(u64::try_from(excess_ns).unwrap_or_default());
    if excess < interval { end - excess } else { end }
}

/// Runs `round` now, and again each time that [about](sleep_to_tick) `interval` has passed since
/// its end. A round gets the state that the previous one has returned.
pub(crate) async fn every<S, F>(interval: impl Fn() -> Duration, round: impl Fn(S) -> F)
where
    S: Default,
    F: Future<Output = S>,
{
    let mut state = S::default();
    loop {
        state = Box::pin(round(state)).await;
        sleep_to_tick(interval()).await;
    }
}

/// Like [`every`], but only while `leading_term` returns a term. The state is reset whenever the
/// term changes or this node stops being the leader.
pub(crate) async fn while_leader<S, F>(
    leading_term: impl Fn() -> Option<u64>,
    interval: impl Fn() -> Duration,
    round: impl Fn(S) -> F,
) where
    S: Default,
    F: Future<Output = S>,
{
    let mut term = None;
    let mut state = S::default();
    loop {
        let current_term = leading_term();
        if current_term != term {
            term = current_term;
            state = S::default();
        }
        if term.is_some() {
            state = Box::pin(round(state)).await;
        }
        sleep_to_tick(interval()).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::RefCell,
        sync::{
            Arc,
            atomic::{AtomicU32, Ordering::SeqCst},
        },
    };

    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn periodic_tasks_share_ticks_and_never_wake_late() {
        let first_tick = Instant::now();
        let at = |ms| first_tick + Duration::from_millis(ms);
        for (interval_ms, now_ms, due_ms) in [
            (1_000, 0, 1_000),
            (1_000, 199, 1_000),
            (500, 601, 1_000),
            (200, 801, 1_000),
            (200, 1_000, 1_200),
            (50, 1_000, 1_050),
        ] {
            let interval = Duration::from_millis(interval_ms);
            let due = last_tick_within(interval, at(now_ms), first_tick);
            assert_eq!(due, at(due_ms), "{interval_ms} ms from {now_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_keeps_its_state_only_while_it_leads_without_a_break() {
        let terms =
            RefCell::new([None, Some(1), Some(1), None, Some(1), Some(2), Some(2)].into_iter());
        let seen = RefCell::new(Vec::new());
        let round = |rounds: u32| {
            seen.borrow_mut().push(rounds);
            async move { rounds + 1 }
        };
        let leading = while_leader(|| terms.borrow_mut().next().flatten(), || SECOND, round);
        tokio::time::timeout(10 * SECOND, leading)
            .await
            .unwrap_err();
        assert_eq!(*seen.borrow(), [0, 1, 0, 0, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stop_cancels_tasks_and_waits_for_the_graceful_ones() {
        let tasks = Tasks::default();
        let finished = Arc::new(AtomicU32::new(0));
        let work = |amount| {
            let finished = finished.clone();
            async move {
                sleep(SECOND).await;
                finished.fetch_add(amount, SeqCst);
            }
        };
        tasks.spawn(work(1));
        tasks.spawn_graceful(work(10));
        tasks.stop().await;
        assert_eq!(finished.load(SeqCst), 10);
    }
}
