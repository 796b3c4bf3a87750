//! Stores the log and the vote for openraft.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use cluster_proto::command;
use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use prost::Message;

use crate::{
    Error,
    error::BadRecord,
    state::{
        record::{EntryV1, KIND_BLANK, KIND_MEMBERSHIP, KIND_REQUEST, decode},
        types::{Entry, LogId, Request, Types, Vote, log_id, term},
        wire,
    },
    storage::{
        journal::{Journal, Record},
        sync::{MarkUpdate, Syncer},
    },
};

/// Maximum size of the entries that are read at once for a follower, unless one entry is larger.
const READ_BYTES_MAX: u64 = 4 << 20;

/// A handle to the log.
#[derive(Clone)]
pub(crate) struct Log {
    journal: Arc<Journal>,
    syncer: Syncer,
}

/// Puts an entry into the envelope in which it is stored.
pub(crate) fn seal(entry: &Entry) -> EntryV1 {
    let (kind, body) = match &entry.payload {
        EntryPayload::Blank => (KIND_BLANK, Vec::new()),
        EntryPayload::Normal(request) => (
            KIND_REQUEST,
            command::Request::from(request).encode_to_vec(),
        ),
        EntryPayload::Membership(membership) => (
            KIND_MEMBERSHIP,
            wire::membership_message(membership).encode_to_vec(),
        ),
    };
    EntryV1 {
        term: term(&entry.log_id),
        index: entry.log_id.index,
        kind,
        body,
    }
}

/// Reads the entry in an envelope.
pub(crate) fn open(entry: EntryV1) -> Result<Entry, BadRecord> {
    let payload = match entry.kind {
        KIND_BLANK => EntryPayload::Blank,
        KIND_REQUEST => {
            EntryPayload::Normal(Request::try_from(decode::<command::Request>(&entry.body)?)?)
        }
        KIND_MEMBERSHIP => EntryPayload::Membership(wire::read_membership(decode(&entry.body)?)?),
        other => {
            return Err(BadRecord::Payload(format!(
                "entries of kind {other} are written by a newer version"
            )));
        }
    };
    Ok(Entry {
        log_id: log_id(entry.term, entry.index),
        payload,
    })
}

impl Log {
    pub(crate) fn new(journal: Arc<Journal>, syncer: Syncer) -> Self {
        Self { journal, syncer }
    }

    pub(crate) fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// The id of the last entry, or of the last purged one if the log is empty.
    #[cfg(test)]
    pub(crate) fn last(&self) -> Option<LogId> {
        self.journal.last().map(wire::read_log_id)
    }

    /// The stored entries in this range of indexes, in order.
    fn read(&self, range: impl RangeBounds<u64>) -> Result<Vec<Entry>, Error> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };

        let mut entries = Vec::new();
        read(&self.journal, from, to, |entry| {
            entries.push(entry);
            Ok(())
        })?;
        Ok(entries)
    }
}

/// Calls `each` with the stored entries from index `from` up to, but not including, `to`, in order.
pub(crate) fn read(
    journal: &Journal,
    from: u64,
    to: u64,
    mut each: impl FnMut(Entry) -> Result<(), Error>,
) -> Result<(), Error> {
    journal.read(from, to, |envelope| {
        let location = format!("log entry {}", envelope.index);
        let entry =
            open(envelope).map_err(|error| Error::bad_record(journal.folder(), location, error))?;
        each(entry)
    })
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(range)?)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let end = self.journal.end_within(start, end, READ_BYTES_MAX);
        Ok(self.read(start..end)?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.journal.vote().map(wire::read_vote))
    }
}

/// The committed index is not stored. After a restart, the node applies its log up to the
/// high-water mark, which contains the last applied index.
impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.journal.purged().map(wire::read_log_id),
            last_log_id: self.journal.last().map(wire::read_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = wire::vote_message(vote);
        self.journal.write(&[Record::Vote(vote)])?;
        Ok(self.syncer.vote(vote).await?)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter();
        let mut records = Vec::with_capacity(entries.size_hint().0);
        let mut mark_update = MarkUpdate::Nothing;
        for entry in entries {
            mark_update = MarkUpdate::Last(wire::log_id_message(&entry.log_id));
            records.push(Record::Entry(seal(&entry)));
        }

        self.journal.write(&records)?;
        self.syncer.submit(mark_update, move |result| {
            callback.io_completed(result.map_err(Into::into))
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let last = last.as_ref().map(wire::log_id_message);
        // The mark is lowered before the log is truncated. Otherwise a crash in between would look
        // like a loss of entries.
        self.syncer.wait(MarkUpdate::Lower(last)).await?;
        self.journal.write(&[Record::Truncated(last)])?;
        Ok(self.syncer.wait(MarkUpdate::Nothing).await?)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let upto = wire::log_id_message(&upto);
        // If the purge empties the log, the purged entry becomes the end of the log.
        let mark_update = match self.journal.last() {
            Some(last) if last.index > upto.index => MarkUpdate::Nothing,
            _ => MarkUpdate::Last(upto),
        };
        self.journal.write(&[Record::Purged(upto)])?;
        self.syncer.wait(mark_update).await?;
        Ok(self.journal.remove_purged_segments()?)
    }
}
