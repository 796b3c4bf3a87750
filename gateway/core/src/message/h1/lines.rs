//! Finds the lines of a head while it arrives. Each byte is examined only once.
//!
//! A line ends with CR LF and contains no other CR or LF. RFC 9112, section 2.2, allows recipients
//! to accept a single LF as the end of a line. This gateway rejects it, because two parsers could
//! then see different messages (request smuggling).

use std::ops::Range;

use memchr::memchr2;
use smallvec::SmallVec;

use super::ParseError;

/// The lines found until now.
#[derive(Debug, Default)]
pub struct Lines {
    /// The position of each line's CR.
    ends: SmallVec<u32, 16>,
    /// The beginning of the current line.
    line_start: usize,
    /// The position at which the search continues.
    cursor: usize,
}

impl Lines {
    /// Continues the scan. `head` is all data received so far, from the first byte of the head.
    /// Returns the length of the head including its empty line, or `None` if it is incomplete.
    ///
    /// If the head has several errors, the first is reported, no matter how the reads were split.
    pub(crate) fn scan(
        &mut self,
        head: &[u8],
        bytes_max: usize,
        lines_max: usize,
    ) -> Result<Option<usize>, ParseError> {
        // One more byte than allowed shows that the head is too large.
        let head = &head[..head.len().min(bytes_max.saturating_add(1))];
        let end = self.find_end(head, lines_max)?;
        if end.unwrap_or(head.len()) > bytes_max {
            Err(ParseError::HeadTooLarge)
        } else {
            Ok(end)
        }
    }

    fn find_end(&mut self, head: &[u8], lines_max: usize) -> Result<Option<usize>, ParseError> {
        while let Some(rest) = head.get(self.cursor..)
            && let Some(offset) = memchr2(b'\r', b'\n', rest)
        {
            let cr = self.cursor + offset;
            if head[cr] == b'\n' {
                return Err(ParseError::LineEnd);
            }
            match head.get(cr + 1) {
                None => {
                    // The next scan looks at this CR again, when the following byte has arrived.
                    self.cursor = cr;
                    return Ok(None);
                }
                Some(b'\n') => {}
                Some(_) => return Err(ParseError::LineEnd),
            }

            self.cursor = cr + 2;
            let is_empty_line = cr == self.line_start;
            if is_empty_line {
                return Ok(Some(self.cursor));
            }
            if self.ends.len() >= lines_max {
                return Err(ParseError::HeadersTooMany);
            }
            let end = u32::try_from(cr).map_err(|_| ParseError::HeadTooLarge)?;
            self.ends.push(end);
            self.line_start = self.cursor;
        }

        self.cursor = head.len();
        Ok(None)
    }

    /// Returns the number of lines, without the empty one.
    pub(crate) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Returns the bounds of each line, without CR LF.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = Range<usize>> {
        let mut line_start = 0;
        self.ends.iter().map(move |end| {
            let end = *end as usize;
            let line = line_start..end;
            line_start = end + 2;
            line
        })
    }

    /// Starts again with a new head.
    pub(crate) fn clear(&mut self) {
        self.ends.clear();
        self.line_start = 0;
        self.cursor = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Parsed<'a> = Option<(usize, Vec<&'a [u8]>)>;

    fn lines(text: &[u8]) -> Result<Parsed<'_>, ParseError> {
        let mut lines = Lines::default();
        let end = lines.scan(text, 100, 10)?;
        Ok(end.map(|end| (end, lines.bounds().map(|line| &text[line]).collect())))
    }

    #[test]
    fn a_head_ends_with_an_empty_line() {
        assert_eq!(
            lines(b"a\r\nbc\r\n\r\nrest").unwrap(),
            Some((9, vec![&b"a"[..], b"bc"]))
        );
        assert_eq!(lines(b"\r\n").unwrap(), Some((2, vec![])));
        for part in [
            &b""[..],
            b"a",
            b"a\r",
            b"a\r\n",
            b"a\r\nb\r\n",
            b"a\r\nb\r\n\r",
        ] {
            assert_eq!(lines(part).unwrap(), None, "{part:?}");
        }
    }

    #[test]
    fn other_line_ends_are_rejected() {
        for bad in [&b"a\n\r\n"[..], b"a\rb\r\n", b"a\r\r\n", b"\n", b"a\r\n\n"] {
            assert_eq!(lines(bad), Err(ParseError::LineEnd), "{bad:?}");
        }
    }

    #[test]
    fn the_first_of_several_faults_counts() {
        let scan = |text: &[u8]| Lines::default().scan(text, 12, 2);
        assert_eq!(scan(b"a\r\nb\r\nc\r\nd\n"), Err(ParseError::HeadersTooMany));
        assert_eq!(scan(b"a\r\nb\r\nc\nd\r\ne\r\n"), Err(ParseError::LineEnd));
        assert_eq!(scan(b"a long first line\n"), Err(ParseError::HeadTooLarge));
        assert_eq!(
            scan(b"a long line\r\nb\r\nc\r\n"),
            Err(ParseError::HeadTooLarge)
        );
    }

    proptest! {
        #[test]
        fn the_result_does_not_depend_on_packet_boundaries(
            text in "(?:[ab\r\n]|a\r\n){0,20}",
            cut in 0_usize..40,
            bytes_max in 0_usize..40,
            lines_max in 0_usize..5,
        ) {
            let text = text.as_bytes();
            let mut whole = Lines::default();
            let want = whole.scan(text, bytes_max, lines_max);
            let mut pieces = Lines::default();
            let first = pieces.scan(&text[..cut.min(text.len())], bytes_max, lines_max);
            let found = match first {
                Ok(None) => pieces.scan(text, bytes_max, lines_max),
                done => done,
            };
            prop_assert_eq!(want, found);
            if want.is_ok() {
                prop_assert!(whole.bounds().eq(pieces.bounds()));
            }
        }
    }
}
