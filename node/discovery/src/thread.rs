//! Keeps long work, such as parsing a large list, off the workers that also run consensus.

use tokio::{runtime::Handle, sync::oneshot};

/// Polls `task` on a thread of its own, with the timers and sockets of the current runtime.
/// Dropping the result cancels the task. A panic continues in the caller.
pub(crate) async fn on_own_thread(task: impl Future<Output = ()> + Send + 'static) {
    let (_cancel_on_drop, cancelled) = oneshot::channel::<()>();
    let runtime = Handle::current();
    let task = Box::pin(task);
    let until_cancelled = async move {
        tokio::select! {
            biased;
            _ = cancelled => {}
            () = task => {}
        }
    };
    // Fails only if the runtime stops.
    let _ = panics::spawn_blocking(move || runtime.block_on(until_cancelled)).await;
}
