//! Transformations of white space, comments, shell commands and paths.
//!
//! Each transformation appends the result for `value[chunk]` to `output`, and returns the offset at
//! which the next chunk begins.

use std::ops::Range;

use memchr::memmem;

use super::{
    ByteSet, SPACES, append_whole,
    decode::{Escape, replace},
    map,
};
use crate::{
    byte_table::byte_table,
    conversion::{for_each_token, slice},
};

/// True for white space, including the no-break space of Latin-1.
#[inline]
fn is_space(byte: u8) -> bool {
    const IS_SPACE: [bool; 256] = byte_table!(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0xa0));
    IS_SPACE.get(usize::from(byte)) == Some(&true)
}

pub(super) fn lowercase(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    map(value, chunk, output, |byte| [byte.to_ascii_lowercase()])
}

pub(super) fn uppercase(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    map(value, chunk, output, |byte| [byte.to_ascii_uppercase()])
}

/// Replaces a value with its length in decimal digits.
pub(super) fn length(value: &[u8], _: Range<usize>, output: &mut Vec<u8>) -> usize {
    append_whole(value, value.len().to_string().as_bytes(), output)
}

pub(super) fn trim(value: &[u8], _: Range<usize>, output: &mut Vec<u8>) -> usize {
    append_whole(
        value,
        without_trailing_spaces(without_leading_spaces(value)),
        output,
    )
}

pub(super) fn trim_start(value: &[u8], _: Range<usize>, output: &mut Vec<u8>) -> usize {
    append_whole(value, without_leading_spaces(value), output)
}

pub(super) fn trim_end(value: &[u8], _: Range<usize>, output: &mut Vec<u8>) -> usize {
    append_whole(value, without_trailing_spaces(value), output)
}

/// Unlike `trim_ascii_start`, this also removes vertical tabs, as `trim` does in PHP.
fn without_leading_spaces(value: &[u8]) -> &[u8] {
    let start = value.iter().position(|byte| !SPACES.contains(*byte));
    slice(value, start.unwrap_or(value.len())..value.len())
}

fn without_trailing_spaces(value: &[u8]) -> &[u8] {
    let last = value.iter().rposition(|byte| !SPACES.contains(*byte));
    slice(value, 0..last.map_or(0, |offset| offset + 1))
}

pub(super) fn remove_nulls(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    map_and_filter(value, chunk, output, |byte| (byte, byte != 0))
}

pub(super) fn remove_spaces(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    map_and_filter(value, chunk, output, |byte| (byte, !is_space(byte)))
}

/// Appends the bytes of a chunk. For each byte, `convert` returns its replacement and whether to
/// keep it.
///
/// The loop is branchless, since the CPU can't predict where spaces occur.
fn map_and_filter(
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
    mut convert: impl FnMut(u8) -> (u8, bool),
) -> usize {
    let text = slice(value, chunk.clone());
    let mut len = output.len();
    // This only makes room. Every byte is written at `len`, which advances only if it is kept.
    output.extend(text);

    let slots = output.as_mut_slice();
    for byte in text {
        let (replacement, is_kept) = convert(*byte);
        if let Some(slot) = slots.get_mut(len) {
            *slot = replacement;
        }
        len += usize::from(is_kept);
    }
    output.truncate(len);
    chunk.end
}

pub(super) fn replace_nulls(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    map(value, chunk, output, |byte| {
        [if byte == 0 { b' ' } else { byte }]
    })
}

/// Collapses each run of white space into one space.
pub(super) fn compress_spaces(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    // A run may continue from the previous chunk.
    let mut after_space = output.ends_with(b" ");
    map_and_filter(value, chunk, output, |byte| {
        let is_space = is_space(byte);
        // Unlike `&&`, `&` needs no branch.
        let is_repeated = after_space & is_space;
        after_space = is_space;
        (if is_space { b' ' } else { byte }, !is_repeated)
    })
}

/// Replaces each comment, as in `a/**/b`, with a space. A comment may be unterminated.
pub(super) fn replace_comments(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    replace(b'/', value, chunk, output, |text| {
        match text.strip_prefix(b"*") {
            Some(comment) => {
                let rest = skip_comment(comment, b"*/");
                Escape::new(b' ', text.len() - rest.len())
            }
            None => Escape::literal(b'/'),
        }
    })
}

/// Returns the text after the end of a comment. It is empty if the comment is unterminated.
fn skip_comment<'t>(comment: &'t [u8], terminator: &[u8]) -> &'t [u8] {
    memmem::find(comment, terminator)
        .and_then(|start| comment.get(start + terminator.len()..))
        .unwrap_or_default()
}

/// Removes comments of C, HTML and SQL.
pub(super) fn remove_comments(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    for_each_token(value, chunk, |first, after| match (first, after) {
        (b'/', [b'*', comment @ ..]) => skip_comment(comment, b"*/"),
        (b'<', [b'!', b'-', b'-', ..]) => skip_comment(after, b"-->"),
        // A line comment removes the rest of the value.
        (b'-', [b'-', ..]) | (b'#', _) => b"",
        _ => {
            output.push(first);
            after
        }
    })
}

/// Removes comment delimiters, but keeps the text of the comments.
pub(super) fn remove_comment_delimiters(
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
) -> usize {
    for_each_token(value, chunk, |first, after| match (first, after) {
        (b'/', [b'*', after @ ..])
        | (b'*', [b'/', after @ ..])
        | (b'<', [b'!', b'-', b'-', after @ ..])
        | (b'-', [b'-', b'>', after @ ..] | [b'-', after @ ..])
        | (b'#', after) => after,
        _ => {
            output.push(first);
            after
        }
    })
}

/// [`command_line`] can change only values that contain one of these bytes.
pub(super) const COMMAND_LINE_TRIGGERS: ByteSet =
    ByteSet::from_const(b"\"'\\^,;\t\r\n ").union(ByteSet::range(b'A', b'Z'));

/// Removes characters that shells ignore: `c^m'd' , /C` becomes `cmd/c`.
pub(super) fn command_line(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    #[derive(Clone, Copy, Default)]
    struct ByteRule {
        replacement: u8,
        is_ignored: bool,
        is_space: bool,
        /// True if a space before it is removed.
        removes_space_before: bool,
    }

    const BYTE_RULES: [ByteRule; 256] = byte_table!(|byte| {
        let is_space = matches!(byte, b' ' | b',' | b';' | b'\t' | b'\r' | b'\n');
        ByteRule {
            replacement: if is_space {
                b' '
            } else {
                byte.to_ascii_lowercase()
            },
            is_ignored: matches!(byte, b'"' | b'\'' | b'\\' | b'^'),
            is_space,
            removes_space_before: matches!(byte, b'/' | b'('),
        }
    });

    // As in `map_and_filter`, nothing here branches on the text.
    let text = slice(value, chunk.clone());
    let mut len = output.len();
    let mut after_space = output.ends_with(b" ");
    output.extend(text);

    let slots = output.as_mut_slice();
    for byte in text {
        let rule = BYTE_RULES
            .get(usize::from(*byte))
            .copied()
            .unwrap_or_default();
        // Step back to overwrite the space before `/` or `(`.
        len -= usize::from(rule.removes_space_before & after_space);
        if let Some(slot) = slots.get_mut(len) {
            *slot = rule.replacement;
        }
        let is_dropped = rule.is_ignored | (rule.is_space & after_space);
        len += usize::from(!is_dropped);
        // An ignored byte does not interrupt a run of spaces.
        after_space = rule.is_space | (rule.is_ignored & after_space);
    }
    output.truncate(len);
    chunk.end
}

/// Removes `//`, `/./` and `/a/../`. With `WINDOWS`, backslashes count as slashes.
pub(super) fn normalize_path<const WINDOWS: bool>(
    value: &[u8],
    chunk: Range<usize>,
    output: &mut Vec<u8>,
) -> usize {
    let is_slash = |byte: &u8| *byte == b'/' || (WINDOWS && *byte == b'\\');
    let is_absolute = value.first().is_some_and(is_slash);
    let root_len = if is_absolute { "/".len() } else { 0 };
    if is_absolute && output.is_empty() {
        output.push(b'/');
    }

    // Until the end of the value, each segment in the output has a slash after it.
    let mut offset = chunk.start;
    while offset < chunk.end {
        let rest = value.get(offset..).unwrap_or_default();
        let segment = rest.split(is_slash).next().unwrap_or_default();
        offset += segment.len() + 1;
        match segment {
            b"" | b"." => {}
            b".." if output.len() > root_len && !ends_with_parent(output) => {
                // Remove the last segment, beginning with the slash after it.
                output.pop();
                let parent_len = memchr::memrchr(b'/', output).map_or(0, |slash| slash + 1);
                output.truncate(parent_len);
            }
            // The root has no parent. A relative path keeps its leading `..`.
            b".." if is_absolute => {}
            _ => {
                output.extend_from_slice(segment);
                output.push(b'/');
            }
        }
    }

    // The offset passes the end only if the last segment had no slash after it.
    let lacks_final_slash = offset > value.len();
    if lacks_final_slash && output.len() > root_len {
        output.pop();
    }
    offset
}

/// True if the last segment of a path is `..`, which another `..` can't remove.
fn ends_with_parent(path: &[u8]) -> bool {
    path == b"../" || path.ends_with(b"/../")
}
