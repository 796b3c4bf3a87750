//! The sources of names: the hosts file, and the name servers.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::SystemTime,
};

use futures::future::BoxFuture;
use hickory_resolver::{
    Hosts, TokioResolver,
    config::{
        ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig,
        ResolverOpts,
    },
    lookup::Lookup,
    lookup_ip::LookupIp,
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::{
        op::Query,
        rr::{Name, RecordType},
    },
    system_conf,
};

/// The files that configure names on this machine. Changes take effect without a restart.
const SYSTEM_FILES: [&str; 2] = [RESOLV_FILE, HOSTS_FILE];
const RESOLV_FILE: &str = "/etc/resolv.conf";
const HOSTS_FILE: &str = "/etc/hosts";

/// The sources of names, as the machine's files configured them at one time.
#[derive(Debug)]
pub(crate) struct Sources {
    dns: TokioResolver,
    pub(crate) hosts: Arc<Hosts>,
    /// The modification times of the files when they were read.
    modified: [Option<SystemTime>; SYSTEM_FILES.len()],
}

impl Sources {
    /// Reads the machine's files. `servers` replaces `/etc/resolv.conf`, unless it is empty.
    pub(crate) fn read(
        servers: &[SocketAddr],
        strategy: LookupIpStrategy,
    ) -> Result<Self, NetError> {
        let modified = read_modified();
        let (config, mut options) = if servers.is_empty() {
            read_system_config().unwrap_or_else(|error| {
                tracing::warn!(
                    %error,
                    "can't use /etc/resolv.conf; using the DNS server on this machine"
                );
                // The default of the C library, see resolv.conf(5).
                let local_server = SocketAddr::from(([127, 0, 0, 1], 53));
                (config_for(&[local_server]), ResolverOpts::default())
            })
        } else {
            (config_for(servers), ResolverOpts::default())
        };
        options.cache_size = 0;
        options.ip_strategy = strategy;
        options.use_hosts_file = ResolveHosts::Never;

        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let mut dns = builder.with_options(options).build()?;
        let hosts = Arc::new(parse_hosts(&std::fs::read(HOSTS_FILE).unwrap_or_default()));
        dns.set_hosts(hosts.clone());
        Ok(Self {
            dns,
            hosts,
            modified,
        })
    }

    /// Asks the name servers for the addresses of a name.
    ///
    /// The future is boxed, so that hickory is compiled here and not in each caller.
    pub(crate) fn lookup_ips(&self, name: Name) -> BoxFuture<'_, Result<LookupIp, NetError>> {
        Box::pin(self.dns.lookup_ip(name))
    }

    /// Like [`Self::lookup_ips`], for the records of any type.
    pub(crate) fn lookup(
        &self,
        name: Name,
        kind: RecordType,
    ) -> BoxFuture<'_, Result<Lookup, NetError>> {
        Box::pin(self.dns.lookup(name, kind))
    }

    /// True if the files have not changed since they were read.
    pub(crate) fn is_current(&self) -> bool {
        self.modified == read_modified()
    }

    /// Returns the addresses of a name in the hosts file, IPv4 first. hickory alone would also wait
    /// for the name servers, to try the search domains and the other address family.
    pub(crate) fn find_in_hosts(&self, name: &Name, strategy: LookupIpStrategy) -> Vec<IpAddr> {
        let mut ips = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            let query = Query::query(name.clone(), kind);
            if let Some(lookup) = self.hosts.lookup_static_host(&query) {
                let records = lookup.answers();
                ips.extend(records.iter().filter_map(|record| record.data.ip_addr()));
            }
            if !ips.is_empty() && strategy != LookupIpStrategy::Ipv4AndIpv6 {
                break;
            }
        }
        ips
    }
}

/// Parses a hosts file in any encoding. hickory alone rejects the whole file if a comment is not
/// UTF-8.
pub(crate) fn parse_hosts(bytes: &[u8]) -> Hosts {
    let mut hosts = Hosts::default();
    // Reading UTF-8 from memory can't fail.
    let _ = hosts.read_hosts_conf(String::from_utf8_lossy(bytes).as_bytes());
    hosts
}

#[cfg(not(target_vendor = "apple"))]
fn read_system_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    system_conf::parse_resolv_conf(without_invalid_domains(&std::fs::read(RESOLV_FILE)?))
}

/// For `gwctl` on macOS, where hickory reads the system's settings and has no parser for the file.
#[cfg(target_vendor = "apple")]
fn read_system_config() -> Result<(ResolverConfig, ResolverOpts), NetError> {
    Ok(system_conf::read_system_conf()?)
}

/// Returns `resolv.conf` without comments and invalid search domains. hickory alone rejects the
/// whole file for one such domain, and a whole line for one byte that is not UTF-8.
#[cfg(not(target_vendor = "apple"))]
fn without_invalid_domains(bytes: &[u8]) -> String {
    let mut cleaned = String::new();
    for line in String::from_utf8_lossy(bytes).lines() {
        let without_comment = line.split(['#', ';']).next().unwrap_or_default();
        let mut words: Vec<_> = without_comment.split_whitespace().collect();
        if matches!(words.first(), Some(&("search" | "domain"))) {
            words.retain(|word| Name::from_str_relaxed(word).is_ok());
        }
        cleaned.push_str(&words.join(" "));
        cleaned.push('\n');
    }
    cleaned
}

fn read_modified() -> [Option<SystemTime>; SYSTEM_FILES.len()] {
    SYSTEM_FILES.map(|file| {
        std::fs::metadata(file)
            .and_then(|file| file.modified())
            .ok()
    })
}

fn config_for(servers: &[SocketAddr]) -> ResolverConfig {
    let servers = servers.iter().map(|server| {
        let mut connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()];
        for connection in &mut connections {
            connection.port = server.port();
        }
        NameServerConfig::new(server.ip(), true, connections.into())
    });
    ResolverConfig::from_parts(None, Vec::new(), servers.collect())
}

#[cfg(test)]
#[cfg(not(target_vendor = "apple"))]
mod tests {
    use super::{system_conf::parse_resolv_conf, *};

    #[test]
    fn only_the_invalid_search_domains_are_skipped() {
        let file = b"nameserver 10.0.0.2 # Z\xfcrich\noptions ndots:5\n\
            search .corp.test ~corp.test a..test z\xfc.test good.test # old.test\n";
        let (config, options) = parse_resolv_conf(without_invalid_domains(file)).unwrap();
        assert_eq!(config.name_servers()[0].ip, IpAddr::from([10, 0, 0, 2]));
        assert_eq!(config.search(), [Name::from_ascii("good.test").unwrap()]);
        assert_eq!(options.ndots, 5);
        assert!(
            parse_resolv_conf(without_invalid_domains(b"domain a..test\nnameserver ::1")).is_ok()
        );
    }
}
