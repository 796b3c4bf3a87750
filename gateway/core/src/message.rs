//! HTTP messages: heads, bodies, paths, conditions on requests, the errors that clients see, and
//! the HTTP/1.1 codec.

pub(crate) mod accept;
pub(crate) mod authority;
pub(crate) mod body;
pub(crate) mod body_copy;
pub(crate) mod buffered;
pub(crate) mod changed_body;
pub(crate) mod changes;
pub(crate) mod decoding;
pub(crate) mod encoded;
pub(crate) mod error;
pub(crate) mod forwarded;
pub(crate) mod grpc;
pub(crate) mod h1;
pub(crate) mod header_map;
pub(crate) mod headers;
pub(crate) mod host;
pub(crate) mod html;
pub(crate) mod http2;
pub(crate) mod matcher;
pub(crate) mod oauth;
pub mod path;
pub(crate) mod pattern;
pub(crate) mod query_edit;
pub(crate) mod reading;
pub(crate) mod reason;
pub(crate) mod redirect;
pub(crate) mod refusal;
pub(crate) mod vary;
pub(crate) mod websocket;
pub(crate) mod weight;
