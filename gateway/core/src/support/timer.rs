//! Time for workers: a coarse clock, and deadlines that cost almost nothing for each request.

mod instant;

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

pub use base::clock::millis;
use rustix::time::{ClockId, clock_gettime};
use slab::Slab;

pub use self::instant::CoarseInstant;

/// The interval at which deadlines are checked. A deadline can be late by this much.
pub const TICK: Duration = Duration::from_millis(50);

/// The epoch of the coarse clock. All threads share it, so that their times are comparable.
static START: LazyLock<Instant> = LazyLock::new(Instant::now);

thread_local! {
    static NOW_MS: Cell<u64> = const { Cell::new(1) };
    static LAST: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns this thread's coarse time, which is the time of the last [`refresh`].
#[inline]
pub fn now() -> CoarseInstant {
    CoarseInstant::from_millis(now_ms())
}

/// Returns [`now`] in milliseconds, which is never 0.
pub(crate) fn now_ms() -> u64 {
    NOW_MS.get()
}

/// Returns the coarse time `duration` from now.
#[inline]
pub fn after(duration: Duration) -> CoarseInstant {
    now() + duration
}

/// Returns the CPU time of this thread.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

/// Reads the clock and updates the coarse time.
pub fn refresh() -> Instant {
    let now = Instant::now();
    let elapsed = now.saturating_duration_since(*START);
    // The clock starts at 1, so that 0 can stand for an event that has not happened.
    NOW_MS.set(millis(elapsed).saturating_add(1));
    LAST.set(Some(now));
    now
}

/// Returns the time at which this thread last read the clock.
pub fn last() -> Instant {
    LAST.get().unwrap_or_else(refresh)
}

/// The deadlines of a worker's exchanges. All are checked together at each tick, so setting and
/// clearing a deadline needs no timer of its own.
#[derive(Debug, Default)]
pub struct Deadlines {
    waiting: RefCell<Slab<DeadlineEntry>>,
}

#[derive(Debug)]
struct DeadlineEntry {
    expires_at: CoarseInstant,
    waker: Waker,
}

impl Deadlines {
    /// True if no deadline is set.
    pub fn is_empty(&self) -> bool {
        self.waiting.borrow().is_empty()
    }

    /// Wakes each task whose deadline has passed, once.
    pub fn tick(&self) {
        let now = now();
        let mut waiting = self.waiting.borrow_mut();
        for (_, entry) in &mut *waiting {
            if entry.expires_at <= now {
                entry.expires_at = CoarseInstant::NEVER;
                entry.waker.wake_by_ref();
            }
        }
    }

    /// Wakes the task at this time. `slot` is the caller's handle for its deadline: `None` at
    /// first, and then filled in. An earlier deadline of the slot is replaced.
    pub fn set(&self, slot: &mut Option<usize>, expires_at: CoarseInstant, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        if let Some(entry) = slot.and_then(|slot| waiting.get_mut(slot)) {
            entry.expires_at = expires_at;
            entry.waker.clone_from(waker);
            return;
        }
        *slot = Some(waiting.insert(DeadlineEntry {
            expires_at,
            waker: waker.clone(),
        }));
    }

    /// Clears the deadline of this slot.
    pub fn unset(&self, slot: &mut Option<usize>) {
        if let Some(slot) = slot.take() {
            self.waiting.borrow_mut().remove(slot);
        }
    }

    /// Returns the future's output, or `None` if it times out after `limit`.
    pub fn within<F: Future + Unpin>(&self, limit: Duration, future: F) -> Until<'_, F> {
        self.until(Some(after(limit)), future)
    }

    /// Returns the future's output, or `None` once `expires_at` has passed.
    /// Without `expires_at` there is no deadline.
    pub fn until<F: Future + Unpin>(
        &self,
        expires_at: Option<CoarseInstant>,
        future: F,
    ) -> Until<'_, F> {
        let deadline = expires_at.map(|expires_at| Deadline {
            deadlines: self,
            expires_at,
            slot: None,
        });
        Until { future, deadline }
    }
}

/// A future with a deadline. Pass a reference or a small future: an `async` block that awaits a
/// large one would store it twice.
pub struct Until<'a, F> {
    future: F,
    deadline: Option<Deadline<'a>>,
}

impl<F: Future + Unpin> Future for Until<'_, F> {
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<F::Output>> {
        if let Poll::Ready(output) = Pin::new(&mut self.future).poll(cx) {
            return Poll::Ready(Some(output));
        }
        match &mut self.deadline {
            Some(deadline) => deadline.poll_expired(cx).map(|()| None),
            None => Poll::Pending,
        }
    }
}

struct Deadline<'a> {
    deadlines: &'a Deadlines,
    expires_at: CoarseInstant,
    slot: Option<usize>,
}

impl Deadline<'_> {
    #[inline]
    fn poll_expired(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.expires_at <= now() {
            return Poll::Ready(());
        }
        self.deadlines
            .set(&mut self.slot, self.expires_at, cx.waker());
        Poll::Pending
    }
}

impl Drop for Deadline<'_> {
    fn drop(&mut self) {
        self.deadlines.unset(&mut self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_deadline_ends_a_pending_future_and_frees_its_slot() {
        refresh();
        let deadlines = Deadlines::default();
        assert_eq!(
            deadlines
                .within(Duration::from_secs(60), std::future::ready(7))
                .await,
            Some(7)
        );
        assert!(deadlines.is_empty());

        let ticking = async {
            loop {
                refresh();
                deadlines.tick();
                tokio::task::yield_now().await;
            }
        };
        let waiting = deadlines.within(Duration::from_millis(5), std::future::pending::<()>());
        tokio::select! {
            ended = waiting => assert_eq!(ended, None),
            () = ticking => {}
        }
        assert!(deadlines.is_empty());
    }
}
