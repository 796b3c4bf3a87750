//! Teams: owners of objects that share one cluster (docs/design/config.md#owners).

mod host_prefixes;

use std::net::IpAddr;

use base::{address_set::AddressSet, cidr::Cidr};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::host_prefixes::HostPrefixes;
pub(crate) use self::host_prefixes::LazyHostPrefixes;
use crate::{
    HostPattern, Kind, Name,
    defaults::is_default,
    pattern,
    requirement::{HOST_PREFIXES_MAX, HostPrefix},
};

/// The maximum number of teams. One record of the history has a revision for each of them.
pub const TEAMS_MAX: usize = 500;
/// The maximum length of a team's name in bytes, the same as for a namespace in Kubernetes.
pub const TEAM_NAME_BYTES_MAX: usize = 63;

/// A team. It owns all objects whose names begin with its name and a dot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Team {
    /// The requests of the team, as `HOST` or `HOST/PREFIX`: `*.pay.example`, `api.example/pay`.
    /// The default is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = HOST_PREFIXES_MAX), inner(pattern(pattern::HOST_PREFIX)))]
    #[schemars(extend("x-text" = "plain"))]
    #[schemars(extend("x-spelling" = "host"))]
    pub owns: Vec<String>,
    /// The networks and DNS names for its upstreams: `10.2.0.0/16`, `*.pay.corp`. The admin of a
    /// DNS name can point it at any address. The default is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), extend("x-text" = "plain"))]
    #[schemars(extend("x-spelling" = "host"))]
    pub targets: Vec<String>,
    /// Its namespaces in Kubernetes, as `REGISTRY/NAMESPACE`. The default is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), extend("x-text" = "plain"))]
    pub namespaces: Vec<String>,
    /// The objects of the platform that it may name. They need not exist yet. The default is none.
    #[serde(skip_serializing_if = "is_default")]
    pub uses: TeamUses,
}

/// The objects of the platform that the objects of a team may name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TeamUses {
    /// Policies for its routes. The team gets any secret that they add to its requests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1_000))]
    pub policies: Vec<Name>,
    /// Upstreams, to which the team can then send any request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1_000))]
    pub upstreams: Vec<Name>,
    /// Groups that its policies may name. Its consumers can't join them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1_000))]
    pub groups: Vec<Name>,
}

impl TeamUses {
    pub(crate) fn get(&self, kind: Kind) -> &[Name] {
        match kind {
            Kind::Policy => &self.policies,
            Kind::Upstream => &self.upstreams,
            Kind::Group => &self.groups,
            _ => &[],
        }
    }
}

impl Team {
    /// Returns the entries of `owns`.
    pub fn host_prefixes(&self) -> impl Iterator<Item = HostPrefix<'_>> {
        self.owns.iter().map(|text| HostPrefix::parse(text))
    }

    /// True if a host prefix of the team overlaps this host or wildcard.
    pub fn has_host_prefix_on(&self, host: &str) -> bool {
        self.host_prefixes()
            .any(|host_prefix| HostPattern::new(host_prefix.host).overlaps(host))
    }

    /// True if `namespaces` has this namespace of this registry.
    pub fn has_namespace(&self, registry: &str, namespace: &str) -> bool {
        self.namespaces
            .iter()
            .any(|entry| entry.split_once('/') == Some((registry, namespace)))
    }

    /// True if `targets` covers the host of a target's `address`. No name is resolved.
    pub(crate) fn allows_address(&self, address: &str) -> bool {
        // The name of an SRV record has no port.
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return AddressSet::parse_valid(&self.targets).contains(ip);
        }

        let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        self.targets
            .iter()
            .any(|pattern| HostPattern::new(pattern).contains(&name))
    }

    /// True if `targets` covers all of this network.
    pub(crate) fn allows_network(&self, network: &Cidr) -> bool {
        AddressSet::parse_valid(&self.targets).includes(*network)
    }
}
