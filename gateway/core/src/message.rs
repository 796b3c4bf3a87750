//! HTTP messages: heads, bodies, paths, conditions on requests, the errors that clients see, and
//! the HTTP/1.1 codec.
//!
//! These files have the rules of HTTP. Those below `proxy` and `server` are in `gateway/proxy/src`,
//! those below `compiled` in `gateway/routes/src`, and `upstream` is `gateway/upstream`.
//!
//! - Lines, `Content-Length`, `Transfer-Encoding`, chunks: `message/h1/lines.rs`,
//!   `message/h1/fields.rs`, `message/h1/chunk.rs`
//! - The request line, versions, sizes: `message/h1/request.rs`, `message/h1/decoder.rs`
//! - `Host`, methods, `Expect`, `Max-Forwards`: `proxy.rs`, `proxy/admit.rs`, `proxy/serve.rs`,
//!   `message/authority.rs`
//! - Paths and path parameters: `message/path.rs`, `compiled/paths.rs`
//! - Headers that are removed or added, trailers: `message/headers.rs`, `message/forwarded.rs`
//! - Differences between HTTP/1.1 and HTTP/2: `message/http2.rs`
//! - Flow control, resets and floods in HTTP/2: `message/http2/transport.rs`,
//!   `message/http2/receive.rs`, `message/http2/send.rs`, `server/stream.rs`,
//!   `upstream/src/connection/http2_stream.rs`
//! - Upgrades and `WebSocket` connections: `proxy/upgrade.rs`, `proxy/relay.rs`,
//!   `message/websocket.rs`, `upstream/src/attempt/extended_connect.rs`
//! - Responses of targets, interim responses: `upstream/src/connection/http1.rs`,
//!   `message/h1/response.rs`, `upstream/src/client/caller.rs`
//! - The lingering close: `client/linger.rs`
//! - Slow clients: `support/client_lag.rs`, `support/timer.rs`

pub mod authority;
pub mod body;
pub(crate) mod body_copy;
pub mod buffered;
pub mod changed_body;
pub mod changes;
pub mod decoding;
pub mod encoded;
pub mod error;
pub mod forwarded;
pub mod grpc;
pub mod h1;
pub mod header_map;
pub mod headers;
pub mod host;
pub mod http2;
pub mod matcher;
pub mod navigation;
pub mod oauth;
pub mod path;
pub mod pattern;
pub mod preflight;
pub mod provenance;
pub mod query_changes;
pub mod query_edit;
pub mod reading;
pub mod reason;
pub mod redirect;
pub mod refusal;
pub mod retry_after;
pub mod secrets;
pub mod vary;
pub mod websocket;
