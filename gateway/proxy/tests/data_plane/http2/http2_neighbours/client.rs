//! A client for HTTP/1.1 and HTTP/2 that shows how a response has ended. Each request has its own
//! connection.

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream, client::ResponseFuture};
use http::{Method, Request, Version};
use tokio::{io::AsyncReadExt, net::TcpStream};

use crate::support::{Client, TestGateway, header, status, with_timeout};

pub(super) const VERSIONS: [Version; 2] = [Version::HTTP_11, Version::HTTP_2];
/// The window of an HTTP/2 stream. A larger body waits in the gateway until the client reads it.
const WINDOW: u32 = 4_096;

/// Sends the head of a request on a new HTTP/2 connection. Only a GET request is complete after
/// that.
pub(super) async fn send_head(
    gateway: &TestGateway,
    head: Request<()>,
) -> (ResponseFuture, SendStream<Bytes>) {
    let socket = TcpStream::connect(gateway.inner.address()).await.unwrap();
    socket.set_nodelay(true).unwrap();
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(WINDOW)
        .data_frame_budget(usize::MAX);
    let (mut sender, connection) = builder.handshake::<_, Bytes>(socket).await.unwrap();
    tokio::spawn(connection);
    let is_complete = head.method() == Method::GET;
    sender.send_request(head, is_complete).unwrap()
}

/// A request that waits for its response. Dropping it disconnects the client.
pub(super) enum Exchange {
    Http1(Client),
    Http2(ResponseFuture, SendStream<Bytes>),
}

impl Exchange {
    pub(super) async fn get(gateway: &TestGateway, version: Version) -> Self {
        Self::begin(gateway, version, Method::GET).await
    }

    /// Begins a POST request without a length, and sends this first part of its body.
    pub(super) async fn post(gateway: &TestGateway, version: Version, part: &str) -> Self {
        let mut exchange = Self::begin(gateway, version, Method::POST).await;
        exchange.send(part).await;
        exchange
    }

    async fn begin(gateway: &TestGateway, version: Version, method: Method) -> Self {
        if version == Version::HTTP_2 {
            let head = Request::builder()
                .method(method)
                .uri("http://a/")
                .body(())
                .unwrap();
            let (response, sender) = send_head(gateway, head).await;
            return Self::Http2(response, sender);
        }

        let framing = if method == Method::GET {
            ""
        } else {
            "Transfer-Encoding: chunked\r\n"
        };
        let mut client = gateway.client().await;
        client
            .write(format!("{method} / HTTP/1.1\r\nHost: a\r\n{framing}\r\n"))
            .await;
        Self::Http1(client)
    }

    /// Sends a part of the request body. An empty part completes the body.
    pub(super) async fn send(&mut self, part: &str) {
        match self {
            Self::Http1(client) => {
                client
                    .write(format!("{:x}\r\n{part}\r\n", part.len()))
                    .await
            }
            Self::Http2(_, sender) => sender
                .send_data(Bytes::from(part.to_owned()), part.is_empty())
                .unwrap(),
        }
    }

    /// Waits for the head of the response, which must have status 200.
    pub(super) async fn head(self) -> Body {
        match self {
            Self::Http1(mut client) => {
                let head = client.head().await;
                assert_eq!(status(&head), "200", "{head}");
                match header(&head, "content-length") {
                    Some(length) => Body::Length(client, length.parse().unwrap()),
                    None => Body::Chunked(client),
                }
            }
            Self::Http2(response, _) => {
                let response = with_timeout(response).await.unwrap();
                assert_eq!(response.status(), 200);
                Body::Http2(response.into_body())
            }
        }
    }

    /// Reads the response, which must be complete, and returns its body.
    pub(super) async fn text(self) -> String {
        self.head().await.text().await
    }
}

/// How the body of a response has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Complete,
    /// The connection has ended before the body.
    Closed,
    Reset(Reason),
}

/// The unread body of a response.
pub(super) enum Body {
    Length(Client, usize),
    Chunked(Client),
    Http2(RecvStream),
}

impl Body {
    /// Reads the body, which must be complete.
    pub(super) async fn text(self) -> String {
        let (text, end) = self.read().await;
        assert_eq!(end, End::Complete, "after {} bytes", text.len());
        text
    }

    /// Reads the body to its end.
    pub(super) async fn read(self) -> (String, End) {
        let mut bytes = Vec::new();
        let end = match self {
            Self::Length(client, length) => {
                with_timeout(client.0.take(length as u64).read_to_end(&mut bytes))
                    .await
                    .unwrap();
                if bytes.len() == length {
                    End::Complete
                } else {
                    End::Closed
                }
            }
            Self::Chunked(mut client) => loop {
                let line = client.line().await;
                if line.is_empty() {
                    break End::Closed;
                }
                let length = usize::from_str_radix(line.trim_end(), 16).unwrap();
                if length == 0 {
                    break End::Complete;
                }
                let mut chunk = vec![0; length + "\r\n".len()];
                with_timeout(client.0.read_exact(&mut chunk)).await.unwrap();
                bytes.extend_from_slice(&chunk[..length]);
            },
            Self::Http2(mut stream) => loop {
                match with_timeout(stream.data()).await {
                    Some(Ok(data)) => {
                        stream.flow_control().release_capacity(data.len()).unwrap();
                        bytes.extend_from_slice(&data);
                    }
                    Some(Err(error)) => {
                        break error
                            .reason()
                            .filter(|_| error.is_reset())
                            .map_or(End::Closed, End::Reset);
                    }
                    None => break End::Complete,
                }
            },
        };
        (String::from_utf8(bytes).unwrap(), end)
    }
}
