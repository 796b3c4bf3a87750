//! Whether a response may be stored, and for how long (RFC 9111, section 3).

use std::time::Duration;

use base::media_type;
use http::{HeaderMap, StatusCode, header};

use crate::{
    date,
    directives::{Directives, clamp_seconds},
    freshness::{Freshness, Source, Times, age_s},
    variant,
};

/// The maximum heuristic freshness lifetime, in seconds.
const HEURISTIC_S_MAX: u64 = 24 * 60 * 60;

/// How to handle responses that set cookies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cookies {
    /// They are not stored.
    #[default]
    Pass,
    /// They are stored without the cookies.
    Strip,
    /// They are stored with the cookies.
    Store,
}

/// The settings of a cache.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Rules {
    /// The lifetime by status, for responses without explicit freshness. Must not
    /// contain 206 or 304, which are never stored.
    pub ttl: Vec<(StatusCode, Duration)>,
    /// True if `ttl` and the two durations below override the target's headers.
    pub overrides: bool,
    /// True if responses are the same for all callers.
    pub is_public: bool,
    /// The heuristic freshness lifetime, as a fraction of the time since `Last-Modified`.
    pub heuristic: f64,
    /// The `stale-while-revalidate` window.
    pub while_revalidate: Duration,
    /// The `stale-if-error` window.
    pub if_error: Duration,
    /// How responses that set cookies are handled.
    pub cookies: Cookies,
}

/// A response that may be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Storable {
    /// How long it can be used.
    pub freshness: Freshness,
    /// True if it may also be served to requests with credentials (RFC 9111, section 3.5).
    pub is_public: bool,
}

/// How long a stale response may be served, in seconds (RFC 5861).
#[derive(Default)]
struct StaleWindows {
    while_revalidate_s: u32,
    if_error_s: u32,
}

/// Declares [`Unstorable`]. Each variant has a token for `Cache-Status`, and a description.
macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident => $word:literal, $text:literal;)*) => {
        /// Why a response is not stored.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Unstorable {
            $($(#[$doc])* $name,)*
        }

        impl Unstorable {
            /// Returns the token for this reason in `Cache-Status`.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            /// Returns a human-readable description.
            #[must_use]
            pub fn describe(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

reasons! {
    /// The status is never stored.
    Status => "status", "responses with this status are not stored";
    /// The response is a range, and another request gets the whole body.
    Filling => "filling",
        "the response is a range, and the cache has asked the target for the whole body";
    /// The target forbids it.
    NoStore => "no-store", "the target sends `Cache-Control: no-store`";
    /// The response is for one caller.
    Private => "private", "the target sends `Cache-Control: private`";
    /// An expression made a part of the request or response depend on the caller.
    Personal => "personal", "the route or a policy reads request headers or the client's address, \
                             or reads `caller` while `by` names no caller, or a later policy does \
                             not declare its changes";
    /// The cache does not handle requests of this kind.
    Request => "request", "the request has a body, Upgrade, If-Match, If-Unmodified-Since, a \
                           Range that is not in bytes, or a method override";
    /// The cache could invalidate a signature of the request.
    Signed => "signed", "the request is signed, so the target must get it unchanged";
    /// The cache is partitioned by caller, and the caller is unknown.
    UnknownCaller => "unknown-caller",
        "no policy has found the consumer, group or subject that `by` names";
    /// The response is a stream of events.
    EventStream => "event-stream", "the response is a stream of server-sent events";
    /// The response sets cookies.
    Cookies => "set-cookie", "the response sets a cookie, and the policy has `set_cookie: pass`";
    /// The request had a credential or a cookie.
    Identified => "identified",
        "the request has a credential or cookie, and the target does not send `public`";
    /// The response has `Vary: *`, or varies on too many headers.
    Varies => "vary", "the response depends on more than the cache can compare (`Vary`)";
    /// The response has no freshness lifetime.
    NoLifetime => "no-lifetime",
        "neither the target nor the policy says how long the response is fresh";
    /// The response is already stale and can't be revalidated.
    Stale => "stale", "the response is already stale, and has neither an ETag nor Last-Modified";
    /// The body is larger than the policy allows.
    TooLarge => "too-large", "the body is larger than `max`";
    /// The response has too many tags, or an invalid one.
    Tags => "tags",
        "the response has more than 256 tags, or a tag that is malformed or longer than 1 KiB";
    /// The body is close-delimited, so truncation can't be detected.
    Unframed => "unframed", "the body ends with its connection, so it could be incomplete";
    /// The body was incomplete.
    Incomplete => "incomplete", "the target has not sent the whole body";
    /// The cache has no memory left.
    NoMemory => "no-memory", "the memory for caching (`cache_memory`) is in use";
    /// The node has no cache.
    Off => "off", "the setting `cache_memory` of this node is 0";
}

impl Rules {
    /// Decides whether the response to a GET request may be stored. `must_be_public` is true if the
    /// request has credentials and the stored response would be shared with other callers.
    ///
    /// # Errors
    /// The reason why the response must not be stored.
    pub fn judge(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        times: Times,
        must_be_public: bool,
    ) -> Result<Storable, Unstorable> {
        // The policy can opt in to other statuses by giving them a `ttl`.
        if !may_have_status(status) && self.ttl_for(status).is_none() {
            return Err(Unstorable::Status);
        }

        let (directives, is_cdn) = Directives::for_shared_cache(headers);
        // `must-understand` overrides `no-store` (RFC 9111, section 5.2.2.3).
        let is_understood = directives.must_understand && is_known(status);
        let forbids_storing = directives.no_store && !is_understood;
        if forbids_storing && !self.overrides {
            return Err(Unstorable::NoStore);
        }

        // A private response stays private, unless the policy overrides the target.
        let is_forced_public = self.overrides && self.is_public;
        if directives.private && !is_forced_public {
            return Err(Unstorable::Private);
        }

        let is_public = self.is_public || directives.public || directives.s_maxage.is_some();
        if must_be_public && !is_public {
            return Err(Unstorable::Identified);
        }

        if self.cookies == Cookies::Pass && headers.contains_key(header::SET_COOKIE) {
            return Err(Unstorable::Cookies);
        }
        if is_event_stream(headers) {
            return Err(Unstorable::EventStream);
        }
        if variant::names(headers).is_none() {
            return Err(Unstorable::Varies);
        }

        let (lifetime_s, source) = self
            .lifetime(status, headers, times, &directives, is_cdn)
            .ok_or(Unstorable::NoLifetime)?;
        let StaleWindows {
            while_revalidate_s,
            if_error_s,
        } = self.stale_windows(&directives);
        let freshness = Freshness {
            received_at: times.received_at,
            initial_age_s: age_s(headers, times),
            lifetime_s,
            while_revalidate_s,
            if_error_s,
            source,
        };

        // A response that is too old to serve is only useful if it can be revalidated.
        let has_validator =
            headers.contains_key(header::ETAG) || headers.contains_key(header::LAST_MODIFIED);
        let usable_s = u64::from(lifetime_s) + u64::from(while_revalidate_s.max(if_error_s));
        if !has_validator && u64::from(freshness.initial_age_s) >= usable_s {
            return Err(Unstorable::Stale);
        }
        Ok(Storable {
            freshness,
            is_public,
        })
    }

    /// Returns the lifetime that the policy gives to responses with this status.
    fn ttl_for(&self, status: StatusCode) -> Option<Duration> {
        let (_, ttl) = self.ttl.iter().find(|(listed, _)| *listed == status)?;
        Some(*ttl)
    }

    /// Returns the freshness lifetime of a response in seconds, and its source. `is_cdn` says that
    /// the directives are from `CDN-Cache-Control`, which also overrides `Expires`.
    fn lifetime(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        times: Times,
        directives: &Directives,
        is_cdn: bool,
    ) -> Option<(u32, Source)> {
        let by_policy = self
            .ttl_for(status)
            .map(|ttl| (whole_seconds(ttl), Source::Policy));
        if self.overrides {
            return by_policy;
        }
        if directives.no_cache {
            // `no-cache` allows storing, but each use needs a revalidation.
            return Some((0, Source::Target));
        }
        if let Some(seconds) = directives.s_maxage.or(directives.max_age) {
            return Some((seconds, Source::Target));
        }

        let date_s =
            date::from_header(headers, &header::DATE).unwrap_or(times.received_at.as_secs());
        if !is_cdn && headers.contains_key(header::EXPIRES) {
            // A date that is not valid is in the past (RFC 9111, section 5.3).
            let expires_s = date::from_header(headers, &header::EXPIRES).unwrap_or(0);
            let seconds = clamp_seconds(expires_s.saturating_sub(date_s));
            return Some((seconds, Source::Expires));
        }
        if by_policy.is_some() {
            return by_policy;
        }

        if !directives.public && !is_heuristically_cacheable(status) {
            return None;
        }
        let seconds = self.heuristic_lifetime_s(headers, date_s)?;
        Some((seconds, Source::Heuristic))
    }

    /// Estimates a lifetime from the time since the last change (RFC 9111, section 4.2.2).
    fn heuristic_lifetime_s(&self, headers: &HeaderMap, date_s: u64) -> Option<u32> {
        let last_modified_s = date::from_header(headers, &header::LAST_MODIFIED)?;
        let seconds = date_s.saturating_sub(last_modified_s) as f64 * self.heuristic;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it saturates"
        )]
        let seconds = (seconds as u64).min(HEURISTIC_S_MAX) as u32;
        (seconds > 0).then_some(seconds)
    }

    /// Combines the policy's windows with the windows sent by the target.
    fn stale_windows(&self, directives: &Directives) -> StaleWindows {
        let by_policy = StaleWindows {
            while_revalidate_s: whole_seconds(self.while_revalidate),
            if_error_s: whole_seconds(self.if_error),
        };
        if self.overrides {
            return by_policy;
        }
        if directives.no_cache || directives.must_revalidate || directives.proxy_revalidate {
            return StaleWindows::default();
        }

        // `s-maxage` forbids serving stale responses (RFC 9111, section 5.2.2.10), unless the
        // target explicitly allows it.
        let fallback = if directives.s_maxage.is_some() {
            StaleWindows::default()
        } else {
            by_policy
        };
        StaleWindows {
            while_revalidate_s: directives
                .stale_while_revalidate
                .unwrap_or(fallback.while_revalidate_s),
            if_error_s: directives.stale_if_error.unwrap_or(fallback.if_error_s),
        }
    }
}

/// True if a response with this status may be reused for other requests. This excludes partial
/// content, responses to conditional requests, and errors that a request header can trigger.
/// Otherwise one client could make a page unavailable for everyone (H. V. Nguyen, L. Lo Iacono, H.
/// Federrath, "Your Cache Has Fallen: Cache-Poisoned Denial-of-Service Attack", 2019).
pub fn may_have_status(status: StatusCode) -> bool {
    let code = status.as_u16();
    let is_partial_or_conditional = matches!(code, 206 | 304);
    let is_request_specific_error =
        matches!(code, 400..=402 | 406..=409 | 411..=413 | 415..=417 | 421..=431 | 511);
    !status.is_informational() && !is_partial_or_conditional && !is_request_specific_error
}

/// True for server-sent events. Such a body has no end, so a cache would read it long after its
/// client has left, and would replay old events to later clients.
fn is_event_stream(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE);
    value.is_some_and(|value| {
        media_type::essence(value.as_bytes()).eq_ignore_ascii_case(b"text/event-stream")
    })
}

/// True if the meaning of this status is known.
fn is_known(status: StatusCode) -> bool {
    status.canonical_reason().is_some()
}

/// True if responses with this status can be stored without explicit freshness (RFC 9110, section
/// 15.1). 206 is omitted, because partial content is never stored.
fn is_heuristically_cacheable(status: StatusCode) -> bool {
    matches!(
        status.as_u16(),
        200 | 203 | 204 | 300 | 301 | 308 | 404 | 405 | 410 | 414 | 501
    )
}

/// Converts a duration to the unit of HTTP caching. Saturates.
fn whole_seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_secs()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
