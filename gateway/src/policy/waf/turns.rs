//! Long inspections take turns on helper threads, so that a slow one doesn't hold up the others
//! (ADR 0070).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ::waf::{
    Progress,
    rules::{self, Program},
};
use tokio::sync::Semaphore;

use super::programs::with_scratch;
use crate::base::helper;

/// The time after which an inspection lets other requests run.
const TURN: Duration = Duration::from_micros(500);
/// The work between two looks at the clock, in nanoseconds.
const STEP_WORK: usize = 10_000;
/// The largest body that doesn't wait in the queue for large ones, in bytes.
pub(super) const SMALL_BYTES_MAX: usize = 32 << 10;

thread_local! {
    /// The queues of this worker, for small and for large bodies. An inspection that has begun can
    /// need megabytes, so only the first few of each queue take turns.
    static QUEUES: [Arc<Semaphore>; 2] = [Arc::new(Semaphore::new(4)), Arc::new(Semaphore::new(2))];
}

/// Continues an inspection on this thread, until its phase is complete or its turn is over. `step`
/// does about the given work.
pub(super) fn advance(mut step: impl FnMut(usize) -> Progress) -> Progress {
    let began = Instant::now();
    loop {
        let progress = step(STEP_WORK);
        if progress != Progress::More || began.elapsed() >= TURN {
            return progress;
        }
    }
}

/// As [`advance`], for a rule set.
pub(super) fn advance_rules(inspection: &mut rules::Inspection, program: &Arc<Program>) -> Progress {
    with_scratch(program, |scratch| advance(|work| inspection.advance(scratch, work)))
}

/// Calls `turn` on helper threads until it returns true. It gets the time that the turns before
/// have taken. Returns the state and the time of all turns, or `None` if a helper thread has
/// failed.
pub(super) async fn take_turns<T: Send + 'static>(
    state: T,
    is_large: bool,
    turn: fn(&mut T, Duration) -> bool,
) -> Option<(T, Duration)> {
    let queue = QUEUES.with(|queues| queues[usize::from(is_large)].clone());
    // The place stays with the state, since a turn continues if the client leaves.
    let mut job = Box::new((state, queue.acquire_owned().await.ok()?));
    let mut total = Duration::ZERO;
    loop {
        let turn = helper::run_turn(move || {
            let began = Instant::now();
            let is_complete = turn(&mut job.0, total);
            (job, is_complete, began.elapsed())
        });
        let (continued, is_complete, took) = turn.await?;
        (job, total) = (continued, total + took);
        if is_complete {
            return Some((job.0, total));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_turn_that_never_ends_holds_up_no_other_inspection() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.max_blocking_threads(helper::THREADS_MAX).build().unwrap();
        runtime.block_on(async {
            let (release, is_released) = mpsc::channel();
            let stuck = take_turns(is_released, true, |is_released, _| is_released.recv().is_ok());
            let others = async {
                for is_large in [false, true] {
                    let counted = take_turns(0, is_large, |turns, _| {
                        *turns += 1;
                        *turns == 3
                    });
                    assert_eq!(counted.await.unwrap().0, 3);
                }
                release.send(()).unwrap();
            };
            assert!(tokio::join!(biased; stuck, others).0.is_some());
        });
    }
}
