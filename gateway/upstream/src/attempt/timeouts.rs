//! The time limits of a request and its attempts.

use std::time::Duration;

use gateway_core::{
    client::upload::Progress,
    message::reason::Reason,
    support::timer::{self, CoarseInstant},
};
use model::{route::RouteTimeout, upstream::Timeout};

use crate::retry::FailureKind;

/// The time limits for forwarding one request. The default has none, for callers with their own
/// timer.
#[derive(Debug, Default, Clone, Copy)]
pub struct Timeouts {
    /// From the start of an attempt to the head of its response.
    attempt: Option<Duration>,
    /// From the start of forwarding to the end of the response, including all retries.
    total: Option<Duration>,
    /// The deadline that follows from `total`.
    pub ends_at: Option<CoarseInstant>,
    /// True if the client has chosen `total`.
    pub(crate) is_from_client: bool,
    /// True if the request says how long its client waits.
    has_client_deadline: bool,
    /// True if the upstream's `response` applies.
    has_response_limit: bool,
    /// True if the upstream's `idle` applies.
    has_idle_limit: bool,
}

/// The time limits of one attempt, up to the head of its response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttemptLimits {
    /// From the last byte of the request.
    pub(super) response: Duration,
    /// The deadline.
    pub(super) ends_at: Option<CoarseInstant>,
}

impl Timeouts {
    /// Starts the clock. The route's limits take precedence over the limits of the upstream, and no
    /// default shortens a configured limit.
    pub fn new(upstream: &Timeout, route: &RouteTimeout) -> Self {
        let attempt = non_zero(route.attempt.unwrap_or(upstream.attempt));
        let total = match route.request {
            Some(limit) => non_zero(limit),
            // The upstream's total must leave time for the route's attempt timeout.
            None => {
                non_zero(upstream.request).map(|limit| limit.max(route.attempt.unwrap_or_default()))
            }
        };

        // The response timeout must not cut a longer timeout short. A timeout of the route
        // overrides it in any case, but one of the upstream overrides only its default.
        let is_longer = |limit: Duration| limit.is_zero() || limit > upstream.response_or_default();
        let replaces_response = match route.attempt.or(route.request) {
            Some(limit) => is_longer(limit),
            None => upstream.response.is_none() && attempt.or(total).is_some_and(is_longer),
        };

        Self {
            attempt,
            total,
            ends_at: total.map(timer::after),
            is_from_client: false,
            has_client_deadline: false,
            has_response_limit: !replaces_response,
            has_idle_limit: upstream.idle.is_some() || total.is_none(),
        }
    }

    /// Returns the limit from the last byte of the request to the head of the response.
    pub(crate) fn response(&self, upstream: &Timeout) -> Duration {
        if !self.has_response_limit {
            return Duration::MAX;
        }
        let limit = upstream.response_or_default();
        // A long poll waits until its deadline. Any client can set that, so `idle` still applies.
        if self.has_client_deadline && upstream.response.is_none() {
            let idle = non_zero(upstream.idle_or_default());
            return idle.map_or(Duration::MAX, |idle| idle.max(limit));
        }
        limit
    }

    /// Returns the limit for a pause in the body of the response. Zero means no limit.
    pub fn idle(&self, upstream: &Timeout) -> Duration {
        if self.has_idle_limit {
            upstream.idle_or_default()
        } else {
            Duration::ZERO
        }
    }

    /// Starts the clock of an attempt.
    pub(super) fn start_attempt(&self, upstream: &Timeout) -> AttemptLimits {
        let mut ends_at = self.attempt.map(timer::after);
        if !self.has_response_limit && !self.is_from_client {
            // An HTTP/2 connection is only retired as dead if an attempt on it times out. Without a
            // response timeout, the attempt must therefore watch the total timeout itself.
            ends_at = ends_at.or(self.ends_at);
        }
        AttemptLimits {
            response: self.response(upstream),
            ends_at,
        }
    }

    /// Applies the deadline that the request itself asks for. It caps the total timeout, and
    /// replaces the default of the response timeout.
    pub fn with_client_deadline(mut self, requested: Option<Duration>) -> Self {
        let Some(requested) = requested else {
            return self;
        };
        self.has_client_deadline = true;
        if self.total.is_some_and(|total| total <= requested) {
            return self;
        }
        Self {
            total: Some(requested),
            ends_at: Some(timer::after(requested)),
            is_from_client: true,
            ..self
        }
    }
}

/// In the config, zero means no limit.
fn non_zero(limit: Duration) -> Option<Duration> {
    (!limit.is_zero()).then_some(limit)
}

fn has_passed(deadline: Option<CoarseInstant>) -> bool {
    deadline.is_some_and(|deadline| timer::now() >= deadline)
}

/// Returns which timeout has expired: the total timeout or the response timeout.
pub(super) fn timeout_reason(ends_at: Option<CoarseInstant>) -> Reason {
    if has_passed(ends_at) {
        Reason::RequestTimeout
    } else {
        Reason::ResponseTimeout
    }
}

/// When to check the time limits again: after `wait`, or at the end of the attempt.
pub(super) fn next_check(wait: Duration, ends_at: Option<CoarseInstant>) -> CoarseInstant {
    let check_at = timer::after(wait);
    ends_at.map_or(check_at, |ends_at| check_at.min(ends_at))
}

/// Returns the time left until the response timeout, or which side caused it to expire. The timer
/// starts when the last byte of the request is sent. During the upload, it runs only while the
/// target accepts no data: `unread_since` returns when that began, or zero.
pub(super) fn remaining_time(
    limit: Duration,
    ends_at: Option<CoarseInstant>,
    upload: Option<&Progress>,
    unread_since: impl FnOnce(&Progress) -> CoarseInstant,
) -> Result<Duration, FailureKind> {
    let is_past_deadline = has_passed(ends_at);
    let Some(upload) = upload else {
        return Err(FailureKind::Timeout);
    };

    let since = match (upload.ended_at(), unread_since(upload)) {
        // A buffered body counts as ended while its bytes are still being written.
        (Some(ended), _) => ended.max(upload.moved_at()),
        (None, CoarseInstant::ZERO) if is_past_deadline => return Err(FailureKind::Client),
        // The target is waiting for the client.
        (None, CoarseInstant::ZERO) => return Ok(limit),
        (None, since) => since,
    };

    let remaining = limit.saturating_sub(timer::now().since(since));
    if is_past_deadline || remaining.is_zero() {
        return Err(FailureKind::Timeout);
    }
    Ok(remaining)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds after which a silent target fails: before its response, and in the body.
    fn waits(upstream: &str, route: &str) -> [u64; 2] {
        let upstream: Timeout = serde_json::from_str(upstream).unwrap();
        let timeouts = Timeouts::new(&upstream, &serde_json::from_str(route).unwrap());
        let total = timeouts.total.unwrap_or(Duration::MAX);

        let head = timeouts
            .response(&upstream)
            .min(timeouts.attempt.unwrap_or(total));
        let idle = timeouts.idle(&upstream);
        let body = if idle.is_zero() { total } else { idle };
        [head, body].map(|limit| limit.min(total).as_secs())
    }

    #[test]
    fn a_call_waits_for_its_deadline_unless_the_upstream_sets_a_shorter_limit() {
        for (upstream, deadline_s, expected_s) in [
            ("{}", 5, 5),
            ("{}", 70, 70),
            ("{}", 3_600, 300),
            (r#"{"idle":"0s"}"#, 3_600, 3_600),
            (r#"{"idle":"1s"}"#, 70, 60),
            (r#"{"response":"15s"}"#, 70, 15),
            (r#"{"request":"20s"}"#, 70, 20),
            (r#"{"request":"20s"}"#, 5, 5),
        ] {
            let timeout: Timeout = serde_json::from_str(upstream).unwrap();
            let timeouts = Timeouts::new(&timeout, &RouteTimeout::default())
                .with_client_deadline(Some(Duration::from_secs(deadline_s)));
            let wait = timeouts.response(&timeout).min(timeouts.total.unwrap());
            assert_eq!(wait.as_secs(), expected_s, "{upstream} {deadline_s}");
        }
    }

    #[test]
    fn no_default_shortens_a_configured_timeout() {
        for (upstream, route, expected) in [
            ("{}", "{}", [60, 300]),
            ("{}", r#"{"request":"2s"}"#, [2, 2]),
            ("{}", r#"{"request":"600s"}"#, [600, 600]),
            ("{}", r#"{"attempt":"120s"}"#, [120, 300]),
            ("{}", r#"{"request":"0s"}"#, [u64::MAX, 300]),
            (r#"{"request":"600s"}"#, "{}", [600, 600]),
            (r#"{"attempt":"120s"}"#, "{}", [120, 300]),
            (
                r#"{"request":"600s","response":"15s","idle":"300s"}"#,
                "{}",
                [15, 300],
            ),
            (
                r#"{"response":"1s","idle":"9s"}"#,
                r#"{"request":"120s"}"#,
                [120, 9],
            ),
            (r#"{"attempt":"1s"}"#, r#"{"request":"120s"}"#, [1, 120]),
            (r#"{"request":"5s"}"#, r#"{"attempt":"120s"}"#, [120, 120]),
        ] {
            assert_eq!(waits(upstream, route), expected, "{upstream} {route}");
        }
    }

    #[test]
    fn an_attempt_ends_at_its_deadline_and_a_slow_client_is_not_retried() {
        let limit = Duration::from_secs(60);
        let now = timer::now();
        let later = timer::after(limit * 2);
        let upload = Progress::default();
        let remaining = |ends_at, unread_since| {
            remaining_time(limit, Some(ends_at), Some(&upload), |_| unread_since)
        };

        assert_eq!(remaining(later, CoarseInstant::ZERO), Ok(limit));
        assert_eq!(
            remaining(now, CoarseInstant::ZERO),
            Err(FailureKind::Client)
        );
        assert_eq!(remaining(later, now), Ok(limit));
        assert_eq!(remaining(now, now), Err(FailureKind::Timeout));

        assert_eq!(next_check(limit, Some(now)), now);
        assert_eq!(next_check(limit, Some(later)), timer::after(limit));
    }
}
