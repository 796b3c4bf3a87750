//! Holds back the requests to a registry until its `Retry-After` has passed. The last targets stay
//! meanwhile.
//!
//! The wait is at most a minute.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use gateway_core::message::retry_after::retry_after;
use http::Response;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The longest wait that a registry can request, because targets go stale during the wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The end of the wait that a server has requested. All requests to that server share it.
#[derive(Clone, Default)]
pub(crate) struct Throttle(Arc<Mutex<Option<Instant>>>);

impl Throttle {
    /// Starts or extends the wait, if the response is an error with `Retry-After`.
    pub(crate) fn observe<B>(&self, response: &Response<B>) {
        if !response.status().is_success()
            && let Some(wait) = retry_after(response.headers(), SystemTime::now())
        {
            let requested = Instant::now() + wait.min(WAIT_MAX);
            let mut ends_at = self.0.lock();
            *ends_at = Some(requested).max(*ends_at);
        }
    }

    /// Returns when the next request may be sent.
    pub(crate) async fn wait(&self) {
        // The response to a request in flight can extend the wait.
        while let Some(ends_at) = self.ends_at() {
            sleep_until(ends_at).await;
        }
    }

    /// Returns the end of the wait, or `None` if there is no wait now.
    fn ends_at(&self) -> Option<Instant> {
        let ends_at = *self.0.lock();
        ends_at.filter(|ends_at| *ends_at > Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_wait_of_an_error_counts_up_to_a_minute() {
        for (responses, expected_s) in [
            (&[(429_u16, "8")][..], 8),
            (&[(503, "8"), (429, "1")][..], 8),
            (&[(429, "18446744073709551615")][..], 60),
            (&[(429, "soon")][..], 0),
            (&[(200, "8")][..], 0),
        ] {
            let throttle = Throttle::default();
            let began = Instant::now();
            for &(status, value) in responses {
                let response = Response::builder()
                    .status(status)
                    .header("retry-after", value);
                throttle.observe(&response.body(()).unwrap());
            }
            throttle.wait().await;
            assert_eq!(began.elapsed().as_secs(), expected_s, "{responses:?}");
        }
    }
}
