//! The beginning of an XML document, which may end within markup.

use memchr::{memchr, memchr3, memmem, memrchr};

use crate::yielding::YieldPoints;

/// The maximum length of a reference such as `&#x10ffff;`.
const REFERENCE_BYTES_MAX: usize = 10;

/// How to close markup that has no end.
#[derive(Debug)]
struct Repair {
    /// The number of bytes of the markup to keep.
    kept_len: usize,
    /// The text to append to these bytes.
    closing: &'static str,
}

impl Repair {
    /// Removes the markup.
    const REMOVE: Self = Self {
        kept_len: 0,
        closing: "",
    };
}

/// Returns the document with its last tag or CDATA section closed, so that a parser reports the
/// values in it. Elements stay open.
pub(super) async fn close(raw: &[u8]) -> Vec<u8> {
    let text = without_partial_character(raw);
    let mut position = 0;
    let mut yielding = YieldPoints::default();
    while let Some(rest) = text.get(position..)
        && let Some(offset) = memchr(b'<', rest)
    {
        let start = position + offset;
        yielding.reach(start).await;

        let (before, markup) = text.split_at(start);
        match markup_len(markup) {
            Ok(len) => position = start + len,
            Err(repair) => {
                let kept = markup.get(..repair.kept_len).unwrap_or(markup);
                return [before, kept, repair.closing.as_bytes()].concat();
            }
        }
    }
    text.to_vec()
}

/// Returns the length of the tag, comment, instruction or CDATA section at the start of `markup`.
fn markup_len(markup: &[u8]) -> Result<usize, Repair> {
    let len_through = |end: &[u8]| memmem::find(markup, end).map(|offset| offset + end.len());
    if markup.starts_with(b"<![CDATA[") {
        len_through(b"]]>").ok_or(Repair {
            kept_len: markup.len(),
            closing: "]]>",
        })
    } else if markup.starts_with(b"<!--") {
        len_through(b"-->").ok_or(Repair::REMOVE)
    } else if markup.starts_with(b"<?") {
        len_through(b"?>").ok_or(Repair::REMOVE)
    } else {
        tag_len(markup)
    }
}

/// Returns the length of a tag. A tag without an end must be closed after its last attribute
/// value: `<a b="1" c` and `<a b="1` both become `<a b="1"/>`. Without a value, it is removed.
fn tag_len(tag: &[u8]) -> Result<usize, Repair> {
    let mut len = 0;
    loop {
        let rest = tag.get(len..).unwrap_or_default();
        let from_delimiter = memchr3(b'>', b'"', b'\'', rest).and_then(|offset| rest.get(offset..));
        let Some([delimiter, after @ ..]) = from_delimiter else {
            return Err(Repair {
                kept_len: len,
                closing: if len == 0 { "" } else { "/>" },
            });
        };
        len = tag.len() - after.len();
        if *delimiter == b'>' {
            return Ok(len);
        }

        let Some(value_len) = memchr(*delimiter, after) else {
            return Err(Repair {
                kept_len: tag.len(),
                closing: if *delimiter == b'"' { "\"/>" } else { "'/>" },
            });
        };
        len += value_len + 1;
    }
}

/// Removes the last character if it is not ASCII, and a reference without its end.
fn without_partial_character(text: &[u8]) -> &[u8] {
    // In UTF-8, a lead byte (from 0xc0) is followed by up to three continuation bytes.
    let continuations = text
        .iter()
        .rev()
        .take(3)
        .take_while(|byte| matches!(byte, 0x80..0xc0))
        .count();
    let text = match text.split_at(text.len() - continuations).0 {
        [before @ .., 0xc0..=0xff] => before,
        _ => text,
    };

    let Some(start) = memrchr(b'&', text) else {
        return text;
    };
    let (before, reference) = text.split_at(start);
    let is_partial = reference.len() < REFERENCE_BYTES_MAX && !reference.contains(&b';');
    if is_partial { before } else { text }
}
