//! Validates the health settings of an upstream.

use std::{ops::RangeInclusive, time::Duration};

use super::{
    Violations, text,
    upstream::{TIMEOUT, TIMEOUT_MAX},
};
use crate::{
    Upstream,
    upstream::{Active, HttpCheck, Passive},
};

const INTERVAL: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3_600);
const LIST_MAX: usize = 32;
const SERVICE_BYTES_MAX: usize = 200;

pub(super) fn check(upstream: &Upstream, violations: &mut Violations) {
    check_passive(&upstream.health.passive, violations);
    if let Some(checks) = &upstream.health.active {
        check_active(checks, upstream, violations);
    }
}

fn check_passive(passive: &Passive, violations: &mut Violations) {
    let Passive { eject, on, slow, max_ejected, rate, .. } = passive;
    violations.check_range("health.passive.eject", *eject, TIMEOUT, "from 1ms to 1h");
    violations.check_length("health.passive.on", on.len(), LIST_MAX);
    violations.check_range("health.passive.slow", *slow, ..=TIMEOUT_MAX, "at most 1h; 0s means no limit");
    violations.check_range("health.passive.max_ejected", *max_ejected, 0..=100, "a percentage from 0 to 100");
    violations.check_range("health.passive.rate.percent", rate.percent, 0..=100, "from 0 to 100");
    violations.check_range("health.passive.rate.requests", rate.requests, 1..=10_000, "from 1 to 10,000");
    violations.check_range("health.passive.rate.window", rate.window, INTERVAL, "from 100ms to 1h");
}

fn check_active(active: &Active, upstream: &Upstream, violations: &mut Violations) {
    let ways = [active.http.is_some(), active.tcp.is_some(), active.grpc.is_some()];
    if ways.iter().filter(|there| **there).count() != 1 {
        violations.add("health.active", "must have exactly one of http, tcp and grpc");
    }
    violations.check_range("health.active.interval", active.interval, INTERVAL, "from 100ms to 1h");
    // A short interval must work with the default timeout.
    if active.timeout.is_zero() || active.timeout > active.interval.max(Active::default().timeout) {
        violations.add("health.active.timeout", "must be from 1ms to the interval");
    }
    violations.check_range("health.active.healthy", active.healthy, 1..=100, "from 1 to 100");
    violations.check_range("health.active.unhealthy", active.unhealthy, 1..=100, "from 1 to 100");
    let rule = "from 0 to 64; with 0, every node checks all targets";
    violations.check_range("health.active.checkers", active.checkers, 0..=64, rule);
    if let Some(check) = &active.http {
        check_http(check, violations);
    }
    if let Some(check) = &active.grpc {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        if check.service.len() > SERVICE_BYTES_MAX || !check.service.bytes().all(good) {
            violations
                .add("health.active.grpc.service", "is not a valid service name: write it as shop.v1.Orders");
        }
        if !upstream.can_use_http2() {
            violations.add("health.active.grpc", "needs HTTP/2: set protocol: http2 for the upstream");
        }
    }
}

fn check_http(check: &HttpCheck, violations: &mut Violations) {
    let plain = check.path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if !check.path.starts_with('/') || !plain || check.path.len() > 4_096 {
        violations.add(
            "health.active.http.path",
            format!("{:?} is not a valid path: write it as /healthz", check.path),
        );
    }
    if check.method != "GET" && check.method != "HEAD" {
        violations.add("health.active.http.method", "must be GET or HEAD");
    }
    if !check.host.is_empty()
        && text::check_host(check.host.split(':').next().unwrap_or_default()).is_err()
        && text::check_address(&check.host).is_err()
    {
        violations.add("health.active.http.host", format!("{:?} is not a valid host", check.host));
    }
    if check.statuses.len() > LIST_MAX {
        violations.add("health.active.http.statuses", format!("may have at most {LIST_MAX} items"));
    }
}
