//! Panics in futures and tasks.

use std::{
    any::Any,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use base::backoff::Backoff;
use pin_project_lite::pin_project;
use tokio::task::{JoinError, JoinHandle};

use crate::{IS_CATCHING, Operation, Panic, catch};

/// The backoff before a task is restarted.
const RESTART_BACKOFF: Backoff = Backoff {
    base: Duration::from_secs(1),
    max: Duration::from_secs(300),
};

pin_project! {
    struct Catching<F> {
        #[pin]
        future: F,
    }
}

impl<F: Future> Future for Catching<F> {
    type Output = Result<F::Output, Panic>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let future = self.project().future;
        match catch(|| future.poll(cx)) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        }
    }
}

/// Like [`catch`], for a future. Pin a large future first, so that it is not copied.
#[inline]
pub fn catch_future<F: Future>(future: F) -> impl Future<Output = Result<F::Output, Panic>> {
    Catching { future }
}

pin_project! {
    struct Contained<F> {
        #[pin]
        task: Option<F>,
        operation: Operation,
    }

    impl<F> PinnedDrop for Contained<F> {
        fn drop(this: Pin<&mut Self>) {
            let this = this.project();
            let mut task = this.task;
            let operation = *this.operation;
            if let Err(panic) = catch(|| task.set(None)) {
                panic.report(operation);
            }
        }
    }
}

impl<F: Future> Future for Contained<F> {
    type Output = ();

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        let Some(task) = this.task.as_pin_mut() else {
            return Poll::Ready(());
        };
        match catch(|| task.poll(cx).map(drop)) {
            Ok(polled) => polled,
            Err(panic) => {
                panic.report(*this.operation);
                Poll::Ready(())
            }
        }
    }
}

/// Wraps a non-critical task. A panic is reported and ends only the task, even if it happens while
/// the task is being cancelled.
#[inline]
pub fn contain<F: Future>(operation: Operation, task: F) -> impl Future<Output = ()> {
    Contained {
        task: Some(task),
        operation,
    }
}

/// Spawns a non-critical task that nobody awaits. A panic ends only the task, as in [`contain`].
pub fn spawn(operation: Operation, task: impl Future + Send + 'static) {
    spawn_boxed(Box::pin(contain(operation, task)));
}

/// Not generic, so that tokio's task is compiled once.
fn spawn_boxed(task: Pin<Box<dyn Future<Output = ()> + Send>>) {
    tokio::spawn(task);
}

/// Runs a long-lived task until it returns. After a panic, `start` creates the task again, with a
/// backoff from 1 s to 5 min.
pub async fn restart<F: Future<Output = ()>>(mut start: impl FnMut() -> F) {
    for retry in 0.. {
        let Err(panic) = catch_future(start()).await else {
            return;
        };
        panic.report(Operation::Background);
        tokio::time::sleep(RESTART_BACKOFF.delay(retry)).await;
    }
}

/// Runs a critical part of an operation, such as the start of consensus. A panic in it aborts the
/// process, even inside [`catch`].
pub fn abort_on_panic<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let outer = IS_CATCHING.replace(false);
        let polled = Pin::new(&mut future).poll(cx);
        IS_CATCHING.set(outer);
        polled
    })
}

/// Like [`tokio::task::spawn_blocking`], but a panic of `work` continues in the task that awaits
/// the result.
///
/// # Errors
/// Fails if the runtime stops before `work` has begun.
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let task = spawn_blocking_boxed(Box::new(|| Box::new(work())));
    async move {
        let output = task.await?.unwrap_or_else(|panic| panic.resume());
        Ok(*output
            .downcast()
            .expect("the output of `work` has type `T`"))
    }
}

type AnyOutput = Box<dyn Any + Send>;

/// Not generic, so that tokio's task is compiled once.
fn spawn_blocking_boxed(
    work: Box<dyn FnOnce() -> AnyOutput + Send>,
) -> JoinHandle<Result<AnyOutput, Panic>> {
    tokio::task::spawn_blocking(|| catch(work))
}
