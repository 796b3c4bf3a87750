//! Tasks and futures of a worker.

use std::pin::Pin;

use panics::Operation;
use tokio::task::JoinHandle;

/// Spawns a task on this worker. A panic ends only the task, and is counted under `operation`.
#[inline]
pub fn spawn(operation: Operation, task: impl Future + 'static) -> JoinHandle<()> {
    tokio::task::spawn_local(panics::contain(operation, task))
}

/// Creates a future directly on the heap. `Box::pin` would create it on the stack and copy it,
/// because the future must be dropped if the allocation unwinds.
#[inline]
pub fn pin_in_place<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), create()))
}
