//! Reads the ClientHello of a TLS connection (RFC 8446, section 4.1.2) to find the server name. All
//! bytes are kept, so that they can be forwarded.

pub(crate) mod fuzzing;

use std::io;

use rustls::server::{Accepted, Acceptor};
use tokio::{io::AsyncReadExt, net::TcpStream};

/// The maximum size of a ClientHello with its record headers. No known client sends that much.
const BYTES_MAX: usize = 64 * 1024;
/// The size of a record header (RFC 8446, section 5.1).
const HEADER_BYTES: usize = 5;
/// The type of a record with a handshake message.
const HANDSHAKE: u8 = 22;
/// The maximum size of a single read.
const READ_BYTES: usize = 2048;

/// Reads exactly one ClientHello, which may be split into any number of records and packets.
#[derive(Default)]
pub(crate) struct Reader {
    acceptor: Acceptor,
    bytes: Vec<u8>,
    /// The offset in `bytes` at which the current record begins.
    record_start: usize,
}

/// Why no ClientHello could be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    /// The client uses another protocol.
    #[error("the client does not use TLS")]
    NotTls,
    /// The ClientHello is invalid. The bytes are the alert for the client.
    #[error("the ClientHello can't be read: {0}")]
    Invalid(rustls::Error, Vec<u8>),
    /// The ClientHello exceeds [`BYTES_MAX`].
    #[error("the ClientHello has more than {BYTES_MAX} bytes")]
    TooLong,
    /// The client closed the connection.
    #[error("the client closed the connection")]
    Closed,
}

impl Reader {
    /// Returns how many bytes are missing from the current record, or 0 if it is complete.
    fn missing_bytes(&self) -> usize {
        let record = self.bytes.get(self.record_start..).unwrap_or_default();
        match record {
            // The header has the type, two bytes for the version, and two for the length.
            [_, _, _, high, low, body @ ..] => {
                usize::from(u16::from_be_bytes([*high, *low])).saturating_sub(body.len())
            }
            short => HEADER_BYTES - short.len(),
        }
    }

    /// Adds received bytes, at most as many as [`Self::missing_bytes`] returns. Returns the
    /// ClientHello when it is complete.
    fn feed(&mut self, more: &[u8]) -> Result<Option<Accepted>, HelloError> {
        self.bytes.extend_from_slice(more);
        if self.bytes.first().is_some_and(|first| *first != HANDSHAKE) {
            return Err(HelloError::NotTls);
        }

        let missing_bytes = self.missing_bytes();
        if self.bytes.len() + missing_bytes > BYTES_MAX {
            return Err(HelloError::TooLong);
        }
        if missing_bytes > 0 {
            return Ok(None);
        }

        let mut record = self.bytes.get(self.record_start..).unwrap_or_default();
        while !record.is_empty() {
            self.acceptor
                .read_tls(&mut record)
                .map_err(|_| HelloError::TooLong)?;
            match self.acceptor.accept() {
                Ok(None) => {}
                Ok(accepted) => return Ok(accepted),
                Err((error, mut alert)) => {
                    let mut bytes = Vec::new();
                    // Writing to memory can't fail.
                    let _ = alert.write_all(&mut bytes);
                    return Err(HelloError::Invalid(error, bytes));
                }
            }
        }
        self.record_start = self.bytes.len();
        Ok(None)
    }

    /// Returns all bytes that were read.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Reads the ClientHello from this stream. After an error or a timeout, [`Self::into_bytes`]
    /// still returns the bytes that were read.
    pub(crate) async fn read(&mut self, stream: &mut TcpStream) -> Result<Accepted, HelloError> {
        let mut buffer = [0; READ_BYTES];
        loop {
            let wanted = self.missing_bytes().min(READ_BYTES);
            let count = match stream.read(&mut buffer[..wanted]).await {
                Ok(0) => return Err(HelloError::Closed),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(_) => return Err(HelloError::Closed),
            };
            if let Some(accepted) = self.feed(&buffer[..count])? {
                return Ok(accepted);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gateway_core::tls::certificate::PROVIDER;
    use proptest::prelude::*;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use rustls_pki_types::ServerName;

    use super::{
        fuzzing::{HelloOutcome, read_pieces},
        *,
    };

    /// Returns the ClientHello of rustls for this host, in one record.
    fn hello(host: &str) -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(PROVIDER.clone());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).unwrap();
        let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    /// Splits the message into records of this size.
    fn in_records(hello: &[u8], size: usize) -> Vec<u8> {
        let records = hello[HEADER_BYTES..].chunks(size).flat_map(|part| {
            let length = u16::try_from(part.len()).unwrap().to_be_bytes();
            [&[HANDSHAKE, 3, 1][..], &length, part].concat()
        });
        records.collect()
    }

    #[test]
    fn the_server_name_is_found_and_no_byte_after_the_hello_is_read() {
        let hello = hello("db.example");
        for size in [1, 7, 300, 16_384] {
            let records = in_records(&hello, size);
            let stream = [&records[..], b"\x17\x03\x03\0\x02hi"].concat();
            for piece in [1, 5, 4_096, stream.len()] {
                let HelloOutcome {
                    server_name: name,
                    bytes_read: read,
                } = read_pieces(stream.chunks(piece));
                assert_eq!(
                    (name, read),
                    (Ok(Some("db.example".to_owned())), records.len()),
                    "{size} {piece}"
                );
            }
        }
        assert_eq!(
            read_pieces([&hello_without_server_name()[..]]).server_name,
            Ok(None)
        );
    }

    /// A client that connects to an IP address sends no server name.
    fn hello_without_server_name() -> Vec<u8> {
        hello("192.0.2.1")
    }

    #[test]
    fn invalid_handshakes_are_distinguished() {
        let read = |bytes: &[u8]| read_pieces([bytes]).server_name;
        assert_eq!(read(b"GET / HTTP/1.1\r\n\r\n"), Err("no TLS"));
        assert_eq!(read(b"\x80\x2e\x01\x03\x01"), Err("no TLS"));
        assert_eq!(read(b"\x16\x03\x01\0\x04\x01\0\0\0"), Err("bad"));
        assert_eq!(read(b"\x16\x03\x01\0\x05"), Err("gone"));
        assert_eq!(read(b"\x16\x03\x01\0\0"), Err("bad"));

        let endless: Vec<u8> = [22, 3, 1, 0, 4, 1, 255, 255, 255]
            .into_iter()
            .chain([22, 3, 1, 63, 255])
            .collect();
        let endless = [&endless[..], &[0; 200_000]].concat();
        assert!(
            matches!(read(&endless), Err("bad" | "too long")),
            "{:?}",
            read(&endless)
        );
    }

    proptest! {
        /// The result does not depend on how the stream is split, and no byte after the ClientHello
        /// is read.
        #[test]
        fn the_packet_boundaries_do_not_matter(
            change in prop::option::of((0_usize..300, any::<u8>())),
            size in 1_usize..400,
            piece in 1_usize..400,
        ) {
            let mut hello = hello("a.example");
            if let Some((at, byte)) = change {
                hello[at] = byte;
            }
            let stream = in_records(&hello, size);
            let HelloOutcome {
                server_name: whole,
                bytes_read: read,
            } = read_pieces([&stream[..]]);
            let HelloOutcome {
                server_name: again,
                bytes_read: read_again,
            } = read_pieces(stream.chunks(piece));
            prop_assert_eq!(&again, &whole);
            // An invalid ClientHello may be recognized before all of it has arrived.
            prop_assert!(whole.is_err() || read_again == read);
            prop_assert!(read.max(read_again) <= stream.len());
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let framed = [&[HANDSHAKE, 3, 1][..], &bytes].concat();
            for bytes in [&bytes, &framed] {
                prop_assert!(read_pieces([&bytes[..]]).bytes_read <= bytes.len());
            }
        }
    }
}
