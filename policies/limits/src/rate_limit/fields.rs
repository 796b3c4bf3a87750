//! The response headers `RateLimit-Policy` and `RateLimit`
//! (draft-ietf-httpapi-ratelimit-headers-11).
//!
//! ```text
//! RateLimit-Policy: "api";q=100;w=60;pk=:c2FtcGxl:
//! RateLimit: "api";r=42;t=17
//! ```
//!
//! `q` is the quota, `w` the window in seconds, and `pk` the partition key. `r` is the remaining
//! quota, and `t` the number of seconds until more is available.
//!
//! They are created for each response, so this code avoids work: constant parts are built once, and
//! most values need no allocation.
//!
//! `r` is what this node knows, and other nodes report their requests in batches.

use std::time::Duration;

use http::{HeaderName, HeaderValue};
use limits::Shortage;
use policy::{ProblemType, message::header_map::transient_value};
use smallvec::SmallVec;

use super::Limit;
use crate::partition::{LABEL_CHARS, Partition};

pub(super) const RATELIMIT_POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");
pub(super) const RATELIMIT: HeaderName = HeaderName::from_static("ratelimit");
/// The problem type of a refusal, with its title.
pub(super) const QUOTA_EXCEEDED: ProblemType = ProblemType {
    uri: "https://iana.org/assignments/http-problem-types#quota-exceeded",
    title: "A rate limit or quota is exceeded",
};

/// A header value under construction. Most fit without an allocation.
type Text = SmallVec<u8, 64>;

/// A template for `RateLimit-Policy`: each limit with its quota, its window if that has whole
/// seconds, and a placeholder for the partition.
#[derive(Debug)]
pub(super) struct PolicyHeader {
    text: Box<[u8]>,
    /// The positions of the placeholders.
    placeholders: Box<[usize]>,
}

impl PolicyHeader {
    /// Builds the template. `is_partitioned` adds the placeholders.
    pub(super) fn new(limits: &[Limit], is_partitioned: bool) -> Self {
        let mut text = Text::new();
        let mut placeholders = Vec::new();
        for limit in limits {
            begin_item(&mut text, limit);
            text.extend(format!(";q={}", limit.quota()).bytes());
            if limit.counts_tokens {
                text.extend_from_slice_copy(br#";qu="tokens""#);
            }
            if let Some(window_s) = limit.window_s() {
                text.extend(format!(";w={window_s}").bytes());
            }
            if is_partitioned {
                text.extend_from_slice_copy(b";pk=:");
                placeholders.push(text.len());
                text.extend([b'A'; LABEL_CHARS]);
                text.push(b':');
            }
        }

        Self {
            text: text.into_boxed_slice(),
            placeholders: placeholders.into(),
        }
    }

    /// Returns the header value for this partition.
    pub(super) fn value(&self, partition: &Partition) -> Option<HeaderValue> {
        let label = partition.label();
        let mut text = Text::from(&self.text[..]);
        for placeholder in &self.placeholders {
            text[*placeholder..*placeholder + LABEL_CHARS].copy_from_slice(&label);
        }
        transient_value(&text)
    }
}

/// Returns the value of `RateLimit` for a limit that has refused the request.
pub(super) fn exceeded(limit: &Limit, shortage: Shortage) -> Option<HeaderValue> {
    let mut header = LimitHeader::new();
    header.add(limit, shortage.remaining, shortage.wait);
    header.finish()
}

/// Rounds up, so that a client that waits for this many seconds is not too early.
pub(super) fn whole_seconds(time: Duration) -> u64 {
    if time.subsec_nanos() > 0 {
        time.as_secs() + 1
    } else {
        time.as_secs()
    }
}

/// Builds `RateLimit` for an admitted request: the remaining requests of each limit, and the
/// seconds until more are available.
pub(super) struct LimitHeader {
    /// `None` if the response gets no such header.
    text: Option<Text>,
}

impl LimitHeader {
    pub(super) fn new() -> Self {
        Self {
            text: Some(Text::new()),
        }
    }

    /// Returns a builder that ignores all limits.
    pub(super) fn disabled() -> Self {
        Self { text: None }
    }

    pub(super) fn add(&mut self, limit: &Limit, remaining: u32, refill_after: Duration) {
        let Some(text) = &mut self.text else {
            return;
        };

        let mut digits = itoa::Buffer::new();
        begin_item(text, limit);
        text.extend_from_slice_copy(b";r=");
        text.extend_from_slice_copy(digits.format(remaining).as_bytes());
        text.extend_from_slice_copy(b";t=");
        text.extend_from_slice_copy(digits.format(whole_seconds(refill_after)).as_bytes());
    }

    /// Returns the header value, or `None` if the builder is disabled or empty.
    pub(super) fn finish(&self) -> Option<HeaderValue> {
        let text = self.text.as_ref().filter(|text| !text.is_empty())?;
        transient_value(text)
    }
}

/// Starts a list item (RFC 9651). Names contain no characters that need escaping.
fn begin_item(text: &mut Text, limit: &Limit) {
    if !text.is_empty() {
        text.extend_from_slice_copy(b", ");
    }
    text.push(b'"');
    text.extend_from_slice_copy(limit.label.as_bytes());
    text.push(b'"');
}
