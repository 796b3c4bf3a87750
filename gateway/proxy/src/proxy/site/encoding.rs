//! Chooses the content encoding of a file, and compresses the file.

use std::io::{self, Write};

use base::weight;
use flate2::{Compression, write::GzEncoder};
use gateway_routes::site::Encoding;
use http::{HeaderMap, header};

/// A larger file gets a lower level, because its first client waits for the result.
const HIGH_LEVEL_BYTES_MAX: usize = 1 << 20;
const HIGH_LEVEL: u32 = 9;
const LOW_LEVEL: u32 = 5;
const BROTLI_WINDOW_BITS: u32 = 22;
const BROTLI_BUFFER_BYTES: usize = 16 << 10;

/// Returns the encoding that the client prefers (RFC 9110, section 12.5.3). Brotli wins a tie.
pub(super) fn choose(request: &HeaderMap) -> Encoding {
    let mut br = None;
    let mut gzip = None;
    let mut wildcard = None;
    let mut identity = 0;
    for line in request.get_all(header::ACCEPT_ENCODING) {
        for weight::Element { name, weight } in weight::elements(line.as_bytes()) {
            if name.eq_ignore_ascii_case(b"br") {
                br = Some(weight);
            } else if name.eq_ignore_ascii_case(b"gzip") {
                gzip = Some(weight);
            } else if name.eq_ignore_ascii_case(b"identity") {
                identity = weight;
            } else if name == b"*" {
                wildcard = Some(weight);
            }
        }
    }

    let br = br.or(wildcard).unwrap_or(0);
    let gzip = gzip.or(wildcard).unwrap_or(0);
    if br.max(gzip) < identity.max(1) {
        Encoding::Identity
    } else if br >= gzip {
        Encoding::Br
    } else {
        Encoding::Gzip
    }
}

/// Returns the contents of a file in an encoding. This can take a second.
pub(super) fn encode(contents: Vec<u8>, encoding: Encoding) -> io::Result<Vec<u8>> {
    let level = if contents.len() <= HIGH_LEVEL_BYTES_MAX {
        HIGH_LEVEL
    } else {
        LOW_LEVEL
    };
    match encoding {
        Encoding::Identity => Ok(contents),
        Encoding::Br => {
            let mut encoder = brotli::CompressorWriter::new(
                Vec::new(),
                BROTLI_BUFFER_BYTES,
                level,
                BROTLI_WINDOW_BITS,
            );
            encoder.write_all(&contents)?;
            Ok(encoder.into_inner())
        }
        Encoding::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::new(level));
            encoder.write_all(&contents)?;
            encoder.finish()
        }
    }
}
