//! HTTP messages: heads, bodies, paths, conditions on requests, the errors that clients see, and
//! the HTTP/1.1 codec.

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
