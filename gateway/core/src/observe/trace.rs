//! The trace context of a request (W3C Trace Context).

use std::ops::Range;

use base::random;
use http::{HeaderMap, HeaderName, HeaderValue};
use traffic::otlp::{SpanId, TraceId};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// Sampling decides by the last 56 bits of a trace's id, as `random-trace-id` in W3C Trace Context.
const RANDOM_BITS: u32 = 56;
/// A longer `tracestate` is left out of spans (W3C Trace Context, section 3.3.1.5).
const STATE_BYTES_MAX: usize = 512;

// The positions of the fields in `traceparent`.
const TRACE_ID_DIGITS: Range<usize> = 3..35;
const SPAN_ID_DIGITS: Range<usize> = 36..52;
const SAMPLED_DIGIT: usize = 54;

/// A span from another service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RemoteSpan {
    pub(crate) trace: TraceId,
    pub(crate) span: SpanId,
    /// True if that service has sampled the span.
    pub(crate) is_sampled: bool,
}

/// The trace context of a request.
#[derive(Debug)]
pub struct Trace {
    pub(crate) id: TraceId,
    /// The span of the request at this gateway.
    pub(crate) request: SpanId,
    /// The span of the first attempt at a target, which is the parent of the target's spans.
    first_attempt: SpanId,
    /// The span of the trusted proxy that sent the request.
    pub(crate) parent: Option<RemoteSpan>,
    /// The span of an untrusted client, which belongs to a different trace.
    pub(crate) link: Option<RemoteSpan>,
    /// `tracestate` of a trusted proxy.
    state: Option<HeaderValue>,
    /// True if `traceparent` asks targets to record their spans.
    is_recorded: bool,
}

impl Trace {
    /// Continues the trace of a trusted proxy, or begins a new one, and propagates it to the
    /// target. `percent` of all new traces are recorded.
    pub fn begin(headers: &mut HeaderMap, is_trusted: bool, percent: f64) -> Self {
        let remote = read_traceparent(headers);
        let parent = if is_trusted { remote } else { None };
        let link = if is_trusted { None } else { remote };
        let state = if parent.is_some() {
            headers.get(TRACESTATE)
        } else {
            // The state belongs to a trace that is not continued.
            headers.remove(TRACESTATE);
            None
        };

        let mut trace = Self {
            id: parent.map_or_else(new_trace_id, |parent| parent.trace),
            request: new_span_id(),
            first_attempt: new_span_id(),
            parent,
            link,
            state: state
                .filter(|state| state.len() <= STATE_BYTES_MAX)
                .cloned(),
            is_recorded: false,
        };
        trace.is_recorded = trace.is_sampled(percent);
        trace.set_parent(trace.first_attempt, headers);
        trace
    }

    /// Sets this span as the parent of a target's spans.
    fn set_parent(&self, span: SpanId, headers: &mut HeaderMap) {
        let mut value = *b"00-00000000000000000000000000000000-0000000000000000-00";
        value[TRACE_ID_DIGITS].copy_from_slice(&hex::<32>(&self.id));
        value[SPAN_ID_DIGITS].copy_from_slice(&hex::<16>(&span));
        if self.is_recorded {
            value[SAMPLED_DIGIT] = b'1';
        }
        if let Ok(value) = HeaderValue::from_bytes(&value) {
            headers.insert(TRACEPARENT, value);
        }
    }

    /// Like [`set_parent`](Self::set_parent), unless the route has removed the header, or has
    /// set it to another trace.
    pub(crate) fn replace_parent(&self, span: SpanId, headers: &mut HeaderMap) {
        let id = headers
            .get(TRACEPARENT)
            .and_then(|value| value.as_bytes().get(TRACE_ID_DIGITS));
        if id.is_some_and(|id| *id == hex::<32>(&self.id)) {
            self.set_parent(span, headers);
        }
    }

    /// Returns the `tracestate` of a trusted proxy, or an empty string.
    pub(crate) fn state(&self) -> &str {
        self.state
            .as_ref()
            .and_then(|state| state.to_str().ok())
            .unwrap_or_default()
    }

    /// Returns the span of an attempt at a target. The first one has the number 0.
    ///
    /// The id is derived from a random id, so that it need not be stored. The last bit stays set,
    /// so the id is never zero.
    pub(crate) fn span_of_attempt(&self, number: usize) -> SpanId {
        (u64::from_be_bytes(self.first_attempt) ^ ((number as u64) << 1)).to_be_bytes()
    }

    /// Returns the span of a step of a composition, or of a request of that step.
    pub(crate) fn span_of_step(&self, step: usize, request: Option<usize>) -> SpanId {
        let request = request.map_or(0, |number| number as u64 + 1);
        // The step changes the upper half of the id, and the request the lower half. The last bit
        // stays set, so the id is never zero.
        (u64::from_be_bytes(self.first_attempt) ^ ((step as u64) << 32) ^ (request << 1))
            .to_be_bytes()
    }

    /// True if the trace is recorded. A trusted proxy decides about its traces. Otherwise all nodes
    /// choose the same `percent` of the traces.
    pub(crate) fn is_sampled(&self, percent: f64) -> bool {
        if let Some(parent) = &self.parent {
            return parent.is_sampled;
        }
        let [_, _, _, _, _, _, _, _, low_half @ ..] = self.id;
        let random = u64::from_be_bytes(low_half) & ((1 << RANDOM_BITS) - 1);
        (random as f64) < percent / 100.0 * (1_u64 << RANDOM_BITS) as f64
    }
}

/// Returns `N` hexadecimal digits for half as many bytes.
#[inline]
pub(crate) fn hex<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut digits = [0; N];
    let (pairs, _) = digits.as_chunks_mut::<2>();
    for (pair, byte) in pairs.iter_mut().zip(bytes) {
        *pair = [hex_digit(byte >> 4), hex_digit(byte & 0xf)];
    }
    digits
}

#[inline]
fn hex_digit(nibble: u8) -> u8 {
    if nibble < 10 {
        b'0' + nibble
    } else {
        b'a' + (nibble - 10)
    }
}

/// Returns a random id. Its last bit is set, because zero is invalid.
fn new_trace_id() -> TraceId {
    let high = u128::from(random::number());
    let low = u128::from(random::number() | 1);
    ((high << 64) | low).to_be_bytes()
}

/// Returns a random id. Its last bit is set, because zero is invalid.
fn new_span_id() -> SpanId {
    (random::number() | 1).to_be_bytes()
}

/// Reads `traceparent`, which is `VERSION-TRACE-SPAN-FLAGS`. Returns `None` if there is no valid
/// one.
fn read_traceparent(headers: &HeaderMap) -> Option<RemoteSpan> {
    let mut values = headers.get_all(TRACEPARENT).iter();
    let text = values.next()?.to_str().ok()?;
    if values.next().is_some() {
        return None;
    }

    let mut parts = text.split('-');
    let version = parse_hex(parts.next()?, 2)?;
    let trace = parse_hex(parts.next()?, 32)?;
    let span = parse_hex(parts.next()?, 16)?;
    let flags = parse_hex(parts.next()?, 2)?;

    let is_valid_version = match version {
        0 => parts.next().is_none(),
        // The specification forbids this version.
        0xff => false,
        // Later versions may add parts.
        _ => true,
    };
    if !is_valid_version || trace == 0 || span == 0 {
        return None;
    }
    Some(RemoteSpan {
        trace: trace.to_be_bytes(),
        span: u64::try_from(span).ok()?.to_be_bytes(),
        is_sampled: flags & 1 == 1,
    })
}

/// Reads a number with this many lower-case hexadecimal digits.
fn parse_hex(text: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if text.len() != digits || !text.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn headers(traceparent: &str) -> HeaderMap {
        let state = (TRACESTATE, HeaderValue::from_static("a=b"));
        [(TRACEPARENT, traceparent.parse().unwrap()), state]
            .into_iter()
            .collect()
    }

    #[test]
    fn only_traces_of_trusted_proxies_are_continued() {
        let mut sent = headers(SENT);
        let trace = Trace::begin(&mut sent, true, 0.0);
        assert!(trace.is_sampled(0.0) && trace.link.is_none());
        let first_attempt = format!(
            "00-4bf92f3577b34da6a3ce929d0e0e4736-{}-01",
            base::hex::encode(&trace.first_attempt)
        );
        assert!(
            sent[TRACEPARENT] == first_attempt && sent[TRACESTATE] == "a=b",
            "{sent:?}"
        );

        let mut sent = headers(SENT);
        let trace = Trace::begin(&mut sent, false, 0.0);
        assert!(!trace.is_sampled(0.0) && trace.parent.is_none());
        assert_eq!(
            trace.link.unwrap().span,
            0x00f0_67aa_0ba9_02b7_u64.to_be_bytes()
        );
        assert!(
            !sent.contains_key(TRACESTATE) && sent[TRACEPARENT].to_str().unwrap().ends_with("-00")
        );
        assert!(!sent[TRACEPARENT].to_str().unwrap().contains("4bf92f"));
    }

    #[test]
    fn the_traceparent_of_a_route_stays() {
        let trace = Trace::begin(&mut HeaderMap::new(), false, 100.0);
        let mut sent = headers(SENT);
        trace.replace_parent(trace.span_of_attempt(1), &mut sent);
        assert_eq!(sent[TRACEPARENT], SENT);
    }

    #[test]
    fn invalid_contexts_begin_a_new_trace() {
        for invalid in [
            "",
            "00",
            "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
            "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
            "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-1",
        ] {
            assert_eq!(read_traceparent(&headers(invalid)), None, "{invalid}");
            assert!(
                Trace::begin(&mut headers(invalid), true, 100.0)
                    .parent
                    .is_none()
            );
        }
        assert!(
            read_traceparent(&headers(
                "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more"
            ))
            .is_some()
        );

        let mut twice = headers(SENT);
        twice
            .try_append(TRACEPARENT, SENT.parse().unwrap())
            .unwrap();
        assert_eq!(read_traceparent(&twice), None);
    }

    #[test]
    fn the_wanted_part_of_all_traces_is_recorded() {
        let traces: Vec<_> = (0..10_000)
            .map(|_| Trace::begin(&mut HeaderMap::new(), false, 0.0))
            .collect();
        for (percent, counts) in [(0.0, 0..=0), (10.0, 800..=1_200), (100.0, 10_000..=10_000)] {
            let count = traces
                .iter()
                .filter(|trace| trace.is_sampled(percent))
                .count();
            assert!(counts.contains(&count), "{count} at {percent}");
        }
    }
}
