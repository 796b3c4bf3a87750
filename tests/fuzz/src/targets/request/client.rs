//! Clients that also send invalid requests. They panic if the gateway never finishes a response.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

/// The HTTP/2 connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Much longer than any response takes. libFuzzer has a shorter limit of its own.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a request in HTTP/2, so that its head and its body each fit in one frame.
const HTTP2_BYTES_MAX: usize = 4096;

// Frame types and flags (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Sends `bytes`, half-closes the connection, and returns everything that the gateway sends.
pub(in crate::targets) fn send(gateway: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut response = Vec::new();
    // After a partial preface, the gateway would wait until its header timeout.
    if PREFACE.starts_with(bytes) {
        return response;
    }
    let mut stream = connect(gateway);
    // Errors are normal here: the gateway closes connections with invalid requests.
    let _ = stream
        .write_all(bytes)
        .and_then(|()| stream.shutdown(Shutdown::Write));
    check_read(stream.read_to_end(&mut response));
    response
}

/// Sends one request in HTTP/2, and waits until its stream or the connection ends.
pub(super) fn send_http2(gateway: SocketAddr, request: &[u8]) {
    let mut stream = connect(gateway);
    let _ = stream.write_all(&encode_request(
        &request[..request.len().min(HTTP2_BYTES_MAX)],
    ));
    let mut header = [0; 9];
    while check_read(stream.read_exact(&mut header)) {
        let [high, middle, low, kind, flags, ..] = header;
        let is_last = matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0;
        let mut payload =
            vec![0; usize::from(high) << 16 | usize::from(middle) << 8 | usize::from(low)];
        if !check_read(stream.read_exact(&mut payload))
            || is_last
            || matches!(kind, RST_STREAM | GOAWAY)
        {
            return;
        }
    }
}

fn connect(gateway: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(gateway).expect("the gateway accepts connections");
    stream
        .set_read_timeout(Some(TIMEOUT))
        .expect("the socket is open");
    stream
}

/// Panics if a read has timed out. Returns `false` if it has failed in another way.
fn check_read<T>(result: io::Result<T>) -> bool {
    let error = result.err().map(|error| error.kind());
    assert_ne!(
        error,
        Some(ErrorKind::WouldBlock),
        "the gateway does not finish its response"
    );
    error.is_none()
}

/// Returns the preface and the frames for this request.
fn encode_request(request: &[u8]) -> Vec<u8> {
    let end = request
        .windows(2)
        .position(|pair| pair == b"\n\n")
        .unwrap_or(request.len());
    let head = &request[..end];
    let body = request.get(end + 2..).unwrap_or_default();
    let mut block = Vec::new();
    for line in head.split(|byte| *byte == b'\n') {
        // A literal header without indexing (RFC 7541, section 6.2.2).
        let mut parts = line.splitn(2, |byte| *byte == b' ');
        block.push(0);
        push_string(&mut block, parts.next().unwrap_or_default());
        push_string(&mut block, parts.next().unwrap_or_default());
    }

    // Flow-control windows of 1 GiB, so that no response is blocked.
    let mut bytes = PREFACE.to_vec();
    bytes.extend(encode_frame(SETTINGS, 0, 0, &[0, 4, 0x40, 0, 0, 0]));
    bytes.extend(encode_frame(WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]));
    if body.is_empty() {
        bytes.extend(encode_frame(HEADERS, END_HEADERS | END_STREAM, 1, &block));
    } else {
        bytes.extend(encode_frame(HEADERS, END_HEADERS, 1, &block));
        bytes.extend(encode_frame(DATA, END_STREAM, 1, body));
    }
    bytes
}

fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len())
        .expect("requests are short")
        .to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Appends a string of less than 16 KiB without Huffman coding (RFC 7541, sections 5.1 and 5.2).
fn push_string(block: &mut Vec<u8>, text: &[u8]) {
    let low_bits = |number: usize| number.to_le_bytes()[0] & 0x7f;
    match text.len().checked_sub(0x7f) {
        None => block.push(low_bits(text.len())),
        Some(rest) => block.extend([0x7f, 0x80 | low_bits(rest), low_bits(rest >> 7)]),
    }
    block.extend(text);
}
