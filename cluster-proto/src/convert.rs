//! Converts between protocol messages and the types in `model`.

use std::sync::Arc;

use model::{
    Change, Code, Kind, Name, NodeId, Op, Outcome, Revision,
    cluster::{ClusterChange, ClusterOutcome},
    event::Action,
    feature::{FeatureLevel, TooOld},
    rollout::Guard,
    usage::{Count, NodeProcess, QuotaUsage},
};

use crate::command;

/// The maximum number of characters that an error quotes from an unknown value.
const QUOTED_CHARS_MAX: usize = 80;

/// A message that this version cannot interpret.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    /// A required field is missing.
    #[error("{0} is missing: the sender has a bug or an incompatible version")]
    Missing(&'static str),
    /// A field has an unknown value.
    #[error("unknown {what}: {value}. It may come from a newer version")]
    Unknown {
        /// The name of the field.
        what: &'static str,
        /// The first 80 characters of the value.
        value: String,
    },
    /// The message was written by a newer version.
    #[error(transparent)]
    TooOld(#[from] TooOld),
}

fn unknown(what: &'static str, value: impl ToString) -> Error {
    Error::Unknown {
        what,
        value: value.to_string().chars().take(QUOTED_CHARS_MAX).collect(),
    }
}

/// Parses an object kind from its plural name.
///
/// # Errors
/// [`Error::Unknown`] if this version has no such kind.
pub fn parse_kind(plural: &str) -> Result<Kind, Error> {
    Kind::ALL
        .into_iter()
        .find(|kind| kind.plural() == plural)
        .ok_or_else(|| unknown("kind of object", plural))
}

/// Parses the name of an object.
///
/// # Errors
/// [`Error::Unknown`] if the name is invalid.
pub fn parse_name(text: &str) -> Result<Name, Error> {
    Name::new(text).map_err(|error| unknown("name of an object", error))
}

impl From<&Op> for command::Op {
    fn from(op: &Op) -> Self {
        let (kind, name) = op.target();
        let (doc, created) = match op {
            Op::Put { doc, .. } => (Some(bytes::Bytes::from_owner(doc.clone())), None),
            Op::Delete { .. } => (None, None),
            Op::SetCreated { created, .. } => (None, Some(created.0)),
        };
        Self {
            kind: kind.plural().to_owned(),
            name: name.to_string(),
            doc,
            created,
        }
    }
}

impl TryFrom<command::Op> for Op {
    type Error = Error;

    fn try_from(op: command::Op) -> Result<Self, Error> {
        let kind = parse_kind(&op.kind)?;
        let name = parse_name(&op.name)?;

        // The message has no tag: the field that is set determines the operation.
        Ok(match (op.doc, op.created) {
            (Some(doc), _) => Self::Put {
                kind,
                name,
                doc: Arc::from(&doc[..]),
            },
            (None, Some(created)) => Self::SetCreated {
                kind,
                name,
                created: Revision(created),
            },
            (None, None) => Self::Delete { kind, name },
        })
    }
}

impl From<&Change> for command::Change {
    fn from(change: &Change) -> Self {
        Self {
            base: change.base.0,
            ops: change.ops.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<command::Change> for Change {
    type Error = Error;

    fn try_from(change: command::Change) -> Result<Self, Error> {
        let ops = change
            .ops
            .into_iter()
            .map(TryInto::try_into)
            .collect::<Result<_, _>>()?;
        Ok(Self {
            base: Revision(change.base),
            ops,
        })
    }
}

/// Serializes a cluster change as JSON.
///
/// # Panics
///
/// Panics if serialization fails. This is impossible, because a cluster change contains only
/// strings and numbers. Still, a panic is better than an empty log entry, which no node could
/// apply.
pub fn cluster_change_bytes(change: &ClusterChange) -> bytes::Bytes {
    serde_json::to_vec(change)
        .expect("a cluster change can be serialized")
        .into()
}

/// Parses a cluster change from JSON.
///
/// # Errors
/// [`Error::Unknown`] if this version can't parse the change.
pub fn parse_cluster_change(json: &[u8]) -> Result<ClusterChange, Error> {
    serde_json::from_slice(json).map_err(|error| unknown("cluster change", error))
}

/// Serializes an optional part of a request as JSON, such as the action of an admin. Returns no
/// bytes if there is none.
///
/// # Panics
///
/// Panics if serialization fails. This is impossible for the plain data of the model.
pub fn optional_bytes(part: Option<&impl serde::Serialize>) -> bytes::Bytes {
    let json = part.map(|part| serde_json::to_vec(part).expect("the model's types are plain JSON"));
    json.unwrap_or_default().into()
}

/// Parses the action of an admin from JSON. Returns `None` for empty input.
///
/// # Errors
/// [`Error::Unknown`] if this version can't parse the action.
pub fn parse_action(json: &[u8]) -> Result<Option<Action>, Error> {
    parse_optional("action of an admin", json)
}

/// Parses the guard of a change from JSON. Returns `None` for empty input.
///
/// # Errors
/// [`Error::Unknown`] if this version can't parse the guard.
pub fn parse_guard(json: &[u8]) -> Result<Option<Guard>, Error> {
    parse_optional("guard", json)
}

/// Parses what the sender of a forwarded change has confirmed. Empty bytes stand for nothing.
///
/// # Errors
/// [`Error::Unknown`] if this version can't parse it.
pub fn parse_intent(json: &[u8]) -> Result<Option<model::gate::Intent>, Error> {
    parse_optional("intent", json)
}

fn parse_optional<T: serde::de::DeserializeOwned>(
    what: &'static str,
    json: &[u8],
) -> Result<Option<T>, Error> {
    match json {
        [] => Ok(None),
        json => serde_json::from_slice(json)
            .map(Some)
            .map_err(|error| unknown(what, error)),
    }
}

impl From<FeatureLevel> for command::FeatureLevel {
    fn from(FeatureLevel { level, version }: FeatureLevel) -> Self {
        Self { level, version }
    }
}

/// Reads the feature level of a log entry.
///
/// # Errors
/// Says which version to install if this build does not support the level.
pub fn read_feature_level(needed: Option<command::FeatureLevel>) -> Result<FeatureLevel, Error> {
    let command::FeatureLevel { level, version } = needed.unwrap_or_default();
    let needed = FeatureLevel { level, version }.upgrade();
    needed.check()?;
    Ok(needed)
}

impl From<&QuotaUsage> for command::QuotaUsage {
    fn from(usage: &QuotaUsage) -> Self {
        let counts = usage
            .counts
            .iter()
            .map(|(process, count)| command::UsageCount {
                node: process.node.0,
                at_ms: process.at_ms,
                count: count.used,
                refunds: count.refunds,
            });
        Self {
            key: usage.key,
            period: usage.period,
            ends_at_s: usage.ends_at_s,
            policy: usage.policy.clone(),
            limit_name: usage.limit_name.clone(),
            by: usage.by.clone(),
            limit: usage.limit,
            resets: usage.resets,
            counts: counts.collect(),
            reported_at: usage.reported_at.map(|revision| revision.0),
        }
    }
}

impl From<command::QuotaUsage> for QuotaUsage {
    fn from(usage: command::QuotaUsage) -> Self {
        let counts = usage.counts.iter().map(|count| {
            let process = NodeProcess {
                node: NodeId(count.node),
                at_ms: count.at_ms,
            };
            let count = Count {
                refunds: count.refunds,
                used: count.count,
            };
            (process, count)
        });
        Self {
            key: usage.key,
            period: usage.period,
            ends_at_s: usage.ends_at_s,
            counts: counts.collect(),
            policy: usage.policy,
            limit_name: usage.limit_name,
            by: usage.by,
            limit: usage.limit,
            resets: usage.resets,
            reported_at: usage.reported_at.map(Revision),
        }
    }
}

impl From<&ClusterOutcome> for command::ClusterOutcome {
    fn from(outcome: &ClusterOutcome) -> Self {
        use command::cluster_outcome::Outcome as Wire;
        let outcome = match outcome {
            ClusterOutcome::Done => Wire::Done(true),
            ClusterOutcome::Admitted(id) => Wire::Admitted(id.0),
            ClusterOutcome::Purged(newest) => Wire::Purged(*newest),
            ClusterOutcome::Refused { code, reason } => Wire::Refused(command::Refused {
                code: code.as_str().to_owned(),
                reason: reason.clone(),
            }),
        };
        Self {
            outcome: Some(outcome),
        }
    }
}

/// The result of applying a log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The entry was not a request, but for example a change of the Raft membership.
    None,
    /// The result of a [`Change`].
    Change(Outcome),
    /// The result of a [`ClusterChange`], or of a report of quota usage.
    Cluster(ClusterOutcome),
}

impl From<&Response> for command::Response {
    fn from(response: &Response) -> Self {
        use command::response::Outcome as Wire;
        let outcome = match response {
            Response::None => return Self::default(),
            Response::Change(Outcome::Applied(revision)) => Wire::Applied(revision.0),
            Response::Change(Outcome::Unchanged(revision)) => Wire::Unchanged(revision.0),
            Response::Change(Outcome::Conflict(revision)) => Wire::Conflict(revision.0),
            Response::Cluster(outcome) => Wire::Cluster(outcome.into()),
        };
        Self {
            outcome: Some(outcome),
        }
    }
}

impl TryFrom<command::Response> for Response {
    type Error = Error;

    fn try_from(response: command::Response) -> Result<Self, Error> {
        use command::response::Outcome as Wire;
        Ok(match response.outcome {
            None => Self::None,
            Some(Wire::Applied(revision)) => Self::Change(Outcome::Applied(Revision(revision))),
            Some(Wire::Unchanged(revision)) => Self::Change(Outcome::Unchanged(Revision(revision))),
            Some(Wire::Conflict(revision)) => Self::Change(Outcome::Conflict(Revision(revision))),
            Some(Wire::Cluster(outcome)) => Self::Cluster(read_cluster_outcome(outcome)?),
        })
    }
}

fn read_cluster_outcome(outcome: command::ClusterOutcome) -> Result<ClusterOutcome, Error> {
    use command::cluster_outcome::Outcome as Wire;
    match outcome.outcome {
        None => Err(Error::Missing("the outcome of a cluster change")),
        Some(Wire::Done(_)) => Ok(ClusterOutcome::Done),
        Some(Wire::Admitted(id)) => Ok(ClusterOutcome::Admitted(NodeId(id))),
        Some(Wire::Purged(newest)) => Ok(ClusterOutcome::Purged(newest)),
        Some(Wire::Refused(command::Refused { code, reason })) => {
            let code = Code::parse(&code).ok_or_else(|| unknown("code", &code))?;
            Ok(ClusterOutcome::Refused { code, reason })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_unknown_value() {
        let op = command::Op {
            kind: "wombats".into(),
            name: "a".into(),
            doc: None,
            created: None,
        };
        assert!(
            Op::try_from(op)
                .unwrap_err()
                .to_string()
                .contains("wombats")
        );
        assert_eq!(
            read_cluster_outcome(command::ClusterOutcome::default()),
            Err(Error::Missing("the outcome of a cluster change"))
        );
    }
}
