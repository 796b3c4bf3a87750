//! Sends DNS queries, and returns the addresses with their TTL.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use hickory_resolver::{
    TokioResolver,
    config::{ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolverConfig, ResolverOpts},
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::rr::{Name, RData, rdata::SRV},
    system_conf::read_system_conf,
};

use super::{DnsQuery, Resolution, ResolvedAddress, SrvRecord};

/// Files that configure DNS on this system. Changes take effect without a restart.
const SYSTEM_FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];
/// The maximum number of addresses that are used per name.
pub(super) const ADDRESSES_MAX: usize = 1_000;
/// The maximum number of SRV records of a service whose hosts are resolved.
const HOSTS_MAX: usize = 256;
/// The error for an answer without a usable address.
pub(super) const NO_ADDRESSES: &str = "the name has no addresses";

/// A DNS client that follows changes of the system's configuration.
pub struct Resolver {
    /// Replaces the system's DNS servers. Empty if those are used.
    servers: Vec<SocketAddr>,
    resolver: TokioResolver,
    /// The modification times of the system's files when they were read.
    modified: [Option<SystemTime>; SYSTEM_FILES.len()],
}

/// The answer to a query.
pub struct Answer {
    /// The addresses, sorted. There is at least one.
    pub addresses: Arc<[ResolvedAddress]>,
    /// How long the answer is valid.
    pub(crate) ttl: Duration,
}

impl Resolver {
    /// Uses these DNS servers, or the system's servers if the list is empty.
    pub fn new(servers: Vec<SocketAddr>) -> Result<Self, NetError> {
        let modified = modified();
        Ok(Self { resolver: build(&servers)?, servers, modified })
    }

    /// Reads the system's files again if they have changed.
    pub fn refresh(&mut self) {
        let modified = modified();
        if modified != self.modified {
            match build(&self.servers) {
                Ok(resolver) => self.resolver = resolver,
                Err(error) => {
                    tracing::warn!(%error, "can't use the new /etc/resolv.conf; the old DNS configuration stays")
                }
            }
            self.modified = modified;
        }
    }

    /// Returns a client for one query. All clients share their statistics about the servers.
    pub fn handle(&self) -> Handle {
        Handle(self.resolver.clone())
    }
}

/// A client for one query.
pub struct Handle(TokioResolver);

impl Handle {
    /// Resolves a name. If a host has IPv4 and IPv6 addresses, the IPv4 addresses are used.
    /// `before` is the previous result: if a host of a service can't be resolved now, its previous
    /// addresses stay.
    pub async fn resolve(&self, query: &DnsQuery, before: &Resolution) -> Result<Answer, NetError> {
        let (addresses, until) = match query {
            DnsQuery::Host(name) => {
                let (ips, until) = self.addresses(read_name(name)?).await?;
                let addresses: BTreeSet<ResolvedAddress> =
                    ips.into_iter().map(|ip| ResolvedAddress { ip, record: None }).collect();
                (addresses, until)
            }
            DnsQuery::Service(name) => self.service(name, before).await?,
        };
        if addresses.is_empty() {
            return Err(NetError::Message(NO_ADDRESSES));
        }
        let ttl = until.saturating_duration_since(Instant::now());
        Ok(Answer { addresses: addresses.into_iter().take(ADDRESSES_MAX).collect(), ttl })
    }

    async fn addresses(&self, name: Name) -> Result<(Vec<IpAddr>, Instant), NetError> {
        let answer = self.0.lookup_ip(name).await?;
        Ok((answer.iter().collect(), answer.valid_until()))
    }

    async fn service(
        &self,
        name: &str,
        before: &Resolution,
    ) -> Result<(BTreeSet<ResolvedAddress>, Instant), NetError> {
        let answer = self.0.srv_lookup(read_name(name)?).await?;
        let mut until = answer.valid_until();
        let mut addresses = BTreeSet::new();
        let mut failure = None;
        let services = answer.answers().iter().filter_map(|answer| match &answer.data {
            // The root domain as the target means that the service is not available here (RFC
            // 2782).
            RData::SRV(service) if !service.target.is_root() => Some(service),
            _ => None,
        });
        for SRV { priority, weight, port, target, .. } in services.take(HOSTS_MAX) {
            let host = target.to_ascii();
            let record =
                SrvRecord { host: host.as_str().into(), port: *port, priority: *priority, weight: *weight };
            match self.addresses(target.clone()).await {
                Ok((ips, valid_until)) => {
                    until = until.min(valid_until);
                    addresses.extend(
                        ips.into_iter().map(|ip| ResolvedAddress { ip, record: Some(record.clone()) }),
                    );
                }
                Err(error) => {
                    tracing::debug!(service = %name, %host, %error, "can't resolve a host of a service");
                    if let Resolution::Resolved(known) = before {
                        let is_same = |address: &&ResolvedAddress| address.record.as_ref() == Some(&record);
                        addresses.extend(known.iter().filter(is_same).cloned());
                    }
                    failure = Some(error);
                }
            }
        }
        match failure {
            Some(error) if addresses.is_empty() => Err(error),
            _ => Ok((addresses, until)),
        }
    }
}

/// Parses a name from its raw labels, which may contain any character (RFC 2181, section 11), such
/// as the `_` in container names. hickory's string parser would reject those under IDNA rules.
fn read_name(name: &str) -> Result<Name, NetError> {
    Ok(Name::from_ascii(name)?)
}

fn modified() -> [Option<SystemTime>; SYSTEM_FILES.len()] {
    SYSTEM_FILES.map(|file| std::fs::metadata(file).and_then(|file| file.modified()).ok())
}

fn build(servers: &[SocketAddr]) -> Result<TokioResolver, NetError> {
    let (config, mut options) = if servers.is_empty() {
        read_system_conf().unwrap_or_else(|error| {
            tracing::debug!(%error, "can't read /etc/resolv.conf; using the DNS server on this machine");
            // The default of the C library, see resolv.conf(5).
            (config_for(&[SocketAddr::from(([127, 0, 0, 1], 53))]), ResolverOpts::default())
        })
    } else {
        (config_for(servers), ResolverOpts::default())
    };
    // The lookup thread keeps the results for their TTL.
    options.cache_size = 0;
    options.ip_strategy = LookupIpStrategy::Ipv4thenIpv6;
    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    *builder.options_mut() = options;
    builder.build()
}

fn config_for(servers: &[SocketAddr]) -> ResolverConfig {
    let servers = servers.iter().map(|server| {
        let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
            connection.port = server.port();
            connection
        });
        NameServerConfig::new(server.ip(), true, connections.into())
    });
    ResolverConfig::from_parts(None, Vec::new(), servers.collect())
}
