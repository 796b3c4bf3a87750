//! Decompresses bodies incrementally. A small body can expand to gigabytes, so memory is only
//! allocated for a result that is known to fit.
//!
//! A *pass* decompresses the body from its beginning. The first pass keeps a small result, and only
//! measures a larger one, which a second pass then writes to a buffer of the exact size. A pass
//! consists of short *steps*, between which the caller can yield or check a time limit.

use std::{
    io::{self, BufRead, Chain, Cursor, ErrorKind, Read},
    mem::take,
    time::Duration,
};

use bytes::{Buf, Bytes};
use flate2::bufread::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use http::HeaderValue;

use super::DecodeError;
use crate::support::timer::cpu_time;

/// Results up to this size need one pass. Larger ones are measured first, then decompressed again.
const SINGLE_PASS_BYTES_MAX: usize = 128 << 10;
/// The maximum window size of zstd, as a power of two (RFC 9659).
const ZSTD_WINDOW_BITS: u32 = 23;
const BROTLI_BUFFER_BYTES: usize = 4096;
/// The maximum number of bytes that [`Decompression::step`] reads. A few bytes can make a decoder
/// build large tables.
const STEP_INPUT_BYTES: usize = 256;
/// The maximum number of bytes that a step takes from the decoder. The decoder itself can do more
/// in a step: Brotli fills its whole window, and zstd decodes a block of 128 KiB.
const STEP_OUTPUT_BYTES: usize = 8 << 10;
/// The maximum CPU time of [`decompress`], for each MiB that it may return. Usual bodies need 5 to
/// 20 ms. The work of a decoder can't be estimated from its input or output.
const TIME_PER_MIB: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Gzip,
    Zlib,
    Deflate,
    Brotli,
    Zstd,
}

/// An incremental decompression of a body.
pub struct Decompression {
    /// `Ok(None)` if the body is not compressed.
    format: Result<Option<Format>, DecodeError>,
    body: Bytes,
    bytes_max: usize,
    /// True if no bytes may follow the compressed data.
    is_strict: bool,
    /// True if the beginning of a larger result is returned.
    is_partial: bool,
    /// True if the compressed data may end anywhere.
    is_truncated: bool,
    /// `None` before the first step of a pass.
    decoder: Option<Box<dyn Decoder>>,
    /// The number of bytes that this pass has decompressed.
    decoded_bytes: usize,
    /// The output of this pass, truncated to `output_bytes_max`.
    output: Vec<u8>,
    output_bytes_max: usize,
}

trait Decoder: Read + Send {
    /// True if no input is left after the end of the compressed data.
    fn has_read_all(&mut self) -> bool;
}

/// The input of a decoder. After [`STEP_INPUT_BYTES`] it fails once with `WouldBlock`, which makes
/// the decoder return, and so ends the step.
struct Input {
    rest: Bytes,
    /// The bytes that are left for this step.
    step_bytes_left: usize,
}

/// Returns the body without compression. `encoding` is the value of `Content-Encoding`.
///
/// # Errors
///
/// Fails if the compression is unknown or invalid, or if the result exceeds `bytes_max`. A body
/// that takes too long counts as too large.
pub fn decompress(
    encoding: Option<&HeaderValue>,
    body: Bytes,
    bytes_max: usize,
) -> Result<Bytes, DecodeError> {
    let mebibytes = u32::try_from(bytes_max.div_ceil(1 << 20).max(1)).unwrap_or(u32::MAX);
    Decompression::new(encoding, body, bytes_max).finish(TIME_PER_MIB * mebibytes)
}

impl Decompression {
    pub(crate) fn new(encoding: Option<&HeaderValue>, body: Bytes, bytes_max: usize) -> Self {
        let encoding = encoding.map(|value| value.as_bytes().trim_ascii().to_ascii_lowercase());
        let format = match encoding.as_deref() {
            None | Some(b"" | b"identity") => Ok(None),
            Some(b"gzip" | b"x-gzip") => Ok(Some(Format::Gzip)),
            Some(b"deflate") => Ok(Some(Format::Zlib)),
            Some(b"br") => Ok(Some(Format::Brotli)),
            Some(b"zstd") => Ok(Some(Format::Zstd)),
            Some(_) => Err(DecodeError::Invalid),
        };
        Self {
            format,
            body,
            bytes_max,
            is_strict: false,
            is_partial: false,
            is_truncated: false,
            decoder: None,
            decoded_bytes: 0,
            output: Vec::new(),
            output_bytes_max: SINGLE_PASS_BYTES_MAX,
        }
    }

    /// Rejects trailing bytes after the compressed data. They could smuggle content to a reader
    /// that ignores the compression.
    pub fn strict(self) -> Self {
        Self {
            is_strict: true,
            ..self
        }
    }

    /// Returns the beginning of a larger result instead of an error: a little more than
    /// `bytes_max`. `is_truncated` is true if the body is only the beginning of the compressed
    /// data.
    pub fn partial(self, is_truncated: bool) -> Self {
        Self {
            is_partial: true,
            is_truncated,
            output_bytes_max: usize::MAX,
            ..self
        }
    }

    /// True if the body is compressed.
    pub fn is_needed(&self) -> bool {
        self.format != Ok(None)
    }

    /// Decompresses a few more bytes. Returns the whole result after the last step.
    ///
    /// # Errors
    ///
    /// Fails if the compression is unknown or invalid, or if the result is too large.
    pub fn step(&mut self) -> Result<Option<Bytes>, DecodeError> {
        let Some(format) = self.format? else {
            return Ok(Some(take(&mut self.body)));
        };
        let decoder = match &mut self.decoder {
            Some(decoder) => decoder,
            None => self.decoder.insert(self.create_decoder(format)?),
        };

        let mut buffer = [0; STEP_OUTPUT_BYTES];
        match decoder.read(&mut buffer) {
            Ok(0) if self.is_strict && !decoder.has_read_all() => Err(DecodeError::Invalid),
            Ok(0) => Ok(self.end_pass(format)),
            Ok(len) => self.add_output(&buffer[..len]),
            Err(error) => self.recover(error.kind(), format),
        }
    }

    /// Returns the result if this pass has kept all of it. Otherwise starts the second pass, now
    /// that the size is known.
    fn end_pass(&mut self, format: Format) -> Option<Bytes> {
        if self.decoded_bytes == self.output.len() {
            return Some(self.take_output());
        }
        self.output = Vec::with_capacity(self.decoded_bytes);
        self.output_bytes_max = self.decoded_bytes;
        self.restart_pass(format);
        None
    }

    /// Counts the output of a step, and keeps it if it fits.
    fn add_output(&mut self, chunk: &[u8]) -> Result<Option<Bytes>, DecodeError> {
        self.decoded_bytes += chunk.len();
        if self.decoded_bytes <= self.output_bytes_max {
            self.output.extend_from_slice(chunk);
        }

        if self.decoded_bytes <= self.bytes_max {
            Ok(None)
        } else if self.is_partial {
            Ok(Some(self.take_output()))
        } else {
            Err(DecodeError::TooLarge)
        }
    }

    /// Handles an error of the decoder, which does not always mean that the body is invalid.
    fn recover(&mut self, error: ErrorKind, format: Format) -> Result<Option<Bytes>, DecodeError> {
        if error == ErrorKind::WouldBlock {
            // The step has used up its input: see `Input`.
            return Ok(None);
        }
        // Truncated data ends with an error. But corrupt data before any output is still invalid.
        if self.is_truncated && (self.decoded_bytes > 0 || error == ErrorKind::UnexpectedEof) {
            return Ok(Some(self.take_output()));
        }
        // Many servers leave out the zlib header, which RFC 9110, section 8.4.1.2, demands.
        if format == Format::Zlib {
            self.restart_pass(Format::Deflate);
            return Ok(None);
        }
        Err(DecodeError::Invalid)
    }

    fn take_output(&mut self) -> Bytes {
        take(&mut self.output).into()
    }

    /// Runs to completion, within a CPU time limit.
    fn finish(mut self, time_max: Duration) -> Result<Bytes, DecodeError> {
        // The clock starts after the first step, so an uncompressed body never reads it.
        let mut started_at = None;
        loop {
            if let Some(body) = self.step()? {
                return Ok(body);
            }
            let now = cpu_time();
            let start = *started_at.get_or_insert(now);
            if now.saturating_sub(start) >= time_max {
                return Err(DecodeError::TooLarge);
            }
        }
    }

    fn restart_pass(&mut self, format: Format) {
        self.format = Ok(Some(format));
        self.decoder = None;
        self.decoded_bytes = 0;
        self.output.clear();
    }

    fn create_decoder(&self, format: Format) -> Result<Box<dyn Decoder>, DecodeError> {
        let mut input = Input {
            rest: self.body.clone(),
            step_bytes_left: STEP_INPUT_BYTES,
        };
        Ok(match format {
            Format::Gzip => Box::new(MultiGzDecoder::new(input)),
            Format::Zlib => Box::new(ZlibDecoder::new(input)),
            Format::Deflate => Box::new(DeflateDecoder::new(input)),
            Format::Brotli => {
                let first = input.rest.try_get_u8().map_err(|_| DecodeError::Invalid)?;
                let first = Cursor::new([shrink_brotli_window(first, self.bytes_max)?]);
                let input = Read::chain(first, input);
                Box::new(brotli::Decompressor::new(input, BROTLI_BUFFER_BYTES))
            }
            Format::Zstd => {
                let mut decoder =
                    zstd::Decoder::with_buffer(input).map_err(|_| DecodeError::Invalid)?;
                decoder
                    .window_log_max(ZSTD_WINDOW_BITS)
                    .map_err(|_| DecodeError::Invalid)?;
                Box::new(decoder)
            }
        })
    }
}

impl Decoder for MultiGzDecoder<Input> {
    fn has_read_all(&mut self) -> bool {
        self.get_ref().rest.is_empty()
    }
}

impl Decoder for ZlibDecoder<Input> {
    fn has_read_all(&mut self) -> bool {
        self.get_ref().rest.is_empty()
    }
}

impl Decoder for DeflateDecoder<Input> {
    fn has_read_all(&mut self) -> bool {
        self.get_ref().rest.is_empty()
    }
}

impl Decoder for zstd::Decoder<'static, Input> {
    fn has_read_all(&mut self) -> bool {
        self.get_ref().rest.is_empty()
    }
}

impl Decoder for brotli::Decompressor<Chain<Cursor<[u8; 1]>, Input>> {
    fn has_read_all(&mut self) -> bool {
        let (_first_byte, input) = self.get_ref().get_ref();
        // This decoder has a buffer of its own. Another read fails unless that buffer is empty.
        input.rest.is_empty() && self.read(&mut [0]).is_ok()
    }
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.step_bytes_left == 0 {
            self.step_bytes_left = STEP_INPUT_BYTES;
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(&self.rest[..self.step_bytes_left.min(self.rest.len())])
    }

    fn consume(&mut self, len: usize) {
        self.rest.advance(len);
        self.step_bytes_left -= len;
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.fill_buf()?.read(buffer)?;
        self.consume(len);
        Ok(len)
    }
}

/// Rewrites the first byte of a Brotli stream to shrink its window to about `bytes_max` (RFC 7932,
/// section 9.1), because the decoder fills its whole window before it returns anything. The output
/// is the same for every window that holds all of the content.
fn shrink_brotli_window(first_byte: u8, bytes_max: usize) -> Result<u8, DecodeError> {
    /// The lowest seven bits in the large-window extension (up to 1 GiB), which HTTP forbids.
    const LARGE_WINDOW: u8 = 0x11;
    /// If bit 0 is set, these bits have a code for the window: 1 to 7 mean 256 KiB to 16 MiB.
    const CODE_MASK: u8 = 0b1110;

    if first_byte & 0x7f == LARGE_WINDOW {
        return Err(DecodeError::Invalid);
    }
    if first_byte & 1 == 0 {
        // The window has only 64 KiB.
        return Ok(first_byte);
    }

    let window_bytes = |code: u8| (1_usize << (17 + code)) - 16;
    let announced_code = (first_byte & CODE_MASK) >> 1;
    match (1..announced_code).find(|code| window_bytes(*code) > bytes_max) {
        Some(code) => Ok((first_byte & !CODE_MASK) | (code << 1)),
        None => Ok(first_byte),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use brotli::enc::BrotliEncoderParams;

    use super::*;

    /// Returns the number of steps, and their result.
    fn in_steps(
        name: &'static str,
        body: &[u8],
        bytes_max: usize,
    ) -> (usize, Result<Bytes, DecodeError>) {
        let name = HeaderValue::from_static(name);
        let body = Bytes::copy_from_slice(body);
        let mut decompression = Decompression::new(Some(&name), body, bytes_max).strict();
        (1..)
            .find_map(|steps| Some((steps, decompression.step().transpose()?)))
            .unwrap()
    }

    fn decode(name: &'static str, body: &[u8], bytes_max: usize) -> Result<Bytes, DecodeError> {
        let whole = decompress(
            Some(&HeaderValue::from_static(name)),
            Bytes::copy_from_slice(body),
            bytes_max,
        );
        assert!(
            in_steps(name, body, bytes_max).1 == whole,
            "steps change the result of {name}"
        );
        whole
    }

    #[test]
    fn a_step_reads_few_bytes_also_if_they_have_no_content() {
        let empty_member = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let empty_block = b"\0\0\0\xff\xff";
        for (name, body) in [
            ("gzip", empty_member.finish().unwrap().repeat(2_000)),
            ("deflate", [&*empty_block.repeat(8_000), b"\x03\0"].concat()),
            ("br", [&b"\x0c"[..], &[0x06; 40_000], b"\x03"].concat()),
            ("zstd", zstd::encode_all(&b""[..], 1).unwrap().repeat(4_000)),
        ] {
            let (steps, decoded) = in_steps(name, &body, 100);
            assert_eq!(decoded, Ok(Bytes::new()), "{name}");
            assert!(
                steps >= body.len() / STEP_INPUT_BYTES - 1,
                "{name}: {steps}"
            );
        }
    }

    #[test]
    fn a_body_that_takes_too_long_is_too_large() {
        let body = Bytes::from(zstd::encode_all(&b""[..], 1).unwrap().repeat(100));
        let zstd = HeaderValue::from_static("zstd");
        let finish = |time_max| Decompression::new(Some(&zstd), body.clone(), 1).finish(time_max);
        assert_eq!(finish(Duration::MAX), Ok(Bytes::new()));
        assert_eq!(finish(Duration::ZERO), Err(DecodeError::TooLarge));
    }

    fn with_brotli(text: &[u8], window_bits: i32) -> Vec<u8> {
        let large_window = window_bits > 24;
        let params = BrotliEncoderParams {
            quality: 4,
            lgwin: window_bits,
            large_window,
            ..Default::default()
        };
        let mut body = Vec::new();
        brotli::BrotliCompress(&mut &*text, &mut body, &params).unwrap();
        body
    }

    #[test]
    fn bodies_are_decompressed_up_to_a_limit() {
        for length in [1_000, SINGLE_PASS_BYTES_MAX, 300_000] {
            let text: Vec<u8> = (0..)
                .flat_map(|n: u32| format!("item {n}, ").into_bytes())
                .take(length)
                .collect();
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(&text).unwrap();

            let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::fast());
            zlib.write_all(&text).unwrap();
            let mut raw =
                flate2::write::DeflateEncoder::new(Vec::new(), flate2::Compression::fast());
            raw.write_all(&text).unwrap();
            for (name, body) in [
                ("gzip", gzip.finish().unwrap()),
                ("deflate", zlib.finish().unwrap()),
                ("deflate", raw.finish().unwrap()),
                ("BR", with_brotli(&text, 16)),
                ("br", with_brotli(&text, 24)),
                ("zstd", zstd::encode_all(&*text, 1).unwrap()),
            ] {
                assert!(
                    decode(name, &body, length).is_ok_and(|decoded| decoded == text),
                    "{name} {length}"
                );
                assert_eq!(
                    decode(name, &body, length - 1),
                    Err(DecodeError::TooLarge),
                    "{name} {length}"
                );

                let longer = [&*body, b"&a=b"].concat();
                assert_eq!(
                    in_steps(name, &longer, length).1,
                    Err(DecodeError::Invalid),
                    "{name} {length}"
                );

                let half = &body[..body.len() / 2];
                assert_eq!(
                    decode(name, half, length),
                    Err(DecodeError::Invalid),
                    "{name} {length}"
                );
            }
        }
        assert_eq!(decode("lzma", b"", 1), Err(DecodeError::Invalid));

        let not_ascii = HeaderValue::from_bytes(b"gzip\xa0").unwrap();
        assert_eq!(
            decompress(Some(&not_ascii), Bytes::new(), 1),
            Err(DecodeError::Invalid)
        );

        // Some servers end a response with a line break.
        let deflate = HeaderValue::from_static("deflate");
        assert_eq!(
            decompress(Some(&deflate), Bytes::from_static(b"\x03\0\n"), 1),
            Ok(Bytes::new())
        );
    }

    #[test]
    fn a_stream_can_end_anywhere_in_a_step() {
        for length in 200..600 {
            let text: Vec<u8> = (0..length)
                .map(|n: u32| (n * n * n % 251).to_le_bytes()[0])
                .collect();
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
            gzip.write_all(&text).unwrap();

            let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::none());
            zlib.write_all(&text).unwrap();
            let stored_brotli = [
                &((length - 1) << 4 | 1 << 20).to_le_bytes()[..3],
                &text,
                b"\x03",
            ]
            .concat();
            for (name, body) in [
                ("gzip", gzip.finish().unwrap()),
                ("deflate", zlib.finish().unwrap()),
                ("br", stored_brotli),
                ("zstd", zstd::encode_all(&*text, 1).unwrap()),
            ] {
                assert!(
                    decode(name, &body, 600).is_ok_and(|decoded| decoded == text),
                    "{name} {length}"
                );
                assert_eq!(
                    in_steps(name, &[&*body, b"&"].concat(), 600).1,
                    Err(DecodeError::Invalid),
                    "{name} {length}"
                );
            }
        }
    }

    #[test]
    fn a_block_of_brotli_must_have_the_length_in_its_header() {
        // A block with 100 letters, and an empty last block. The length minus 1 begins at bit 4.
        let with_length = |length: u16| {
            [
                &((length - 1) << 4).to_le_bytes()[..],
                b"\x00\x80\x44\x58\x20\x16\x48\x37\x00\x03",
            ]
            .concat()
        };
        assert_eq!(
            decode("br", &with_length(100), 1_000),
            Ok("a".repeat(100).into())
        );
        for length in 2..100 {
            assert_eq!(
                decode("br", &with_length(length), 1_000),
                Err(DecodeError::Invalid),
                "{length}"
            );
        }
    }

    #[test]
    fn the_sender_of_brotli_does_not_choose_how_much_memory_is_used() {
        assert_eq!(
            decode("br", &with_brotli(b"text", 25), 100),
            Err(DecodeError::Invalid)
        );
        // A window of 16 MiB becomes one of 2 MiB for a limit of 1 MiB.
        assert_eq!(shrink_brotli_window(0xaf, 1 << 20), Ok(0xa9));
        assert_eq!(shrink_brotli_window(0xaf, 16 << 20), Ok(0xaf));
        // Windows of 64 KiB and 128 KiB have other codes.
        assert_eq!(
            (shrink_brotli_window(0xae, 1), shrink_brotli_window(0x01, 1)),
            (Ok(0xae), Ok(0x01))
        );
    }
}
