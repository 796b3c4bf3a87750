//! Validates upstreams.

use std::{ops::RangeInclusive, time::Duration};

use super::{Violations, health, text, transport};
use crate::{
    TextOrSecret, Upstream,
    upstream::{
        ATTEMPTS_MAX, BODY_BYTES_MAX, Backoff, HEADERS_MAX, HEDGES_MAX, Hedge, LIMIT_MAX, LIST_MAX, Limits,
        MIN_PER_S_MAX, Retry, TARGETS_MAX, Timeout,
    },
};

const BACKOFF_MAX: Duration = Duration::from_secs(60);
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
pub(super) const TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(1)..=TIMEOUT_MAX;
/// One day: the maximum total timeout of a request, and the maximum idle timeout of a stream.
pub(super) const TOTAL_MAX: Duration = Duration::from_secs(86_400);

pub(super) fn check(upstream: &Upstream, violations: &mut Violations) {
    let targets = &upstream.targets;
    if targets.is_empty() {
        violations.add("targets", "is empty: an upstream needs at least one target");
    }
    if targets.len() > TARGETS_MAX {
        violations
            .add("targets", format!("has {} targets, but at most {TARGETS_MAX} are allowed", targets.len()));
    }
    super::balance::check(upstream, violations);
    if !targets.is_empty() && targets.iter().all(|target| target.weight == 0) {
        violations.add("targets", "all have the weight 0, so none would receive requests");
    }
    let mut seen = std::collections::BTreeSet::new();
    for (at, target) in targets.iter().enumerate() {
        violations.report(format_args!("targets[{at}].address"), text::check_address(&target.address));
        if !seen.insert(&target.address) {
            violations.add(format!("targets[{at}].address"), format!("{:?} occurs twice", target.address));
        }
    }
    check_headers(upstream, violations);
    check_retry(&upstream.retry, violations);
    if let Some(hedge) = &upstream.hedge {
        check_hedge(hedge, upstream, violations);
    }
    check_timeout(&upstream.timeout, violations);
    check_limits(&upstream.limits, violations);
    transport::check(upstream, violations);
    health::check(upstream, violations);
}

/// Checks the names in `headers`, and the host. The data plane checks the other values.
fn check_headers(upstream: &Upstream, violations: &mut Violations) {
    violations.check_length("headers", upstream.headers.len(), HEADERS_MAX);
    let mut seen = std::collections::BTreeSet::new();
    for (name, value) in &upstream.headers {
        let (location, lower) = (format!("headers.{name}"), name.to_ascii_lowercase());
        let checked = match (lower.as_str(), value) {
            ("host", TextOrSecret::Text(host)) => text::check_host_header(host),
            ("host", TextOrSecret::Secret(_)) => Err("can't be a secret: write the host".to_owned()),
            ("authorization", _) if upstream.token.is_some() => {
                Err("is also set by token: remove one of them".to_owned())
            }
            _ => text::check_header_is_changeable(name),
        };
        violations.report(&location, checked);
        if !seen.insert(lower) {
            violations.add(&location, "occurs twice, with different upper and lower case");
        }
    }
}

fn check_retry(retry: &Retry, violations: &mut Violations) {
    violations.check_max("retry.attempts", retry.attempts, ATTEMPTS_MAX);
    violations.check_max("retry.budget.percent", retry.budget.percent, 100);
    violations.check_max("retry.budget.min_per_s", retry.budget.min_per_s, MIN_PER_S_MAX);
    violations.check_range("retry.body_bytes_max", retry.body_bytes_max, ..=BODY_BYTES_MAX, "at most 1MiB");
    violations.check_length("retry.on", retry.on.len(), LIST_MAX);
    violations.check_length("retry.methods", retry.methods.len(), LIST_MAX);
    for (at, method) in retry.methods.iter().enumerate() {
        violations.report(format!("retry.methods[{at}]"), text::check_method(method));
    }
    let Backoff { base, max } = retry.backoff;
    violations.check_range("retry.backoff.max", max, ..=BACKOFF_MAX, "at most 1m");
    violations.check_range("retry.backoff.base", base, ..=max, "at most max");
}

fn check_hedge(hedge: &Hedge, upstream: &Upstream, violations: &mut Violations) {
    let Timeout { response, attempt, .. } = upstream.timeout;
    if hedge.after.is_zero() || hedge.after >= response || (!attempt.is_zero() && hedge.after >= attempt) {
        violations
            .add("hedge.after", "must be at least 1ms, and less than timeout.response and timeout.attempt");
    }
    if !(1..=HEDGES_MAX).contains(&hedge.max) {
        violations.add("hedge.max", format!("is {}, but must be from 1 to {HEDGES_MAX}", hedge.max));
    } else if hedge.max > upstream.retry.attempts {
        let attempts = upstream.retry.attempts;
        violations.add("hedge.max", format!("must be at most retry.attempts ({attempts}), because each additional request counts as a retry"));
    }
}

fn check_timeout(timeout: &Timeout, violations: &mut Violations) {
    violations.check_range("timeout.connect", timeout.connect, TIMEOUT, "from 1ms to 1h");
    violations.check_range("timeout.response", timeout.response, TIMEOUT, "from 1ms to 1h");
    let rule = "at most 1h; 0s means that connections are used once";
    violations.check_range("timeout.keep_alive", timeout.keep_alive, ..=TIMEOUT_MAX, rule);
    let (hour, day) = ("at most 1h; 0s means no limit", "at most 1d; 0s means no limit");
    violations.check_range("timeout.attempt", timeout.attempt, ..=TIMEOUT_MAX, hour);
    violations.check_range("timeout.idle", timeout.idle, ..=TOTAL_MAX, day);
    violations.check_range("timeout.request", timeout.request, ..=TOTAL_MAX, day);
}

fn check_limits(limits: &Limits, violations: &mut Violations) {
    violations.check_max("limits.requests", limits.requests, LIMIT_MAX);
    violations.check_max("limits.connections", limits.connections, LIMIT_MAX);
    violations.check_max("limits.pending", limits.pending, LIMIT_MAX);
}
