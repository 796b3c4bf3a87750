//! Frees the memory of the keys of limits that no longer count.

use std::{sync::Arc, time::Duration};

use limits::Timestamp;

use crate::cluster::handle::ClusterHandle;

const INTERVAL: Duration = Duration::from_secs(30);

/// Frees expired keys at intervals.
pub(crate) async fn free_periodically(cluster: Arc<ClusterHandle>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let view = cluster.limits.clone();
        let freeing = view.scan(|view| view.limiter.free_expired(Timestamp::now()));
        if let Err(error) = freeing.await {
            tracing::debug!(%error, "the expired keys of limits were not freed");
        }
    }
}
