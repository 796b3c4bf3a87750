//! The high-water mark: a file next to the journal with the lowest position that the journal must
//! have reached. A journal that ends earlier has lost acknowledged writes.
//!
//! Corruption at the end of a journal looks like a torn write. A Raft node that starts from a
//! corrupt journal could vote twice or lose acknowledged entries, so it must not start.
//!
//! The file has two slots, each with a checksum and a sequence number. A new mark replaces the
//! older slot and is synced, and then it replaces the other slot too. So a crash during a write
//! leaves the previous mark, and later damage to one slot leaves the newest one.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use journal::{Files, OpenFile};
use prost::Message;

use crate::{
    Error,
    state::record::{self, LogIdRecord, VoteRecord},
};

const SLOT_BYTES: usize = 512;
const KEY: &[u8] = b"high-water";

/// A state of the journal that was durable.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Mark {
    /// The sequence number, which increases with each write.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    #[prost(message, optional, tag = "2")]
    pub vote: Option<VoteRecord>,
    /// The log's last entry, or the last one purged.
    #[prost(message, optional, tag = "3")]
    pub last: Option<LogIdRecord>,
    /// The last entry applied.
    #[prost(uint64, optional, tag = "4")]
    pub applied: Option<u64>,
    /// While syncs are slow, votes up to this term are granted before they are durable. After a
    /// crash of the machine, this node abstains in these terms (docs/design/consensus.md#votes).
    #[prost(uint64, tag = "5")]
    pub vote_reserved_to: u64,
}

/// The high-water mark file.
pub(crate) struct HighWater {
    file: Arc<dyn OpenFile>,
    path: PathBuf,
    mark: Mark,
    /// The slot, 0 or 1, in which the mark is durable.
    durable_slot: usize,
}

impl HighWater {
    /// Opens the file. A missing file is only created if the journal is empty.
    pub(crate) fn open(
        files: &dyn Files,
        path: &Path,
        is_journal_empty: bool,
    ) -> Result<Self, Error> {
        let io = |error| Error::io(path, &error);
        let exists = files.exists(path);
        if !exists && !is_journal_empty {
            return Err(Error::damaged(
                path,
                "the whole file",
                "it is missing, but the log next to it is not empty",
            ));
        }
        if !exists {
            create(files, path).map_err(io)?;
        }

        // An earlier process may have been killed before it synced the file.
        files.sync_folder(folder(path)).map_err(io)?;
        let file = files.open(path).map_err(io)?;
        file.sync().map_err(io)?;

        let mut bytes = vec![0; 2 * SLOT_BYTES];
        let length = file.read_at(&mut bytes, 0).map_err(io)?;
        if length < bytes.len() {
            return Err(Error::damaged(
                path,
                format!("byte {length}"),
                "the file is too short",
            ));
        }

        let slots = bytes.chunks(SLOT_BYTES).map(read_slot).enumerate();
        let marks = slots.filter_map(|(slot, mark)| Some((slot, mark?)));
        // A crash during a write can leave one slot incomplete, but never both.
        match marks.max_by_key(|(_, mark)| mark.sequence) {
            Some((durable_slot, mark)) => Ok(Self {
                file,
                path: path.to_owned(),
                mark,
                durable_slot,
            }),
            None => Err(Error::damaged(
                path,
                "both slots",
                "neither checksum matches",
            )),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The newest mark.
    pub(crate) fn mark(&self) -> &Mark {
        &self.mark
    }

    /// Makes this the newest mark. Returns when it is durable.
    pub(crate) fn write(&mut self, mut mark: Mark) -> Result<(), Error> {
        // Skip the write if nothing but the sequence number would change.
        mark.sequence = self.mark.sequence;
        if mark == self.mark {
            return Ok(());
        }

        mark.sequence += 1;
        self.write_both(&encode_slot(&mark))
            .map_err(|error| Error::io(&self.path, &error))?;
        self.mark = mark;
        Ok(())
    }

    /// Writes the newest mark again, to test the disk. A failure loses nothing, because the durable
    /// slot is not touched.
    pub(crate) fn probe(&self) -> Result<(), Error> {
        self.write_slot(self.spare_slot(), &encode_slot(&self.mark))
            .and_then(|()| self.file.sync())
            .map_err(|error| Error::io(&self.path, &error))
    }

    fn write_both(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_slot(self.spare_slot(), bytes)?;
        self.file.sync()?;
        self.durable_slot = self.spare_slot();

        // Not synced: the next mark replaces this slot.
        self.write_slot(self.spare_slot(), bytes)
    }

    /// Returns the slot that may be overwritten, because the other one is durable.
    fn spare_slot(&self) -> usize {
        1 - self.durable_slot
    }

    fn write_slot(&self, slot: usize, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(bytes, (slot * SLOT_BYTES) as u64)
    }
}

/// Atomically creates the file with one valid slot.
fn create(files: &dyn Files, path: &Path) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut bytes = encode_slot(&Mark::default());
    bytes.resize(2 * SLOT_BYTES, 0);

    let file = files.create(&temporary)?;
    file.write_at(&bytes, 0)?;
    file.sync()?;
    files.rename(&temporary, path)
}

fn folder(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}

/// Encodes a mark as `[length u16][record]`, padded to the size of a slot.
fn encode_slot(mark: &Mark) -> Vec<u8> {
    let mut slot = record::seal_message(KEY, mark);
    let record_bytes = u16::try_from(slot.len())
        .expect("a mark is some 60 bytes")
        .to_le_bytes();
    slot.splice(0..0, record_bytes);
    slot.resize(SLOT_BYTES, 0);
    slot
}

fn read_slot(slot: &[u8]) -> Option<Mark> {
    let (length, rest) = slot.split_first_chunk::<2>()?;
    let record = rest.get(..usize::from(u16::from_le_bytes(*length)))?;
    record::open_message(KEY, record).ok()
}

#[cfg(test)]
mod tests {
    use journal::SystemFiles;

    use super::*;

    fn mark(index: u64) -> Mark {
        Mark {
            last: Some(LogIdRecord { term: 1, index }),
            ..Mark::default()
        }
    }

    #[test]
    fn an_incomplete_write_leaves_the_previous_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("high-water");
        let mut file = HighWater::open(&SystemFiles, &path, true).unwrap();
        for index in 1..=5 {
            file.write(mark(index)).unwrap();
        }
        assert_eq!(
            HighWater::open(&SystemFiles, &path, false)
                .unwrap()
                .mark()
                .last,
            mark(5).last
        );

        let next = (1 - file.durable_slot) * SLOT_BYTES;
        file.file
            .write_at(
                &encode_slot(&Mark {
                    sequence: 6,
                    ..mark(6)
                })[..12],
                next as u64,
            )
            .unwrap();
        assert_eq!(
            HighWater::open(&SystemFiles, &path, false)
                .unwrap()
                .mark()
                .last,
            mark(5).last
        );
    }

    #[test]
    fn damage_to_one_slot_loses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("high-water");
        for index in 1..=5 {
            HighWater::open(&SystemFiles, &path, index == 1)
                .unwrap()
                .write(mark(index))
                .unwrap();

            let good = std::fs::read(&path).unwrap();
            for at in [9, SLOT_BYTES + 9] {
                let mut bytes = good.clone();
                bytes[at] ^= 1;
                std::fs::write(&path, bytes).unwrap();
                assert_eq!(
                    HighWater::open(&SystemFiles, &path, false)
                        .unwrap()
                        .mark()
                        .last,
                    mark(index).last
                );
            }
            std::fs::write(&path, good).unwrap();
        }
    }

    #[test]
    fn a_missing_empty_short_or_damaged_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("high-water");
        assert!(HighWater::open(&SystemFiles, &path, false).is_err());
        HighWater::open(&SystemFiles, &path, true)
            .unwrap()
            .write(mark(1))
            .unwrap();

        let good = std::fs::read(&path).unwrap();
        for bad in [Vec::new(), good[..700].to_vec(), vec![7; good.len()]] {
            std::fs::write(&path, bad).unwrap();
            assert!(matches!(
                HighWater::open(&SystemFiles, &path, false),
                Err(Error::Storage { .. })
            ));
        }
    }
}
