//! The state of the journal in memory: the vote, the last purged entry, and the position of each
//! log entry.

use std::collections::{BTreeMap, VecDeque};

use ::journal::{Position, Replay};
use prost::Message;

use super::record::{Record, State};
use crate::{
    error::BadRecord,
    state::record::{LogIdRecord, VoteRecord},
};

/// A log entry in the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) id: LogIdRecord,
    pub(super) position: Position,
    /// The running total of the sizes of earlier entries. Only differences between offsets matter.
    offset: u64,
}

impl Entry {
    fn next_offset(&self) -> u64 {
        self.offset + self.position.bytes as u64
    }
}

/// The vote, the last purged entry, and the position of each log entry.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) vote: Option<VoteRecord>,
    pub(super) purged: Option<LogIdRecord>,
    /// All entries that are not purged, ordered by index.
    entries: VecDeque<Entry>,
    /// By segment number: the highest index written to the segment, including truncated entries. A
    /// segment is removed from the map when that index is purged.
    highest_index: BTreeMap<u64, u64>,
}

impl Replay for Index {
    type Error = String;

    fn begin(&mut self, state: &[u8]) -> Result<(), String> {
        let state = State::decode(state).map_err(|error| error.to_string())?;
        self.vote = state.vote;
        self.purged = state.purged;
        Ok(())
    }

    fn record(&mut self, payload: &[u8], position: Position) -> Result<(), String> {
        let record = Record::decode(payload).map_err(|error| error.to_string())?;
        self.apply(&record, position)
            .map_err(|error| error.to_string())
    }
}

impl Index {
    /// Returns the state for the header of a segment, so that older segments can be removed.
    pub(super) fn state(&self) -> Vec<u8> {
        State {
            vote: self.vote,
            purged: self.purged,
        }
        .encode_to_vec()
    }

    /// Updates the index for the next record, which is at this position.
    pub(super) fn apply(&mut self, record: &Record, position: Position) -> Result<(), BadRecord> {
        match record {
            Record::Entry(entry) => {
                let id = LogIdRecord {
                    term: entry.term,
                    index: entry.index,
                };
                self.push_entry(id, position)?;
            }
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Truncated(None) => self.entries.clear(),
            Record::Truncated(Some(last)) => {
                let kept = self.count_up_to(last.index);
                self.entries.truncate(kept);
            }
            Record::Purged(upto) => {
                self.purged = Some(*upto);
                let purged = self.count_up_to(upto.index);
                self.entries.drain(..purged);
                self.highest_index
                    .retain(|_, highest_index| *highest_index > upto.index);
            }
        }
        Ok(())
    }

    /// Appends an entry. Fails if it does not directly follow the last one.
    fn push_entry(&mut self, id: LogIdRecord, position: Position) -> Result<(), BadRecord> {
        if let Some(last) = self.entries.back()
            && last.id.index.checked_add(1) != Some(id.index)
        {
            let reason = format!("entry {} follows entry {}", id.index, last.id.index);
            return Err(BadRecord::Payload(reason));
        }

        let highest_index = self.highest_index.entry(position.segment).or_default();
        *highest_index = id.index.max(*highest_index);

        let offset = self.end_offset();
        self.entries.push_back(Entry {
            id,
            position,
            offset,
        });
        Ok(())
    }

    /// Returns the offset after the last entry.
    fn end_offset(&self) -> u64 {
        self.entries.back().map_or(0, Entry::next_offset)
    }

    /// Returns the offset of the first entry from this index on, or the end offset if there is
    /// none.
    fn offset_of(&self, index: u64) -> u64 {
        match self.range(index, u64::MAX).next() {
            Some(entry) => entry.offset,
            None => self.end_offset(),
        }
    }

    /// Returns the number of entries up to and including this index.
    fn count_up_to(&self, index: u64) -> usize {
        self.entries
            .partition_point(|entry| entry.id.index <= index)
    }

    /// True if a segment contains only purged entries.
    pub(super) fn is_purged(&self, segment: u64) -> bool {
        let Some(purged) = &self.purged else {
            return false;
        };
        // A segment that is not in the map has no entries left.
        self.highest_index
            .get(&segment)
            .is_none_or(|highest| *highest <= purged.index)
    }

    /// The last entry, or the last purged one if there are no entries.
    pub(super) fn last(&self) -> Option<LogIdRecord> {
        self.entries.back().map(|entry| entry.id).or(self.purged)
    }

    /// The entries from index `from` up to, but not including, `to`.
    pub(super) fn range(&self, from: u64, to: u64) -> impl Iterator<Item = &Entry> {
        let first = self.entries.front().map_or(0, |entry| entry.id.index);
        let skipped = usize::try_from(from.saturating_sub(first)).unwrap_or(usize::MAX);
        self.entries
            .iter()
            .skip(skipped)
            .take_while(move |entry| entry.id.index < to)
    }

    /// The size of the entries from index `from` up to, but not including, `to`.
    pub(super) fn bytes(&self, from: u64, to: u64) -> u64 {
        self.offset_of(to).saturating_sub(self.offset_of(from))
    }

    /// The first and last missing index between the last purged entry and the first stored one.
    pub(super) fn gap(&self) -> Option<(u64, u64)> {
        let expected = self
            .purged
            .as_ref()
            .map_or(0, |purged| purged.index.saturating_add(1));
        let first = self.entries.front()?.id.index;
        (first > expected).then(|| (expected, first - 1))
    }
}
