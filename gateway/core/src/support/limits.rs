//! Limits for clients, so that no client can exhaust this process.
//!
//! Each connection can hold buffers that no budget counts. This estimate adds up their default
//! limits (docs/reference/security.md#memory):
//!
//! | for each connection | HTTP/1.1 | HTTP/2 |
//! |---|---|---|
//! | TLS to the client and the target | 200 KiB | 200 KiB |
//! | the heads of one request and its response | 128 KiB | 128 KiB |
//! | the body data of this request, and unsent writes | 320 KiB | 448 KiB |
//! | frames that were read, and collected writes | | 160 KiB |
//! | an unfinished head, decoded | | 256 KiB |
//! | answers to 1,024 frames, which the client does not read | | 256 KiB |
//! | sum | 0.6 MiB | 1.4 MiB |

use std::{os::fd::RawFd, time::Duration};

use model::settings::{
    Field,
    Heading::{self, Memory, Tls},
    fixed, group, optional,
    parse::{Parser, duration, number_in, size, size_in, switch},
    setting,
};

use super::machine;

const CLIENTS: Heading = Heading::Limits;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// More memory than this does not raise the defaults of the memory budgets.
const BUDGETED_BYTES_MAX: usize = 4 << 30;
/// With less memory than this, the defaults are not lowered further.
const BUDGETED_BYTES_MIN: usize = 128 << 20;
/// The memory for each connection in the default of `connections_max`. An idle connection needs far
/// less, but a client can fill about this much with an unfinished head.
const CONNECTION_BYTES: usize = 256 << 10;
/// The highest default of `connections_max`.
const CONNECTIONS_DEFAULT_MAX: usize = 65_536;
/// The highest default of `body_memory`.
const BODY_MEMORY_DEFAULT_MAX: usize = 256 << 20;

model::declare_settings! {
    /// Limits for clients, and for connections to targets. Sizes are in bytes.
    pub struct Limits {
        /// Client connections at a time. Near the limit, [idle ones make
        /// room](http.md#too-many-connections). The node lowers this if it has too few
        /// [file descriptors](#file-descriptors) [default: 4 for each MiB of memory, at most 65536]
        pub connections_max: usize =
            derived(CLIENTS, number_in(1..=16_777_216), default_connections()),
        /// Client connections at a time from one IPv4 address or IPv6 /64 network, except trusted
        /// proxies [default: `0`: no limit]
        pub connections_by_address_max: usize = setting(CLIENTS, number_in(0..=16_777_216), "0"),
        /// Size of the head of a request, and of its trailers, 8KiB to 1MiB. Above it, clients get
        /// 431
        pub head_bytes_max: usize = setting(CLIENTS, size_in(8 * KIB..=MIB), "64KiB"),
        /// Size of the URL, 256B to 64KiB. Above it, clients get 414
        pub target_bytes_max: usize = setting(CLIENTS, size_in(256..=64 * KIB), "16KiB"),
        /// Header lines in a request, 10 to 2,000. Above it, clients get 431
        pub headers_max: usize = setting(CLIENTS, number_in(10..=Self::HEADERS_MAX), "100"),
        /// Forward request headers
        /// [with `_` or `.` in their names](http.md#underscores-in-header-names): `on` or `off`
        pub underscores_in_headers: bool = setting(CLIENTS, switch(), "off"),
        /// Size of a request body on any route, such as `100MiB`. Above it, clients get 413. For
        /// single routes, use the policy [`body-limit`](policies/body-limit.md) [default: no limit]
        pub body_bytes_max: Option<u64> = optional(CLIENTS, size()),
        /// Time for the TLS handshake, and for a ClientHello that TCP routes read, 1s to 1h
        pub handshake_timeout: Duration = setting(CLIENTS, timeout(), "10s"),
        /// Time from the first to the last byte of a request's head, 1s to 1h
        pub header_timeout: Duration = setting(CLIENTS, timeout(), "10s"),
        /// Time without a request on a connection, 1s to 1h
        pub idle_timeout: Duration = setting(CLIENTS, timeout(), "75s"),
        /// Time in which a client sends nothing of a body or takes nothing of a response, 1s to 1h
        pub stall_timeout: Duration = setting(CLIENTS, timeout(), "60s"),
        // Only the time in which the gateway waits for the client counts. A client may fall behind
        // this rate by at most `stall_timeout`.
        /// The lowest average speed of a [slow client](http.md#slow-clients-slowloris), in bytes
        /// per second. 0: no limit
        pub client_rate_min: u64 = setting(CLIENTS, size(), "64"),
        /// Limits for HTTP/2 connections.
        pub http2: Http2Limits = group(),
        /// Memory for the policy `compress`, for all workers together. Above it, responses are not
        /// compressed [default: 1/16 of the memory, at most 256MiB]
        pub compression_bytes_max: usize =
            derived(Memory, size(), memory_share(16)).named("compression_memory"),
        /// Memory for bodies that must be read whole, by policies such as `validate` and
        /// `transform` and by [compositions](compose.md), and for the values that are built from
        /// them, for all workers together. Responses that
        /// policies read have a second budget of this size. The clients of one network (an IPv4
        /// address, or an IPv6 /64) get at most a quarter. Requests without a known caller together
        /// get at most half. The last quarter of the budget, and of that half, is kept for networks
        /// that hold little. If none is left, requests get 503
        /// [default: 1/8 of the memory, at most 256MiB]
        pub body_memory: usize =
            derived(Memory, size(), memory_share(8).min(BODY_MEMORY_DEFAULT_MAX)),
        /// Memory for open HTTP/2 requests and their unsent data, for all workers together, at
        /// least 16MiB. The clients of one network get about a fifth. Above it, [new requests are
        /// refused](tls.md#open-requests) [default: 1/8 of the memory, at most 512MiB]
        pub request_memory: usize = derived(Memory, size_in(16 * MIB..=1 << 40), memory_share(8)),
        /// Memory for responses that [`cache`](policies/cache.md) policies store, for all workers
        /// together. `0` stores none [default: 1/16 of the memory, at most 256MiB]
        pub cache_memory: usize = derived(Memory, size(), memory_share(16)),
        /// How long a request waits for the same request of another client to fill the
        /// [`cache`](policies/cache.md), like `proxy_cache_lock_timeout` of nginx, 1s to 1h
        pub cache_wait: Duration = setting(CLIENTS, timeout(), "5s").named("cache_lock_timeout"),
        /// The maximum number of idle connections to one target in the pool of a worker.
        pub upstream_idle_max: usize = fixed(1_024),
        /// New client or upstream connections are closed at once if their file descriptor is at
        /// least this number, which leaves descriptors for the rest of the process. The OS always
        /// assigns the lowest free number, so the number shows how many are open.
        pub descriptors_end: RawFd = fixed(RawFd::MAX),
    }
}

impl Limits {
    /// The highest allowed value of `headers_max`, and the limit for header lines in an HTTP/2
    /// response.
    pub const HEADERS_MAX: usize = 2_000;
}

model::declare_settings! {
    /// Limits for clients that use HTTP/2. Limits for request heads are the same as in HTTP/1.1.
    pub struct Http2Limits {
        /// Requests at a time on an HTTP/2 connection, 1 to 10,000. Clients may repeat requests
        /// that exceed this
        pub streams_max: u32 =
            setting(Tls, number_in(1..=10_000), "128").named("http2_streams_max"),
        /// Requests that a client may cancel right after sending them, on one connection, 1 to
        /// 1,000,000. Then the connection takes no new requests. New connections may cancel
        /// [fewer](tls.md#cancelled-requests-rapid-reset)
        pub resets_max: u32 =
            setting(Tls, number_in(1..=1_000_000), "200").named("http2_resets_max"),
        /// Flow control window of an HTTP/2 request: bytes of its body that a client may send
        /// before the gateway has forwarded them, 16KiB to 16MiB. Higher values make uploads over
        /// long distances faster
        pub stream_window_bytes: u32 =
            setting(Tls, size_in(16 * KIB..=16 * MIB), "256KiB").named("http2_stream_window"),
        /// The largest HTTP/2 frame that a client may send, 16KiB to 1MiB
        pub frame_bytes_max: u32 =
            setting(Tls, size_in(16 * KIB..=MIB), "16KiB").named("http2_frame_max"),
        /// Send a PING to an HTTP/2 client after this time of silence, 1s to 1h
        /// [default: `0s`: never]
        pub ping_interval: Option<Duration> =
            setting(Tls, timeout_or_never(), "0s").named("http2_ping_interval"),
        /// Time for the answer to a PING, 1s to 1h. Then the connection is closed
        pub ping_timeout: Duration = setting(Tls, timeout(), "20s").named("http2_ping_timeout"),
    }
}

/// A setting whose default depends on the machine. Its doc comment must describe the default.
fn derived(heading: Heading, parser: Parser<usize>, default: usize) -> Field<usize> {
    optional(heading, parser).map(move |value| value.unwrap_or(default))
}

/// Returns the default of a memory budget that gets the memory divided by `divisor`.
fn memory_share(divisor: usize) -> usize {
    machine::memory_bytes().clamp(BUDGETED_BYTES_MIN, BUDGETED_BYTES_MAX) / divisor
}

fn default_connections() -> usize {
    let memory_bytes = machine::memory_bytes().max(BUDGETED_BYTES_MIN);
    (memory_bytes / CONNECTION_BYTES).min(CONNECTIONS_DEFAULT_MAX)
}

fn timeout() -> Parser<Duration> {
    duration().and_then(check_timeout)
}

fn timeout_or_never() -> Parser<Option<Duration>> {
    duration().and_then(|time| {
        if time.is_zero() {
            Ok(None)
        } else {
            check_timeout(time).map(Some)
        }
    })
}

fn check_timeout(time: Duration) -> Result<Duration, String> {
    let is_valid = (Duration::from_secs(1)..=Duration::from_secs(3_600)).contains(&time);
    if is_valid {
        Ok(time)
    } else {
        Err("is not 1s to 1h".to_owned())
    }
}

/// A limit that a client has exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// The head or the trailers are too large.
    HeadBytes,
    /// The URL is too long.
    TargetBytes,
    /// The request has too many header lines.
    Headers,
    /// The request body is too large.
    BodyBytes,
    /// The node has too many connections.
    Connections,
    /// The client's address has too many connections.
    ConnectionsByAddress,
    /// The TLS handshake took too long.
    HandshakeTimeout,
    /// The head took too long to arrive.
    HeaderTimeout,
    /// The connection had no request for too long.
    IdleTimeout,
    /// The client sent or read nothing for too long.
    StallTimeout,
    /// The client sent or read too slowly.
    ClientRate,
    /// The client cancelled too many requests.
    Http2Resets,
    /// The open requests of the client's network, or of all clients, have too much memory.
    RequestMemory,
}

impl Limit {
    /// All limits in the order of the enum, each with the name of its setting.
    pub(crate) const ALL: [(Self, &str); 13] = [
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
        (Self::RequestMemory, "request_memory"),
    ];
}
