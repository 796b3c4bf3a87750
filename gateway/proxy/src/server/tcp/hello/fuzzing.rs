//! Runs the reader without a socket, for tests and the fuzz target.

use super::{HelloError, Reader};

/// Reads a ClientHello from a stream that arrives in these pieces. Returns the server name or the
/// reason for an error, and the number of bytes read.
pub fn read_pieces<'p>(
    pieces: impl IntoIterator<Item = &'p [u8]>,
) -> (Result<Option<String>, &'static str>, usize) {
    let mut reader = Reader::default();
    for mut piece in pieces {
        while !piece.is_empty() {
            let (now, later) = piece.split_at(reader.missing_bytes().min(piece.len()));
            piece = later;
            let result = match reader.take(now) {
                Ok(None) => continue,
                Ok(Some(accepted)) => Ok(accepted.client_hello().server_name().map(str::to_owned)),
                Err(HelloError::NotTls) => Err("no TLS"),
                Err(HelloError::Invalid(..)) => Err("bad"),
                Err(HelloError::TooLong) => Err("too long"),
                Err(HelloError::Closed) => Err("gone"),
            };
            return (result, reader.bytes.len());
        }
    }
    (Err("gone"), reader.bytes.len())
}
