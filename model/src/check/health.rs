//! Validates the health settings of an upstream.

use std::time::Duration;

use super::{Violations, text};
use crate::{
    Upstream,
    upstream::{Active, HttpCheck, Passive, Protocol},
};

const EJECT_MAX: Duration = Duration::from_secs(3_600);
const WINDOW_MAX: Duration = Duration::from_secs(3_600);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
const REQUESTS_MAX: u32 = 10_000;
const IN_A_ROW_MAX: u32 = 100;
const CHECKERS_MAX: u32 = 64;
const LIST_MAX: usize = 32;
const SERVICE_BYTES_MAX: usize = 200;

pub(super) fn check(upstream: &Upstream, violations: &mut Violations) {
    check_passive(&upstream.health.passive, violations);
    if let Some(checks) = &upstream.health.active {
        check_active(checks, upstream, violations);
    }
}

fn check_passive(passive: &Passive, violations: &mut Violations) {
    if passive.eject.is_zero() || passive.eject > EJECT_MAX {
        violations.add("health.passive.eject", "must be from 1ms to 1h");
    }
    if passive.on.len() > LIST_MAX {
        violations.add(
            "health.passive.on",
            format!("has {} items, but at most {LIST_MAX} are allowed", passive.on.len()),
        );
    }
    if passive.slow > EJECT_MAX {
        violations.add("health.passive.slow", "must be at most 1h; 0s means no limit");
    }
    if passive.max_ejected > 100 {
        violations.add("health.passive.max_ejected", "must be a percentage from 0 to 100");
    }
    let rate = &passive.rate;
    if rate.percent > 100 {
        violations.add("health.passive.rate.percent", "must be from 0 to 100");
    }
    if !(1..=REQUESTS_MAX).contains(&rate.requests) {
        violations.add("health.passive.rate.requests", "must be from 1 to 10,000");
    }
    if rate.window < INTERVAL_MIN || rate.window > WINDOW_MAX {
        violations.add("health.passive.rate.window", "must be from 100ms to 1h");
    }
}

fn check_active(active: &Active, upstream: &Upstream, violations: &mut Violations) {
    let ways = [active.http.is_some(), active.tcp.is_some(), active.grpc.is_some()];
    if ways.iter().filter(|there| **there).count() != 1 {
        violations.add("health.active", "must have exactly one of http, tcp and grpc");
    }
    if active.interval < INTERVAL_MIN || active.interval > INTERVAL_MAX {
        violations.add("health.active.interval", "must be from 100ms to 1h");
    }
    if active.timeout.is_zero() || active.timeout > active.interval {
        violations.add("health.active.timeout", "must be from 1ms to the interval");
    }
    for (location, count) in [("healthy", active.healthy), ("unhealthy", active.unhealthy)] {
        if !(1..=IN_A_ROW_MAX).contains(&count) {
            violations.add(format!("health.active.{location}"), "must be from 1 to 100");
        }
    }
    if active.checkers > CHECKERS_MAX {
        violations
            .add("health.active.checkers", "must be from 0 to 64; with 0, every node checks all targets");
    }
    if let Some(check) = &active.http {
        check_http(check, violations);
    }
    if let Some(check) = &active.grpc {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
        if check.service.len() > SERVICE_BYTES_MAX || !check.service.bytes().all(good) {
            violations
                .add("health.active.grpc.service", "is not a valid service name: write it as shop.v1.Orders");
        }
        let speaks_http2 = match upstream.protocol {
            Protocol::Http1 => false,
            Protocol::Http2 => true,
            Protocol::Auto => upstream.tls.is_some(),
        };
        if !speaks_http2 {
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
