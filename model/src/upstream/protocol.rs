//! The protocol between the gateway and the targets of an upstream.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The protocol between the gateway and the targets of an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// HTTP/1.1 (RFC 9112).
    #[default]
    Http1,
    /// HTTP/2 only (RFC 9113): without TLS by prior knowledge, with TLS by ALPN.
    Http2,
    /// With TLS, the protocol that the target prefers (ALPN, RFC 7301). Without TLS, HTTP/1.1.
    Auto,
}
