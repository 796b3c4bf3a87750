//! The age and freshness lifetime of a response (RFC 9111, section 4.2).

use std::time::Duration;

use base::clock::Timestamp;
use http::{HeaderMap, header};

use crate::{date, directives};

/// When a response was requested and received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// When the request was sent.
    pub requested_at: Timestamp,
    /// When the head of the response arrived.
    pub received_at: Timestamp,
}

/// The source of a response's freshness lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `max-age` in `CDN-Cache-Control`, or `s-maxage` or `max-age` in `Cache-Control`.
    Target,
    /// `Expires`.
    Expires,
    /// The policy.
    Policy,
    /// A heuristic based on `Last-Modified`.
    Heuristic,
}

impl Source {
    /// Returns a human-readable description.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Target => "the target's Cache-Control",
            Self::Expires => "the target's Expires",
            Self::Policy => "the policy's ttl",
            Self::Heuristic => "the policy's heuristic",
        }
    }
}

/// How long a stored response can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freshness {
    /// When the response was received.
    pub received_at: Timestamp,
    /// The age of the response when it was received, in seconds.
    pub(crate) initial_age_s: u32,
    /// The freshness lifetime, in seconds.
    pub(crate) lifetime_s: u32,
    /// The `stale-while-revalidate` window after the lifetime, in seconds (RFC 5861, section 3).
    pub(crate) while_revalidate_s: u32,
    /// The `stale-if-error` window after the lifetime, in seconds (RFC 5861, section 4).
    pub(crate) if_error_s: u32,
    /// Where the lifetime came from.
    pub source: Source,
}

/// Whether a stored response can be used now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usable {
    /// It is fresh for this much longer.
    Fresh(Duration),
    /// It can be used, and must be validated in the background. It has been stale for this long.
    WhileRevalidating(Duration),
    /// It must be validated first.
    AfterValidation,
}

impl Freshness {
    /// Returns the freshness lifetime.
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        Duration::from_secs(self.lifetime_s.into())
    }

    /// True if the response must be validated before each use.
    #[must_use]
    pub fn always_needs_validation(&self) -> bool {
        self.lifetime_s == 0 && self.while_revalidate_s == 0
    }

    /// Returns the age in whole seconds (RFC 9111, section 4.2.3).
    #[must_use]
    pub fn age(&self, now: Timestamp) -> Duration {
        Duration::from_secs(self.age_s(now).into())
    }

    fn age_s(&self, now: Timestamp) -> u32 {
        let resident_s = now.since(self.received_at).as_secs();
        let age_s = u64::from(self.initial_age_s).saturating_add(resident_s);
        directives::clamp_seconds(age_s)
    }

    /// Decides whether the response can be used now.
    #[must_use]
    pub fn at(&self, now: Timestamp) -> Usable {
        let age_s = self.age_s(now);
        if age_s < self.lifetime_s {
            let left_s = self.lifetime_s - age_s;
            return Usable::Fresh(Duration::from_secs(left_s.into()));
        }

        let stale_s = age_s - self.lifetime_s;
        if stale_s < self.while_revalidate_s {
            Usable::WhileRevalidating(Duration::from_secs(stale_s.into()))
        } else {
            Usable::AfterValidation
        }
    }

    /// True if the response may still be served when the target fails (`stale-if-error`).
    #[must_use]
    pub fn covers_error(&self, now: Timestamp) -> bool {
        self.age_s(now).saturating_sub(self.lifetime_s) < self.if_error_s
    }
}

/// Returns the age of a response when its head arrives, in seconds. It includes the age that other
/// caches report, the time since the target has created the response, and the time that the
/// exchange took (RFC 9111, section 4.2.3).
#[must_use]
pub(crate) fn age_s(headers: &HeaderMap, times: Times) -> u32 {
    let apparent_s = date::from_header(headers, &header::DATE).map_or(0, |date_s| {
        times.received_at.as_secs().saturating_sub(date_s)
    });
    let delay_s = times.received_at.since(times.requested_at).as_secs();

    // Only the first value counts (RFC 9111, section 5.1).
    let reported_s = headers.get(header::AGE).and_then(|value| {
        let first = value
            .as_bytes()
            .split(|byte| *byte == b',')
            .next()?
            .trim_ascii();
        directives::parse_seconds(first)
    });
    let corrected_s = u64::from(reported_s.unwrap_or(0)).saturating_add(delay_s);
    directives::clamp_seconds(corrected_s.max(apparent_s))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const TIMES: Times = Times {
        requested_at: Timestamp::from_millis(784_111_770_000),
        received_at: Timestamp::from_millis(784_111_777_500),
    };

    fn age(lines: &[(&'static str, &'static str)]) -> u32 {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers
                .try_append(*name, HeaderValue::from_static(value))
                .unwrap();
        }
        age_s(&headers, TIMES)
    }

    #[test]
    fn the_age_includes_everything_that_is_known() {
        assert_eq!(age(&[]), 7, "the exchange took 7 s");
        assert_eq!(age(&[("age", "30")]), 37);
        assert_eq!(
            age(&[("date", "Sun, 06 Nov 1994 08:48:37 GMT"), ("age", "30")]),
            60
        );
        assert_eq!(
            age(&[("date", "Sun, 06 Nov 1994 09:48:37 GMT")]),
            7,
            "the target's clock is ahead"
        );
    }

    #[test]
    fn only_the_first_valid_number_is_an_age() {
        for (value, want) in [
            ("7200, 0", 7207),
            ("0, 7200", 7),
            ("abc", 7),
            ("-7200", 7),
            ("7200.0", 7),
            ("7200;a=1", 7),
            ("2147483649", directives::SECONDS_MAX),
        ] {
            assert_eq!(age(&[("age", value)]), want, "{value}");
        }
        assert_eq!(age(&[("age", "0"), ("age", "7200")]), 7);
    }

    #[test]
    fn a_response_becomes_stale_and_then_unusable() {
        let freshness = Freshness {
            received_at: Timestamp::from_millis(1_000_000),
            initial_age_s: 2,
            lifetime_s: 10,
            while_revalidate_s: 5,
            if_error_s: 20,
            source: Source::Target,
        };
        for (after_s, want) in [
            (0, Usable::Fresh(Duration::from_secs(8))),
            (7, Usable::Fresh(Duration::from_secs(1))),
            (8, Usable::WhileRevalidating(Duration::from_secs(0))),
            (12, Usable::WhileRevalidating(Duration::from_secs(4))),
            (13, Usable::AfterValidation),
        ] {
            assert_eq!(
                freshness.at(Timestamp::from_secs(1_000 + after_s)),
                want,
                "{after_s}"
            );
        }
        assert!(
            freshness.covers_error(Timestamp::from_millis(1_027_999))
                && !freshness.covers_error(Timestamp::from_millis(1_028_000))
        );
        // A clock that is set back makes nothing older.
        assert_eq!(freshness.age_s(Timestamp::EPOCH), 2);
    }
}
