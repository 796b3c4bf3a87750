//! Decodes and transforms long values in chunks, so that an inspection can yield between them.

use std::ops::Range;

use crate::yielding::yield_now;

/// The length of a chunk, in bytes.
const CHUNK_BYTES: usize = 4 << 10;

/// Converts one chunk and appends it to `output`. Returns the start of the next chunk. An escape
/// can move that start past `chunk.end`.
pub(crate) type Convert = fn(value: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize;

/// The progress of converting one value.
#[derive(Debug, Default)]
pub(crate) struct Conversion {
    bytes_read: usize,
    pub output: Vec<u8>,
}

impl Conversion {
    /// Resets the state for the next value.
    pub(crate) fn clear(&mut self) {
        self.bytes_read = 0;
        self.output.clear();
    }

    /// Converts the next chunk, and returns the input bytes that it consumed.
    #[inline]
    pub(crate) fn step<'v>(&mut self, convert: Convert, value: &'v [u8]) -> &'v [u8] {
        let start = self.bytes_read;
        if !self.has_begun() {
            self.output.reserve(value.len());
        }
        let chunk = start..value.len().min(start + CHUNK_BYTES);
        self.bytes_read = convert(value, chunk, &mut self.output).min(value.len());
        slice(value, start..self.bytes_read)
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.bytes_read > 0
    }

    pub(crate) fn is_complete(&self, value: &[u8]) -> bool {
        self.bytes_read >= value.len()
    }
}

/// Converts a value as one chunk.
pub(crate) fn run(convert: Convert, value: &[u8]) -> Vec<u8> {
    let mut output = Vec::with_capacity(value.len());
    convert(value, 0..value.len(), &mut output);
    output
}

/// Converts a value, and yields between its chunks.
pub(crate) async fn run_yielding(convert: Convert, value: &[u8]) -> Vec<u8> {
    let mut conversion = Conversion::default();
    loop {
        conversion.step(convert, value);
        if conversion.is_complete(value) {
            return conversion.output;
        }
        yield_now().await;
    }
}

/// Returns the bytes of a chunk.
#[inline]
pub(crate) fn slice(value: &[u8], chunk: Range<usize>) -> &[u8] {
    value.get(chunk).unwrap_or_default()
}

/// Converts the tokens that begin in a chunk. `convert` gets the first byte of a token and the text
/// after that byte, and returns the text after the token.
#[inline]
pub(crate) fn for_each_token<'v>(
    value: &'v [u8],
    chunk: Range<usize>,
    mut convert: impl FnMut(u8, &'v [u8]) -> &'v [u8],
) -> usize {
    let mut rest = value.get(chunk.start..).unwrap_or_default();
    let len_after_chunk = value.len() - chunk.end;
    while rest.len() > len_after_chunk
        && let Some((first, after)) = rest.split_first()
    {
        rest = convert(*first, after);
    }
    value.len() - rest.len()
}

/// Converts a value in chunks of this length.
#[cfg(test)]
pub(crate) fn run_in_chunks(len: usize, convert: Convert, value: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    let mut bytes_read = 0;
    loop {
        bytes_read = convert(
            value,
            bytes_read..value.len().min(bytes_read + len),
            &mut output,
        );
        if bytes_read >= value.len() {
            return output;
        }
    }
}
