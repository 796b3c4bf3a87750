//! Validates upstreams.

use super::{Violations, health, text, transport};
use crate::{
    TextOrSecret, Upstream,
    upstream::{Hedge, Limits, Retry},
};

pub(super) fn check(upstream: &Upstream, violations: &mut Violations) {
    let targets = &upstream.targets;
    super::balance::check(upstream, violations);
    if !targets.is_empty() && targets.iter().all(|target| target.weight == 0) {
        violations.add(
            "targets",
            "all have the weight 0, so none would receive requests",
        );
    }
    super::target::check(targets, violations);

    check_headers(upstream, violations);
    check_retry(&upstream.retry, violations);
    if let Some(hedge) = &upstream.hedge {
        check_hedge(hedge, upstream, violations);
    }
    let is_unlimited = upstream.limits.connections == 0;
    if is_unlimited && upstream.limits.pending != Limits::default().pending {
        violations.add(
            "limits.pending",
            "has no effect without limits.connections: set that too",
        );
    }

    transport::check(upstream, violations);
    health::check(upstream, violations);
}

/// Checks the names in `headers`, and the host. The data plane checks the other values.
fn check_headers(upstream: &Upstream, violations: &mut Violations) {
    let mut seen = std::collections::BTreeSet::new();
    for (name, value) in &upstream.headers {
        let location = format!("headers.{name}");
        let lower = name.to_ascii_lowercase();
        let checked = match (lower.as_str(), value) {
            ("host", TextOrSecret::Text(host)) => text::check_host_header(host),
            ("host", TextOrSecret::Secret(_)) => {
                Err("can't be a secret: write the host".to_owned())
            }
            ("authorization", _) if upstream.token.is_some() => {
                Err("is also set by token: remove one of them".to_owned())
            }
            _ => text::check_header_is_changeable(name),
        };
        violations.report(&location, checked);
        if !seen.insert(lower) {
            violations.add(
                &location,
                "occurs twice, with different upper and lower case",
            );
        }
    }
}

fn check_retry(retry: &Retry, violations: &mut Violations) {
    for (index, method) in retry.methods.iter().enumerate() {
        violations.report(
            format!("retry.methods[{index}]"),
            text::check_method(method),
        );
    }
    if retry.backoff.base > retry.backoff.max {
        violations.add("retry.backoff.base", "must be at most max");
    }
}

fn check_hedge(hedge: &Hedge, upstream: &Upstream, violations: &mut Violations) {
    let response_timeout = upstream.timeout.response_or_default();
    let attempt_timeout = upstream.timeout.attempt;
    // A timeout of 0 means that attempts have no limit.
    let outlasts_attempt = !attempt_timeout.is_zero() && hedge.after >= attempt_timeout;
    if hedge.after >= response_timeout || outlasts_attempt {
        violations.add(
            "hedge.after",
            "must be less than timeout.response and timeout.attempt",
        );
    }
    if hedge.max > upstream.retry.attempts {
        let attempts = upstream.retry.attempts;
        violations.add(
            "hedge.max",
            format!(
                "must be at most retry.attempts ({attempts}), because each additional request \
                 counts as a retry"
            ),
        );
    }
}
