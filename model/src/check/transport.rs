//! Validates the HTTP/2 and TLS settings of an upstream.

use std::{ops::RangeInclusive, time::Duration};

use super::{Violations, text};
use crate::{
    Upstream,
    upstream::{CA_BYTES_MAX, Http2, NAMES_MAX, Protocol, STREAMS},
};

const STREAM_WINDOW: RangeInclusive<u64> = 16 << 10..=16 << 20;
/// The maximum number of bytes that the targets may send on a connection before any client has
/// received them.
const WINDOWS_MAX: u64 = 1 << 30;
const FRAME: RangeInclusive<u64> = 16 << 10..=1 << 20;
const PING: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3_600);

pub(super) fn check(upstream: &Upstream, violations: &mut Violations) {
    if let Some(http2) = &upstream.http2 {
        check_http2(http2, upstream, violations);
    }
    let Some(tls) = &upstream.tls else { return };
    if let Some(sni) = &tls.sni
        && (text::check_host(sni).is_err() || sni.parse::<std::net::IpAddr>().is_ok() || sni.starts_with('['))
    {
        violations.add(
            "tls.sni",
            format!("{sni:?} is not a valid DNS name: write it in lower case, without a port"),
        );
    }
    if tls.sni.is_some() && tls.sni_from != Default::default() {
        violations.add("tls.sni_from", "has no effect if sni is set: remove one of them");
    }
    if let Some(name) = &tls.name
        && name.parse::<std::net::IpAddr>().is_err()
        && (text::check_host(name).is_err() || name.starts_with('['))
    {
        violations.add(
            "tls.name",
            format!(
                "{name:?} is neither a DNS name nor an IP address: write it in lower case, without a port"
            ),
        );
    }
    check_names(&tls.names, violations);
    if tls.name.is_some() && !tls.names.is_empty() {
        violations.add("tls.name", "can't be used together with names: write all names there");
    }
    if !tls.verify {
        let fields =
            [("name", tls.name.is_some()), ("names", !tls.names.is_empty()), ("ca", tls.ca.is_some())];
        for (field, is_there) in fields {
            if is_there {
                violations
                    .add(format!("tls.{field}"), "has no effect if verify is false: remove one of them");
            }
        }
    }
    if tls.ca.as_ref().is_some_and(|ca| ca.len() > CA_BYTES_MAX) {
        violations.add("tls.ca", format!("is larger than {CA_BYTES_MAX} bytes"));
    }
}

/// Checks the names and URIs that certificates of targets may have.
fn check_names(names: &[String], violations: &mut Violations) {
    if names.len() > NAMES_MAX {
        violations
            .add("tls.names", format!("has {} items, but at most {NAMES_MAX} are allowed", names.len()));
    }
    for (at, name) in names.iter().enumerate() {
        let is_uri = name.split_once("://").is_some_and(|(scheme, rest)| {
            let is_scheme = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
            scheme.starts_with(|first: char| first.is_ascii_alphabetic())
                && scheme.bytes().all(is_scheme)
                && !rest.is_empty()
                && rest.bytes().all(|byte| byte.is_ascii_graphic())
        });
        let is_address = name.parse::<std::net::IpAddr>().is_ok();
        if !is_uri && !is_address && (text::check_host(name).is_err() || name.starts_with('[')) {
            violations.add(
                format!("tls.names[{at}]"),
                format!("{name:?} is neither a DNS name, an IP address nor a URI, as spiffe://example/shop"),
            );
        }
    }
}

fn check_http2(http2: &Http2, upstream: &Upstream, violations: &mut Violations) {
    let is_spoken = match upstream.protocol {
        Protocol::Http1 => false,
        Protocol::Http2 => true,
        Protocol::Auto => upstream.tls.is_some(),
    };
    if !is_spoken {
        violations.add("http2", "has no effect, because the targets are not used with HTTP/2: set protocol: http2, or protocol: auto with tls");
    }
    if !STREAMS.contains(&http2.streams_max) {
        let (least, most) = (STREAMS.start(), STREAMS.end());
        violations.add(
            "http2.streams_max",
            format!("is {}, but must be from {least} to {most}", http2.streams_max),
        );
    }
    for (location, bytes, range) in
        [("stream_window", http2.stream_window, STREAM_WINDOW), ("frame_max", http2.frame_max, FRAME)]
    {
        if !range.contains(&bytes) {
            let [bytes, least, most] = [bytes, *range.start(), *range.end()].map(crate::size::format);
            violations
                .add(format!("http2.{location}"), format!("is {bytes}, but must be from {least} to {most}"));
        }
    }
    if http2.stream_window.saturating_mul(u64::from(http2.streams_max)) > WINDOWS_MAX {
        let most = crate::size::format(WINDOWS_MAX);
        violations.add("http2.stream_window", format!("multiplied by streams_max, must be at most {most}"));
    }
    if !http2.ping_interval.is_zero() && !PING.contains(&http2.ping_interval) {
        violations.add("http2.ping_interval", "must be from 1s to 1h; 0s means never");
    }
    if !PING.contains(&http2.ping_timeout) {
        violations.add("http2.ping_timeout", "must be from 1s to 1h");
    }
}
