//! Runs the reader without a socket, for tests and the fuzz target.

use super::{HelloError, Reader};

/// The result of reading a ClientHello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelloOutcome {
    /// The server name (SNI), or the reason for an error.
    pub server_name: Result<Option<String>, &'static str>,
    /// The number of bytes taken from the stream.
    pub bytes_read: usize,
}

/// Reads a ClientHello from a stream that arrives in these pieces.
pub fn read_pieces<'p>(pieces: impl IntoIterator<Item = &'p [u8]>) -> HelloOutcome {
    let mut reader = Reader::default();
    for mut piece in pieces {
        while !piece.is_empty() {
            let (wanted, rest) = piece.split_at(reader.missing_bytes().min(piece.len()));
            piece = rest;
            let result = match reader.feed(wanted) {
                Ok(None) => continue,
                Ok(Some(accepted)) => Ok(accepted.client_hello().server_name().map(str::to_owned)),
                Err(HelloError::NotTls) => Err("no TLS"),
                Err(HelloError::Invalid(..)) => Err("bad"),
                Err(HelloError::TooLong) => Err("too long"),
                Err(HelloError::Closed) => Err("gone"),
            };
            return HelloOutcome {
                server_name: result,
                bytes_read: reader.bytes.len(),
            };
        }
    }
    HelloOutcome {
        server_name: Err("gone"),
        bytes_read: reader.bytes.len(),
    }
}
