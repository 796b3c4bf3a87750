//! White space, comments, commands of shells, and paths.

use memchr::memmem;

use super::ByteSet;
use crate::rules::bytes::byte_table;

/// True for white space, including the no-break space of Latin-1.
#[inline]
fn is_space(byte: u8) -> bool {
    const IS_SPACE: [bool; 256] = byte_table!(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0xa0));
    IS_SPACE.get(usize::from(byte)) == Some(&true)
}

pub(super) fn remove_nulls(value: &[u8]) -> Vec<u8> {
    keep_changed(value, |byte| (byte, byte != 0))
}

pub(super) fn remove_spaces(value: &[u8]) -> Vec<u8> {
    keep_changed(value, |byte| (byte, !is_space(byte)))
}

/// Changes each byte, and keeps those for which `change` also returns true. It doesn't branch on
/// that, since the processor can't predict where the spaces of a text are.
fn keep_changed(value: &[u8], mut change: impl FnMut(u8) -> (u8, bool)) -> Vec<u8> {
    let (mut output, mut len) = (value.to_vec(), 0);
    for byte in value {
        let (changed, is_kept) = change(*byte);
        if let Some(place) = output.get_mut(len) {
            *place = changed;
        }
        len += usize::from(is_kept);
    }
    output.truncate(len);
    output
}

pub(super) fn replace_nulls(value: &[u8]) -> Vec<u8> {
    value.iter().map(|byte| if *byte == 0 { b' ' } else { *byte }).collect()
}

/// Replaces white space by one space.
pub(super) fn compress_spaces(value: &[u8]) -> Vec<u8> {
    let mut after_space = false;
    keep_changed(value, |byte| {
        let is_space = is_space(byte);
        let is_repeated = std::mem::replace(&mut after_space, is_space) & is_space;
        (if is_space { b' ' } else { byte }, !is_repeated)
    })
}

/// Replaces comments, as in `a/**/b`, by a space. A comment may lack its end.
pub(super) fn replace_comments(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    let mut rest = value;
    while let Some(start) = memmem::find(rest, b"/*") {
        let (before, comment) = rest.split_at(start);
        output.extend(before);
        output.push(b' ');
        let comment = comment.get(2..).unwrap_or_default();
        rest = memmem::find(comment, b"*/").and_then(|end| comment.get(end + 2..)).unwrap_or_default();
    }
    output.extend(rest);
    output
}

/// Removes comments of C, HTML and SQL.
pub(super) fn remove_comments(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    let mut rest = value;
    while let Some((first, after)) = rest.split_first() {
        let end: &[u8] = match rest {
            [b'/', b'*', ..] => b"*/",
            [b'<', b'!', b'-', b'-', ..] => b"-->",
            // A comment up to the end of the line, which ends the value.
            [b'-', b'-', ..] | [b'#', ..] => return output,
            _ => {
                output.push(*first);
                rest = after;
                continue;
            }
        };
        rest = memmem::find(after, end).and_then(|at| after.get(at + end.len()..)).unwrap_or_default();
    }
    output
}

/// Removes the signs that begin and end comments, but not the text of the comments.
pub(super) fn remove_comment_signs(value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    let mut rest = value;
    loop {
        rest = match rest {
            [] => return output,
            [b'/', b'*', after @ ..]
            | [b'*', b'/', after @ ..]
            | [b'<', b'!', b'-', b'-', after @ ..]
            | [b'-', b'-', b'>', after @ ..]
            | [b'-', b'-', after @ ..]
            | [b'#', after @ ..] => after,
            [first, after @ ..] => {
                output.push(*first);
                after
            }
        };
    }
}

pub(super) const COMMAND_LINE_TRIGGERS: ByteSet =
    ByteSet::of(b"\"'\\^,;\t\r\n ").union(ByteSet::range(b'A', b'Z'));

/// Removes signs that shells ignore: `c^m'd' , /C` becomes `cmd/c`.
pub(super) fn command_line(value: &[u8]) -> Vec<u8> {
    #[derive(Clone, Copy, Default)]
    struct Sign {
        replacement: u8,
        is_ignored: bool,
        is_space: bool,
        /// True if a space before it is removed.
        is_attached: bool,
    }
    const SIGNS: [Sign; 256] = byte_table!(|byte| {
        let is_space = matches!(byte, b' ' | b',' | b';' | b'\t' | b'\r' | b'\n');
        Sign {
            replacement: if is_space { b' ' } else { byte.to_ascii_lowercase() },
            is_ignored: matches!(byte, b'"' | b'\'' | b'\\' | b'^'),
            is_space,
            is_attached: matches!(byte, b'/' | b'('),
        }
    });
    // As in `keep_changed`, nothing here branches on the text.
    let (mut output, mut len, mut after_space) = (value.to_vec(), 0, false);
    for byte in value {
        let sign = SIGNS.get(usize::from(*byte)).copied().unwrap_or_default();
        len -= usize::from(sign.is_attached & after_space);
        output.get_mut(len).into_iter().for_each(|place| *place = sign.replacement);
        len += usize::from(!(sign.is_ignored | (sign.is_space & after_space)));
        after_space = sign.is_space | (sign.is_ignored & after_space);
    }
    output.truncate(len);
    output
}

/// Removes `//`, `/./` and `/a/../`.
pub(super) fn normalize_path(value: &[u8]) -> Vec<u8> {
    let root = usize::from(value.starts_with(b"/"));
    // Each segment in the output has a slash after it. `..` can't remove the bytes before `fixed`.
    let mut output = Vec::with_capacity(value.len() + 1);
    output.extend(value.iter().take(root));
    let mut fixed = root;
    for segment in value.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." if output.len() > fixed => {
                output.pop();
                output.truncate(output.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
            }
            b".." if root > 0 => {}
            _ => {
                output.extend_from_slice(segment);
                output.push(b'/');
                if segment == b".." {
                    fixed = output.len();
                }
            }
        }
    }
    if !value.ends_with(b"/") && output.len() > root {
        output.pop();
    }
    output
}

/// Does the same for a path that may have backslashes.
pub(super) fn normalize_windows_path(value: &[u8]) -> Vec<u8> {
    let slashes: Vec<u8> = value.iter().map(|byte| if *byte == b'\\' { b'/' } else { *byte }).collect();
    normalize_path(&slashes)
}
