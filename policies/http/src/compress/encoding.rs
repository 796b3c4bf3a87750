//! The compression algorithms: levels, memory, and a common interface.

use std::io::{self, Write};

use schemars::JsonSchema;
use serde::Deserialize;

/// All encodings, in the order of the enum.
pub(crate) const ENCODINGS: [Encoding; 3] = [Encoding::Gzip, Encoding::Br, Encoding::Zstd];

/// The window size of Brotli and Zstandard, as a power of two. Larger windows hardly improve web
/// content, but need more memory in the gateway and the client.
const WINDOW_BITS: u32 = 18;
const KIB: usize = 1024;
/// The size of the Brotli encoder's output buffer.
const BROTLI_BUFFER_BYTES: usize = 4 * KIB;

/// How a body is encoded (RFC 9110, section 8.4.1; RFC 7932; RFC 8878).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(crate) enum Encoding {
    Gzip,
    Br,
    Zstd,
}

/// The compression level of each encoding.
// Higher levels take too much memory and time for on-the-fly compression.
#[derive(Debug, Clone, Copy, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub(super) struct Levels {
    /// The level of gzip.
    #[schemars(range(min = 1, max = 9))]
    gzip: u8,
    /// The level of Brotli.
    #[schemars(range(min = 1, max = 6))]
    br: u8,
    /// The level of Zstandard.
    #[schemars(range(min = 1, max = 9))]
    zstd: u8,
}

impl Default for Levels {
    fn default() -> Self {
        Self {
            gzip: 5,
            br: 4,
            zstd: 3,
        }
    }
}

impl Levels {
    /// Returns the level of an encoding.
    pub(super) fn get(&self, encoding: Encoding) -> u8 {
        match encoding {
            Encoding::Gzip => self.gzip,
            Encoding::Br => self.br,
            Encoding::Zstd => self.zstd,
        }
    }
}

impl Encoding {
    /// Returns the name in HTTP headers.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Br => "br",
            Self::Zstd => "zstd",
        }
    }

    /// Returns the encoding with this name. `x-gzip` is an alias for gzip.
    pub(super) fn from_name(name: &[u8]) -> Option<Self> {
        if name.eq_ignore_ascii_case(b"x-gzip") {
            return Some(Self::Gzip);
        }
        ENCODINGS
            .into_iter()
            .find(|encoding| encoding.name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns an encoder's peak memory use, as measured with a counting allocator (zlib-rs 0.6,
    /// brotli 9, zstd 1.5.7).
    pub(super) fn memory_bytes(self, levels: &Levels) -> usize {
        let kib = match (self, levels) {
            (Self::Gzip, _) => 410,
            (Self::Br, Levels { br: ..=1, .. }) => 200,
            (Self::Br, Levels { br: 2 | 3, .. }) => 1_400,
            (Self::Br, Levels { br: 4, .. }) => 3_500,
            (Self::Br, Levels { br: 5, .. }) => 4_100,
            (Self::Br, _) => 5_100,
            (Self::Zstd, Levels { zstd: ..=2, .. }) => 1_200,
            (Self::Zstd, Levels { zstd: 3 | 4, .. }) => 1_900,
            (Self::Zstd, Levels { zstd: 5 | 6, .. }) => 3_700,
            (Self::Zstd, Levels { zstd: 7 | 8, .. }) => 6_300,
            (Self::Zstd, _) => 11_400,
        };
        kib * KIB
    }

    /// Creates an encoder. `length` is the length of the body, if it is known.
    pub(super) fn encoder(self, levels: &Levels, length: Option<u64>) -> io::Result<Encoder> {
        Ok(match self {
            Self::Gzip => {
                let level = flate2::Compression::new(levels.gzip.into());
                Encoder::Gzip(Box::new(flate2::write::GzEncoder::new(Vec::new(), level)))
            }
            Self::Br => {
                let encoder = brotli::CompressorWriter::new(
                    Vec::new(),
                    BROTLI_BUFFER_BYTES,
                    levels.br.into(),
                    WINDOW_BITS,
                );
                Encoder::Br(Box::new(encoder))
            }
            Self::Zstd => {
                let mut encoder =
                    zstd::stream::write::Encoder::new(Vec::new(), levels.zstd.into())?;
                encoder.window_log(WINDOW_BITS)?;
                // Small bodies need less memory if the length is known.
                encoder.set_pledged_src_size(length)?;
                Encoder::Zstd(Box::new(encoder))
            }
        })
    }
}

/// An encoder of any algorithm.
pub(super) enum Encoder {
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    Br(Box<brotli::CompressorWriter<Vec<u8>>>),
    Zstd(Box<zstd::stream::write::Encoder<'static, Vec<u8>>>),
}

impl Encoder {
    /// Adds input.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Gzip(encoder) => encoder.write_all(bytes),
            Self::Br(encoder) => encoder.write_all(bytes),
            Self::Zstd(encoder) => encoder.write_all(bytes),
        }
    }

    /// Flushes all input so far to the output, so that the client can decode it.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Gzip(encoder) => encoder.flush(),
            Self::Br(encoder) => encoder.flush(),
            Self::Zstd(encoder) => encoder.flush(),
        }
    }

    /// Returns the output that was not taken yet.
    pub(super) fn output(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Gzip(encoder) => encoder.get_mut(),
            Self::Br(encoder) => encoder.get_mut(),
            Self::Zstd(encoder) => encoder.get_mut(),
        }
    }

    /// Ends the compressed data, and returns the rest of the output.
    pub(super) fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder.finish(),
            Self::Br(encoder) => Ok(encoder.into_inner()),
            Self::Zstd(encoder) => encoder.finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_encodings_has_the_order_of_the_enum() {
        for (at, encoding) in ENCODINGS.into_iter().enumerate() {
            assert_eq!(encoding as usize, at);
            assert_eq!(
                Encoding::from_name(encoding.name().to_ascii_uppercase().as_bytes()),
                Some(encoding)
            );
        }
    }
}
