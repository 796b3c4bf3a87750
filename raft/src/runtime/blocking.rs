//! Runs work that blocks a thread for a while, such as reading files or checking a large change.

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::Error;

/// Runs `work` on a blocking thread. On a runtime with a single thread it runs in place, so that
/// simulations are repeatable.
pub(crate) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Ok(work()),
        _ => tokio::task::spawn_blocking(work)
            .await
            .map_err(|error| Error::Fatal(error.to_string())),
    }
}

/// Runs `work` on this thread. If that is a worker of the runtime, another thread takes over its
/// other tasks meanwhile.
pub(crate) fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
