//! Finds the name, the zone and the name servers of a TXT record.
//!
//! With split-horizon DNS, the node's resolver sees other zones than the authority, or none. So the
//! server that gets the updates is asked first, and a failed lookup never ends an order.
//!
//! A CNAME record at `_acme-challenge.HOST` is followed, unless a wildcard CNAME gives the other
//! names there the same target.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base::random;
use resolver::{
    Resolver,
    proto::{
        op::{Message, Query, ResponseCode},
        rr::{Name, RData, Record, RecordType},
    },
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::update::Updater;

const DNS_PORT: u16 = 53;
/// How long a server may take to answer.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a chain of CNAME records.
const CNAMES_MAX: usize = 8;
/// The maximum number of name servers of a zone that are asked.
const NAME_SERVERS_MAX: usize = 16;

/// A server that answers queries. Lists of sources begin with the most reliable one.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// The server that gets the updates. It answers only for its own zones.
    Primary(&'a Updater),
    Resolver(&'a Resolver),
}

impl Source<'_> {
    /// Returns the records with exactly this name and type, or `None` if the lookup fails.
    async fn query(self, name: &Name, kind: RecordType) -> Option<Vec<RData>> {
        let result = match self {
            Self::Primary(updater) => updater.query(name, kind).await,
            Self::Resolver(resolver) => resolver
                .lookup_records(&name.to_ascii(), kind)
                .await
                .map_err(anyhow::Error::from),
        };
        let records = result
            .inspect_err(|error| tracing::debug!(%name, %kind, %error, "a lookup failed"))
            .ok()?;

        let matching = records
            .into_iter()
            .filter(|record| record.name == *name && record.record_type() == kind);
        Some(matching.map(|record| record.data).collect())
    }
}

/// Returns the name at the end of the CNAME records.
pub(super) async fn follow_cnames(sources: &[Source<'_>], mut name: Name) -> anyhow::Result<Name> {
    for _ in 0..=CNAMES_MAX {
        let Some(target) = find_cname(sources, &name).await else {
            return Ok(name);
        };
        name = target;
    }
    bail!("more than {CNAMES_MAX} CNAME records lead to {name}: check them for a loop")
}

/// Returns the target of a CNAME record, unless a wildcard has synthesized the record. The new TXT
/// record hides a wildcard (RFC 4592, section 2.2.1).
async fn find_cname(sources: &[Source<'_>], name: &Name) -> Option<Name> {
    for source in sources {
        let Some(cnames) = source.query(name, RecordType::CNAME).await else {
            continue;
        };
        let Some(RData::CNAME(target)) = cnames.first() else {
            return None;
        };

        // A wildcard gives the same answer for a random name next to this one.
        let sibling = name
            .base_name()
            .prepend_label(format!("{:x}", random::number()))
            .ok()?;
        let sibling_cnames = source
            .query(&sibling, RecordType::CNAME)
            .await
            .unwrap_or_default();
        return (sibling_cnames != cnames).then(|| target.0.clone());
    }
    None
}

/// Returns the closest name with an SOA record, and the source that has it. The SOA record in a
/// negative response is no help: after a CNAME, it belongs to the zone of the target.
pub(super) async fn find_zone<'a>(
    sources: &[Source<'a>],
    name: &Name,
) -> Option<(Name, Source<'a>)> {
    for source in sources {
        let mut zone = name.clone();
        while !zone.is_root() {
            let soa = source.query(&zone, RecordType::SOA).await;
            if soa.is_some_and(|records| !records.is_empty()) {
                return Some((zone, *source));
            }
            zone = zone.base_name();
        }
    }
    None
}

/// Returns the name servers for a name as `HOST:PORT`, or `None` if they are unknown.
pub(super) async fn find_name_servers(sources: &[Source<'_>], name: &Name) -> Option<Vec<String>> {
    let (zone, source) = find_zone(sources, name).await?;
    let records = source.query(&zone, RecordType::NS).await?;

    let mut servers = Vec::new();
    for data in records.into_iter().take(NAME_SERVERS_MAX) {
        let RData::NS(server) = data else { continue };
        // Prefer the primary server's address for the name server. The node's resolver might
        // return a server with an internal copy of the zone.
        let addresses = match source {
            Source::Primary(_) => source
                .query(&server.0, RecordType::A)
                .await
                .unwrap_or_default(),
            Source::Resolver(_) => Vec::new(),
        };
        let host = match addresses.first().and_then(RData::ip_addr) {
            Some(address) => address.to_string(),
            None => server.0.to_ascii(),
        };
        servers.push(format!("{host}:{DNS_PORT}"));
    }
    (!servers.is_empty()).then_some(servers)
}

/// True if this name server has the TXT value.
///
/// # Errors
/// If the server can't be reached, or does not answer for the zone.
pub(super) async fn has_value(
    resolver: &Resolver,
    server: &str,
    name: &Name,
    value: &str,
) -> anyhow::Result<bool> {
    let query = new_query(name, RecordType::TXT).to_vec()?;
    let response = exchange(resolver, server, &query).await?;
    let answers = read_answers(&response)?;
    Ok(answers.iter().any(|record| match &record.data {
        RData::TXT(txt) => txt.txt_data.concat() == value.as_bytes(),
        _ => false,
    }))
}

pub(super) fn new_query(name: &Name, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.add_query(Query::query(name.clone(), kind));
    message
}

/// Returns the answers of a response.
///
/// # Errors
/// If the response is a failure, or is not authoritative.
pub(super) fn read_answers(response: &[u8]) -> anyhow::Result<Vec<Record>> {
    let Message {
        metadata, answers, ..
    } = Message::from_vec(response)?;
    let code = metadata.response_code;
    let is_answer = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
    ensure!(is_answer, "the server answers {}", code_name(code.into()));
    ensure!(metadata.authoritative, "the server does not have the zone");
    Ok(answers)
}

/// Sends a message to `HOST:PORT` over TCP, and returns the response (RFC 1035, section 4.2.2).
pub(super) async fn exchange(
    resolver: &Resolver,
    server: &str,
    request: &[u8],
) -> anyhow::Result<Vec<u8>> {
    let length = u16::try_from(request.len())?.to_be_bytes();
    let framed = [length.as_slice(), request].concat();
    let exchanging = async {
        let mut stream = resolver.connect(server).await?;
        stream.write_all(&framed).await?;
        let mut response = vec![0_u8; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut response).await?;
        anyhow::Ok(response)
    };

    tokio::time::timeout(EXCHANGE_TIMEOUT, exchanging)
        .await
        .unwrap_or_else(|_| Err(anyhow!("no answer within {EXCHANGE_TIMEOUT:?}")))
        .with_context(|| format!("reach the DNS server {server} over TCP"))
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
