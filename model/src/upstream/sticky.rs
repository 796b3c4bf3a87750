//! Sticky sessions: a cookie sends all requests of a client to the same target.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sends all requests of a client to the same target. The gateway sets a cookie that contains a
/// digest of the target and is valid on all nodes. If the target is unhealthy or removed, another
/// one is chosen, and the client gets a new cookie.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sticky {
    /// The name of the cookie.
    #[schemars(length(max = 256), extend("x-text" = "plain"))]
    pub cookie: String,
    /// The lifetime of the cookie (`Max-Age`). By default, until the browser is closed.
    #[serde(
        default,
        with = "crate::duration::OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    // Browsers keep no cookie for longer (RFC 6265bis, section 5.5).
    #[schemars(extend("x-minimum" = "1s", "x-maximum" = "400d"))]
    pub ttl: Option<Duration>,
    /// The path for which the client sends the cookie. The default is `/`.
    #[serde(default = "Sticky::path_default")]
    #[schemars(length(max = 1_024), extend("x-text" = "path"))]
    pub path: String,
    /// The `SameSite` attribute of the cookie: `strict`, `lax` or `none`, which needs `secure`. By
    /// default, not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub same_site: Option<SameSite>,
    /// Sets the `Secure` attribute: the client sends the cookie only over TLS.
    #[serde(default)]
    pub secure: bool,
    /// Sets the `HttpOnly` attribute: scripts cannot read the cookie.
    #[serde(default = "Sticky::http_only_default")]
    pub http_only: bool,
}

/// Whether a client sends the cookie with requests from other sites (RFC 6265bis, section 5.6.7).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SameSite {
    /// Never.
    Strict,
    /// Only when the user navigates to this site.
    Lax,
    /// Always. The cookie must be `secure`.
    None,
}

impl Sticky {
    fn path_default() -> String {
        "/".to_owned()
    }

    fn http_only_default() -> bool {
        true
    }
}
