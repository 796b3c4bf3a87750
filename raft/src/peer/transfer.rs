//! Moves large data between members: log entries, snapshots, forwarded changes, queries and
//! answers (docs/adr/0093).
//!
//! The sender uploads the data in small parts, over a connection that carries no heartbeats. The
//! call that needs the data then only names the upload. The receiver keeps the parts that it has,
//! so a repeated upload resumes where the last one stopped.

pub(crate) mod inbox;
pub(crate) mod send;
mod window;

use std::time::Duration;

use tokio::time::timeout;

/// Data up to this size, in bytes, is sent in its call. It delays a heartbeat by 170 ms on a link
/// of 1.5 Mbit/s.
pub(crate) const INLINE_BYTES_MAX: usize = 32 << 10;
/// An upload fails if no part is acknowledged for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Fewer bytes don't count as progress. Otherwise single bytes could keep a caller waiting.
const PROGRESS_BYTES_MIN: u64 = 8 << 10;

/// Waits for `future` as long as the counter `bytes` grows by at least 8 KiB in each period of
/// `limit`. Returns `None` after a period without such progress.
pub async fn while_progressing<F: Future + Unpin>(
    limit: Duration,
    bytes: impl Fn() -> u64,
    mut future: F,
) -> Option<F::Output> {
    loop {
        let before = bytes();
        if let Ok(output) = timeout(limit, &mut future).await {
            return Some(output);
        }
        if bytes().saturating_sub(before) < PROGRESS_BYTES_MIN {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_only_without_progress() {
        for (bytes_per_s, ends) in [(0, false), (100, false), (PROGRESS_BYTES_MIN, true)] {
            let began = Instant::now();
            let bytes = || began.elapsed().as_secs() * bytes_per_s;
            let slow = pin!(sleep(Duration::from_secs(600)));
            assert_eq!(
                while_progressing(Duration::from_secs(2), bytes, slow)
                    .await
                    .is_some(),
                ends
            );
        }
    }
}
