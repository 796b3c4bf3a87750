//! Finds the zone of a TXT record, and sends messages to its name servers.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use resolver::{
    Resolver,
    proto::{
        op::{Message, Query},
        rr::{Name, RData, Record, RecordType},
    },
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const DNS_PORT: u16 = 53;
/// How long a server may take to answer.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a chain of CNAME records.
const CNAMES_MAX: usize = 8;
/// The maximum number of name servers of a zone that are asked.
const NAME_SERVERS_MAX: usize = 16;

/// A TXT value with its location.
#[derive(Clone)]
pub(super) struct Txt {
    /// The name at the end of the CNAME records.
    pub(super) name: Name,
    pub(super) value: String,
    pub(super) zone: Name,
    pub(super) name_servers: Vec<Name>,
}

/// Finds the name, the zone and the name servers for a value.
pub(super) async fn locate(resolver: &Resolver, name: Name, value: String) -> anyhow::Result<Txt> {
    let name = follow_cnames(resolver, name).await?;
    let zone = find_zone(resolver, &name).await?;
    let records = query(resolver, &zone, RecordType::NS).await?;
    let name_servers = records.into_iter().filter_map(|record| match record.data {
        RData::NS(server) => Some(server.0),
        _ => None,
    });
    let name_servers: Vec<Name> = name_servers.take(NAME_SERVERS_MAX).collect();
    ensure!(!name_servers.is_empty(), "the zone {zone} has no NS records");
    Ok(Txt { name, value, zone, name_servers })
}

async fn follow_cnames(resolver: &Resolver, mut name: Name) -> anyhow::Result<Name> {
    for _ in 0..=CNAMES_MAX {
        let records = query(resolver, &name, RecordType::CNAME).await?;
        let target = records.into_iter().find_map(|record| match record.data {
            RData::CNAME(target) if record.name == name => Some(target.0),
            _ => None,
        });
        let Some(target) = target else { return Ok(name) };
        name = target;
    }
    bail!("more than {CNAMES_MAX} CNAME records lead to {name}: check them for a loop")
}

/// Returns the owner of the closest SOA record. Some resolvers leave it out of negative responses,
/// so the parents are asked for as well.
async fn find_zone(resolver: &Resolver, name: &Name) -> anyhow::Result<Name> {
    let is_zone = |record: &Record| record.record_type() == RecordType::SOA && record.name.zone_of(name);
    let mut candidate = name.clone();
    while !candidate.is_root() {
        let records = query(resolver, &candidate, RecordType::SOA).await?;
        if let Some(soa) = records.into_iter().find(is_zone) {
            return Ok(soa.name);
        }
        candidate = candidate.base_name();
    }
    bail!("{name} is in no zone with an SOA record: check the setting dns_servers")
}

async fn query(resolver: &Resolver, name: &Name, kind: RecordType) -> anyhow::Result<Vec<Record>> {
    let name = name.to_ascii();
    let records = resolver.lookup_records(&name, kind).await;
    records.with_context(|| format!("look up the {kind} record of {name}"))
}

/// Succeeds if this name server has the value.
pub(super) async fn confirm(resolver: &Resolver, server: &Name, txt: &Txt) -> anyhow::Result<()> {
    let mut request = Message::query();
    request.add_query(Query::query(txt.name.clone(), RecordType::TXT));
    let (server, request) = (format!("{}:{DNS_PORT}", server.to_ascii()), request.to_vec()?);
    let response = Message::from_vec(&exchange(resolver, &server, &request).await?)?;
    let has_value = response.answers.iter().any(|record| match &record.data {
        RData::TXT(found) => found.txt_data.concat() == txt.value.as_bytes(),
        _ => false,
    });
    ensure!(has_value, "{} lacks the value", txt.name);
    Ok(())
}

/// Sends a message to `HOST:PORT` over TCP, and returns the response (RFC 1035, section 4.2.2).
pub(super) async fn exchange(resolver: &Resolver, server: &str, request: &[u8]) -> anyhow::Result<Vec<u8>> {
    let framed = [u16::try_from(request.len())?.to_be_bytes().as_slice(), request].concat();
    let exchanging = async {
        let mut stream = resolver.connect(server).await?;
        stream.write_all(&framed).await?;
        let mut response = vec![0_u8; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut response).await?;
        anyhow::Ok(response)
    };
    let response = tokio::time::timeout(EXCHANGE_TIMEOUT, exchanging).await;
    let response = response.unwrap_or_else(|_| Err(anyhow!("no answer within {EXCHANGE_TIMEOUT:?}")));
    response.with_context(|| format!("reach the DNS server {server} over TCP"))
}

/// Returns the name of a response code or a TSIG error, as the logs of DNS servers have it.
pub(super) fn code_name(code: u16) -> String {
    let name = match code {
        1 => "FORMERR",
        2 => "SERVFAIL",
        3 => "NXDOMAIN",
        4 => "NOTIMP",
        5 => "REFUSED",
        9 => "NOTAUTH",
        10 => "NOTZONE",
        16 => "BADSIG",
        17 => "BADKEY",
        18 => "BADTIME",
        _ => return format!("code {code}"),
    };
    name.to_owned()
}
