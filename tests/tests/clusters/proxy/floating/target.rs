//! A target that tells clients which machine has forwarded their request.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use phalanx_tests::http::Answer;
use serde_json::{Value, json};

/// The body of each response.
pub(super) const BODY: &str = "ok";
/// The headers of a WebSocket handshake, with the key of RFC 6455, section 1.3.
pub(super) const HANDSHAKE: [(&str, &str); 4] = [
    ("connection", "upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
];
const UPGRADED: &str = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n\
                        upgrade: websocket\r\n\
                        sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";

/// Starts the target, and returns a config that routes to it by IPv4 and by IPv6.
pub(super) fn start() -> Value {
    let listener = TcpListener::bind("[::]:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve(stream));
        }
    });
    json!({
        "version": 1,
        "upstreams": {
            "ipv4": {"targets": [{"address": format!("192.0.2.1:{port}")}]},
            "ipv6": {"targets": [{"address": format!("[2001:db8::1]:{port}")}]},
        },
        "routes": {
            "ipv4": {"match": [{"path": {"prefix": "/ipv4"}}], "upstream": "ipv4"},
            "ipv6": {"match": [{"path": {"prefix": "/ipv6"}}], "upstream": "ipv6"},
        },
    })
}

/// Returns a path that reaches the target by the IP version of `ip`, and delays the response.
pub(super) fn path(ip: IpAddr, delay_ms: u64) -> String {
    format!("/ipv{}/{delay_ms}", if ip.is_ipv4() { 4 } else { 6 })
}

/// Returns the address from which the node has connected to the target for this response.
pub(super) fn source(answer: &Answer) -> Option<IpAddr> {
    answer.header("x-source")?.parse().ok()
}

/// Answers one request, so that the kernel of the node chooses a source address for each.
fn serve(stream: TcpStream) -> io::Result<()> {
    let source = stream.peer_addr()?.ip().to_canonical();
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    if head.contains("websocket") {
        stream
            .get_mut()
            .write_all(format!("{UPGRADED}x-source: {source}\r\n\r\n").as_bytes())?;
        return io::copy(&mut stream, &mut io::sink()).map(drop);
    }

    let delay_ms = head.split([' ', '/']).find_map(|word| word.parse().ok());
    thread::park_timeout(Duration::from_millis(delay_ms.unwrap()));
    let headers = format!(
        "connection: close\r\ncontent-length: {}\r\nx-source: {source}",
        BODY.len()
    );
    stream
        .get_mut()
        .write_all(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{BODY}").as_bytes())
}
