//! The messages in records on disk. The crate `journal` adds a format byte and a checksum.
//!
//! Payloads are protobuf, so versions can add and remove fields. Only the envelope of log entries
//! is frozen.

pub(crate) use cluster_proto::raft::{LogId as LogIdRecord, Vote as VoteRecord};
pub(crate) use journal::seal;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::error::BadRecord;

/// One step of a batch of writes to the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Sets the value of a key.
    Put(Vec<u8>, Vec<u8>),
    /// Deletes a key.
    Delete(Vec<u8>),
}

impl Step {
    /// Returns the step that stores a record with this payload, or deletes the record for `None`.
    pub(crate) fn set(key: Vec<u8>, payload: Option<impl AsRef<[u8]>>) -> Self {
        let Some(payload) = payload else {
            return Self::Delete(key);
        };
        let record = seal(&key, payload.as_ref());
        Self::Put(key, record)
    }

    /// The key that the step changes.
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }

    /// The memory that the step needs.
    pub(crate) fn bytes(&self) -> usize {
        let heap_bytes = match self {
            Self::Put(key, value) => key.len() + value.len(),
            Self::Delete(key) => key.len(),
        };
        size_of::<Self>() + heap_bytes
    }
}

/// Decodes the payload of a record.
pub(crate) fn decode<M: Message + Default>(payload: &[u8]) -> Result<M, BadRecord> {
    M::decode(payload).map_err(BadRecord::payload)
}

/// Returns the payload of the record with this key.
pub(crate) fn open<'r>(key: &[u8], record: &'r [u8]) -> Result<&'r [u8], BadRecord> {
    Ok(journal::open(key, record)?)
}

/// Returns the record with this key and message.
pub(crate) fn seal_message(key: &[u8], message: &impl Message) -> Vec<u8> {
    seal(key, &message.encode_to_vec())
}

/// Returns the message in the record with this key.
pub(crate) fn open_message<M: Message + Default>(
    key: &[u8],
    record: &[u8],
) -> Result<M, BadRecord> {
    decode(open(key, record)?)
}

/// The envelope of a log entry, encoded with bincode. It must never change. The body is
/// protobuf and can change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryV1 {
    pub term: u64,
    pub index: u64,
    /// A `KIND_` constant.
    pub kind: u8,
    #[serde(with = "serde_bytes")]
    pub body: Vec<u8>,
}

/// An entry without a body.
pub(crate) const KIND_BLANK: u8 = 0;
/// An entry whose body is a `cluster_proto::command::Request`.
pub(crate) const KIND_REQUEST: u8 = 1;
/// An entry whose body is a `cluster_proto::raft::Membership`.
pub(crate) const KIND_MEMBERSHIP: u8 = 2;

/// Little-endian integers of a fixed size.
fn envelope_format() -> impl bincode::config::Config {
    bincode::config::legacy().with_limit::<{ cluster_proto::MESSAGE_BYTES_MAX }>()
}

impl EntryV1 {
    /// Returns `prefix`, followed by the encoded entry.
    pub(crate) fn encode_after(&self, prefix: &[u8]) -> Result<Vec<u8>, BadRecord> {
        let mut bytes = Vec::with_capacity(prefix.len() + size_of::<Self>() + self.body.len());
        bytes.extend_from_slice(prefix);
        let length = bincode::serde::encode_into_std_write(self, &mut bytes, envelope_format())
            .map_err(BadRecord::payload)?;
        // bincode applies its limit only when it decodes.
        if length > cluster_proto::MESSAGE_BYTES_MAX {
            return Err(BadRecord::payload("the entry is too large"));
        }
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, BadRecord> {
        let (entry, length) = bincode::serde::decode_from_slice(bytes, envelope_format())
            .map_err(BadRecord::payload)?;
        if length < bytes.len() {
            return Err(BadRecord::payload("bytes follow the entry"));
        }
        Ok(entry)
    }
}

/// The position of the state machine.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AppliedRecord {
    #[prost(message, optional, tag = "1")]
    pub last: Option<LogIdRecord>,
    #[prost(message, optional, tag = "2")]
    pub membership: Option<cluster_proto::raft::StoredMembership>,
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// The id of the change that produced the current revision.
    #[prost(fixed64, tag = "5")]
    pub made_by: u64,
}

/// An object of the config.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ObjectRecord {
    #[prost(uint64, tag = "1")]
    pub created: u64,
    #[prost(uint64, tag = "2")]
    pub changed: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub doc: Vec<u8>,
    /// The size of the whole document if it continues in part records, otherwise 0.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
}

/// The outcome that is stored under an idempotency key.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OutcomeRecord {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(message, optional, tag = "2")]
    pub response: Option<cluster_proto::command::Response>,
    #[prost(fixed32, tag = "3")]
    pub fingerprint: u32,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_rejected(bytes: Vec<u8>) {
            let _ = EntryV1::decode(&bytes);
        }

        #[test]
        fn decoding_an_entry_reverses_encoding(term: u64, index: u64, kind: u8, body: Vec<u8>) {
            let entry = EntryV1 {
                term,
                index,
                kind,
                body,
            };
            prop_assert_eq!(EntryV1::decode(&entry.encode_after(&[]).unwrap()), Ok(entry));
        }
    }
}
