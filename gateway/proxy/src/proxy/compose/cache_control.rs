//! Combines the `Cache-Control` headers of all steps into the strictest one.

use gateway_core::message::vary;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use policy::CONSUMER_HEADER;

/// The value of `max_age_s` until a part limits it.
const UNLIMITED_AGE_S: u64 = u64::MAX;

/// The strictest directives of all parts of a response (RFC 9111, section 5.2.2). A part is the
/// response to one request of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MergedCacheControl {
    /// A part is private.
    is_private: bool,
    /// The parts may depend on the client's credentials.
    is_personal: bool,
    /// A part varies by the consumer.
    pub(super) is_per_consumer: bool,
    /// The response must be revalidated before reuse.
    no_cache: bool,
    no_store: bool,
    /// `None` if a part does not say how long it may be stored.
    max_age_s: Option<u64>,
}

impl MergedCacheControl {
    /// Returns the initial directives, before any part is added. `is_personal` is true if the parts
    /// may depend on the client's credentials.
    pub(super) fn new(is_personal: bool) -> Self {
        Self {
            is_private: false,
            is_personal,
            is_per_consumer: false,
            no_cache: false,
            no_store: false,
            max_age_s: Some(UNLIMITED_AGE_S),
        }
    }

    /// True if the response is `private`, although no part is.
    pub(super) fn adds_private(self) -> bool {
        self.is_personal && !self.is_private
    }

    /// The response is incomplete, so it must not be stored.
    pub(super) fn forbid_storing(&mut self) {
        self.no_store = true;
    }

    /// Adds a part with these headers.
    pub(super) fn add(&mut self, headers: &HeaderMap) {
        let mut max_age_s = None;
        let mut shared_max_age_s = None;
        let lines = headers.get_all(header::CACHE_CONTROL).iter();
        let lines: Vec<_> = lines.map(base::header_value::to_text).collect();
        for directive in lines.iter().flat_map(|line| line.split(',')) {
            let (name, value) = directive.split_once('=').unwrap_or((directive, ""));
            // An invalid number means that the response is stale (RFC 9111, section 4.2.1).
            let seconds = || Some(value.trim().trim_matches('"').parse::<u64>().unwrap_or(0));
            match name.trim().to_ascii_lowercase().as_str() {
                "private" => self.is_private = true,
                "no-cache" => self.no_cache = true,
                "no-store" => self.no_store = true,
                "max-age" => max_age_s = seconds(),
                "s-maxage" => shared_max_age_s = seconds(),
                _ => {}
            }
        }

        self.no_cache |= vary::is_wildcard(headers);
        self.is_per_consumer |= vary::contains(headers, &HeaderName::from_static(CONSUMER_HEADER));

        // The time that the part has spent in intermediate caches (RFC 9111, section 5.1).
        let age = headers
            .get(header::AGE)
            .and_then(|age| age.to_str().ok()?.trim().parse().ok());
        // The result has no `s-maxage`, so its `max-age` must also hold for shared caches.
        let max_age_s = max_age_s.map(|seconds| seconds.min(shared_max_age_s.unwrap_or(seconds)));
        let remaining_s = max_age_s.map(|seconds| seconds.saturating_sub(age.unwrap_or(0)));
        self.max_age_s = match (self.max_age_s, remaining_s) {
            (Some(strictest_s), Some(remaining_s)) => Some(strictest_s.min(remaining_s)),
            _ => None,
        };
    }

    /// Returns the `Cache-Control` value, or `None` if no directive applies.
    pub(super) fn header(self) -> Option<HeaderValue> {
        if self.no_store {
            return Some(HeaderValue::from_static("no-store"));
        }

        let mut directives = Vec::new();
        if self.is_private || self.is_personal {
            directives.push("private".to_owned());
        }
        if self.no_cache {
            directives.push("no-cache".to_owned());
        }
        if let Some(seconds) = self.max_age_s
            && seconds != UNLIMITED_AGE_S
        {
            directives.push(format!("max-age={seconds}"));
        }

        if directives.is_empty() {
            return None;
        }
        base::header_value::from_text(directives.join(", ")).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strictest_part_decides() {
        for (parts, want) in [
            (
                &[&["max-age=60"][..], &["public, max-age=5"]][..],
                Some("max-age=5"),
            ),
            (&[&["max-age=60"], &[]], None),
            (
                &[&["max-age=60"], &["private, max-age=9"]],
                Some("private, max-age=9"),
            ),
            (&[&["Private"], &[]], Some("private")),
            (&[&["a=é, private"], &[]], Some("private")),
            (&[&["max-age=60"], &["no-store"]], Some("no-store")),
            (&[&["no-cache"], &["max-age=60"]], Some("no-cache")),
            (&[&["max-age=60, s-maxage=10"]], Some("max-age=10")),
            (&[&["max-age=10, s-maxage=60"]], Some("max-age=10")),
            (&[&["max-age=5"], &["max-age=60"]], Some("max-age=5")),
            (&[&["max-age=\"7\", x=1", "max-age=8"]], Some("max-age=8")),
            (&[&["max-age=soon"]], Some("max-age=0")),
            (&[&["public"]], None),
            (&[], None),
        ] {
            let mut strictest = MergedCacheControl::new(false);
            for lines in parts {
                let line = |line: &&'static str| {
                    (
                        header::CACHE_CONTROL,
                        base::header_value::from_text(*line).unwrap(),
                    )
                };
                strictest.add(&lines.iter().map(line).collect());
            }
            assert_eq!(
                strictest
                    .header()
                    .as_ref()
                    .map(|value| value.to_str().unwrap()),
                want,
                "{parts:?}"
            );
        }
    }

    #[test]
    fn the_age_of_a_part_is_subtracted() {
        let headers = [(header::CACHE_CONTROL, "max-age=60"), (header::AGE, "50")];
        let mut strictest = MergedCacheControl::new(true);
        strictest.add(
            &headers
                .map(|(name, value)| (name, HeaderValue::from_static(value)))
                .into_iter()
                .collect(),
        );
        assert_eq!(strictest.header().unwrap(), "private, max-age=10");
    }

    #[test]
    fn the_vary_and_the_private_of_a_part_hold_for_the_whole() {
        let merged = |name, value| {
            let mut merged = MergedCacheControl::new(true);
            merged.add(&HeaderMap::from_iter([(
                name,
                HeaderValue::from_static(value),
            )]));
            merged.add(&HeaderMap::new());
            merged
        };
        assert_eq!(
            merged(header::VARY, "*").header().unwrap(),
            "private, no-cache"
        );
        assert!(merged(header::VARY, "X-Consumer").is_per_consumer);
        assert!(!merged(header::VARY, "Accept").is_per_consumer);

        // A cache by caller ignores only a `private` that no target has sent.
        assert!(merged(header::CACHE_CONTROL, "public").adds_private());
        assert!(!merged(header::CACHE_CONTROL, "private").adds_private());
    }
}
