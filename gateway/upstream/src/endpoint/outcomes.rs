//! When a target last worked and failed, so that `gwctl doctor` can find the cause of an outage.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arc_swap::ArcSwapOption;
use gateway_core::{message::reason::Reason, support::timer};

/// The precision of the time of the last success. Workers share the value, and rarely write it.
const PRECISION_MS: u64 = 250;

/// The recent outcomes of a target. Times are in milliseconds of [`timer::now`], and 0 means
/// never.
#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    pub(crate) request_succeeded_ms: AtomicU64,
    pub(crate) request_failed_ms: AtomicU64,
    pub(crate) check_passed_ms: AtomicU64,
    /// The first failure of a request or health check since the target last worked.
    pub(crate) failing_since_ms: AtomicU64,
    /// Why the last failed connection has failed.
    pub(crate) connect_failure: ArcSwapOption<ConnectFailure>,
}

/// Why a connection could not be opened or used.
#[derive(Debug)]
pub(crate) struct ConnectFailure {
    pub(crate) reason: Reason,
    /// True if the target's certificate has expired.
    pub(crate) is_expired: bool,
    pub(crate) text: String,
}

impl Outcomes {
    /// Records a successful request.
    pub(crate) fn record_success(&self) {
        let last_ms = self.request_succeeded_ms.load(Relaxed);
        let now_ms = timer::now().as_millis();
        if last_ms == 0 || now_ms.saturating_sub(last_ms) >= PRECISION_MS {
            self.request_succeeded_ms.store(now_ms, Relaxed);
            self.failing_since_ms.store(0, Relaxed);
        }
    }

    /// Records a failed request.
    pub(crate) fn record_failure(&self) {
        self.request_failed_ms
            .store(timer::now().as_millis(), Relaxed);
        self.begin_failing();
    }

    /// Records the result of a health check.
    pub(crate) fn record_check(&self, has_passed: bool) {
        if !has_passed {
            self.begin_failing();
            return;
        }
        self.check_passed_ms
            .store(timer::now().as_millis(), Relaxed);
        // A target can pass its checks while its requests fail.
        if self.request_failed_ms.load(Relaxed) <= self.request_succeeded_ms.load(Relaxed) {
            self.failing_since_ms.store(0, Relaxed);
        }
    }

    /// Records the time of the first failure. Later failures leave it unchanged.
    fn begin_failing(&self) {
        let now_ms = timer::now().as_millis();
        let _ = self
            .failing_since_ms
            .compare_exchange(0, now_ms, Relaxed, Relaxed);
    }
}
