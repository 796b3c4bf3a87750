//! The outcomes of requests with an idempotency key, so that a retry gets the outcome of the first
//! attempt.
//!
//! A fingerprint of the request shows whether two requests with the same key are the same, as in
//! the IETF draft "The Idempotency-Key HTTP Header Field", section 2.4. A key that is reused for a
//! different request is rejected. Otherwise the client would get the outcome of the wrong request.

use std::sync::Arc;

use imbl::OrdMap;
use model::{Code, Op};
use prost::Message;

use crate::{
    Error,
    state::{
        record::OutcomeRecord,
        types::{Command, Response, usage_report},
    },
};

/// Maximum number of outcomes that are kept. The oldest is removed first.
pub(crate) const OUTCOMES_MAX: usize = 10_000;

/// The outcome of one request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredOutcome {
    pub key: String,
    /// The fingerprint of the request.
    pub fingerprint: u32,
    pub response: Response,
}

impl From<&StoredOutcome> for OutcomeRecord {
    fn from(outcome: &StoredOutcome) -> Self {
        let StoredOutcome {
            key,
            fingerprint,
            response,
        } = outcome;
        Self {
            key: key.clone(),
            response: Some(response.into()),
            fingerprint: *fingerprint,
        }
    }
}

impl TryFrom<OutcomeRecord> for StoredOutcome {
    type Error = cluster_proto::convert::Error;

    fn try_from(record: OutcomeRecord) -> Result<Self, Self::Error> {
        let OutcomeRecord {
            key,
            fingerprint,
            response,
        } = record;
        Ok(Self {
            key,
            fingerprint,
            response: response.unwrap_or_default().try_into()?,
        })
    }
}

/// The newest outcomes, by the index of their log entry. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outcomes {
    /// Growing indexes leave the nodes of the map half empty, so its values are only pointers.
    by_index: OrdMap<u64, Arc<StoredOutcome>>,
    /// The log index for each idempotency key. A persistent hash map needs several times the memory.
    index_by_key: OrdMap<String, u64>,
}

impl Outcomes {
    /// Returns the outcome of the request with this key, if it is stored. Returns an error if the
    /// key was used for a different request.
    pub(crate) fn find(&self, key: &str, fingerprint: u32) -> Option<Result<Response, Error>> {
        let index = self.index_by_key.get(key)?;
        let outcome = self.by_index.get(index)?;
        if outcome.fingerprint != fingerprint {
            return Some(Err(key_reused()));
        }
        Some(Ok(outcome.response.clone()))
    }

    pub(crate) fn insert(&mut self, index: u64, outcome: StoredOutcome) {
        self.index_by_key.insert(outcome.key.clone(), index);
        self.by_index.insert(index, Arc::new(outcome));
    }

    /// Removes the oldest outcome if there are too many. Returns its log index.
    pub(crate) fn evict(&mut self) -> Option<u64> {
        if self.by_index.len() <= OUTCOMES_MAX {
            return None;
        }

        let (oldest, outcome) = self.by_index.get_min().cloned()?;
        self.by_index.remove(&oldest);
        self.index_by_key.remove(&outcome.key);
        Some(oldest)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&u64, &StoredOutcome)> {
        self.by_index
            .iter()
            .map(|(index, outcome)| (index, &**outcome))
    }
}

/// A fingerprint of a command. It does not depend on the revision that the command was checked
/// against.
pub(crate) fn fingerprint(command: &Command) -> u32 {
    match command {
        Command::Change(change) => fingerprint_of_ops(&change.ops),
        Command::Cluster(change) => {
            crc32fast::hash(&cluster_proto::convert::cluster_change_bytes(change))
        }
        Command::Usage(report) => crc32fast::hash(&usage_report(report).encode_to_vec()),
        Command::Contents(holder, change) => {
            crc32fast::hash(&super::contents::message(holder, change).encode_to_vec())
        }
    }
}

/// [`fingerprint`] of a change of these operations.
pub(crate) fn fingerprint_of_ops(ops: &[Op]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for op in ops {
        let (kind, name) = op.target();
        let doc: &[u8] = if let Op::Put { doc, .. } = op {
            doc
        } else {
            &[]
        };

        // No part contains a zero byte, so different parts can't result in the same input.
        for part in [kind.plural().as_bytes(), name.as_str().as_bytes(), doc] {
            hasher.update(part);
            hasher.update(&[0]);
        }
        if let Op::SetCreated { created, .. } = op {
            hasher.update(created.to_string().as_bytes());
            hasher.update(&[0]);
        }
    }
    hasher.finalize()
}

pub(crate) fn key_reused() -> Error {
    Error::Refused {
        code: Code::Conflict,
        reason: "this idempotency key was already used for a different request. Nothing was \
                 changed. Send the request again with a new key"
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evicted_outcome_leaves_no_key_behind() {
        let mut outcomes = Outcomes::default();
        for index in 0..=OUTCOMES_MAX as u64 {
            let outcome = StoredOutcome {
                key: index.to_string(),
                fingerprint: 0,
                response: Response::None,
            };
            outcomes.insert(index, outcome);
        }
        assert_eq!([outcomes.evict(), outcomes.evict()], [Some(0), None]);
        assert_eq!(outcomes.index_by_key.len(), OUTCOMES_MAX);
    }
}
