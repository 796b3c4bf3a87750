//! TCP routes: which connections they take, and to which upstream they forward the bytes.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::route::PROXY_TLS;
use crate::{
    Name, controller::KubernetesOrigin, defaults::is_default, pattern, route::WeightedUpstream,
};

pub(crate) const LISTENERS_MAX: usize = 64;
/// The maximum number of hosts of a TCP route.
pub const HOSTS_MAX: usize = 1_000;

/// A route for TCP connections. The gateway forwards all bytes unchanged in both directions, and
/// does not terminate TLS or any other protocol.
///
/// A connection is matched by its listener and, if the route has `hosts`, by the host in the TLS
/// ClientHello (SNI, RFC 6066, section 3). The most specific host wins: an exact name, then the
/// longest wildcard, then routes without hosts (Gateway API, TLSRoute and TCPRoute).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TcpRoute {
    /// The names of the listeners: names from the setting `tcp`, or `proxy-tls`. The default is
    /// `[proxy-tls]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LISTENERS_MAX))]
    #[schemars(extend("x-not-empty" = true))]
    pub listeners: Vec<Name>,
    /// Exact names (`db.example`) or wildcards for one or more leading labels (`*.example`). The
    /// default is all connections that no other route takes. On `proxy-tls`, connections for hosts
    /// with a certificate are excluded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = HOSTS_MAX), inner(pattern(pattern::HOST)))]
    #[schemars(extend("x-text" = "plain", "x-not-empty" = true))]
    #[schemars(extend("x-spelling" = "host"))]
    pub hosts: Vec<String>,
    /// Forward to this upstream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Name>,
    /// Forward to these upstreams, divided by weight.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub upstreams: Vec<WeightedUpstream>,
    /// Close the connection if no byte was sent in either direction for this time. 0s means no
    /// limit.
    #[serde(with = "crate::duration::Text")]
    #[schemars(extend("x-maximum" = "1d"))]
    pub idle_timeout: Duration,
    /// The maximum number of concurrent connections on each node. Further connections are closed. 0
    /// means no limit. The default is `0`.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(range(max = 16_777_216))]
    pub connections_max: u32,
    /// The TLSRoute from which the controller has generated this route. Nobody else can set it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Box<KubernetesOrigin>>,
}

impl Default for TcpRoute {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            hosts: Vec::new(),
            upstream: None,
            upstreams: Vec::new(),
            idle_timeout: Duration::from_secs(3_600),
            connections_max: 0,
            kubernetes: None,
        }
    }
}

impl TcpRoute {
    /// Returns the names of the route's listeners.
    pub fn listener_names(&self) -> impl Iterator<Item = &str> {
        let default = self.listeners.is_empty().then_some(PROXY_TLS);
        self.listeners.iter().map(Name::as_str).chain(default)
    }

    /// Returns the hosts of the route, or `*` if it takes any host.
    pub fn host_patterns(&self) -> impl Iterator<Item = &str> {
        let any = self.hosts.is_empty().then_some("*");
        self.hosts.iter().map(String::as_str).chain(any)
    }

    /// Returns the upstreams of the route with their weights.
    pub fn weighted_upstreams(&self) -> impl Iterator<Item = (&Name, u16)> {
        let splits = self
            .upstreams
            .iter()
            .map(|weighted| (&weighted.upstream, weighted.weight));
        self.upstream.iter().map(|name| (name, 1)).chain(splits)
    }
}
