//! The type parameters of openraft, and the requests in the Raft log.

use std::{fmt, ops::Range};

pub use cluster_proto::convert::Response;
use cluster_proto::{command, convert};
use model::{
    Change, NodeId, Revision,
    cluster::ClusterChange,
    event::Action,
    feature::FeatureLevel,
    files::{ContentsChange, Holder},
    rollout::Guard,
    usage::QuotaUsage,
};

use super::contents;
use crate::runtime::now;

/// The types that this crate uses with openraft: standard Raft, with one leader per term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl openraft::RaftTypeConfig for Types {
    type D = Request;
    type R = Response;
    type NodeId = u64;
    type Node = PeerNode;
    type Membership = Membership;
    type MembershipEdit = openraft::impls::ChangeMembers<u64, PeerNode>;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Payload = openraft::impls::EntryPayload<Request, Membership>;
    type Entry = openraft::impls::Entry<CommittedLeaderId, Self::Payload>;
    #[cfg(not(test))]
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    #[cfg(test)]
    type AsyncRuntime = crate::runtime::simulated::Seeded;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type CommittedLeaderId =
    <openraft::impls::leader_id_std::LeaderId<u64, u64> as openraft::vote::RaftLeaderId>::Committed;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, PeerNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// Returns the log id with this term and index.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// The term of a log id.
pub(crate) fn term(id: &LogId) -> u64 {
    **id.committed_leader_id()
}

/// The address of a member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PeerNode {
    /// `host:port`.
    pub address: String,
}

/// The content of a log entry.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    /// The outcome is stored under this key, and returned for further requests with the same key.
    pub idempotency_key: Option<String>,
    /// The author of the request, for the audit log.
    pub author: String,
    /// When the request was proposed, in milliseconds since the Unix epoch, by the clock of the
    /// proposer.
    pub(crate) at_ms: u64,
    /// The position of the request in the order of config changes.
    pub link: Link,
    /// The admin action behind the request. `None` for internal requests.
    pub action: Option<Action>,
    /// The time in which a change must be confirmed, in milliseconds. Otherwise the leader reverts
    /// it.
    pub(crate) confirm_within_ms: Option<u64>,
    /// The guard of a change.
    pub guard: Option<Guard>,
    /// The unconfirmed revision that a change reverts.
    pub reverts_unconfirmed: Option<Revision>,
    /// The revisions that a change of sites reverts or rolls back. Empty for other requests.
    pub undoes: Range<Revision>,
    /// The level that a build needs to read the command. The leader sets it when it proposes the
    /// request.
    pub feature_level: FeatureLevel,
    /// The command to run.
    pub command: Command,
}

impl Request {
    /// Creates a request with the current time and no optional fields.
    pub(crate) fn new(author: &str, command: Command) -> Self {
        Self {
            idempotency_key: None,
            author: author.to_owned(),
            at_ms: now().as_millis(),
            link: Link::default(),
            action: None,
            confirm_within_ms: None,
            guard: None,
            reverts_unconfirmed: None,
            undoes: Range::default(),
            feature_level: FeatureLevel::default(),
            command,
        }
    }
}

/// The position of a change in the order of config changes.
///
/// A leader checks a change before earlier ones are committed, and assumes the revision that they
/// will produce. If another change comes in between, it may produce a revision with the same
/// number. So each change also names its predecessor by id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Link {
    /// The unique id of this change.
    pub id: u64,
    /// The id of the change whose result this one was checked against, or 0 for the first change.
    /// This change is only applied directly after that one.
    pub after: u64,
}

/// A command in the Raft log.
#[derive(Debug, Clone, PartialEq)]
#[expect(
    clippy::large_enum_variant,
    reason = "it lives in a log entry, which openraft holds by the hundred at most"
)]
pub enum Command {
    /// Change the config.
    Change(Change),
    /// Change the replicated state of the cluster besides the config, for example its nodes.
    Cluster(ClusterChange),
    /// Add the quota usage that a node reports.
    Usage(Vec<QuotaUsage>),
    /// Change the files that an owner's objects can name.
    Contents(Holder, ContentsChange),
}

impl Command {
    /// Returns the node that this command removes, if it is a removal.
    pub(crate) fn removed_node(&self) -> Option<NodeId> {
        match self {
            Self::Cluster(ClusterChange::Remove { node_id } | ClusterChange::Evict { node_id }) => {
                Some(*node_id)
            }
            _ => None,
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.command {
            Command::Change(change) => {
                write!(
                    f,
                    "{} operations on revision {}",
                    change.ops.len(),
                    change.base
                )
            }
            Command::Cluster(_) => f.write_str("a change to the cluster"),
            Command::Usage(report) => write!(f, "the usage of {} quotas", report.len()),
            Command::Contents(holder, _) => write!(f, "a change to the files of {holder}"),
        }
    }
}

impl From<&Request> for command::Request {
    fn from(request: &Request) -> Self {
        use command::request::Command as Wire;
        Self {
            idempotency_key: request.idempotency_key.clone().unwrap_or_default(),
            author: request.author.clone(),
            at_ms: request.at_ms,
            id: request.link.id,
            after: request.link.after,
            action: convert::optional_bytes(request.action.as_ref()),
            confirm_within_ms: request.confirm_within_ms.unwrap_or_default(),
            guard: convert::optional_bytes(request.guard.as_ref()),
            reverts_unconfirmed: request.reverts_unconfirmed.unwrap_or_default().0,
            undoes_start: request.undoes.start.0,
            undoes_end: request.undoes.end.0,
            feature_level: Some(request.feature_level.clone().into()),
            command: Some(match &request.command {
                Command::Change(change) => Wire::Change(change.into()),
                Command::Cluster(change) => Wire::Cluster(convert::cluster_change_bytes(change)),
                Command::Usage(report) => Wire::Usage(usage_report(report)),
                Command::Contents(holder, change) => {
                    Wire::Contents(contents::message(holder, change))
                }
            }),
        }
    }
}

impl TryFrom<command::Request> for Request {
    type Error = convert::Error;

    fn try_from(request: command::Request) -> Result<Self, convert::Error> {
        // This check comes first, because this build may decode only a part of a newer version's
        // command.
        let feature_level = convert::read_feature_level(request.feature_level)?;
        Ok(Self {
            idempotency_key: Some(request.idempotency_key).filter(|key| !key.is_empty()),
            author: request.author,
            at_ms: request.at_ms,
            link: Link {
                id: request.id,
                after: request.after,
            },
            action: convert::parse_action(&request.action)?,
            confirm_within_ms: Some(request.confirm_within_ms).filter(|ms| *ms > 0),
            guard: convert::parse_guard(&request.guard)?,
            reverts_unconfirmed: Some(Revision(request.reverts_unconfirmed))
                .filter(|revision| revision.0 > 0),
            undoes: Revision(request.undoes_start)..Revision(request.undoes_end),
            feature_level,
            command: read_command(request.command)?,
        })
    }
}

fn read_command(message: Option<command::request::Command>) -> Result<Command, convert::Error> {
    use command::request::Command as Wire;
    match message {
        Some(Wire::Change(change)) => Ok(Command::Change(change.try_into()?)),
        Some(Wire::Cluster(json)) => Ok(Command::Cluster(convert::parse_cluster_change(&json)?)),
        Some(Wire::Usage(report)) => Ok(Command::Usage(read_usage_report(report))),
        Some(Wire::Contents(message)) => {
            let (holder, change) = contents::read(&message)?;
            Ok(Command::Contents(holder, change))
        }
        None => Err(convert::Error::Missing("a log entry's command")),
    }
}

/// The message for a report, as used between nodes and in the log.
pub(crate) fn usage_report(report: &[QuotaUsage]) -> command::UsageReport {
    command::UsageReport {
        used: report.iter().map(Into::into).collect(),
    }
}

/// Reads a report from its message.
pub(crate) fn read_usage_report(report: command::UsageReport) -> Vec<QuotaUsage> {
    report.used.into_iter().map(Into::into).collect()
}

#[cfg(test)]
mod tests {
    use model::feature::FEATURE_LEVEL;

    use super::*;

    #[test]
    fn an_entry_of_a_newer_build_says_which_version_to_install() {
        let level = FeatureLevel {
            level: FEATURE_LEVEL + 1,
            version: "7.2.0".into(),
        };
        // The command is of a kind that this build does not know.
        let entry = command::Request {
            feature_level: Some(level.into()),
            command: None,
            ..Default::default()
        };
        let error = Request::try_from(entry).unwrap_err().to_string();
        assert!(error.ends_with("install version 7.2.0 or newer"), "{error}");
    }
}
