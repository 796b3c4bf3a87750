//! An HTTP/2 client that sends only the frames that a test asks for, and a gateway for it.

use std::collections::HashMap;

use gateway_proxy::Settings;
use model::Kind;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::{TcpSocket, TcpStream},
};

use super::{
    TestGateway,
    frames::{
        self, DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM,
        SETTINGS, WINDOW_UPDATE, fields, frame, setting,
    },
    start, with_timeout,
};

/// Error codes (RFC 9113, section 7).
pub const NO_ERROR: u32 = 0;
pub const INTERNAL_ERROR: u32 = 2;
pub const REFUSED_STREAM: u32 = 7;
pub const CANCEL: u32 = 8;
pub const ENHANCE_YOUR_CALM: u32 = 11;

/// The default of the maximum frame size.
pub const FRAME_BYTES: usize = 16 * 1024;
/// The size of the response to `/page`.
pub const PAGE_BYTES: usize = 24_000;
const INITIAL_WINDOW_SIZE: u16 = 4;
const ACK: u8 = 0x1;

/// Starts a gateway with HTTP/2 on its plain port. It answers `/own` and `/page` itself, and
/// `/locked` with 401. It forwards all other paths to this upstream.
pub fn start_with_routes(mut settings: Settings, upstream: Value) -> TestGateway {
    settings.options.http2_plain = true;
    let exact = |path: &str| json!([{"path": {"exact": path}}]);
    let page = "x".repeat(PAGE_BYTES);
    let objects = [
        (Kind::Upstream, "u", upstream),
        (Kind::Policy, "keys", json!({"type": "api-key"})),
        (Kind::Route, "r", json!({"upstream": "u"})),
        (
            Kind::Route,
            "own",
            json!({"match": exact("/own"), "respond": {"status": 200, "body": "own"}}),
        ),
        (
            Kind::Route,
            "page",
            json!({"match": exact("/page"), "respond": {"status": 200, "body": page}}),
        ),
        (
            Kind::Route,
            "locked",
            json!({"match": exact("/locked"), "policies": ["keys"], "upstream": "u"}),
        ),
    ];
    start(settings, &objects)
}

/// Returns how often clients have exceeded the limit with this name.
pub fn limit_count(gateway: &TestGateway, limit: &str) -> f64 {
    gateway
        .metric(&format!("phalanx_client_limits_total{{limit=\"{limit}\"}}"))
        .unwrap()
}

pub fn flood_count(gateway: &TestGateway) -> f64 {
    gateway.metric("phalanx_http2_floods_total").unwrap()
}

/// Returns the charged part of `request_memory`, in bytes.
pub fn request_memory(gateway: &TestGateway) -> f64 {
    gateway.metric("phalanx_request_memory_bytes").unwrap()
}

/// Checks that a client with an unused address gets two requests at a time. The second one needs
/// the budget for open requests.
pub async fn assert_others_are_served(gateway: &TestGateway, path: &str) {
    // In rare cases, an address shares its counter with another one.
    for address in ["127.0.0.101", "127.0.0.102"] {
        if FrameClient::connect_from(gateway, address)
            .await
            .gets_two_responses(path)
            .await
        {
            return;
        }
    }
    panic!("other clients are not served");
}

/// Encodes a RST_STREAM frame.
pub fn reset_frame(stream: u32, code: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &code.to_be_bytes())
}

/// The state of a stream, as far as the client has read.
#[derive(Debug, Default)]
pub struct Stream {
    /// The first header block.
    pub head: Option<Vec<u8>>,
    pub body: Vec<u8>,
    /// True after END_STREAM.
    pub is_complete: bool,
    /// The code of the first reset.
    pub reset: Option<u32>,
    /// How many bytes the client may send.
    pub window: usize,
}

impl Stream {
    /// Returns the status of a complete response, if it is 200 or has a problem document.
    pub fn status(&self) -> Option<u64> {
        let head = self.head.as_ref().filter(|_| self.is_complete)?;
        // Index 8 of the static table is status 200.
        if head.first() == Some(&0x88) {
            return Some(200);
        }
        serde_json::from_slice::<Value>(&self.body).ok()?["status"].as_u64()
    }

    fn record(&mut self, frame: Frame) {
        self.is_complete |= matches!(frame.kind, HEADERS | DATA) && frame.flags & END_STREAM != 0;
        match frame.kind {
            HEADERS if self.head.is_none() => self.head = Some(frame.payload),
            DATA => self.body.extend_from_slice(&frame.payload),
            RST_STREAM => self.reset = self.reset.or(frame.code()),
            WINDOW_UPDATE => self.window += size(&frame.payload),
            _ => {}
        }
    }
}

fn size(bytes: &[u8]) -> usize {
    u32::from_be_bytes(bytes.try_into().unwrap()) as usize
}

/// A connection without TLS. It reads only while a test waits for something. It never answers a
/// PING or enlarges the window of a stream by itself.
pub struct FrameClient {
    io: BufReader<TcpStream>,
    streams: HashMap<u32, Stream>,
    next_stream: u32,
    /// How many bytes the client may send on the connection, and on a new stream.
    window: usize,
    stream_window: usize,
    pongs: usize,
    /// The payload of the gateway's last PING.
    ping: Option<Vec<u8>>,
    /// The codes of the gateway's GOAWAY frames.
    pub goaways: Vec<u32>,
    pub is_closed: bool,
}

impl FrameClient {
    pub async fn connect(gateway: &TestGateway) -> Self {
        Self::connect_from(gateway, "127.0.0.1").await
    }

    /// Connects from this local address, and exchanges the settings.
    pub async fn connect_from(gateway: &TestGateway, address: &str) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(256 << 10).unwrap();
        socket
            .bind(format!("{address}:0").parse().unwrap())
            .unwrap();

        let io = with_timeout(socket.connect(gateway.inner.address()))
            .await
            .unwrap();
        io.set_nodelay(true).unwrap();

        let mut client = Self {
            io: BufReader::new(io),
            streams: HashMap::new(),
            next_stream: 1,
            window: 65_535,
            stream_window: 0,
            pongs: 0,
            ping: None,
            goaways: Vec::new(),
            is_closed: false,
        };
        client
            .write(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat())
            .await;
        client.until(|client| client.stream_window > 0).await;
        client.write(&frame(SETTINGS, ACK, 0, &[])).await;

        // Only the windows of streams limit responses.
        client.enlarge_window(0, 1 << 30).await;
        client
    }

    /// Sends these frames in one write. If the gateway has closed the connection, the next read
    /// notices.
    pub async fn write(&mut self, frames: &[u8]) {
        let _ = with_timeout(self.io.get_mut().write_all(frames)).await;
    }

    /// Closes the sending side of the connection.
    pub async fn close(&mut self) {
        let _ = self.io.get_mut().shutdown().await;
    }

    /// Sets the initial window for the responses on all streams.
    pub async fn set_windows(&mut self, bytes: u32) {
        self.write(&frame(SETTINGS, 0, 0, &setting(INITIAL_WINDOW_SIZE, bytes)))
            .await;
    }

    pub async fn enlarge_window(&mut self, stream: u32, bytes: u32) {
        self.write(&frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes()))
            .await;
    }

    /// Encodes `count` requests with these further headers. Returns the stream and the frame of
    /// each. A GET request ends with its head.
    pub fn heads(
        &mut self,
        count: usize,
        method: &str,
        path: &str,
        more: &[(&str, &str)],
    ) -> Vec<(u32, Vec<u8>)> {
        let usual = [
            (":method", method),
            (":scheme", "http"),
            (":path", path),
            (":authority", "a"),
        ];
        let block = [fields(&usual), fields(more)].concat();
        let flags = if method == "GET" {
            END_HEADERS | END_STREAM
        } else {
            END_HEADERS
        };
        let mut heads = Vec::new();
        for _ in 0..count {
            let stream = self.next_stream;
            self.next_stream += 2;
            self.streams.insert(
                stream,
                Stream {
                    window: self.stream_window,
                    ..Stream::default()
                },
            );
            heads.push((stream, frame(HEADERS, flags, stream, &block)));
        }
        heads
    }

    /// Sends the heads of `count` requests in one write. Returns their streams.
    pub async fn open_many(
        &mut self,
        count: usize,
        method: &str,
        path: &str,
        more: &[(&str, &str)],
    ) -> Vec<u32> {
        let (streams, heads): (Vec<u32>, Vec<Vec<u8>>) =
            self.heads(count, method, path, more).into_iter().unzip();
        self.write(&heads.concat()).await;
        streams
    }

    pub async fn open(&mut self, method: &str, path: &str) -> u32 {
        self.open_many(1, method, path, &[]).await[0]
    }

    /// Sends a part of a body in frames of this size, and keeps to the windows.
    pub async fn upload(&mut self, stream: u32, mut body: &[u8], frame_bytes: usize) {
        let room = |client: &Self| client.window.min(client.stream(stream).window);
        while !body.is_empty() {
            self.until(|client| room(client) > 0).await;
            let (part, rest) = body.split_at(room(self).min(body.len()));
            self.window -= part.len();
            self.streams.get_mut(&stream).unwrap().window -= part.len();
            let frames: Vec<_> = part
                .chunks(frame_bytes)
                .map(|data| frame(DATA, 0, stream, data))
                .collect();
            self.write(&frames.concat()).await;
            body = rest;
        }
    }

    pub async fn end_upload(&mut self, stream: u32) {
        self.write(&frame(DATA, END_STREAM, stream, &[])).await;
    }

    /// Resets these streams in one write.
    pub async fn cancel(&mut self, streams: &[u32]) {
        let resets: Vec<_> = streams
            .iter()
            .map(|stream| reset_frame(*stream, CANCEL))
            .collect();
        self.write(&resets.concat()).await;
    }

    /// Waits until the gateway has read all frames so far, or has closed the connection.
    pub async fn sync(&mut self) {
        let before = self.pongs;
        self.write(&frame(PING, 0, 0, &[0; 8])).await;
        self.until(|client| client.pongs > before || client.is_closed)
            .await;
    }

    /// Waits for a PING of the gateway, and answers it.
    pub async fn answer_ping(&mut self) {
        self.until(|client| client.ping.is_some()).await;
        let payload = self.ping.take().unwrap();
        self.write(&frame(PING, ACK, 0, &payload)).await;
    }

    pub fn stream(&self, stream: u32) -> &Stream {
        &self.streams[&stream]
    }

    /// Waits until the response on this stream is complete, or the stream is reset.
    pub async fn ended(&mut self, stream: u32) -> &Stream {
        self.until(|client| {
            client.stream(stream).is_complete || client.stream(stream).reset.is_some()
        })
        .await;
        self.stream(stream)
    }

    /// Checks that the connection still takes requests.
    pub async fn assert_is_served(&mut self) {
        let stream = self.open("GET", "/own").await;
        assert_eq!(self.ended(stream).await.status(), Some(200));
        assert!(self.goaways.is_empty(), "{:?}", self.goaways);
    }

    /// True if two requests at a time both get status 200.
    pub async fn gets_two_responses(&mut self, path: &str) -> bool {
        let streams = self.open_many(2, "GET", path, &[]).await;
        let first = self.ended(streams[0]).await.status();
        let second = self.ended(streams[1]).await.status();
        (first, second) == (Some(200), Some(200))
    }

    /// Reads frames until the condition is true.
    pub async fn until(&mut self, condition: impl Fn(&Self) -> bool) {
        while !condition(self) {
            assert!(
                !self.is_closed,
                "the connection has ended, with GOAWAY {:?}",
                self.goaways
            );
            match with_timeout(frames::next(&mut self.io)).await {
                Some(frame) => self.record(frame),
                None => self.is_closed = true,
            }
        }
    }

    fn record(&mut self, frame: Frame) {
        match (frame.kind, frame.stream) {
            (SETTINGS, 0) => {
                let is_window = |pair: &&[u8]| pair.starts_with(&INITIAL_WINDOW_SIZE.to_be_bytes());
                if let Some(pair) = frame.payload.chunks(6).find(is_window) {
                    self.stream_window = size(&pair[2..]);
                }
            }
            (WINDOW_UPDATE, 0) => self.window += size(&frame.payload),
            (PING, 0) if frame.flags == ACK => self.pongs += 1,
            (PING, 0) => self.ping = Some(frame.payload),
            (GOAWAY, 0) => self.goaways.extend(frame.code()),
            (_, stream) => self.streams.get_mut(&stream).unwrap().record(frame),
        }
    }
}
