//! Decodes message bodies (RFC 9112, sections 6 and 7).

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;

use super::{
    ParseError, buffers,
    chunk::{ChunkParser, Step},
    fields,
    io::Io,
    lines::Lines,
};
use crate::support::socket::pipe::{Pipe, SPLICED_BYTES_MIN, Splice};

/// The maximum number of trailer lines.
const TRAILERS_MAX: usize = 100;
/// The size of the read buffer for a long body.
const LONG_READ_BYTES: usize = 64 * 1024;

/// A decoder for the body of a message.
#[derive(Debug)]
pub enum Decoder {
    /// A body with a known length. This many bytes are left.
    Length(u64),
    /// A chunked body.
    Chunked(Box<Chunked>),
    /// A body that ends with the connection.
    Close,
}

/// The result of decoding a part of a body.
#[derive(Debug)]
pub enum Decoded {
    /// Data of the body.
    Data(Bytes),
    /// The trailers. The body ends with them.
    Trailers(HeaderMap),
    /// More input is needed.
    More,
    /// The body has ended.
    End,
}

/// A decoder for a chunked body.
#[derive(Debug)]
pub struct Chunked {
    part: Part,
    parser: ChunkParser,
    trailers: Lines,
    trailer_bytes_max: usize,
}

/// The part of a chunked body that the next byte belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// In a chunk-size line, or at the CRLF after the chunk data.
    Line,
    /// In the data of a chunk. This many bytes are left.
    Data(u64),
    /// In the trailers.
    Trailers,
    /// After the end of the body.
    End,
}

impl Default for Decoder {
    fn default() -> Self {
        Self::Length(0)
    }
}

impl Decoder {
    /// Creates a decoder for a chunked request body. `trailer_bytes_max` limits the size of the
    /// trailers.
    pub(crate) fn chunked(trailer_bytes_max: usize) -> Self {
        Self::new_chunked(trailer_bytes_max, /* is_lenient */ false)
    }

    /// Creates a decoder for a chunked response body, which may have white space after chunk sizes.
    pub(crate) fn lenient_chunked(trailer_bytes_max: usize) -> Self {
        Self::new_chunked(trailer_bytes_max, /* is_lenient */ true)
    }

    fn new_chunked(trailer_bytes_max: usize, is_lenient: bool) -> Self {
        Self::Chunked(Box::new(Chunked {
            part: Part::Line,
            parser: ChunkParser::new(is_lenient),
            trailers: Lines::default(),
            trailer_bytes_max,
        }))
    }

    /// True if the body has ended.
    pub fn is_done(&self) -> bool {
        match self {
            Self::Length(left) => *left == 0,
            Self::Chunked(chunked) => chunked.part == Part::End,
            Self::Close => false,
        }
    }

    /// Returns the number of remaining bytes, if it is known.
    pub fn left(&self) -> Option<u64> {
        match self {
            Self::Length(left) => Some(*left),
            Self::Chunked(chunked) => (chunked.part == Part::End).then_some(0),
            Self::Close => None,
        }
    }

    /// Returns the free capacity, in bytes, that the buffer should have for the next read.
    #[inline]
    pub fn read_room(&self) -> usize {
        let left = self.left().and_then(|left| usize::try_from(left).ok());
        // One read takes the rest of the body. With a byte to spare, it also shows that the socket
        // is empty, which saves a further read.
        let wanted = left.map_or(usize::MAX, |left| left.saturating_add(1));
        wanted.clamp(buffers::BYTES, LONG_READ_BYTES)
    }

    /// Removes the next part of the body from `buf`.
    ///
    /// # Errors
    ///
    /// Fails if a chunk is invalid, or if the trailers are invalid or too large.
    pub fn decode(&mut self, buf: &mut BytesMut) -> Result<Decoded, ParseError> {
        match self {
            Self::Length(0) => Ok(Decoded::End),
            Self::Length(_) | Self::Close if buf.is_empty() => Ok(Decoded::More),
            Self::Length(remaining) => Ok(Decoded::Data(take_data(buf, remaining))),
            Self::Close => Ok(Decoded::Data(buf.split().freeze())),
            Self::Chunked(chunked) => chunked.decode(buf),
        }
    }

    /// After [`Decoded::More`], moves a large part of the body from a plain socket into the pipe.
    /// Returns the number of bytes. After 0, the caller must read as usual.
    ///
    /// # Errors
    ///
    /// Fails if the connection has failed.
    pub fn splice(&mut self, io: &mut Io, pipe: Option<&mut Pipe>) -> io::Result<usize> {
        let Some(pipe) = pipe else { return Ok(0) };
        let Io::Tcp(socket) = io else { return Ok(0) };
        let mut fill = |remaining: &mut u64| -> io::Result<usize> {
            let bytes_max = usize::try_from(*remaining).unwrap_or(usize::MAX);
            if bytes_max < SPLICED_BYTES_MIN {
                return Ok(0);
            }
            let bytes = socket.fill_pipe(pipe, bytes_max)?;
            *remaining -= bytes as u64;
            Ok(bytes)
        };
        match self {
            Self::Length(remaining) => fill(remaining),
            Self::Close => {
                let mut unlimited = u64::MAX;
                fill(&mut unlimited)
            }
            Self::Chunked(chunked) => {
                let Part::Data(remaining) = &mut chunked.part else {
                    return Ok(0);
                };
                let bytes = fill(remaining)?;
                chunked.end_data_if_read();
                Ok(bytes)
            }
        }
    }
}

/// Removes up to `remaining` bytes from `buf`, and subtracts their number from `remaining`.
fn take_data(buf: &mut BytesMut, remaining: &mut u64) -> Bytes {
    let taken = usize::try_from(*remaining)
        .unwrap_or(usize::MAX)
        .min(buf.len());
    *remaining -= taken as u64;
    buf.split_to(taken).freeze()
}

impl Chunked {
    /// Continues with the next line if all data of a chunk was read.
    fn end_data_if_read(&mut self) {
        if self.part == Part::Data(0) {
            self.part = Part::Line;
            self.parser.end_data();
        }
    }

    fn decode(&mut self, buf: &mut BytesMut) -> Result<Decoded, ParseError> {
        loop {
            match &mut self.part {
                Part::End => return Ok(Decoded::End),
                Part::Trailers => return self.decode_trailers(buf),
                _ if buf.is_empty() => return Ok(Decoded::More),
                Part::Data(remaining) => {
                    let data = take_data(buf, remaining);
                    self.end_data_if_read();
                    return Ok(Decoded::Data(data));
                }
                Part::Line => {
                    self.part = match self.parser.parse_byte(buf[0]) {
                        Some(Step::Line) => Part::Line,
                        Some(Step::Data(size)) => Part::Data(size),
                        Some(Step::Last) => Part::Trailers,
                        None => return Err(ParseError::Chunk),
                    };
                    buf.advance(1);
                }
            }
        }
    }

    fn decode_trailers(&mut self, buf: &mut BytesMut) -> Result<Decoded, ParseError> {
        let end = self
            .trailers
            .scan(buf, self.trailer_bytes_max, TRAILERS_MAX)?;
        let Some(end) = end else {
            return Ok(Decoded::More);
        };

        self.part = Part::End;
        if self.trailers.count() == 0 {
            buf.advance(end);
            return Ok(Decoded::End);
        }
        let trailers = buf.split_to(end).freeze();
        fields::read_trailers(&trailers, &self.trailers).map(Decoded::Trailers)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES_MAX: usize = 4096;

    fn chunked() -> Decoder {
        Decoder::chunked(BYTES_MAX)
    }

    /// Returns the body, the number of trailers, and the data after the body. The data arrives in
    /// pieces of `step` bytes.
    fn decode(
        mut decoder: Decoder,
        text: &[u8],
        step: usize,
    ) -> Result<(Vec<u8>, usize, Vec<u8>), ParseError> {
        let mut body = Vec::new();
        let mut trailers = 0;
        let mut buf = BytesMut::new();
        let mut pieces = text.chunks(step.max(1));
        loop {
            match decoder.decode(&mut buf)? {
                Decoded::Data(data) => body.extend_from_slice(&data),
                Decoded::Trailers(map) => trailers = map.len(),
                Decoded::End => {
                    buf.extend(pieces.flatten());
                    return Ok((body, trailers, buf.to_vec()));
                }
                Decoded::More => match pieces.next() {
                    Some(piece) => buf.extend_from_slice(piece),
                    None => return Ok((body, usize::MAX, Vec::new())),
                },
            }
        }
    }

    #[test]
    fn a_body_with_a_length_ends_there() {
        assert_eq!(
            decode(Decoder::Length(3), b"abcd", 2).unwrap(),
            (b"abc".to_vec(), 0, b"d".to_vec())
        );
        assert_eq!(
            decode(Decoder::Length(0), b"d", 1).unwrap(),
            (vec![], 0, b"d".to_vec())
        );
    }

    #[test]
    fn a_body_in_chunks_ends_with_an_empty_one_and_its_trailers() {
        let text = b"3;a=\"b\"\r\nabc\r\n0A\r\n0123456789\r\n0\r\nx-a: 1\r\nx-b: 2\r\n\r\nnext";
        for step in 1..text.len() {
            let want = (b"abc0123456789".to_vec(), 2, b"next".to_vec());
            assert_eq!(decode(chunked(), text, step).unwrap(), want, "{step}");
        }
    }

    #[test]
    fn invalid_and_too_large_trailers_are_rejected() {
        for bad in [
            &b"0\r\na\n\r\n"[..],
            b"0\r\n a: b\r\n\r\n",
            b"0\r\na : b\r\n\r\n",
            b"0\r\na: \0\r\n\r\n",
            &[b"0\r\na: ", &[b'b'; BYTES_MAX][..], b"\r\n\r\n"].concat(),
            &[b"0\r\n", &b"a: b\r\n".repeat(TRAILERS_MAX + 1)[..], b"\r\n"].concat(),
        ] {
            assert!(decode(chunked(), bad, 1000).is_err(), "{bad:?}");
        }
        let framing = b"0\r\ncontent-length: 1\r\ntransfer-encoding: gzip\r\n\r\n";
        assert_eq!(
            decode(chunked(), framing, 1000).unwrap().1,
            2,
            "trailers do not change the framing"
        );
    }

    #[test]
    fn a_body_may_have_100_trailers() {
        for (count, want) in [(100, Ok(100)), (101, Err(ParseError::HeadersTooMany))] {
            let text = format!("0\r\n{}\r\n", "a: b\r\n".repeat(count));
            let decoded = decode(chunked(), text.as_bytes(), 100);
            assert_eq!(decoded.map(|(_, trailers, _)| trailers), want);
        }
    }

    #[test]
    fn a_chunked_body_is_done_only_after_its_last_byte() {
        for text in ["1\r\na\r\n0\r\n\r\n", "0\r\na: b\r\n\r\n"] {
            let mut decoder = chunked();
            let mut buf = BytesMut::new();
            for byte in text.bytes() {
                assert_eq!(
                    (decoder.is_done(), decoder.left()),
                    (false, None),
                    "{text:?}"
                );
                buf.extend_from_slice(&[byte]);
                decoder.decode(&mut buf).unwrap();
            }
            assert_eq!(
                (decoder.is_done(), decoder.left(), buf.len()),
                (true, Some(0), 0)
            );
        }
    }

    proptest! {
        #[test]
        fn every_chunked_body_is_decoded(
            body in prop::collection::vec(any::<u8>(), 0..200),
            chunk in 1_usize..50,
            step in 1_usize..50,
        ) {
            let mut text = Vec::new();
            for piece in body.chunks(chunk) {
                text.extend_from_slice(format!("{:x}\r\n", piece.len()).as_bytes());
                text.extend_from_slice(piece);
                text.extend_from_slice(b"\r\n");
            }
            text.extend_from_slice(b"0\r\n\r\n");
            prop_assert_eq!(decode(chunked(), &text, step).unwrap(), (body, 0, vec![]));
        }

        #[test]
        fn no_bytes_panic(text in prop::collection::vec(any::<u8>(), 0..80), step in 1_usize..20) {
            let _ = decode(chunked(), &text, step);
        }
    }
}
