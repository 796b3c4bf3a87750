//! Walks through the search list and the name servers in the order of glibc.
//!
//! Why not hickory's options: its pool has one timeout for all servers and stops at REFUSED, its
//! search continues after any error, and it takes the error of one family for an empty answer.
//!
//! Name servers are asked in order: the next one after an error or 2 s, and sooner while a server
//! stays silent. A server gets up to its `timeout` if it was slow lately, or if the target has
//! addresses.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use futures::{
    FutureExt,
    future::{self, BoxFuture, Either},
};
use hickory_resolver::{
    net::{DnsError, NetError},
    proto::{
        op::ResponseCode,
        rr::{Name, Record, RecordType},
    },
};

use crate::{
    race::first_success_with_head_starts,
    resolv_conf::{Options, ResolvConf},
    server::{Answer, PATIENCE, Pace, Server},
};

/// The maximum TTL of an answer that has overtaken an earlier server, in seconds.
const OVERTAKING_TTL_S: u32 = 3;

type PendingAnswer<'a> = BoxFuture<'a, Result<Answer, NetError>>;

/// The addresses to return for a host that has both families.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Families {
    Both,
    PreferIpv4,
}

/// The subject of a lookup.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Question {
    Addresses(Families),
    Records(RecordType),
}

/// The name servers, and the rules for asking them.
#[derive(Debug)]
pub(crate) struct Dns {
    servers: Vec<Server>,
    search: Vec<Name>,
    options: Options,
    /// The number of queries so far, with the option `rotate`.
    rotation: AtomicUsize,
}

/// The source of a candidate for a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    AsWritten,
    SearchList,
}

/// The result of a query or a search.
#[derive(Default)]
struct FoundRecords {
    records: Vec<Record>,
    /// True if an earlier server could still have answered, so glibc may find other records.
    has_overtaken: bool,
}

/// The answer of one server.
struct Reply<'a> {
    answer: Answer,
    /// The same server's query for IPv6 addresses, if they are only an addition to `answer`.
    additional: Option<PendingAnswer<'a>>,
}

impl Dns {
    pub(crate) fn new(config: ResolvConf) -> Result<Self, NetError> {
        let options = config.options;
        let addresses = config.servers.into_iter();
        let servers = addresses.map(|address| Server::new(address, options));
        Ok(Self {
            servers: servers.collect::<Result<_, _>>()?,
            search: config.search,
            options,
            rotation: AtomicUsize::new(0),
        })
    }

    /// Returns the records of the first candidate for this name that has any. The result is empty
    /// only if the servers have denied all candidates.
    ///
    /// The future is boxed, so that it is compiled here and not in each caller.
    pub(crate) fn lookup(
        &self,
        name: Name,
        question: Question,
        pace: Pace,
    ) -> BoxFuture<'_, Result<Vec<Record>, NetError>> {
        Box::pin(async move {
            let mut found = self.search(&name, question, pace).await?;
            // A late address is better than none.
            if found.has_overtaken && found.records.is_empty() && pace == Pace::Quick {
                found = self.search(&name, question, Pace::Patient).await?;
            }
            if found.has_overtaken {
                for record in &mut found.records {
                    record.ttl = record.ttl.min(OVERTAKING_TTL_S);
                }
            }
            Ok(found.records)
        })
    }

    async fn search(
        &self,
        name: &Name,
        question: Question,
        pace: Pace,
    ) -> Result<FoundRecords, NetError> {
        let mut found = FoundRecords::default();
        let mut failure = None;
        let mut has_search_ended = false;
        for (candidate, origin) in self.candidates(name) {
            let is_searched = origin == Origin::SearchList;
            if is_searched && has_search_ended {
                continue;
            }
            match self.query(&candidate, question, pace).await {
                Ok(answer) => {
                    found.has_overtaken |= answer.has_overtaken;
                    found.records = answer.records;
                    if !found.records.is_empty() {
                        return Ok(found);
                    }
                }
                Err(error) => {
                    // SERVFAIL is the only error after which glibc tries the next domain.
                    let is_servfail = response_code(&error) == Some(ResponseCode::ServFail);
                    has_search_ended |= is_searched && !is_servfail;
                    failure.get_or_insert(error);
                }
            }
        }
        failure.map_or(Ok(found), Err)
    }

    /// Returns the absolute names that `name` may stand for, in their order.
    fn candidates(&self, name: &Name) -> Vec<(Name, Origin)> {
        let mut absolute = name.clone();
        absolute.set_fqdn(true);
        let as_written = (absolute, Origin::AsWritten);
        if name.is_fqdn() || name.is_localhost() || self.search.is_empty() {
            return vec![as_written];
        }

        let domains = self.search.iter();
        let mut candidates: Vec<_> = domains
            .filter_map(|domain| name.clone().append_domain(domain).ok())
            .map(|candidate| (candidate, Origin::SearchList))
            .collect();
        let dots = name.num_labels().saturating_sub(1);
        if dots >= self.options.ndots {
            candidates.insert(0, as_written);
        } else if dots > 0 || !self.options.no_tld_query {
            candidates.push(as_written);
        }
        candidates
    }

    /// Returns the records of an absolute name, from the first server that answers.
    async fn query(
        &self,
        name: &Name,
        question: Question,
        pace: Pace,
    ) -> Result<FoundRecords, NetError> {
        let mut servers = Vec::from_iter(&self.servers);
        if self.options.rotate {
            servers.rotate_left(self.rotation.fetch_add(1, Relaxed) % self.servers.len());
        }

        let mut errors = Vec::new();
        for _ in 0..self.options.attempts {
            let have_failed = Vec::from_iter(servers.iter().map(|_| AtomicBool::new(false)));
            let mut attempts = Vec::new();
            for (index, &server) in servers.iter().enumerate() {
                let has_failed = &have_failed[index];
                let attempt = async move {
                    let result = self.ask(server, name, question).await;
                    has_failed.store(result.is_err(), Relaxed);
                    result.map(|reply| (index, reply))
                };
                attempts.push((attempt, server.head_start(pace)));
            }

            let result = first_success_with_head_starts(attempts).await;
            match result {
                Ok((index, reply)) => {
                    let earlier = &have_failed[..index];
                    let has_overtaken = !earlier.iter().all(|has_failed| has_failed.load(Relaxed));
                    return Ok(FoundRecords {
                        records: reply.into_records().await,
                        has_overtaken,
                    });
                }
                Err(more) => errors.extend(more),
            }
        }

        // As in glibc, the last response counts, even if later servers are silent.
        let errors = errors.into_iter();
        let last = errors.max_by_key(|error| response_code(error).is_some());
        Err(last.unwrap_or(NetError::NoConnections))
    }

    async fn ask<'a>(
        &self,
        server: &'a Server,
        name: &Name,
        question: Question,
    ) -> Result<Reply<'a>, NetError> {
        let kind = match question {
            Question::Addresses(_) if self.options.no_aaaa => RecordType::A,
            Question::Addresses(families) => return ask_addresses(server, name, families).await,
            Question::Records(kind) => kind,
        };
        Ok(Reply {
            answer: server.ask(name, kind).await?,
            additional: None,
        })
    }
}

/// Sends the queries for both families at once. An error of the A query is always an error: IPv6
/// addresses must not replace working IPv4 addresses.
async fn ask_addresses<'a>(
    server: &'a Server,
    name: &Name,
    families: Families,
) -> Result<Reply<'a>, NetError> {
    let ipv4 = server.ask(name, RecordType::A);
    let ipv6 = server.ask(name, RecordType::AAAA);
    let (ipv4, ipv6) = match future::select(ipv4, ipv6).await {
        Either::Left((ipv4, ipv6)) => (ipv4, ipv6),
        Either::Right((ipv6, ipv4)) => (ipv4.await, future::ready(ipv6).boxed()),
    };

    Ok(match ipv4? {
        Answer::NoData => Reply {
            answer: ipv6.await?,
            additional: None,
        },
        answer @ Answer::Records(_) if families == Families::PreferIpv4 => Reply {
            answer,
            additional: None,
        },
        answer => Reply {
            answer,
            additional: Some(ipv6),
        },
    })
}

impl Reply<'_> {
    /// Some servers refuse or drop AAAA queries, so the additional answer is optional.
    async fn into_records(self) -> Vec<Record> {
        let mut records = self.answer.into_records();
        if let Some(additional) = self.additional
            && let Ok(Ok(answer)) = tokio::time::timeout(PATIENCE, additional).await
        {
            records.extend(answer.into_records());
        }
        records
    }
}

fn response_code(error: &NetError) -> Option<ResponseCode> {
    match error {
        NetError::Dns(DnsError::ResponseCode(code)) => Some(*code),
        _ => None,
    }
}
