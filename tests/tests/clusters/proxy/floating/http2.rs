//! A minimal HTTP/2 client (RFC 9113) that never retries. h2load can't do this job, because it does
//! not connect again after GOAWAY.

use std::{
    io::{self, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use phalanx_tests::http;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` in the static table of HPACK (RFC 7541, appendix A).
const STATUS_200: u8 = 0x88;

/// A connection with one request at a time. It has no flow control, so it receives at most 64 KiB.
pub(super) struct Connection {
    stream: BufReader<TcpStream>,
    next_id: u32,
    has_goaway: bool,
}

/// Sends a GET request on `kept`, and returns the body if the status is 200. Connects first if
/// there is no connection, and keeps it unless the server has sent GOAWAY.
pub(super) fn get_on(
    kept: &mut Option<Connection>,
    proxy: SocketAddr,
    path: &str,
) -> io::Result<Vec<u8>> {
    let mut connection = kept.take().map_or_else(|| Connection::open(proxy), Ok)?;
    let body = connection.get(path)?;
    *kept = (!connection.has_goaway).then_some(connection);
    Ok(body)
}

impl Connection {
    fn open(proxy: SocketAddr) -> io::Result<Self> {
        let mut connection = Self {
            stream: http::connect(proxy)?,
            next_id: 1,
            has_goaway: false,
        };
        connection
            .stream
            .get_mut()
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
        connection.write_frame(SETTINGS, 0, 0, &[])?;
        Ok(connection)
    }

    fn write_frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) -> io::Result<()> {
        let head = [0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
        self.stream
            .get_mut()
            .write_all(&[&head[..], &id.to_be_bytes()[..], payload].concat())
    }

    fn get(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let id = self.next_id;
        let mut body = Vec::new();
        self.next_id += 2;
        // `:method: GET`, `:scheme: http`, `:authority: a`, and the start of `:path`.
        let mut block = vec![
            0x82,
            0x86,
            0x01,
            1,
            b'a',
            0x04,
            u8::try_from(path.len()).unwrap(),
        ];
        block.extend_from_slice(path.as_bytes());
        self.write_frame(HEADERS, END_STREAM | END_HEADERS, id, &block)?;
        loop {
            let mut head = [0_u8; 9];
            self.stream.read_exact(&mut head)?;
            // No frame is longer than 16 KiB, so the first byte of the length is 0.
            let mut payload = vec![0_u8; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            self.stream.read_exact(&mut payload)?;

            let kind = head[3];
            let flags = head[4];
            match kind {
                SETTINGS if flags & ACK == 0 => self.write_frame(SETTINGS, ACK, 0, &[])?,
                PING if flags & ACK == 0 => self.write_frame(PING, ACK, 0, &payload)?,
                GOAWAY if u32::from_be_bytes(payload[..4].try_into().unwrap()) < id => {
                    return Err(io::Error::other("GOAWAY has refused the request"));
                }
                GOAWAY => self.has_goaway = true,
                RST_STREAM => return Err(io::Error::other("the stream was reset")),
                HEADERS if payload[0] != STATUS_200 => {
                    return Err(io::Error::other("the status is not 200"));
                }
                DATA => body.extend_from_slice(&payload),
                _ => {}
            }

            if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                return Ok(body);
            }
        }
    }
}
