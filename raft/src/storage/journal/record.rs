//! The records of the journal.

use prost::Message;

use crate::{
    error::BadRecord,
    state::record::{EntryV1, LogIdRecord, VoteRecord, decode},
};

// Kind 0 is the header of a segment, which the crate `journal` writes.
const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const TRUNCATED: u8 = 3;
const PURGED: u8 = 4;

/// A change to the log or the vote. Replaying all records in order gives the current state.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Record {
    /// Appends this entry to the log.
    Entry(EntryV1),
    /// Replaces the vote.
    Vote(VoteRecord),
    /// Removes all log entries after this one, or all if it is `None`.
    Truncated(Option<LogIdRecord>),
    /// Removes all log entries up to this one.
    Purged(LogIdRecord),
}

/// The state in the header of a segment. Field 1 belongs to the crate `journal`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct State {
    #[prost(message, optional, tag = "2")]
    pub vote: Option<VoteRecord>,
    #[prost(message, optional, tag = "3")]
    pub purged: Option<LogIdRecord>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Truncation {
    #[prost(message, optional, tag = "1")]
    last: Option<LogIdRecord>,
}

impl Record {
    /// Encodes the record. The first byte is its kind.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, BadRecord> {
        let (kind, body) = match self {
            Self::Entry(entry) => return entry.encode_after(&[ENTRY]),
            Self::Vote(vote) => (VOTE, vote.encode_to_vec()),
            Self::Truncated(last) => (TRUNCATED, Truncation { last: *last }.encode_to_vec()),
            Self::Purged(upto) => (PURGED, upto.encode_to_vec()),
        };
        Ok([&[kind], &body[..]].concat())
    }

    /// Decodes a record.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, BadRecord> {
        let (kind, body) = bytes.split_first().ok_or(journal::BadRecord::Short)?;
        Ok(match *kind {
            ENTRY => Self::Entry(EntryV1::decode(body)?),
            VOTE => Self::Vote(decode(body)?),
            TRUNCATED => Self::Truncated(decode::<Truncation>(body)?.last),
            PURGED => Self::Purged(decode(body)?),
            other => {
                let reason = format!("records of kind {other} are written by a newer version");
                return Err(BadRecord::Payload(reason));
            }
        })
    }
}

/// Returns the name of a record kind, for crash points in simulations.
#[cfg(test)]
pub(crate) fn kind_name(kind: u8) -> &'static str {
    match kind {
        0 => "log head",
        ENTRY => "append",
        VOTE => "vote",
        TRUNCATED => "truncate",
        _ => "purge",
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn log_id() -> impl Strategy<Value = LogIdRecord> {
        any::<(u64, u64)>().prop_map(|(term, index)| LogIdRecord { term, index })
    }

    fn records() -> impl Strategy<Value = Record> {
        let vote = any::<(u64, u64, bool)>().prop_map(|(term, node_id, committed)| VoteRecord {
            term,
            node_id,
            committed,
        });
        prop_oneof![
            any::<(u64, u64, u8, Vec<u8>)>().prop_map(|(term, index, kind, body)| Record::Entry(
                EntryV1 {
                    term,
                    index,
                    kind,
                    body
                }
            )),
            vote.prop_map(Record::Vote),
            prop::option::of(log_id()).prop_map(Record::Truncated),
            log_id().prop_map(Record::Purged),
        ]
    }

    proptest! {
        #[test]
        fn decoding_reverses_encoding(record in records()) {
            prop_assert_eq!(Record::decode(&record.encode().unwrap()), Ok(record));
        }

        #[test]
        fn any_bytes_are_decoded_or_rejected(bytes: Vec<u8>) {
            let _ = Record::decode(&bytes);
        }
    }
}
