//! Runs work that blocks a thread for a while, such as reading files or checking a large change.

use crate::Error;

/// Runs `work` on a blocking thread. On a runtime with a single thread it runs in place, so that
/// simulations are repeatable.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    use tokio::runtime::{Handle, RuntimeFlavor};
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Ok(work()),
        _ => tokio::task::spawn_blocking(work).await.map_err(|error| Error::Fatal(error.to_string())),
    }
}
