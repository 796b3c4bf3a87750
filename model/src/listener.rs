//! The listeners of a node, as routes name them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of the `proxy_tls` listener in TCP routes. The `tcp` listeners have their own names.
pub const PROXY_TLS: &str = "proxy-tls";

/// A listener for HTTP, named after its setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Listener {
    /// `proxy`: HTTP without TLS.
    Proxy,
    /// `proxy-tls`: HTTP over TLS.
    ProxyTls,
}

impl Listener {
    /// Returns the name of the listener for a match.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Proxy => "proxy",
            Self::ProxyTls => PROXY_TLS,
        }
    }
}
