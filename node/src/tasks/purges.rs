//! Passes the purge log to the policy types that cache data on this node.

use model::Purges;
use policy::cluster::PurgeListener;
use tokio::sync::watch;

/// Applies the cluster's purges, and publishes the newest applied number in `applied`. The initial
/// value is the last purge from before this process started.
pub(crate) async fn follow(
    listeners: Vec<PurgeListener>,
    mut purges: watch::Receiver<Purges>,
    applied: watch::Sender<u64>,
) {
    loop {
        let log = purges.borrow_and_update().clone();
        if log.newest() != *applied.borrow() {
            let new_purges = log.after(*applied.borrow());
            for listener in &listeners {
                // All nodes get the same entry, so a panic here would abort all of them.
                if let Err(panic) = panics::catch(|| listener(new_purges.as_deref())) {
                    panic.report(panics::Operation::Background);
                }
            }
            applied.send_replace(log.newest());
        }
        if purges.changed().await.is_err() {
            return;
        }
    }
}
