//! The deadline of a change that awaits confirmation.
//!
//! Each node measures it on its monotonic clock, from when it applied the change, so a wrong wall
//! clock does no harm. The timestamp in the log entry is only used after a restart.

use std::time::Duration;

use tokio::time::Instant;

use crate::{runtime::now, state::history::Unconfirmed};

/// The open change, with its deadline on this node's clock. The deadline is not enforced while the
/// change has a guard.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct PendingConfirmation {
    pub(crate) change: Unconfirmed,
    pub(crate) until: Instant,
}

impl PendingConfirmation {
    /// Starts the deadline of a change that this node has just applied.
    pub(crate) fn from_now(change: Unconfirmed) -> Self {
        let until = Instant::now() + Duration::from_millis(change.within_ms.unwrap_or_default());
        Self { change, until }
    }

    /// Restores the deadline of a change that was applied before a restart.
    pub(crate) fn after_restart(change: &Unconfirmed) -> Self {
        let passed_ms = now().as_millis().saturating_sub(change.at_ms);
        let within_ms = change.within_ms.unwrap_or_default();
        let left = Duration::from_millis(within_ms.saturating_sub(passed_ms));
        Self {
            change: change.clone(),
            until: Instant::now() + left,
        }
    }

    /// Returns `change` with its deadline. Keeps the deadline of `old` if that is the same change
    /// in the same phase, so that the verdict of a guard doesn't extend it.
    pub(crate) fn update(old: Option<&Self>, change: Unconfirmed) -> Self {
        if let Some(old) = old
            && old.change.revision == change.revision
            && old.change.at_ms == change.at_ms
        {
            return Self {
                change,
                until: old.until,
            };
        }
        Self::from_now(change)
    }

    /// The time that is left.
    pub(crate) fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(at_ms: u64) -> Unconfirmed {
        Unconfirmed {
            revision: model::Revision(7),
            author: "ana".into(),
            at_ms,
            within_ms: Some(60_000),
            guard: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_clock_never_makes_the_time_longer() {
        let hour_ms = 3_600_000;
        let left_s = |at_ms| {
            PendingConfirmation::after_restart(&change(at_ms))
                .time_left()
                .as_secs_f64()
                .round()
        };
        assert_eq!(left_s(now().as_millis() - 20_000), 40.0);
        assert_eq!(
            (
                left_s(now().as_millis() + hour_ms),
                left_s(now().as_millis() - hour_ms)
            ),
            (60.0, 0.0)
        );

        // A running process does not use that clock.
        let waiting = PendingConfirmation::from_now(change(now().as_millis() - hour_ms));
        tokio::time::advance(Duration::from_secs(20)).await;
        assert_eq!(waiting.time_left(), Duration::from_secs(40));
    }

    #[tokio::test(start_paused = true)]
    async fn only_another_change_or_phase_gets_a_new_deadline() {
        let old = PendingConfirmation::from_now(change(1));
        tokio::time::advance(Duration::from_secs(20)).await;
        let other = Unconfirmed {
            revision: model::Revision(8),
            ..change(1)
        };
        for (change, left_s) in [(change(1), 40), (change(2), 60), (other, 60)] {
            let updated = PendingConfirmation::update(Some(&old), change);
            assert_eq!(updated.time_left(), Duration::from_secs(left_s));
        }
    }
}
