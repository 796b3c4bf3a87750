//! Removes the event with the usage from a stream of Chat Completions. Clients that have not asked
//! for it often read `choices[0]` of each event, which this event lacks.

use std::task::{Context, Poll};

use bytes::Bytes;
use expression::Value;
use policy::{BodyEnd, BodyError, BodyFilter};

use super::events;

/// A larger event has more than the usage, so it is not held back.
const EVENT_BYTES_MAX: usize = 8 << 10;

/// Forwards each event once it is whole, unless it has only the usage.
#[derive(Debug, Default)]
pub(crate) struct HideUsage {
    /// The beginning of an event.
    pending: Vec<u8>,
    has_ended: bool,
}

impl BodyFilter for HideUsage {
    const KEEPS_LENGTH: bool = false;

    fn data(&mut self, data: Bytes) -> Result<Bytes, BodyError> {
        let text = [self.pending.as_slice(), &data[..]].concat();
        let mut rest = text.as_slice();
        let mut output = Vec::with_capacity(text.len());
        loop {
            let end = match events::first_end(b'\n', rest) {
                Some(end) => end,
                None if rest.len() > EVENT_BYTES_MAX => rest.len(),
                None => break,
            };
            if end > EVENT_BYTES_MAX || !has_only_usage(&rest[..end]) {
                output.extend_from_slice(&rest[..end]);
            }
            rest = &rest[end..];
        }
        self.pending = rest.to_vec();
        Ok(output.into())
    }

    fn poll_output(&mut self, _cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, BodyError>> {
        if !self.has_output() {
            return Poll::Ready(Ok(None));
        }
        let rest = std::mem::take(&mut self.pending);
        Poll::Ready(Ok(Some(rest.into())))
    }

    fn has_output(&self) -> bool {
        self.has_ended && !self.pending.is_empty()
    }

    fn end(&mut self, _end: BodyEnd) {
        self.has_ended = true;
    }
}

/// True if an event has the usage and no content.
///
/// OpenAI sends no choice with the usage, and LiteLLM an empty one. Other servers add the usage to
/// the last event with content, which must stay.
fn has_only_usage(event: &[u8]) -> bool {
    let Ok(chunk) = Value::from_json(events::data(event)) else {
        return false;
    };
    let choices = chunk
        .member("choices")
        .and_then(|choices| choices.elements());
    chunk.member("usage").is_some_and(|usage| !usage.is_null())
        && choices.is_some_and(|choices| !choices.iter().any(has_content))
}

/// False if a choice, or a part of it, has only indexes and empty values.
fn has_content(value: &Value) -> bool {
    match value.iter_members() {
        Some(mut members) => members.any(|(_, member)| has_content(&member)),
        None => {
            value.as_int().is_none()
                && !matches!(value.to_json().as_slice(), b"null" | b"\"\"" | b"[]")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn only_an_event_without_content_is_removed_wherever_it_is_split() {
        let usage = r#""usage":{"total_tokens":7}"#;
        let kept = format!(
            "data: {{\"choices\":[],\"usage\":null}}\n\n: ping\r\n\r\ndata: {{{usage}}}\n\n\
             data: {{\"choices\":[{{\"delta\":{{\"content\":\"a\"}}}}],{usage}}}\n\n\
             data: {{\"choices\":[{{\"finish_reason\":\"stop\"}}],{usage}}}\n\n"
        );
        for choice in ["", r#"{"index":0,"delta":{}}"#] {
            let stream = format!("{kept}data: {{\"choices\":[{choice}],{usage}}}\n\ndata: [DONE]");
            for size in 1..stream.len() {
                let mut filter = HideUsage::default();
                let mut output = Vec::new();
                for chunk in stream.as_bytes().chunks(size) {
                    output.extend_from_slice(&filter.data(Bytes::copy_from_slice(chunk)).unwrap());
                }
                filter.end(BodyEnd::Complete);
                if let Poll::Ready(Ok(Some(rest))) =
                    filter.poll_output(&mut Context::from_waker(Waker::noop()))
                {
                    output.extend_from_slice(&rest);
                }
                assert_eq!(
                    String::from_utf8(output).unwrap(),
                    format!("{kept}data: [DONE]"),
                    "{size}"
                );
            }
        }
    }

    #[test]
    fn a_large_event_is_not_held_back() {
        let mut filter = HideUsage::default();
        assert!(
            filter
                .data(vec![b'a'; EVENT_BYTES_MAX].into())
                .unwrap()
                .is_empty()
        );
        assert_eq!(filter.data("a".into()).unwrap().len(), EVENT_BYTES_MAX + 1);
    }
}
