//! Computations that take too long for a worker thread.

use std::sync::{Arc, Weak};

use expression::{COST_ON_WORKER, EvalError, Reason};
use tokio::sync::Semaphore;

/// The maximum number of helper threads of a worker. [`run`] uses one at a time, and [`run_turn`]
/// both.
pub const THREADS_MAX: usize = 2;
/// The maximum length of a document that a worker thread reads or changes itself, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// Allows one computation of [`run`] or [`run_for`] per worker at a time.
    static HELPER_SLOT: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// Lets a computation check whether its caller still waits for the result.
#[derive(Debug, Clone)]
pub struct Waiter(Weak<()>);

impl Waiter {
    /// True once the caller has stopped waiting, because the client has left or the deadline has
    /// passed.
    pub fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// Runs a computation on a helper thread. Returns `None` if the worker stops. A panic propagates to
/// the caller. If this future is dropped before the computation starts, it never runs.
pub async fn run<T: Send + 'static>(compute: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    run_for(|_| compute()).await
}

/// Like [`run`], for a long computation that stops itself when it is cancelled.
pub async fn run_for<T: Send + 'static>(
    compute: impl FnOnce(&Waiter) -> T + Send + 'static,
) -> Option<T> {
    let permit = HELPER_SLOT.with(Arc::clone).acquire_owned().await.ok()?;
    // Dropping this future drops `waiting`, which the computation sees through `waiter`.
    let waiting = Arc::new(());
    let waiter = Waiter(Arc::downgrade(&waiting));

    let computing = panics::spawn_blocking(move || {
        let output = compute(&waiter);
        drop(permit);
        output
    });
    let output = computing.await.ok();
    drop(waiting);
    output
}

/// Runs one time slice of a computation that shares the helper with others. If a slice is long, the
/// others use the second thread. The caller must limit the number of queued slices, since they
/// still run if this future is dropped.
pub async fn run_turn<T: Send + 'static>(turn: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    panics::spawn_blocking(turn).await.ok()
}

/// The error of a computation with expressions.
pub trait Expensive {
    /// True if the computation hit its cost limit.
    fn is_cost(&self) -> bool;
}

impl Expensive for EvalError {
    fn is_cost(&self) -> bool {
        self.reason() == Reason::Cost
    }
}

/// Tries to evaluate expressions on this thread. Returns `None` if they exceed a worker's cost
/// limit but `cost_max` allows more. The caller must then rerun them on a helper thread.
pub fn try_here<T, E: Expensive>(
    cost_max: u64,
    compute: impl FnOnce(u64) -> Result<T, E>,
) -> Option<Result<T, E>> {
    match compute(cost_max.min(COST_ON_WORKER)) {
        Err(error) if error.is_cost() && cost_max > COST_ON_WORKER => None,
        outcome => Some(outcome),
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    #[tokio::test]
    async fn a_computation_learns_that_nobody_waits_any_more() {
        let (started, is_started) = mpsc::channel();
        let (ended, is_ended) = mpsc::channel();
        let computing = run_for(move |waiter| {
            started.send(thread::current().id()).unwrap();
            while !waiter.is_gone() {
                thread::yield_now();
            }
            ended.send(()).unwrap();
        });
        let computing = tokio::spawn(computing);
        let on = tokio::task::spawn_blocking(move || is_started.recv().unwrap())
            .await
            .unwrap();
        assert_ne!(on, thread::current().id());

        computing.abort();
        tokio::task::spawn_blocking(move || is_ended.recv().unwrap())
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_panic_continues_in_the_caller_and_frees_the_helper() {
        assert!(
            panics::catch_future(run(|| assert_eq!(1 + 1, 3)))
                .await
                .is_err()
        );
        assert_eq!(run(|| 7).await, Some(7));
    }

    #[test]
    fn only_short_computations_run_here() {
        let compute = |cost_max| {
            if cost_max < 1_000_000 {
                Err(Cost)
            } else {
                Ok(cost_max)
            }
        };
        struct Cost;
        impl Expensive for Cost {
            fn is_cost(&self) -> bool {
                true
            }
        }
        assert!(try_here(1_000_000, compute).is_none());
        assert!(try_here(10, compute).is_some_and(|outcome| outcome.is_err()));
    }
}
