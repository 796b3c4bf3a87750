//! An HTTP/2 client that sends many requests with one write, and counts the TLS records that it
//! gets.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
};

use phalanx_tests::http;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, ServerName};

/// The host of all requests.
pub(super) const HOST: &str = "a.example";

// Types and flags of frames (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// A connection that keeps a copy of the bytes that it reads.
struct RecordingStream {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Read for RecordingStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.stream.read(buffer)?;
        self.received.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

impl Write for RecordingStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Creates a TLS session that trusts this self-signed certificate, and offers `protocol` by ALPN.
pub(super) fn create_session(
    certificate: CertificateDer<'static>,
    protocol: &[u8],
) -> ClientConnection {
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let mut config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];

    ClientConnection::new(Arc::new(config), ServerName::try_from(HOST).unwrap()).unwrap()
}

pub(super) struct Http2Client {
    tls: StreamOwned<ClientConnection, RecordingStream>,
    next_stream: u32,
}

impl Http2Client {
    /// Connects to a server that has this self-signed certificate.
    pub(super) fn connect(address: SocketAddr, certificate: CertificateDer<'static>) -> Self {
        let session = create_session(certificate, b"h2");
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(http::TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();

        let tls = StreamOwned::new(
            session,
            RecordingStream {
                stream,
                received: Vec::new(),
            },
        );

        let mut client = Self {
            tls,
            next_stream: 1,
        };
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        client.send(&encode_frame(SETTINGS, 0, 0, &[]));
        // With this window, no response waits for flow control.
        client.send(&encode_frame(
            WINDOW_UPDATE,
            0,
            0,
            &(1_u32 << 30).to_be_bytes(),
        ));
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        self.tls.write_all(bytes).unwrap();
        self.tls.flush().unwrap();
    }

    /// Sends `count` requests in one TLS record.
    pub(super) fn send_requests(&mut self, count: usize) {
        // `GET`, `https` and `/` from the static table, and a literal `:authority` (RFC 7541).
        let mut fields = vec![0x82, 0x87, 0x84, 0x01, u8::try_from(HOST.len()).unwrap()];
        fields.extend_from_slice(HOST.as_bytes());
        let mut frames = Vec::new();
        for _ in 0..count {
            frames.extend(encode_frame(
                HEADERS,
                END_STREAM | END_HEADERS,
                self.next_stream,
                &fields,
            ));
            self.next_stream += 2;
        }
        self.send(&frames);
    }

    /// Reads until `count` responses have ended. Returns the total size of their bodies.
    pub(super) fn read_responses(&mut self, count: usize) -> usize {
        let mut ended = 0;
        let mut body_bytes = 0;
        while ended < count {
            let mut head = [0; 9];
            self.tls.read_exact(&mut head).unwrap();
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; usize::try_from(length).unwrap()];
            self.tls.read_exact(&mut payload).unwrap();

            let kind = head[3];
            let flags = head[4];
            match kind {
                DATA => body_bytes += payload.len(),
                SETTINGS if flags & ACK == 0 => self.send(&encode_frame(SETTINGS, ACK, 0, &[])),
                RST_STREAM | GOAWAY => panic!("the node sent a frame of type {kind}: {payload:?}"),
                _ => {}
            }
            if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                ended += 1;
            }
        }
        body_bytes
    }

    /// Returns the number of TLS records that have arrived so far (RFC 8446, section 5.1).
    pub(super) fn count_records(&self) -> usize {
        let mut count = 0;
        let mut offset = 0;
        while let Some(&[_, _, _, high, low]) = self.tls.sock.received.get(offset..offset + 5) {
            count += 1;
            offset += 5 + usize::from(u16::from_be_bytes([high, low]));
        }
        count
    }
}

fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [
        &length[1..],
        &[kind, flags][..],
        &stream.to_be_bytes()[..],
        payload,
    ]
    .concat()
}
