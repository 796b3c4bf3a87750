//! Functions for the fuzz targets in `tests/fuzz/`. Nothing else uses them.

pub mod journal;
mod memory;

use std::{path::Path, sync::Arc};

use ::journal::fuzzing::MemoryFiles;
use cluster_proto::raft as proto;
use prost::Message;

use self::memory::MemoryStore;
use crate::{
    peer::directory::PeerCertificate,
    state::{
        State,
        record::{
            self, AppliedRecord, EntryV1, LogIdRecord, ObjectRecord, OutcomeRecord, VoteRecord,
        },
        wire,
    },
    storage::{
        high_water::{HighWater, Mark},
        log,
        snapshot::Snapshots,
        store::{self, Store},
    },
};

const SNAPSHOT_DIRECTORY: &str = "/snapshots";
const HIGH_WATER: &str = "/high-water";

/// The reason why the input of a fuzz target was rejected.
///
/// Holds only the message, because the underlying error types are private or can't be compared.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FuzzError(String);

impl FuzzError {
    fn new(reason: impl std::fmt::Display) -> Self {
        Self(reason.to_string())
    }
}

/// Reads the node id and the public key from the certificate of a client on the peer port.
#[must_use]
pub fn peer_certificate(der: &[u8], cluster_id: &str) -> Option<PeerCertificate> {
    PeerCertificate::read(&der.into(), cluster_id)
}

/// Returns the payload of the record with this key.
///
/// # Errors
/// Fails if the record is damaged, or belongs to another key.
pub fn open_record<'r>(key: &[u8], record: &'r [u8]) -> Result<&'r [u8], FuzzError> {
    record::open(key, record).map_err(FuzzError::new)
}

/// Returns the record with this key and payload.
#[must_use]
pub fn seal_record(key: &[u8], payload: &[u8]) -> Vec<u8> {
    record::seal(key, payload)
}

/// The number of message types in records, for [`reencode_message`].
pub const MESSAGES: u8 = 6;

/// Decodes a message of a record and encodes it again. `message_type` selects the message type.
///
/// # Errors
/// Fails if the bytes are not a valid message of that type.
pub fn reencode_message(message_type: u8, bytes: &[u8]) -> Result<Vec<u8>, FuzzError> {
    fn reencode<M: Message + Default>(bytes: &[u8]) -> Result<Vec<u8>, FuzzError> {
        M::decode(bytes)
            .map(|message| message.encode_to_vec())
            .map_err(FuzzError::new)
    }

    match message_type % MESSAGES {
        0 => reencode::<VoteRecord>(bytes),
        1 => reencode::<LogIdRecord>(bytes),
        2 => reencode::<AppliedRecord>(bytes),
        3 => reencode::<ObjectRecord>(bytes),
        4 => reencode::<OutcomeRecord>(bytes),
        _ => reencode::<Mark>(bytes),
    }
}

/// Encodes a log entry in its stored format. The kinds are 0 blank, 1 request, 2 membership.
///
/// # Errors
/// Fails if the entry is too large.
pub fn encode_log_entry(
    term: u64,
    index: u64,
    kind: u8,
    body: &[u8],
) -> Result<Vec<u8>, FuzzError> {
    let entry = EntryV1 {
        term,
        index,
        kind,
        body: body.to_vec(),
    };
    entry.encode_after(&[]).map_err(FuzzError::new)
}

/// Decodes a stored log entry and encodes it again.
///
/// # Errors
/// Fails if the bytes are not a valid entry.
pub fn reencode_log_entry(bytes: &[u8]) -> Result<Vec<u8>, FuzzError> {
    EntryV1::decode(bytes)
        .and_then(log::open)
        .and_then(|entry| log::seal(&entry).encode_after(&[]))
        .map_err(FuzzError::new)
}

/// Decodes a log entry from a Raft message and encodes it again.
///
/// # Errors
/// Fails if the entry is invalid.
pub fn reencode_wire_entry(message: proto::Entry) -> Result<proto::Entry, FuzzError> {
    wire::read_entry(message)
        .map(|entry| wire::entry_message(&entry))
        .map_err(FuzzError::new)
}

/// Decodes a membership from a Raft message and encodes it again.
///
/// # Errors
/// Fails if the membership is invalid.
pub fn reencode_wire_membership(
    message: proto::StoredMembership,
) -> Result<proto::StoredMembership, FuzzError> {
    wire::read_stored_membership(message)
        .map(|stored| wire::stored_membership_message(&stored))
        .map_err(FuzzError::new)
}

/// Decodes a vote from a Raft message and encodes it again.
#[must_use]
pub fn reencode_wire_vote(message: proto::Vote) -> proto::Vote {
    wire::vote_message(&wire::read_vote(message))
}

/// A record of the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateRecord {
    /// The first byte of the key.
    pub space: u8,
    /// The rest of the key.
    pub rest: Vec<u8>,
    /// The value.
    pub payload: Vec<u8>,
}

/// All records of a [`Machine`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredState {
    /// The applied record, as a message.
    pub applied: Vec<u8>,
    /// All other records.
    pub records: Vec<StateRecord>,
}

/// A state machine over a store in memory.
#[derive(Debug, Default)]
pub struct Machine {
    state: State,
    store: MemoryStore,
}

impl Machine {
    /// Applies a stored log entry, and writes the changes to the store.
    ///
    /// # Errors
    /// Fails if the entry can't be decoded. The state is then unchanged.
    pub fn apply(&mut self, entry: &[u8]) -> Result<(), FuzzError> {
        let entry = EntryV1::decode(entry)
            .and_then(log::open)
            .map_err(FuzzError::new)?;
        let mut steps = Vec::new();
        self.state.apply(&entry, &mut steps);
        steps.push(self.state.applied_step());
        self.store.apply(steps).map_err(FuzzError::new)
    }

    /// Adds one record to the state, but not to the store.
    ///
    /// # Errors
    /// Fails if the record can't be decoded.
    pub fn load(&mut self, space: u8, rest: &[u8], payload: &[u8]) -> Result<(), FuzzError> {
        self.state
            .load(space, rest, payload)
            .map_err(FuzzError::new)
    }

    /// Returns the applied record as a message, and all other records.
    #[must_use]
    pub fn records(&self) -> StoredState {
        let mut records = Vec::new();
        let Ok(()) = self.state.records(|space, rest, payload| {
            records.push(StateRecord {
                space,
                rest: rest.to_vec(),
                payload: payload.to_vec(),
            });
            Ok::<_, std::convert::Infallible>(())
        });
        StoredState {
            applied: self.state.applied_payload(),
            records,
        }
    }

    /// Restarts: returns a machine with the state that the store contains.
    ///
    /// # Errors
    /// Fails if the store is damaged.
    pub fn restarted(self) -> Result<Self, FuzzError> {
        Ok(Self {
            state: store::load(&self.store).map_err(FuzzError::new)?,
            store: self.store,
        })
    }

    /// Returns a snapshot of the state.
    ///
    /// # Errors
    /// Fails if the snapshot can't be written.
    pub fn snapshot(&self) -> Result<Vec<u8>, FuzzError> {
        let files = Arc::new(MemoryFiles::default());
        let snapshots =
            Snapshots::open(files.clone(), SNAPSHOT_DIRECTORY.into()).map_err(FuzzError::new)?;
        let file = snapshots.write(&self.state).map_err(FuzzError::new)?;
        Ok(files.bytes(file.path()))
    }

    /// Returns a machine with the state of a snapshot and an empty store.
    ///
    /// # Errors
    /// Fails if the snapshot is damaged.
    pub fn from_snapshot(snapshot: &[u8]) -> Result<Self, FuzzError> {
        let files = Arc::new(MemoryFiles::default());
        files.put(&Path::new(SNAPSHOT_DIRECTORY).join("current"), snapshot);
        let snapshots =
            Snapshots::open(files, SNAPSHOT_DIRECTORY.into()).map_err(FuzzError::new)?;
        let file = snapshots
            .current()
            .ok_or_else(|| FuzzError::new("there is no snapshot"))?;

        let read = file.read().map_err(FuzzError::new);
        // Snapshots are verified before they are read, so `check` must accept every readable one.
        assert!(
            read.is_err() || file.check().is_ok(),
            "a snapshot could be read, but failed the check"
        );
        Ok(Self {
            state: read?,
            store: MemoryStore::default(),
        })
    }
}

/// Opens a high-water file with these bytes, and raises its mark by a vote in the next term.
/// Returns the new bytes of the file.
///
/// # Errors
/// Fails if the file is damaged, or if its mark can't be raised any further.
pub fn raise_high_water(bytes: &[u8]) -> Result<Vec<u8>, FuzzError> {
    let files = MemoryFiles::default();
    let path = Path::new(HIGH_WATER);
    files.put(path, bytes);
    let is_journal_empty = false;
    let mut file = HighWater::open(&files, path, is_journal_empty).map_err(FuzzError::new)?;

    let before = file.mark().clone();
    let term = before.vote.as_ref().map_or(0, |vote| vote.term);
    // Real nodes never reach these numbers.
    if before.sequence == u64::MAX || term == u64::MAX {
        return Err(FuzzError::new("no higher number exists"));
    }

    let vote = Some(VoteRecord {
        term: term + 1,
        ..VoteRecord::default()
    });
    let raised = Mark {
        vote,
        ..before.clone()
    };
    file.write(raised.clone()).map_err(FuzzError::new)?;

    let reopened = HighWater::open(&files, path, is_journal_empty).map_err(FuzzError::new)?;
    let expected = Mark {
        sequence: before.sequence + 1,
        ..raised
    };
    assert_eq!(
        *reopened.mark(),
        expected,
        "the raised mark was not read back"
    );
    Ok(files.bytes(path))
}
