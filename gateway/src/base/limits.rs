//! Limits for clients, so that no client can exhaust this process.

use std::{os::fd::RawFd, time::Duration};

/// Limits for clients, and for connections to targets.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The maximum size of a request head and of trailers, in bytes, at least 8 KiB. Larger
    /// requests get status 431.
    pub head_bytes_max: usize,
    /// The maximum length of a request target, in bytes. Longer targets get status 414.
    pub target_bytes_max: usize,
    /// The maximum number of header lines in a request. Requests with more lines get status 431.
    pub headers_max: usize,
    /// The maximum size of a request body on any route, in bytes. Larger requests get status 413.
    /// `None` means unlimited.
    pub body_bytes_max: Option<u64>,
    /// The maximum number of client connections at the same time, on all workers together. Further
    /// connections are closed at once.
    pub connections_max: usize,
    /// New connections, from clients or to targets, whose file descriptor has this number or a
    /// higher one are closed at once. This leaves descriptors for the rest of the process. A new
    /// descriptor always has the lowest free number, so the number shows how many are open.
    pub descriptors_end: RawFd,
    /// The maximum number of client connections from one IPv4 address or one /64 network of IPv6,
    /// except from trusted proxies. Further connections are closed at once. 0 means unlimited.
    pub connections_by_address_max: usize,
    /// The maximum time for a TLS handshake, from accepting the connection.
    pub handshake_timeout: Duration,
    /// The maximum time between the first and the last byte of a request head.
    pub header_timeout: Duration,
    /// The maximum time between two requests on a connection.
    pub idle_timeout: Duration,
    /// The maximum time during which a client neither sends more of a request body nor reads more
    /// of a response.
    pub stall_timeout: Duration,
    /// The lowest rate at which a client may send a request body or read a response, in bytes per
    /// second. Only the time in which the gateway waits for the client counts. A client may fall
    /// behind this rate by at most `stall_timeout`. 0 means any rate, as long as the client does
    /// not stall.
    pub client_rate_min: u64,
    /// The maximum number of idle connections to one target in the pool of a worker.
    pub upstream_idle_max: usize,
    /// Limits for HTTP/2 connections.
    pub http2: Http2Limits,
    /// The maximum number of bytes for compressing responses, on all workers together. When they
    /// are used up, further responses are sent uncompressed.
    pub compression_bytes_max: usize,
    /// The maximum total size of request and response bodies that are in memory at the same time
    /// because policies read complete bodies.
    pub body_memory: usize,
    /// The memory for stored responses, in bytes. 0 stores none.
    pub cache_memory: usize,
    /// How long a request waits for the response to the same request of another client.
    pub cache_wait: Duration,
}

impl Limits {
    /// The highest allowed value of `headers_max`, and the maximum number of header lines in an
    /// HTTP/2 response.
    pub const HEADERS_MAX: usize = 2_000;
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            head_bytes_max: 64 * 1024,
            target_bytes_max: 16 * 1024,
            headers_max: 100,
            body_bytes_max: None,
            connections_max: 65_536,
            descriptors_end: RawFd::MAX,
            connections_by_address_max: 0,
            handshake_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            stall_timeout: Duration::from_secs(60),
            client_rate_min: 64,
            upstream_idle_max: 1024,
            http2: Http2Limits::default(),
            compression_bytes_max: 256 * 1024 * 1024,
            body_memory: 256 * 1024 * 1024,
            cache_memory: 256 * 1024 * 1024,
            cache_wait: Duration::from_secs(5),
        }
    }
}

/// Limits for clients that use HTTP/2. Limits for request heads are the same as in HTTP/1.1.
#[derive(Debug, Clone)]
pub struct Http2Limits {
    /// The maximum number of concurrent requests on a connection.
    pub streams_max: u32,
    /// The maximum number of requests that a client may cancel at once on a connection. A new
    /// connection begins with a part of this allowance.
    pub resets_max: u32,
    /// The flow control window of a stream, in bytes: how much of a request body a client may send
    /// before the gateway has read it.
    pub stream_window_bytes: u32,
    /// The flow control window of a connection, in bytes. It is at least as large as the window of
    /// a stream.
    pub connection_window_bytes: u32,
    /// The maximum size of a frame that a client may send, in bytes: 16,384 to 16,777,215 (RFC
    /// 9113, section 4.2).
    pub frame_bytes_max: u32,
    /// A client that has sent nothing for this time gets a PING. `None` means never.
    pub ping_interval: Option<Duration>,
    /// The connection is closed if the client does not answer a PING within this time.
    pub ping_timeout: Duration,
    /// The maximum number of bytes of a response that are buffered until the client reads them. A
    /// chunk from a target is always buffered completely.
    pub send_bytes_max: usize,
}

impl Default for Http2Limits {
    fn default() -> Self {
        Self {
            streams_max: 128,
            resets_max: 200,
            stream_window_bytes: 256 * 1024,
            connection_window_bytes: 1024 * 1024,
            frame_bytes_max: 16 * 1024,
            ping_interval: None,
            ping_timeout: Duration::from_secs(20),
            send_bytes_max: 64 * 1024,
        }
    }
}

/// A limit that a client has exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    HeadBytes,
    TargetBytes,
    Headers,
    BodyBytes,
    Connections,
    ConnectionsByAddress,
    HandshakeTimeout,
    HeaderTimeout,
    IdleTimeout,
    StallTimeout,
    ClientRate,
    Http2Resets,
}

impl Limit {
    /// All limits in the order of the enum, each with the name of its setting.
    pub(crate) const ALL: [(Self, &str); 12] = [
        (Self::HeadBytes, "head_bytes_max"),
        (Self::TargetBytes, "target_bytes_max"),
        (Self::Headers, "headers_max"),
        (Self::BodyBytes, "body_bytes_max"),
        (Self::Connections, "connections_max"),
        (Self::ConnectionsByAddress, "connections_by_address_max"),
        (Self::HandshakeTimeout, "handshake_timeout"),
        (Self::HeaderTimeout, "header_timeout"),
        (Self::IdleTimeout, "idle_timeout"),
        (Self::StallTimeout, "stall_timeout"),
        (Self::ClientRate, "client_rate_min"),
        (Self::Http2Resets, "http2_resets_max"),
    ];
}
