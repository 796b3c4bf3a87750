//! Passive health checks: ejects targets whose requests fail. A target that is ejected or unhealthy
//! gets no requests from any worker.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use gateway_core::support::timer;
use model::upstream::{FailureRate, Passive};

use super::{Endpoint, state::TargetState};

/// Each ejection in a row is twice as long as the one before, up to 2^4 = 16 times the configured
/// duration.
const DOUBLINGS_MAX: u32 = 4;
/// The width of each count in a packed [`FailureWindow`].
const COUNT_BITS: u32 = 24;
const COUNT_MAX: u64 = (1 << COUNT_BITS) - 1;
/// The number of a window has the remaining bits, and wraps around.
const WINDOW_NUMBER_MASK: u64 = 0xFFFF;

/// True if the target is ejected, or its health checks fail.
pub fn is_unavailable(target: &TargetState) -> bool {
    target.unhealthy.load(Relaxed) || is_ejected(target)
}

/// True if the target is ejected because its requests failed.
pub(crate) fn is_ejected(target: &TargetState) -> bool {
    match target.ejected_until_ms.load(Relaxed) {
        0 => false,
        until => timer::now().as_millis() < until,
    }
}

/// True if the limit `max_ejected` permits one more ejection among these endpoints.
pub(crate) fn may_eject(endpoints: &[Endpoint], rule: &Passive) -> bool {
    let unavailable = endpoints
        .iter()
        .filter(|endpoint| is_unavailable(&endpoint.state))
        .count();
    let percent = usize::try_from(rule.max_ejected).unwrap_or(100);
    unavailable < (endpoints.len() * percent).div_ceil(100)
}

/// True if a timeout after `waited` counts against the target. It does not if the target has served
/// another request in the second half of the wait. Otherwise a few long polls that time out
/// together would eject a healthy target.
pub(crate) fn is_timeout_counted(target: &TargetState, rule: &Passive, waited: Duration) -> bool {
    if counts_every_timeout(rule) {
        return true;
    }
    let succeeded_ms = target.outcomes.request_succeeded_ms.load(Relaxed);
    let silence = Duration::from_millis(timer::now().as_millis().saturating_sub(succeeded_ms));
    succeeded_ms == 0 || silence >= waited / 2
}

/// True if it counts against the target that a connection was not ready after `waited`. It does not
/// if the target is only busy: it has completed another connection or a request meanwhile.
pub(crate) fn is_connect_timeout_counted(
    target: &TargetState,
    rule: &Passive,
    waited: Duration,
) -> bool {
    counts_every_timeout(rule) || !target.outcomes.was_alive_within(waited)
}

/// True for rules that are meant to eject a target that still serves some requests.
fn counts_every_timeout(rule: &Passive) -> bool {
    rule.rate.percent > 0 || !rule.slow.is_zero()
}

/// Records a successful request.
pub(crate) fn record_success(target: &TargetState, rule: &Passive) {
    target.outcomes.record_success();
    // Read before writing, to avoid invalidating the cache line on other cores.
    if target.failures.load(Relaxed) != 0 {
        target.failures.store(0, Relaxed);
    }
    if target.ejections.load(Relaxed) != 0 && !is_ejected(target) {
        target.ejections.store(0, Relaxed);
        target.ejected_until_ms.store(0, Relaxed);
    }
    if rule.rate.percent > 0 {
        count_in_window(target, &rule.rate, Outcome::Success);
    }
}

/// Records a failed request, and returns `true` if that ejects the target. `is_allowed` is called
/// last and can prevent the ejection.
pub(crate) fn record_failure(
    target: &TargetState,
    rule: &Passive,
    reason: &str,
    is_allowed: impl FnOnce() -> bool,
) -> bool {
    target.outcomes.record_failure();
    // An unavailable target keeps the reason that made it so. An equal text is not allocated again.
    if !is_unavailable(target) && !has_problem(target, reason) {
        target.problem.store(Some(Arc::new(reason.to_owned())));
    }

    let failures = target.failures.fetch_add(1, Relaxed).saturating_add(1);
    let is_rate_exceeded =
        rule.rate.percent > 0 && count_in_window(target, &rule.rate, Outcome::Failure);
    let has_too_many_in_a_row = rule.failures > 0 && failures >= rule.failures;
    let is_failing = is_rate_exceeded || has_too_many_in_a_row;
    if !is_failing || is_ejected(target) || !is_allowed() {
        return false;
    }

    eject(target, rule, reason);
    true
}

fn has_problem(target: &TargetState, reason: &str) -> bool {
    let problem = target.problem.load();
    problem.as_deref().is_some_and(|problem| problem == reason)
}

fn eject(target: &TargetState, rule: &Passive, reason: &str) {
    let ejections = target.ejections.fetch_add(1, Relaxed);
    let eject_ms = timer::millis(rule.eject).saturating_mul(1 << ejections.min(DOUBLINGS_MAX));
    let until_ms = timer::now().as_millis().saturating_add(eject_ms);
    target.problem.store(Some(Arc::new(reason.to_owned())));
    target.ejected_until_ms.store(until_ms, Relaxed);
    // The slow start begins when the ejection ends.
    target.in_use_since_ms.store(until_ms, Relaxed);

    // After the ejection, a single failure ejects the target again, for longer.
    let failures = rule.failures.saturating_sub(1);
    target.failures.store(failures, Relaxed);
    target.failure_window.store(0, Relaxed);
}

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Success,
    Failure,
}

/// The counts of one time window. They are packed into 64 bits, so that they change atomically.
#[derive(Clone, Copy, Default)]
struct FailureWindow {
    number: u64,
    failures: u64,
    requests: u64,
}

impl FailureWindow {
    fn unpack(packed: u64) -> Self {
        Self {
            number: packed >> (2 * COUNT_BITS),
            failures: (packed >> COUNT_BITS) & COUNT_MAX,
            requests: packed & COUNT_MAX,
        }
    }

    fn pack(self) -> u64 {
        (self.number << (2 * COUNT_BITS)) | (self.failures << COUNT_BITS) | self.requests
    }

    /// Adds a request to the window with this number. A new window starts from zero.
    fn with_request(self, number: u64, outcome: Outcome) -> Self {
        let mut window = if self.number == number {
            self
        } else {
            Self {
                number,
                ..Self::default()
            }
        };
        window.requests = (window.requests + 1).min(COUNT_MAX);
        if outcome == Outcome::Failure {
            window.failures = (window.failures + 1).min(COUNT_MAX);
        }
        window
    }
}

/// Counts a request in the current window. Returns `true` if the share of failures has reached the
/// limit.
fn count_in_window(target: &TargetState, rule: &FailureRate, outcome: Outcome) -> bool {
    let window_ms = timer::millis(rule.window).max(1);
    let number = (timer::now().as_millis() / window_ms) & WINDOW_NUMBER_MASK;
    let add_request = |packed| FailureWindow::unpack(packed).with_request(number, outcome);
    let previous = target
        .failure_window
        .try_update(Relaxed, Relaxed, |packed| Some(add_request(packed).pack()))
        .unwrap_or_default();

    // `try_update` returns the old value, so the request is added once more to get the new one.
    let FailureWindow {
        failures, requests, ..
    } = add_request(previous);
    requests >= u64::from(rule.requests) && failures * 100 >= requests * u64::from(rule.percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_test_failure(target: &TargetState, rule: &Passive) -> bool {
        record_failure(target, rule, "test", || true)
    }

    #[test]
    fn failures_in_a_row_eject_and_a_success_resets_them() {
        timer::refresh();
        let rule = Passive {
            failures: 3,
            ..Passive::default()
        };
        let target = TargetState::new();
        assert!(!record_test_failure(&target, &rule) && !record_test_failure(&target, &rule));

        record_success(&target, &rule);
        assert!(
            !record_test_failure(&target, &rule)
                && !record_test_failure(&target, &rule)
                && !is_unavailable(&target)
        );
        assert!(record_test_failure(&target, &rule) && is_unavailable(&target));
        assert!(
            !record_test_failure(&target, &rule),
            "it is already ejected"
        );
    }

    #[test]
    fn a_timeout_does_not_count_while_the_target_serves_other_requests() {
        let mut rule = Passive::default();
        let target = TargetState::new();
        let waited = Duration::from_secs(60);
        assert!(is_timeout_counted(&target, &rule, waited));

        record_success(&target, &rule);
        assert!(!is_timeout_counted(&target, &rule, waited));
        assert!(
            is_timeout_counted(&target, &rule, Duration::ZERO),
            "the success came before the wait"
        );

        rule.rate.percent = 50;
        assert!(is_timeout_counted(&target, &rule, waited));
    }

    #[test]
    fn a_connect_timeout_does_not_count_while_the_target_accepts_other_connections() {
        let rule = Passive::default();
        let target = TargetState::new();
        let waited = Duration::from_secs(1);
        assert!(is_connect_timeout_counted(&target, &rule, waited));

        target.outcomes.record_connection();
        assert!(!is_connect_timeout_counted(&target, &rule, waited));
    }

    #[test]
    fn repeated_ejections_get_longer_up_to_a_limit() {
        timer::refresh();
        let rule = Passive {
            failures: 1,
            eject: Duration::from_secs(1),
            ..Passive::default()
        };
        let target = TargetState::new();
        for seconds in [1, 2, 4, 8, 16, 16] {
            assert!(record_test_failure(&target, &rule));
            let left = target.ejected_until_ms.swap(0, Relaxed) - timer::now().as_millis();
            assert_eq!(left, seconds * 1_000);
        }
        assert!(
            !record_test_failure(
                &target,
                &Passive {
                    failures: 0,
                    ..rule
                }
            ),
            "0 never ejects"
        );
    }

    #[test]
    fn a_high_failure_rate_ejects() {
        timer::refresh();
        let rate = FailureRate {
            percent: 50,
            requests: 10,
            window: Duration::from_secs(3_600),
        };
        let rule = Passive {
            failures: 0,
            rate,
            ..Passive::default()
        };
        let target = TargetState::new();
        for _ in 0..4 {
            assert!(!record_test_failure(&target, &rule));
            record_success(&target, &rule);
        }
        assert!(!record_test_failure(&target, &rule), "only nine requests");
        assert!(
            record_test_failure(&target, &rule),
            "six of ten requests failed"
        );
        assert!(is_unavailable(&target));
    }

    #[test]
    fn a_low_failure_rate_does_not_eject() {
        timer::refresh();
        let rate = FailureRate {
            percent: 50,
            requests: 10,
            window: Duration::from_secs(3_600),
        };
        let rule = Passive {
            failures: 0,
            rate,
            ..Passive::default()
        };
        let target = TargetState::new();
        for _ in 0..100 {
            record_success(&target, &rule);
            record_success(&target, &rule);
            assert!(!record_test_failure(&target, &rule));
        }
    }

    #[test]
    fn the_limit_of_ejections_is_respected() {
        timer::refresh();
        let rule = Passive {
            failures: 1,
            ..Passive::default()
        };
        let target = TargetState::new();
        assert!(!record_failure(&target, &rule, "test", || false) && !is_unavailable(&target));
        assert!(record_test_failure(&target, &rule));
    }
}
