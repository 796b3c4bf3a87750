//! Tasks and futures of a worker.

use std::pin::Pin;

use panics::Operation;
use tokio::task::JoinHandle;

/// Spawns a task on this worker. A panic ends only the task, and is counted under `operation`.
pub fn spawn(operation: Operation, task: impl Future + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(panics::contain(operation, task)))
}

/// Not generic, so that tokio's task is compiled once.
fn spawn_boxed(task: Pin<Box<dyn Future<Output = ()>>>) -> JoinHandle<()> {
    tokio::task::spawn_local(task)
}

/// Like [`spawn`], with one allocation less and more compiled code. Use it for the task of each
/// connection or stream.
#[inline]
pub fn spawn_unboxed(operation: Operation, task: impl Future + 'static) -> JoinHandle<()> {
    tokio::task::spawn_local(panics::contain(operation, task))
}

/// Creates a future directly on the heap. `Box::pin` would create it on the stack and copy it,
/// because the future must be dropped if the allocation unwinds.
#[inline]
pub fn pin_in_place<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), create()))
}
