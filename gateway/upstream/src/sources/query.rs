//! Answers the DNS query of a target, with the addresses and their TTL.
//!
//! If the lookup of a host in an SRV record fails, its addresses come from the additional section.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use resolver::{
    HostAddresses, LookupFailure, Resolver,
    proto::rr::{Name, RData, Record, RecordType},
};

use super::{DnsQuery, Resolution, ResolvedAddress, SrvRecord};

/// The maximum number of addresses that are used per name.
const ADDRESSES_MAX: usize = 1_000;
/// The maximum number of SRV records of a service whose hosts are resolved.
const HOSTS_MAX: usize = 256;
/// The number of hosts of a service that are resolved at once. A silent name server delays each.
const PARALLEL_HOSTS: usize = 8;

/// The answer to a query.
pub(super) struct Answer {
    /// The addresses, sorted. There is at least one.
    pub(super) addresses: Arc<[ResolvedAddress]>,
    /// How long the answer is valid.
    pub(super) ttl: Duration,
}

/// Resolves a name. `before` is the previous result: if a host of a service can't be resolved now,
/// its previous addresses stay.
pub(super) async fn resolve(
    resolver: &Resolver,
    query: &DnsQuery,
    before: &Resolution,
) -> Result<Answer, LookupFailure> {
    // No request waits while there are addresses, so a later name server must not replace them just
    // because it is faster.
    let resolver = match before {
        Resolution::Resolved(_) => &resolver.patient(),
        _ => resolver,
    };
    let (addresses, ttl) = match query {
        DnsQuery::Host(name) => resolve_host(resolver, name).await?,
        DnsQuery::Service(name) => resolve_service(resolver, name, before).await?,
    };
    if addresses.is_empty() {
        return Err(LookupFailure::NoAddress);
    }
    Ok(Answer {
        addresses: addresses.into_iter().take(ADDRESSES_MAX).collect(),
        ttl,
    })
}

/// Returns the addresses of a host, and their TTL.
async fn resolve_host(
    resolver: &Resolver,
    name: &str,
) -> Result<(BTreeSet<ResolvedAddress>, Duration), LookupFailure> {
    let HostAddresses { ips, ttl } = resolver.lookup_ips(name).await?;
    let addresses = ips
        .into_iter()
        .map(|ip| ResolvedAddress { ip, record: None })
        .collect();
    Ok((addresses, ttl))
}

/// Returns the addresses of all hosts of a service, and the shortest TTL of all records.
async fn resolve_service(
    resolver: &Resolver,
    name: &str,
    before: &Resolution,
) -> Result<(BTreeSet<ResolvedAddress>, Duration), LookupFailure> {
    let records = resolver.lookup_records(name, RecordType::SRV).await?;
    let (additionals, answers): (Vec<_>, Vec<_>) = records
        .into_iter()
        .partition(|record| record.data.ip_addr().is_some());
    let shortest_ttl = answers.iter().map(|answer| answer.ttl).min();
    let mut ttl = Duration::from_secs(shortest_ttl.unwrap_or(0).into());
    let services = answers.iter().filter_map(|answer| match &answer.data {
        // The root domain as the target means that the service is not available here (RFC 2782).
        RData::SRV(service) if !service.target.is_root() => Some(service),
        _ => None,
    });

    let lookups = services.take(HOSTS_MAX).map(|service| async move {
        let host = service.target.to_ascii();
        let result = resolver.lookup_ips(&host).await;
        (service, host, result)
    });
    let mut results = stream::iter(lookups).buffered(PARALLEL_HOSTS);

    let mut addresses = BTreeSet::new();
    let mut failure = None;
    while let Some((service, host, result)) = results.next().await {
        let record = SrvRecord {
            host: host.as_str().into(),
            port: service.port,
            priority: service.priority,
            weight: service.weight,
        };
        match result.or_else(|error| find_host(&additionals, &service.target).ok_or(error)) {
            Ok(HostAddresses { ips, ttl: host_ttl }) => {
                ttl = ttl.min(host_ttl);
                addresses.extend(ips.into_iter().map(|ip| ResolvedAddress {
                    ip,
                    record: Some(record.clone()),
                }));
            }
            Err(error) => {
                tracing::debug!(
                    service = %name,
                    %host,
                    %error,
                    "can't resolve a host of a service"
                );
                if let Resolution::Resolved(previous) = before {
                    let is_same =
                        |address: &&ResolvedAddress| address.record.as_ref() == Some(&record);
                    addresses.extend(previous.iter().filter(is_same).cloned());
                }
                failure = Some(match error {
                    LookupFailure::Server(error) => {
                        LookupFailure::Server(format!("host {host}: {error}"))
                    }
                    _ => LookupFailure::NoHostAddress(host),
                });
            }
        }
    }

    match failure {
        Some(error) if addresses.is_empty() => Err(error),
        _ => Ok((addresses, ttl)),
    }
}

/// Returns the addresses of a host in the additional section. As in a lookup, IPv6 addresses count
/// only for a host without IPv4 addresses.
fn find_host(additionals: &[Record], host: &Name) -> Option<HostAddresses> {
    [RecordType::A, RecordType::AAAA]
        .into_iter()
        .find_map(|kind| {
            let records = additionals
                .iter()
                .filter(|record| record.name == *host && record.record_type() == kind);
            let ttl = records.clone().map(|record| record.ttl).min()?;
            Some(HostAddresses {
                ips: records.filter_map(|record| record.data.ip_addr()).collect(),
                ttl: Duration::from_secs(ttl.into()),
            })
        })
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use resolver::proto::{op::Message, rr::rdata::SRV};
    use tokio::net::UdpSocket;

    use super::*;

    const HOST: &str = "n1.test.";

    /// Resolves a service with one host. The host has the addresses `own`, and the SRV response has
    /// the `additionals`.
    async fn resolve_with(
        own: &[&str],
        additionals: &[(&str, &str)],
    ) -> Result<Vec<String>, LookupFailure> {
        let record = |name: &str, ip: &str| {
            let data = RData::from(ip.parse::<IpAddr>().unwrap());
            Record::from_rdata(Name::from_ascii(name).unwrap(), 60, data)
        };
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let resolver = Resolver::preferring_ipv4(vec![socket.local_addr().unwrap()]);
        let serve = async {
            let mut bytes = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut bytes).await {
                let mut response = Message::from_vec(&bytes[..length]).unwrap().into_response();
                let query = response.queries[0].clone();
                if query.query_type() == RecordType::SRV {
                    let data = RData::SRV(SRV::new(0, 1, 80, Name::from_ascii(HOST).unwrap()));
                    response.add_answer(Record::from_rdata(query.name().clone(), 60, data));
                    response.add_additionals(additionals.iter().map(|(name, ip)| record(name, ip)));
                } else if query.query_type() == RecordType::A {
                    response.add_answers(own.iter().map(|ip| record(HOST, ip)));
                }
                let datagram = response.to_vec().unwrap();
                socket.send_to(&datagram, from).await.unwrap();
            }
        };

        let before = Resolution::Failed;
        let (addresses, _) = tokio::select! {
            result = Box::pin(resolve_service(&resolver, "_a._tcp.test", &before)) => result?,
            () = Box::pin(serve) => panic!("the name server has stopped"),
        };
        Ok(addresses.iter().map(|one| one.ip.to_string()).collect())
    }

    #[tokio::test]
    async fn the_additional_section_serves_only_a_host_whose_lookup_finds_nothing() {
        let additionals = [
            ("other.test.", "10.0.0.9"),
            (HOST, "fd00::2"),
            ("N1.test.", "10.0.0.2"),
        ];
        for (own, count, expected) in [
            (&["10.0.0.1"][..], 3, "10.0.0.1"),
            (&[][..], 3, "10.0.0.2"),
            (&[][..], 2, "fd00::2"),
        ] {
            let ips = resolve_with(own, &additionals[..count]).await;
            assert_eq!(ips.unwrap(), [expected]);
        }

        let failure = resolve_with(&[], &additionals[..1]).await.unwrap_err();
        assert_eq!(failure, LookupFailure::NoHostAddress(HOST.to_owned()));
    }
}
