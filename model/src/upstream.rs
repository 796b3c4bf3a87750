//! Upstreams: named groups of targets, with the settings for using them.

mod balance;
mod condition;
mod health;
mod hedge;
mod http2;
mod limits;
mod protocol;
mod proxy_protocol;
mod retry;
mod sticky;
mod target;
mod timeout;
mod tls;
mod token;

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Kind, TextOrSecret, defaults::is_default, policy::Reference, text_or_secret};

pub use balance::{Balance, HashKey, Hashing};
pub use condition::Condition;
pub use health::{Active, FailureRate, GrpcCheck, Health, HttpCheck, Passive, TcpCheck};
pub use hedge::Hedge;
pub use http2::Http2;
pub use limits::Limits;
pub use protocol::Protocol;
pub use proxy_protocol::ProxyProtocol;
pub use retry::{Backoff, Retry, RetryBudget};
pub use sticky::{SameSite, Sticky};
pub use target::Target;
pub use timeout::Timeout;
pub use tls::{SniFrom, TlsVersion, UpstreamTls};
pub use token::{ClientMethod, ProviderTls, TokenClient, UpstreamToken};

/// A named group of targets to which requests are forwarded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("defaultSnippets" = [
    {
        "label": "HTTP",
        "description": "Balances requests over servers with plain HTTP.",
        "body": {"targets": [{"address": "10.0.1.11:8080"}, {"address": "10.0.1.12:8080"}]},
    },
    {
        "label": "HTTPS",
        "description": "Connects with TLS, and verifies the certificate of the server.",
        "body": {
            "targets": [{"address": "shop.example:443"}],
            "tls": {},
            "headers": {"host": "shop.example"},
        },
    },
    {
        "label": "gRPC",
        "description": "Uses HTTP/2 without TLS.",
        "body": {"targets": [{"address": "greeter.internal:50051"}], "protocol": "http2"},
    },
    {
        "label": "Health checks",
        "description": "Probes each server, and sends requests only to healthy servers.",
        "body": {
            "targets": [{"address": "10.0.1.11:8080"}, {"address": "10.0.1.12:8080"}],
            "health": {"active": {"http": {"path": "/healthz"}}},
        },
    },
    {
        "label": "Sticky sessions",
        "description": "Sends all requests of a client to the same server, by a cookie.",
        "body": {
            "targets": [{"address": "10.0.1.11:8080"}, {"address": "10.0.1.12:8080"}],
            "sticky": {"cookie": "server"},
        },
    },
]))]
pub struct Upstream {
    /// How a target is chosen for a request.
    #[serde(default)]
    pub balance: Balance,
    /// Sends all requests of a client to the same target, with the help of a cookie. The default is
    /// off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sticky: Option<Sticky>,
    /// The time in which the share of a new or recovered target rises to its normal value. 0s turns
    /// this off. The default is `0s`.
    #[serde(
        default,
        with = "crate::duration::Text",
        skip_serializing_if = "Duration::is_zero"
    )]
    #[schemars(extend("x-maximum" = "1h"))]
    pub slow_start: Duration,
    /// If less than this percentage of the targets (by weight) is healthy, requests are sent to all
    /// targets. With 0, this happens only if none is healthy. The default is `0`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 100))]
    pub panic_percent: u32,
    /// The servers that get the requests. Each has an `address`, and may have a `weight`,
    /// `priority` and `zone`.
    #[schemars(length(min = 1, max = 1_000))]
    pub targets: Vec<Target>,
    /// The maximum time between two DNS lookups of a target's name. The default is `5s`. A shorter
    /// TTL or a failing address causes a lookup sooner.
    #[serde(
        default = "Upstream::dns_refresh_default",
        with = "crate::duration::Text",
        skip_serializing_if = "Upstream::is_dns_refresh_default"
    )]
    #[schemars(extend("x-minimum" = "1s", "x-maximum" = "1h"))]
    pub dns_refresh: Duration,
    /// Health checks, which decide when a failing target is ejected. By default, 5 failures eject a
    /// target.
    #[serde(default)]
    pub health: Health,
    /// When a failed request is sent again. The default is 2 more attempts.
    #[serde(default)]
    pub retry: Retry,
    /// Sends a slow request to a second target before the first attempt has failed. The default is
    /// off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hedge: Option<Box<Hedge>>,
    /// Time limits. The default is 1m for a response.
    #[serde(default)]
    pub timeout: Timeout,
    /// The protocol that the targets speak. The default is `http1`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    /// Settings for HTTP/2 connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http2: Option<Box<Http2>>,
    /// Encrypts the connections to targets with TLS. The default is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Box<UpstreamTls>>,
    /// Allows targets with port 443 without `tls`. The default is `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("x-level" = 4))]
    pub plaintext: bool,
    /// Headers for all requests to the targets, also for health checks. They replace the client's
    /// and the route's. A value is a text without expressions, or `{secret: NAME}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    pub headers: BTreeMap<String, TextOrSecret>,
    /// An access token that the gateway gets for itself, and sends to the targets as
    /// `Authorization`. It replaces the client's header. The default is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Box<UpstreamToken>>,
    /// Sends the client's address to targets with the PROXY protocol. Each connection is then used
    /// for only one client connection. The default is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Limits on concurrent requests and connections. The default is off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Limits,
}

impl Upstream {
    /// True if targets get a secret or a token over plain HTTP, and `plaintext` does not allow that.
    pub fn sends_secrets_without_tls(&self) -> bool {
        let is_secret = |value: &TextOrSecret| matches!(value, TextOrSecret::Secret(_));
        self.tls.is_none()
            && !self.plaintext
            && (self.token.is_some() || self.headers.values().any(is_secret))
    }

    fn dns_refresh_default() -> Duration {
        Duration::from_secs(5)
    }

    fn is_dns_refresh_default(refresh: &Duration) -> bool {
        *refresh == Self::dns_refresh_default()
    }

    /// Returns the references to the secrets in `headers` and `token`.
    pub fn secret_references(&self) -> Vec<Reference> {
        let mut references = text_or_secret::references("headers", &self.headers);
        if let Some(token) = &self.token {
            references.push(Reference::new(
                "token.client.secret",
                Kind::Secret,
                &token.client.secret,
            ));
            references.extend(text_or_secret::references(
                "token.parameters",
                &token.parameters,
            ));
        }
        references
    }

    /// True if connections to the targets can use HTTP/2.
    pub(crate) fn can_use_http2(&self) -> bool {
        match self.protocol {
            Protocol::Http1 => false,
            Protocol::Http2 => true,
            Protocol::Auto => self.tls.is_some(),
        }
    }
}
