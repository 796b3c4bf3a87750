//! The objects that a controller generates from the Kubernetes Gateway API
//! (docs/design/operations.md#gateway-api-controller).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{HostPattern, defaults::is_default, listener::Listener};

/// The beginning of the authors of the controllers' revisions. The name of the registry follows.
pub const AUTHOR_PREFIX: &str = "kubernetes:";

/// The precedence of a route from Kubernetes. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OriginRank<'o> {
    /// When the Kubernetes object was created, in seconds since the Unix epoch.
    created_s: u64,
    /// The name of the object.
    name: &'o str,
    /// The position of the rule in the object.
    rule: u16,
}

/// The rule in Kubernetes from which a route was generated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KubernetesOrigin {
    /// `HTTPRoute`, `GRPCRoute` or `TLSRoute`.
    #[schemars(extend("x-text" = "plain"))]
    pub kind: String,
    /// The object, as `NAMESPACE/NAME`.
    #[schemars(extend("x-text" = "plain"))]
    pub name: String,
    /// Its `creationTimestamp`, in seconds since the Unix epoch.
    pub created_s: u64,
    /// The number of the rule, from 0.
    pub rule: u16,
    /// The listeners of Gateways that can own a host of the route. The most specific one owns a
    /// request, and the route takes the request only if it is attached there.
    pub listeners: Vec<GatewayListener>,
}

/// A listener of a Gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GatewayListener {
    /// The listener of the nodes at which its requests arrive.
    pub listener: Listener,
    /// An exact name or a wildcard. By default, all hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub hostname: Option<String>,
    /// True if the route is attached to this listener.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attached: bool,
    /// The namespace of the Gateway, if the route is attached. By default, it is not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain", "x-level" = 4))]
    pub namespace: Option<String>,
}

impl KubernetesOrigin {
    /// Returns the rank among equally specific routes. The lowest wins (Gateway API,
    /// HTTPRouteRule).
    pub fn rank(&self) -> OriginRank<'_> {
        OriginRank {
            created_s: self.created_s,
            name: &self.name,
            rule: self.rule,
        }
    }

    /// True if the route is attached to the most specific of the listeners for this host (Gateway
    /// API, "listener isolation"). `host` is in lower case, and has no port.
    pub fn is_attached(&self, listener: Listener, host: &str) -> bool {
        // Among equally specific listeners, an attached one wins, because `true` is greater.
        let owner = self
            .listeners
            .iter()
            .filter(|candidate| candidate.listener == listener)
            .filter_map(|candidate| Some((candidate.specificity(host)?, candidate.attached)))
            .max();
        owner.is_some_and(|(_, is_attached)| is_attached)
    }
}

impl GatewayListener {
    /// The feature level that the field `namespace` needs.
    pub const NAMESPACE_LEVEL: u32 = 4;

    /// Returns a number that is higher for a more specific hostname, or `None` if it does not
    /// match.
    fn specificity(&self, host: &str) -> Option<usize> {
        let pattern = HostPattern::new(self.hostname.as_deref().unwrap_or_default());
        pattern.contains(host).then(|| pattern.specificity())
    }
}
