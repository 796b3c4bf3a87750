//! Validates upstreams.

use std::time::Duration;

use super::{Violations, health, text, transport};
use crate::{
    Upstream,
    upstream::{
        ATTEMPTS_MAX, After, BODY_BYTES_MAX, Backoff, HEDGES_MAX, Hedge, LIMIT_MAX, LIST_MAX, Limits,
        MIN_PER_S_MAX, Retry, TARGETS_MAX, Timeout,
    },
};

const BACKOFF_MAX: Duration = Duration::from_secs(60);
const PERCENTS: std::ops::RangeInclusive<u8> = 50..=99;
const FLOOR_MAX: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);
/// One day: the limit for the duration of an exchange, and for silence on a stream.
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
        if let Err(error) = text::check_address(&target.address) {
            violations.add(format!("targets[{at}].address"), error);
        }
        if !seen.insert(&target.address) {
            violations.add(format!("targets[{at}].address"), format!("{:?} occurs twice", target.address));
        }
    }
    check_retry(&upstream.retry, violations);
    if let Some(hedge) = &upstream.hedge {
        check_hedge(hedge, upstream, violations);
    }
    check_timeout(&upstream.timeout, violations);
    check_limits(&upstream.limits, violations);
    transport::check(upstream, violations);
    health::check(upstream, violations);
}

fn check_retry(retry: &Retry, violations: &mut Violations) {
    let mut check_max = |location: &str, have: u32, most: u32| {
        if have > most {
            violations.add(format!("retry.{location}"), format!("is {have}, but must be at most {most}"));
        }
    };
    check_max("attempts", retry.attempts, ATTEMPTS_MAX);
    check_max("budget.percent", retry.budget.percent, 100);
    check_max("budget.min_per_s", retry.budget.min_per_s, MIN_PER_S_MAX);
    if retry.body_bytes_max > BODY_BYTES_MAX {
        violations.add("retry.body_bytes_max", "must be at most 1MiB");
    }
    if retry.on.len() > LIST_MAX {
        violations
            .add("retry.on", format!("has {} items, but at most {LIST_MAX} are allowed", retry.on.len()));
    }
    if retry.methods.len() > LIST_MAX {
        violations.add(
            "retry.methods",
            format!("has {} items, but at most {LIST_MAX} are allowed", retry.methods.len()),
        );
    }
    for (at, method) in retry.methods.iter().enumerate() {
        if let Err(error) = text::check_method(method) {
            violations.add(format!("retry.methods[{at}]"), error);
        }
    }
    let Backoff { base, max } = retry.backoff;
    if max > BACKOFF_MAX {
        violations.add("retry.backoff.max", "must be at most 1m");
    }
    if base > max {
        violations.add("retry.backoff.base", "must be at most max");
    }
}

fn check_hedge(hedge: &Hedge, upstream: &Upstream, violations: &mut Violations) {
    let Timeout { response, attempt, .. } = upstream.timeout;
    let is_too_late = |after: Duration| after >= response || (!attempt.is_zero() && after >= attempt);
    match hedge.after {
        After::Time(after) if after.is_zero() || is_too_late(after) => {
            violations.add(
                "hedge.after",
                "must be at least 1ms, and less than timeout.response and timeout.attempt",
            );
        }
        After::Percentile(percent) if !PERCENTS.contains(&percent) => {
            violations.add("hedge.after", format!("is p{percent}, but must be from p50 to p99"));
        }
        After::Time(_) | After::Percentile(_) => {}
    }
    if hedge.floor.is_zero() || hedge.floor > FLOOR_MAX {
        violations.add("hedge.floor", "must be from 1ms to 1m");
    }
    if !(1..=HEDGES_MAX).contains(&hedge.max) {
        violations.add("hedge.max", format!("is {}, but must be from 1 to {HEDGES_MAX}", hedge.max));
    } else if hedge.max > upstream.retry.attempts {
        let attempts = upstream.retry.attempts;
        violations.add("hedge.max", format!("must be at most retry.attempts ({attempts}), because each additional request counts as a retry"));
    }
}

fn check_timeout(timeout: &Timeout, violations: &mut Violations) {
    for (location, timeout) in [("connect", timeout.connect), ("response", timeout.response)] {
        if timeout.is_zero() || timeout > TIMEOUT_MAX {
            violations.add(format!("timeout.{location}"), "must be from 1ms to 1h");
        }
    }
    if timeout.keep_alive > TIMEOUT_MAX {
        violations.add("timeout.keep_alive", "must be at most 1h; 0s means that connections are used once");
    }
    for (location, timeout, most) in [
        ("attempt", timeout.attempt, TIMEOUT_MAX),
        ("idle", timeout.idle, TOTAL_MAX),
        ("request", timeout.request, TOTAL_MAX),
    ] {
        if timeout > most {
            let most = crate::duration::format(most);
            violations
                .add(format!("timeout.{location}"), format!("must be at most {most}; 0s means no limit"));
        }
    }
}

fn check_limits(limits: &Limits, violations: &mut Violations) {
    for (location, limit) in
        [("requests", limits.requests), ("connections", limits.connections), ("pending", limits.pending)]
    {
        if limit > LIMIT_MAX {
            violations
                .add(format!("limits.{location}"), format!("is {limit}, but must be at most {LIMIT_MAX}"));
        }
    }
}
