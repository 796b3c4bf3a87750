//! The beginning of an XML document, which may end within markup.

use memchr::{memchr, memchr3, memmem, memrchr};

use crate::yielding::YieldPoints;

/// The maximum length of a reference such as `&#x10ffff;`.
const REFERENCE_BYTES_MAX: usize = 10;

/// Returns the document with its last tag or CDATA section closed, so that a parser reports the
/// values in it. Elements stay open.
pub(super) async fn close(raw: &[u8]) -> Vec<u8> {
    let text = without_partial_character(raw);
    let mut at = 0;
    let mut yielding = YieldPoints::default();
    while let Some(start) = text
        .get(at..)
        .and_then(|rest| memchr(b'<', rest))
        .map(|offset| at + offset)
    {
        yielding.reach(start).await;
        let (before, markup) = text.split_at(start);
        let after = |end: &[u8]| memmem::find(markup, end).map(|offset| offset + end.len());
        // The error has the number of bytes to keep, and the bytes that close them.
        let len = match markup {
            _ if markup.starts_with(b"<![CDATA[") => after(b"]]>").ok_or((markup.len(), "]]>")),
            [b'<', b'!', b'-', b'-', ..] => after(b"-->").ok_or((0, "")),
            [b'<', b'?', ..] => after(b"?>").ok_or((0, "")),
            _ => tag_len(markup),
        };
        match len {
            Ok(len) => at = start + len,
            Err((kept, end)) => {
                return [before, markup.get(..kept).unwrap_or(markup), end.as_bytes()].concat();
            }
        }
    }
    text.to_vec()
}

/// Returns the length of a tag. If the tag has no end, returns its length up to the end of its last
/// attribute, and the bytes that close it there.
fn tag_len(tag: &[u8]) -> Result<usize, (usize, &'static str)> {
    let mut at = 0;
    loop {
        let rest = tag.get(at..).unwrap_or_default();
        let found =
            memchr3(b'>', b'"', b'\'', rest).and_then(|offset| rest.get(offset..)?.split_first());
        let (&sign, after) = found.ok_or((at, if at == 0 { "" } else { "/>" }))?;
        at = tag.len() - after.len();
        if sign == b'>' {
            return Ok(at);
        }
        at += 1 + memchr(sign, after)
            .ok_or((tag.len(), if sign == b'"' { "\"/>" } else { "'/>" }))?;
    }
}

/// Removes the last character if it is not ASCII, and a reference without its end.
fn without_partial_character(text: &[u8]) -> &[u8] {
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
    let is_partial =
        |at: &usize| text.len() - at < REFERENCE_BYTES_MAX && !text.split_at(*at).1.contains(&b';');
    memrchr(b'&', text)
        .filter(is_partial)
        .map_or(text, |at| text.split_at(at).0)
}
