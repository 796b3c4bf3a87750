//! The time limits of a request and its attempts.

use std::time::Duration;

use gateway_core::{client::upload::Progress, message::reason::Reason, support::timer};
use model::route::RouteTimeout;

use crate::{compiled::CompiledUpstream, retry::FailureKind};

/// The time limits for forwarding one request.
#[derive(Debug, Default, Clone, Copy)]
pub struct Timeouts {
    /// From the start of an attempt to the head of its response.
    pub(super) attempt: Option<Duration>,
    /// From the start of forwarding to the end of the response, including all retries.
    total: Option<Duration>,
    /// The deadline that follows from `total`, on the clock of [`timer::now_ms`].
    pub end_ms: Option<u64>,
    /// True if the client has chosen `total`.
    pub(crate) is_from_client: bool,
}

impl Timeouts {
    /// Starts the clock. The route's limits take precedence over the limits of the upstream.
    pub fn new(upstream: &CompiledUpstream, route: &RouteTimeout) -> Self {
        let spec = &upstream.spec.timeout;
        let limit = |limit: Duration| Some(limit).filter(|limit| !limit.is_zero());
        let total = limit(route.request.unwrap_or(spec.request));
        let end_ms = total.map(timer::after);
        Self { attempt: limit(route.attempt.unwrap_or(spec.attempt)), total, end_ms, is_from_client: false }
    }

    /// Caps the total timeout at `given`, a limit that the request itself asks for.
    pub fn capped_at(self, given: Option<Duration>) -> Self {
        match given.filter(|given| self.total.is_none_or(|total| *given < total)) {
            None => self,
            Some(given) => {
                let end_ms = timer::after(given);
                Self { total: Some(given), end_ms: Some(end_ms), is_from_client: true, ..self }
            }
        }
    }
}

/// Returns which timeout has expired: the total timeout or the response timeout.
pub(super) fn timeout_reason(end_ms: Option<u64>) -> Reason {
    let is_over = end_ms.is_some_and(|end_ms| timer::now_ms() >= end_ms);
    if is_over { Reason::RequestTimeout } else { Reason::ResponseTimeout }
}

/// When to check the time limits again: after `wait`, or at the end of the attempt.
pub(super) fn next_check_ms(wait: Duration, end_ms: Option<u64>) -> u64 {
    let at_ms = timer::after(wait);
    end_ms.map_or(at_ms, |end_ms| at_ms.min(end_ms))
}

/// Returns the time left until the response timeout, or which side caused it to expire. The timer
/// starts when the last byte of the request is sent. During the upload, it runs only while the
/// target accepts no data: `unread_since_ms` returns when that began, or 0.
pub(super) fn remaining_time(
    limit: Duration,
    end_ms: Option<u64>,
    upload: Option<&Progress>,
    unread_since_ms: impl FnOnce(&Progress) -> u64,
) -> Result<Duration, FailureKind> {
    let is_over = end_ms.is_some_and(|end_ms| timer::now_ms() >= end_ms);
    let Some(upload) = upload else { return Err(FailureKind::Timeout) };
    let since = match (upload.ended_at_ms(), unread_since_ms(upload)) {
        // A buffered body counts as ended while its bytes are still being written.
        (Some(ended), _) => ended.max(upload.moved_at_ms()),
        (None, 0) if is_over => return Err(FailureKind::Client),
        // The target is waiting for the client.
        (None, 0) => return Ok(limit),
        (None, since) => since,
    };
    let passed = Duration::from_millis(timer::now_ms().saturating_sub(since));
    limit.checked_sub(passed).filter(|left| !is_over && !left.is_zero()).ok_or(FailureKind::Timeout)
}
