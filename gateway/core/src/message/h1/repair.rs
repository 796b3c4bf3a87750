//! Repairs common, harmless errors in response heads.
//!
//! Old servers, devices and scripts send such responses. The gateway re-serializes each head, so
//! its clients can't interpret the response differently. Requests are never repaired, because that
//! would allow request smuggling.

use memchr::{memchr, memchr2, memmem};

use super::ParseError;

/// Returns the length of a head in which all header lines end with LF alone (RFC 9112, section
/// 2.2), including its empty line. Returns `None` if it is incomplete.
///
/// The status line may end with CR LF, because small servers write it themselves and then copy the
/// output of a script. Any other mixture of line ends is refused, because an attacker may have
/// added lines to a header value.
pub(super) fn end(head: &[u8]) -> Result<Option<usize>, ParseError> {
    // Skip the CR of the status line. Its LF may be the first half of the final `\n\n`.
    let begin = match memchr2(b'\r', b'\n', head) {
        Some(status_end) if head[status_end..].starts_with(b"\r\n") => status_end + 1,
        _ => 0,
    };
    let end = memmem::find(&head[begin..], b"\n\n").map(|offset| begin + offset + 2);
    let is_mixed = memchr(b'\r', &head[begin..end.unwrap_or(head.len())]).is_some();
    if is_mixed {
        Err(ParseError::LineEnd)
    } else {
        Ok(end)
    }
}

/// Returns a complete head in which each line ends with CR LF. Also unfolds continuation lines (RFC
/// 9112, section 5.2), removes white space before a colon (section 5.1), and removes identical
/// duplicates of `Content-Length` (RFC 9110, section 8.6).
pub(super) fn repair(head: &[u8]) -> Vec<u8> {
    let mut repaired: Vec<u8> = Vec::with_capacity(head.len() + 32);
    let mut last_length: Option<&[u8]> = None;
    for (index, line) in head.split(|byte| *byte == b'\n').enumerate() {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.is_empty() {
            break;
        }

        let is_header = index > 0;
        if is_header && matches!(line[0], b' ' | b'\t') {
            // A space replaces the CR LF of the previous line.
            repaired.truncate(repaired.len().saturating_sub(2));
            repaired.push(b' ');
            repaired.extend_from_slice(line.trim_ascii());
        } else if is_header && let Some(colon) = memchr(b':', line) {
            let name = line[..colon].trim_ascii_end();
            let colon_and_value = &line[colon..];
            if name.eq_ignore_ascii_case(b"content-length") {
                if last_length == Some(colon_and_value) {
                    continue;
                }
                last_length = Some(colon_and_value);
            }
            repaired.extend_from_slice(name);
            repaired.extend_from_slice(colon_and_value);
        } else {
            repaired.extend_from_slice(line);
        }
        repaired.extend_from_slice(b"\r\n");
    }
    repaired.extend_from_slice(b"\r\n");
    repaired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_header_lines_of_a_head_must_have_the_same_end() {
        for (head, length) in [
            ("a\n\nb\r\n", Ok(Some(3))),
            ("a\nb\n", Ok(None)),
            ("a\r\nb\n\nc", Ok(Some(6))),
            ("a\r\nb\r\nc\n\n", Err(ParseError::LineEnd)),
            ("a\rb\n\n", Err(ParseError::LineEnd)),
            ("a\nb\r\n", Err(ParseError::LineEnd)),
        ] {
            assert_eq!(end(head.as_bytes()), length, "{head:?}");
        }
    }

    #[test]
    fn common_mistakes_are_repaired() {
        for (head, repaired) in [
            (
                "HTTP/1.1 200 OK\nA: 1\n\n",
                "HTTP/1.1 200 OK\r\nA: 1\r\n\r\n",
            ),
            ("s\na: 1\na: 1\n\n", "s\r\na: 1\r\na: 1\r\n\r\n"),
            (" s : t\n\n", " s : t\r\n\r\n"),
            ("s\r\na : 1\r\n\r\n", "s\r\na: 1\r\n\r\n"),
            ("s\r\na: 1\r\n\t 2 \r\n\r\n", "s\r\na: 1 2\r\n\r\n"),
            (
                "s\ncontent-length: 1\nContent-Length: 1\n\n",
                "s\r\ncontent-length: 1\r\n\r\n",
            ),
            (
                "s\ncontent-length: 1\ncontent-length: 2\n\n",
                "s\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n",
            ),
        ] {
            assert_eq!(
                String::from_utf8(repair(head.as_bytes())).unwrap(),
                repaired,
                "{head:?}"
            );
        }
    }
}
