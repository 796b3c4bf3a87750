//! Decides how long an order waits for its TXT records to reach the name servers.
//!
//! A name server that lacks a record may belong to a slow provider, or have an internal copy of the
//! zone that never gets the record. The node can't tell them apart. So each wait ends with the
//! authority's check, and the wait doubles with each attempt.
//!
//! The first attempt waits up to 10 minutes for the value, or 2 minutes for an unreachable server.
//! Both times grow to at most 30 minutes.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const FIRST_TIMEOUTS: PropagationTimeouts = PropagationTimeouts {
    no_answer: Duration::from_secs(120),
    missing_value: Duration::from_secs(600),
};
const WAIT_MAX: Duration = Duration::from_secs(1_800);
/// Keeps the factor of the wait from overflowing.
const DOUBLINGS_MAX: usize = 8;
/// The time between two queries to a name server grows from the first of these to the second.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The timeouts of one attempt.
#[derive(Clone, Copy)]
pub(super) struct PropagationTimeouts {
    /// For a name server that is unknown, or does not answer for the zone.
    pub(super) no_answer: Duration,
    /// For a name server that answers without the value. This is the longer timeout.
    pub(super) missing_value: Duration,
}

impl PropagationTimeouts {
    pub(super) fn after_attempts(attempts: usize) -> Self {
        let factor = 1_u32 << attempts.min(DOUBLINGS_MAX);
        Self {
            no_answer: (FIRST_TIMEOUTS.no_answer * factor).min(WAIT_MAX),
            missing_value: (FIRST_TIMEOUTS.missing_value * factor).min(WAIT_MAX),
        }
    }

    /// Polls a name server, at least once, until it has the value. Returns `false` if the timeout
    /// since `start` ends first.
    pub(super) async fn poll<F>(self, start: Instant, has_value: impl Fn() -> F) -> bool
    where
        F: Future<Output = anyhow::Result<bool>>,
    {
        let mut timeout = self.no_answer;
        loop {
            match has_value().await {
                Ok(true) => return true,
                Ok(false) => timeout = self.missing_value,
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "waiting for a name server")
                }
            }
            if start.elapsed() >= timeout {
                return false;
            }
            sleep((start.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    /// True if the attempt sees a record that appears after these minutes.
    async fn is_confirmed(attempts: usize, minutes: u64, answers_before: bool) -> bool {
        let start = Instant::now();
        let has_value = || {
            let is_there = start.elapsed().as_secs() >= minutes * 60;
            ready(if is_there || answers_before {
                Ok(is_there)
            } else {
                Err(anyhow::anyhow!("refused"))
            })
        };
        PropagationTimeouts::after_attempts(attempts)
            .poll(start, has_value)
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_server_that_lacks_the_value_gets_more_time_than_a_silent_one() {
        assert!(is_confirmed(0, 9, true).await);
        assert!(is_confirmed(0, 1, false).await);
        assert!(!is_confirmed(0, 3, false).await);
    }

    #[tokio::test(start_paused = true)]
    async fn later_attempts_wait_longer_but_each_wait_ends() {
        assert!(!is_confirmed(0, 15, true).await);
        assert!(is_confirmed(1, 15, true).await);
        assert!(is_confirmed(3, 15, false).await);
        assert!(!is_confirmed(usize::MAX, 31, true).await);
    }
}
