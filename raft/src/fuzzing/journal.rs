//! Runs the journal on files in memory.

use std::{path::Path, sync::Arc};

use ::journal::{
    Files,
    fuzzing::{self, MemoryFiles},
};
use prost::Message;

use super::FuzzError;
use crate::{
    state::record::{EntryV1, LogIdRecord, VoteRecord},
    storage::journal::{Journal, Record},
};

const LOG_DIRECTORY: &str = "/log";

/// Identifies an entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogId {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The position in the log.
    pub index: u64,
}

/// The contents of a journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// The vote, as a message.
    pub vote: Option<Vec<u8>>,
    /// The last entry that was purged.
    pub purged: Option<LogId>,
    /// The log id and the body of each entry, in order.
    pub entries: Vec<(LogId, Vec<u8>)>,
}

/// A record to write to a journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// An entry with this body.
    Entry(LogId, Vec<u8>),
    /// A vote: term and node.
    Vote(u64, u64),
    /// Removes all entries after this one.
    Truncated(Option<LogId>),
    /// Removes all entries up to this one.
    Purged(LogId),
}

impl From<&Step> for Record {
    fn from(step: &Step) -> Self {
        let id = |id: &LogId| LogIdRecord {
            term: id.term,
            index: id.index,
        };
        match step {
            Step::Entry(LogId { term, index }, body) => Self::Entry(EntryV1 {
                term: *term,
                index: *index,
                kind: 0,
                body: body.clone(),
            }),
            Step::Vote(term, node) => Self::Vote(VoteRecord {
                term: *term,
                node_id: *node,
                committed: false,
            }),
            Step::Truncated(last) => Self::Truncated(last.as_ref().map(id)),
            Step::Purged(upto) => Self::Purged(id(upto)),
        }
    }
}

/// The link in a segment's header to the segment before it.
#[derive(Debug, Clone, Copy)]
pub struct PreviousSegment {
    /// The number of the previous segment.
    pub number: u64,
    /// The offset at which the last record of the previous segment ends.
    pub end_offset: u64,
}

/// Encodes the frame of a record, to be stored at `offset` in a segment.
///
/// # Errors
/// Fails if the record is too large.
pub fn encode_record_frame(segment: u64, offset: u64, step: &Step) -> Result<Vec<u8>, FuzzError> {
    let payload = Record::from(step).encode().map_err(FuzzError::new)?;
    fuzzing::encode_frame(segment, offset, &payload)
        .ok_or_else(|| FuzzError::new("the record is too large"))
}

/// Encodes the frame of a segment's header, to be stored at `offset` in that segment.
///
/// # Errors
/// Fails if the header is too large.
pub fn encode_header_frame(
    segment: u64,
    offset: u64,
    previous: Option<PreviousSegment>,
) -> Result<Vec<u8>, FuzzError> {
    let previous = previous.map(|previous| fuzzing::SegmentEnd {
        segment: previous.number,
        at: previous.end_offset,
    });
    fuzzing::encode_frame(segment, offset, &fuzzing::encode_header(previous))
        .ok_or_else(|| FuzzError::new("the header is too large"))
}

/// The segments of a journal.
#[derive(Debug, Default)]
pub struct Segments {
    files: Arc<MemoryFiles>,
}

impl Segments {
    /// Creates a segment with these bytes.
    pub fn put(&self, number: u64, bytes: &[u8]) {
        self.files
            .put(&fuzzing::path(Path::new(LOG_DIRECTORY), number), bytes);
    }

    /// The numbers and bytes of all segments.
    #[must_use]
    pub fn all(&self) -> Vec<(u64, Vec<u8>)> {
        let paths = self
            .files
            .list(Path::new(LOG_DIRECTORY))
            .unwrap_or_default();
        let segment =
            |path: &std::path::PathBuf| Some((fuzzing::number(path)?, self.files.bytes(path)));
        paths.iter().filter_map(segment).collect()
    }

    fn open(&self, segment_bytes: u64) -> Result<Journal, FuzzError> {
        Journal::open(self.files.clone(), LOG_DIRECTORY.into(), segment_bytes)
            .map_err(FuzzError::new)
    }

    /// Reads the journal.
    ///
    /// # Errors
    /// Fails if a segment is damaged. The segments are not changed.
    pub fn read(&self) -> Result<Contents, FuzzError> {
        // Nothing is written, so the size limit of segments does not matter.
        read_contents(&self.open(u64::MAX)?)
    }

    /// Opens the journal and writes these records. A new segment begins after `segment_bytes`
    /// bytes.
    ///
    /// # Errors
    /// Fails if a segment is damaged, or if a record is not valid after the previous ones.
    pub fn write(&self, segment_bytes: u64, steps: &[Step]) -> Result<(), FuzzError> {
        let journal = self.open(segment_bytes)?;
        journal.begin().map_err(FuzzError::new)?;
        for step in steps {
            journal.write(&[step.into()]).map_err(FuzzError::new)?;
            journal.barrier().map_err(FuzzError::new)?;
            if matches!(step, Step::Purged(_)) {
                journal.remove_purged_segments().map_err(FuzzError::new)?;
            }
        }
        Ok(())
    }
}

fn read_contents(journal: &Journal) -> Result<Contents, FuzzError> {
    let mut entries = Vec::new();
    let collect_entry = |entry: EntryV1| {
        let id = LogId {
            term: entry.term,
            index: entry.index,
        };
        entries.push((id, entry.body));
        Ok(())
    };
    journal
        .read(0, u64::MAX, collect_entry)
        .map_err(FuzzError::new)?;
    let vote = journal.vote().map(|vote| vote.encode_to_vec());
    let purged = journal.purged().map(|purged| LogId {
        term: purged.term,
        index: purged.index,
    });
    Ok(Contents {
        vote,
        purged,
        entries,
    })
}
