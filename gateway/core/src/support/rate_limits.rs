//! The counters of rate limits, quotas and concurrency limits. The workers share them with the task
//! that exchanges them with other nodes.

use std::sync::Arc;

use limits::{Limiter, Settings};
use tokio::sync::Notify;

/// The limiter of a node, and the signal for the task that owns its [`limits::Pusher`].
#[derive(Debug)]
pub struct RateLimits {
    limiter: Arc<Limiter>,
    due: Arc<Notify>,
}

impl RateLimits {
    /// Creates a limiter without counts.
    pub fn new(settings: Settings) -> Arc<Self> {
        let due = Arc::new(Notify::new());
        let signal = due.clone();
        let limiter = Limiter::new(settings, move || signal.notify_one());
        Arc::new(Self { limiter, due })
    }

    /// Creates the counters of a node that is not in a cluster.
    pub fn standalone() -> Arc<Self> {
        Self::new(Settings {
            keys: 10_000,
            seed: 0,
        })
    }

    /// Returns the limiter, which counts the requests.
    pub fn limiter(&self) -> &Arc<Limiter> {
        &self.limiter
    }

    /// Waits until the pusher must be polled ahead of its schedule.
    pub async fn due(&self) {
        self.due.notified().await;
    }
}
