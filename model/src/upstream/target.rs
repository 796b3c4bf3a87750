//! The entries of an upstream's `targets`, and the sources of their addresses.

use std::{borrow::Cow, net::IpAddr, time::Duration};

use base::address_set::AddressSet;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

use crate::{Name, defaults::is_default, duration::OptionalText, pattern, registry::ServiceQuery};

const HOLD_DEFAULT: Duration = Duration::from_secs(120);

/// A target of an upstream, or a source of targets. It needs exactly one of `address`, `registry`
/// and `registered`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "a target, as {address: \"10.0.1.11:8080\"}")]
pub struct Target {
    /// `host:port` with an IPv4 address, an IPv6 address in brackets, or a DNS name. Requests to a
    /// DNS name are distributed over all of its addresses. Or the name of a service, for example
    /// `_http._tcp.orders`: its SRV records define hosts, ports, priorities and weights (RFC 2782).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(pattern::ADDRESS), example = "10.0.1.11:8080", extend("x-text" = "plain"))]
    pub address: Option<String>,
    /// Takes the instances of `service` from this registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<Name>,
    /// `NAMESPACE/NAME` of a Service in Kubernetes, or the name of a service in Consul.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253), extend("x-text" = "plain"))]
    pub service: Option<String>,
    /// For Kubernetes: the name of the Service's port. By default, its only port.
    #[serde(
        default,
        deserialize_with = "read_port",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(length(min = 1, max = 63), extend("x-text" = "plain"))]
    pub port: Option<String>,
    /// For Consul: an instance must have all of these tags.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 255)))]
    #[schemars(extend("x-text" = "plain", "x-not-empty" = true))]
    pub tags: Vec<String>,
    /// Hosts in these networks can register themselves, such as `10.0.5.0/24`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("x-text" = "plain"))]
    pub registered: Vec<String>,
    /// How long the last targets stay if all of them vanish at once from a registry, or if their
    /// leases expire. The default is `2m`, and `0s` for Kubernetes.
    #[serde(
        default,
        with = "OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(extend("x-maximum" = "1h"))]
    pub hold: Option<Duration>,
    /// The target's weight compared with the others. With 0, it gets only the clients with its
    /// sticky cookie. If the target has several addresses, each has this weight.
    #[serde(default = "Target::weight_default")]
    pub weight: u16,
    /// Targets with a higher number only get requests that the targets with lower numbers cannot
    /// handle. The default is `0`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 127))]
    pub priority: u16,
    /// The zone of the target. A node prefers targets in its own zone (setting `zone`). By default,
    /// the zone that a registry reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), extend("x-text" = "plain"))]
    pub zone: Option<String>,
}

fn read_port<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Option::<String>::deserialize(from)
        .map_err(|_| D::Error::custom(format!("must be a name: {}", Target::PORT_ADVICE)))
}

impl Target {
    pub(crate) const PORT_ADVICE: &str =
        "write the name of the Service's port, as http, or leave it out if there is only one";

    fn weight_default() -> u16 {
        1
    }

    /// Returns the query for the registry, if the target has one.
    pub fn service_query(&self) -> Option<ServiceQuery> {
        let registry = self.registry.clone()?;
        let service = self.service.clone()?;
        Some(ServiceQuery {
            registry,
            service,
            port: self.port.clone(),
            tags: self.tags.clone(),
        })
    }

    /// True if a host with this address may register itself.
    pub fn admits(&self, address: IpAddr) -> bool {
        AddressSet::parse_valid(&self.registered).contains(address)
    }

    /// Returns `hold`, or its default. Kubernetes reports an empty Service only if it is meant to
    /// be empty, and soon gives the addresses to other pods, so its targets are not held.
    pub fn hold_or_default(&self) -> Duration {
        // Only the name of a service in Kubernetes can have a slash.
        let is_from_kubernetes = self.service.as_ref().is_some_and(|name| name.contains('/'));
        match self.hold {
            Some(hold) => hold,
            None if is_from_kubernetes => Duration::ZERO,
            None => HOLD_DEFAULT,
        }
    }

    /// Returns the text that names the target in lists and messages: its `address`, its
    /// [`ServiceQuery`], or `registered`.
    pub fn label(&self) -> Cow<'_, str> {
        match (&self.address, self.service_query()) {
            (Some(address), _) => address.into(),
            (None, Some(query)) => query.to_string().into(),
            (None, None) => "registered".into(),
        }
    }
}
