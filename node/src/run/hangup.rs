//! Reopens the access log on SIGHUP, for log rotation.

use std::sync::Arc;

use gateway_proxy::Gateway;
use tokio::signal::unix::Signal;

use crate::node::Node;

/// Reopens the access log after each of these signals.
pub(super) async fn follow(node: Arc<Node>, mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        let Ok(Some(reopening)) = node.with_gateway(Gateway::reopen_access_log) else {
            tracing::info!("SIGHUP has no effect, because the access log is not a file");
            continue;
        };
        match reopening.await {
            Ok(Ok(())) => tracing::info!("opened the access log again"),
            Ok(Err(error)) => tracing::warn!(%error, "the access log stays in its old file"),
            Err(_) => return,
        }
    }
}
