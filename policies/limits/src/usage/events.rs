//! The framing of server-sent events (HTML Living Standard, section 9.2.6). Lines end with LF, CRLF
//! or CR, and an empty line ends an event.

use memchr::{memchr2, memchr2_iter, memrchr2};

use super::{BOM, LastEvent};

fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// True if a CR or LF ends an empty line. `previous` is the byte before it.
fn ends_empty_line(previous: u8, byte: u8) -> bool {
    is_line_end(previous) && (previous, byte) != (b'\r', b'\n')
}

/// Returns the position after the first event that ends in `text`. `previous` is the byte before
/// `text`. The LF of a final CRLF is left for the next event, where it has no effect.
pub(super) fn first_end(previous: u8, text: &[u8]) -> Option<usize> {
    let before = |at: usize| at.checked_sub(1).map_or(previous, |before| text[before]);
    memchr2_iter(b'\r', b'\n', text)
        .find(|&at| ends_empty_line(before(at), text[at]))
        .map(|at| at + 1)
}

/// Returns the position after the last event that ends in `text`, or 0.
pub(super) fn last_end(mut text: &[u8]) -> usize {
    while let Some(at) = memrchr2(b'\r', b'\n', text) {
        if at > 0 && ends_empty_line(text[at - 1], text[at]) {
            return at + 1;
        }
        text = &text[..at];
    }
    0
}

/// Removes the line ends before an event.
pub(super) fn skip_line_ends(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| is_line_end(**byte)).count()..]
}

/// Returns what the last event says about its stream. `text` must not end with a line end. Only
/// whole lines count, because the same text within a line may come from a prompt.
pub(super) fn last_event(text: &[u8]) -> LastEvent {
    let event = &text[last_end(text)..];
    for start in std::iter::once(0).chain(memchr2_iter(b'\r', b'\n', event).map(|at| at + 1)) {
        let value = |field: &[u8]| {
            let rest = event[start..].strip_prefix(field)?;
            Some(rest[..memchr2(b'\r', b'\n', rest).unwrap_or(rest.len())].trim_ascii())
        };
        match (value(b"event:"), value(b"data:")) {
            (Some(b"message_stop" | b"response.completed" | b"response.incomplete"), _)
            | (_, Some(b"[DONE]")) => {
                return LastEvent::Final;
            }
            (Some(b"error"), _) => return LastEvent::Error,
            _ => {}
        }
    }
    LastEvent::Other
}

/// Returns the `data` lines of an event, each with a LF. Spaces after the colon stay, since JSON
/// allows them.
pub(super) fn data(event: &[u8]) -> Vec<u8> {
    let mut data = Vec::with_capacity(event.len());
    for line in event.split(|byte| is_line_end(*byte)) {
        if let Some(value) = line
            .strip_prefix(BOM)
            .unwrap_or(line)
            .strip_prefix(b"data:")
        {
            data.extend_from_slice(value);
            data.push(b'\n');
        }
    }
    data
}
