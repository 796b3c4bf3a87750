//! An HTTP/2 target that a test drives frame by frame. It never enlarges a window.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use h2::Reason;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use crate::support::{
    frames::{
        DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS,
        fields, frame, next,
    },
    wait_until, with_timeout,
};

/// The flag of the answer to SETTINGS or PING.
const ACK: u8 = 0x1;

pub(super) struct Target {
    pub(super) address: SocketAddr,
    streams: mpsc::UnboundedReceiver<Stream>,
}

impl Target {
    pub(super) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, streams) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, sender.clone()));
            }
        });
        Self { address, streams }
    }

    /// Waits for the head of the next request, on any connection.
    pub(super) async fn request(&mut self) -> Stream {
        with_timeout(self.streams.recv()).await.unwrap()
    }
}

async fn serve(mut socket: TcpStream, streams: mpsc::UnboundedSender<Stream>) {
    socket.set_nodelay(true).unwrap();
    if socket.read_exact(&mut [0; PREFACE.len()]).await.is_err() {
        return;
    }

    let (mut reader, mut writer) = socket.into_split();
    let (out, mut writes) = mpsc::unbounded_channel::<Option<Vec<u8>>>();
    // Dropping the writer closes only its direction, so the gateway gets no TCP reset.
    tokio::spawn(async move {
        while let Some(Some(bytes)) = writes.recv().await {
            if writer.write_all(&bytes).await.is_err() {
                return;
            }
        }
    });

    let connection = Arc::new(Connection {
        out,
        received: Mutex::default(),
    });
    connection.write(frame(SETTINGS, 0, 0, &[]));
    while let Some(received) = next(&mut reader).await {
        if received.kind == SETTINGS && received.flags != ACK {
            connection.write(frame(SETTINGS, ACK, 0, &[]));
        } else if received.kind == HEADERS {
            // This fails after the end of the test.
            let _ = streams.send(Stream {
                id: received.stream,
                connection: connection.clone(),
            });
        }
        connection.received.lock().unwrap().push(received);
    }
}

/// A connection from the gateway.
pub(super) struct Connection {
    /// `None` closes the connection.
    out: mpsc::UnboundedSender<Option<Vec<u8>>>,
    received: Mutex<Vec<Frame>>,
}

impl Connection {
    fn write(&self, bytes: Vec<u8>) {
        // This fails if the connection is closed.
        let _ = self.out.send(Some(bytes));
    }

    /// Returns the number of received frames of this type.
    pub(super) fn count(&self, kind: u8) -> usize {
        self.received
            .lock()
            .unwrap()
            .iter()
            .filter(|frame| frame.kind == kind)
            .count()
    }

    /// Waits until the gateway has processed all frames so far. Fails if the connection has ended.
    pub(super) async fn ping(&self) {
        let answers = self.count(PING);
        self.write(frame(PING, 0, 0, &[0; 8]));
        wait_until(|| self.count(PING) > answers || self.count(GOAWAY) > 0).await;
        assert_eq!(
            self.count(GOAWAY),
            0,
            "the gateway has ended the connection"
        );
    }
}

/// A way to end a stream without END_STREAM.
#[derive(Debug, Clone, Copy)]
pub(super) enum Abort {
    /// RST_STREAM.
    Reset(Reason),
    /// A GOAWAY that excludes the stream. The connection stays open.
    Exclude(Reason),
    /// A GOAWAY that includes the stream, and then the end of the connection.
    GoAway(Reason),
    /// The end of the connection.
    Close,
}

/// The stream of one request.
pub(super) struct Stream {
    id: u32,
    pub(super) connection: Arc<Connection>,
}

impl Stream {
    /// Encodes the head of a response with status 200.
    pub(super) fn head(&self, headers: &[(&str, &str)]) -> Vec<u8> {
        self.head_with_status("200", headers)
    }

    pub(super) fn head_with_status(&self, status: &str, headers: &[(&str, &str)]) -> Vec<u8> {
        frame(
            HEADERS,
            END_HEADERS,
            self.id,
            &[fields(&[(":status", status)]), fields(headers)].concat(),
        )
    }

    /// Encodes a DATA frame.
    pub(super) fn data(&self, text: &str) -> Vec<u8> {
        frame(DATA, 0, self.id, text.as_bytes())
    }

    /// Encodes the DATA frame that completes the response.
    pub(super) fn last(&self, text: &str) -> Vec<u8> {
        frame(DATA, END_STREAM, self.id, text.as_bytes())
    }

    /// Encodes trailers, which complete the response.
    pub(super) fn trailers(&self) -> Vec<u8> {
        frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            self.id,
            &fields(&[("x-sum", "1")]),
        )
    }

    /// Sends these frames in one write.
    pub(super) fn send(&self, frames: &[Vec<u8>]) {
        self.connection.write(frames.concat());
    }

    /// Sends a complete response.
    pub(super) fn respond(&self, body: &str) {
        self.send(&[self.head(&[]), self.last(body)]);
    }

    /// Sends these frames, and aborts the stream in the same write.
    pub(super) fn abort_after(&self, frames: &[Vec<u8>], abort: Abort) {
        let code = |reason: Reason| u32::from(reason).to_be_bytes();
        let go_away = |last: u32, reason: Reason| {
            frame(GOAWAY, 0, 0, &[last.to_be_bytes(), code(reason)].concat())
        };
        let last = match abort {
            Abort::Reset(reason) => frame(RST_STREAM, 0, self.id, &code(reason)),
            Abort::Exclude(reason) => go_away(0, reason),
            Abort::GoAway(reason) => go_away(self.id, reason),
            Abort::Close => Vec::new(),
        };
        self.send(&[frames.concat(), last]);
        if matches!(abort, Abort::GoAway(_) | Abort::Close) {
            self.connection.out.send(None).unwrap();
        }
    }

    pub(super) fn shares_connection_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.connection, &other.connection)
    }

    fn received(&self, kind: u8) -> Vec<Frame> {
        let frames = self.connection.received.lock().unwrap();
        frames
            .iter()
            .filter(|frame| frame.stream == self.id && frame.kind == kind)
            .cloned()
            .collect()
    }

    /// Returns the part of the request body that has arrived.
    pub(super) fn body(&self) -> String {
        String::from_utf8(
            self.received(DATA)
                .into_iter()
                .flat_map(|frame| frame.payload)
                .collect(),
        )
        .unwrap()
    }

    /// True if END_STREAM has completed the request body.
    pub(super) fn has_whole_body(&self) -> bool {
        self.received(DATA)
            .iter()
            .any(|frame| frame.flags & END_STREAM != 0)
    }

    /// True if the gateway has reset the stream.
    pub(super) fn is_reset(&self) -> bool {
        !self.received(RST_STREAM).is_empty()
    }
}
