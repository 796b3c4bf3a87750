//! The trace context of a request (W3C Trace Context).

use base::random;
use http::{HeaderMap, HeaderName, HeaderValue};
use traffic::otlp::{SpanId, TraceId};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// Sampling decides by the last 56 bits of a trace's id, as `random-trace-id` in W3C Trace Context.
const RANDOM_BITS: u32 = 56;
/// A longer `tracestate` is left out of spans (W3C Trace Context, section 3.3.1.5).
const STATE_BYTES_MAX: usize = 512;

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
    target: SpanId,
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
        let remote = read(headers);
        let parent = remote.filter(|_| is_trusted);
        if parent.is_none() {
            headers.remove(TRACESTATE);
        }

        let mut trace = Self {
            id: parent.map_or_else(
                || {
                    (u128::from(random::number()) << 64 | u128::from(random::number() | 1))
                        .to_be_bytes()
                },
                |parent| parent.trace,
            ),
            request: span(),
            target: span(),
            parent,
            link: remote.filter(|_| !is_trusted),
            state: parent
                .and_then(|_| headers.get(TRACESTATE))
                .filter(|state| state.len() <= STATE_BYTES_MAX)
                .cloned(),
            is_recorded: false,
        };
        trace.is_recorded = trace.is_sampled(percent);
        trace.set_parent(trace.target, headers);
        trace
    }

    /// Sets this span as the parent of a target's spans.
    fn set_parent(&self, span: SpanId, headers: &mut HeaderMap) {
        let mut value = *b"00-00000000000000000000000000000000-0000000000000000-00";
        value[3..35].copy_from_slice(&hex::<32>(&self.id));
        value[36..52].copy_from_slice(&hex::<16>(&span));
        value[54] += u8::from(self.is_recorded);
        if let Ok(value) = HeaderValue::from_bytes(&value) {
            headers.insert(TRACEPARENT, value);
        }
    }

    /// Like [`set_parent`](Self::set_parent), unless the route has removed the header, or has
    /// set it to another trace.
    pub(crate) fn replace_parent(&self, span: SpanId, headers: &mut HeaderMap) {
        let id = headers
            .get(TRACEPARENT)
            .and_then(|value| value.as_bytes().get(3..35));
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
    pub(crate) fn span_of_attempt(&self, number: usize) -> SpanId {
        (u64::from_be_bytes(self.target) ^ ((number as u64) << 1)).to_be_bytes()
    }

    /// Returns the span of a step of a composition, or of one of the step's requests.
    pub(crate) fn span_of_step(&self, step: usize, request: Option<usize>) -> SpanId {
        let request = request.map_or(0, |number| number as u64 + 1);
        // The last bit stays set, so the id is never zero.
        (u64::from_be_bytes(self.target) ^ ((step as u64) << 32) ^ (request << 1)).to_be_bytes()
    }

    /// True if the trace is recorded. A trusted proxy decides about its traces. Otherwise all nodes
    /// choose the same `percent` of the traces.
    pub(crate) fn is_sampled(&self, percent: f64) -> bool {
        if let Some(parent) = &self.parent {
            return parent.is_sampled;
        }
        let [_, _, _, _, _, _, _, _, last @ ..] = self.id;
        let random = u64::from_be_bytes(last) & ((1 << RANDOM_BITS) - 1);
        (random as f64) < percent / 100.0 * (1_u64 << RANDOM_BITS) as f64
    }
}

/// Returns `N` hexadecimal digits for half as many bytes.
#[inline]
pub(crate) fn hex<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut digits = [0; N];
    for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(bytes) {
        *pair = [byte >> 4, byte & 15].map(|half| half + if half < 10 { b'0' } else { b'a' - 10 });
    }
    digits
}

fn span() -> SpanId {
    (random::number() | 1).to_be_bytes()
}

/// Reads `traceparent`. Returns `None` if there is no valid one.
fn read(headers: &HeaderMap) -> Option<RemoteSpan> {
    let mut values = headers.get_all(TRACEPARENT).iter();
    let text = values
        .next()
        .filter(|_| values.next().is_none())?
        .to_str()
        .ok()?;
    let mut parts = text.split('-');
    let version = number(parts.next()?, 2)?;
    let trace = number(parts.next()?, 32)?.to_be_bytes();
    let span = u64::try_from(number(parts.next()?, 16)?)
        .ok()?
        .to_be_bytes();
    let flags = number(parts.next()?, 2)?;

    // Later versions may add parts.
    let is_valid = version != 0xff
        && (version > 0 || parts.next().is_none())
        && trace != [0; 16]
        && span != [0; 8];
    is_valid.then_some(RemoteSpan {
        trace,
        span,
        is_sampled: flags & 1 == 1,
    })
}

/// Reads a number with this many lower-case hexadecimal digits.
fn number(text: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    (text.len() == digits && text.bytes().all(is_digit))
        .then(|| u128::from_str_radix(text, 16).ok())?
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
        let target = format!(
            "00-4bf92f3577b34da6a3ce929d0e0e4736-{}-01",
            base::hex::encode(&trace.target)
        );
        assert!(
            sent[TRACEPARENT] == target && sent[TRACESTATE] == "a=b",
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
            assert_eq!(read(&headers(invalid)), None, "{invalid}");
            assert!(
                Trace::begin(&mut headers(invalid), true, 100.0)
                    .parent
                    .is_none()
            );
        }
        assert!(
            read(&headers(
                "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more"
            ))
            .is_some()
        );

        let mut twice = headers(SENT);
        twice
            .try_append(TRACEPARENT, SENT.parse().unwrap())
            .unwrap();
        assert_eq!(read(&twice), None);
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
