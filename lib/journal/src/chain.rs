//! A chain of segments. Every record that was made durable is there, or the chain reports damage.
//!
//! If the process or the power fails during a write, the newest segment ends with an incomplete
//! frame. The chain then continues in a new segment, whose header says where the old one ended. So
//! leftover bytes after that end are never read as records. The chain itself can't know whether
//! records are missing at its end. Its user must store that elsewhere.

mod open;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt::Display,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    Error,
    files::{Files, OpenFile},
    frame::{self, PAYLOAD_BYTES_MAX},
    segment::{self, Head, Position, Segment},
};

/// A segment preallocates its disk space by writing zeros, in this many steps.
const PREALLOCATION_STEPS: u64 = 16;

/// Receives a chain's records in order when the chain is opened.
pub trait Replay {
    /// Why a state or a record is invalid.
    type Error: Display;

    /// Receives the state before the first record. It comes from a call of [`Chain::append`].
    ///
    /// # Errors
    /// If the state can't be read.
    fn begin(&mut self, state: &[u8]) -> Result<(), Self::Error>;

    /// Receives a record.
    ///
    /// # Errors
    /// If the record can't be read, or does not fit to the ones before.
    fn record(&mut self, payload: &[u8], position: Position) -> Result<(), Self::Error>;
}

/// Where a [`Chain`] ends.
#[derive(Debug)]
pub struct ChainEnd {
    /// The last file, or the folder if the chain has no files.
    pub file: PathBuf,
    /// The position in the file, as text for an error message.
    pub location: String,
}

/// An append-only list of records in segment files.
///
/// The first byte of each record is its kind, which must not be 0. Each segment begins with a
/// snapshot of the caller's state, so that older segments can be removed. The state is an encoded
/// protobuf message that does not use field 1.
pub struct Chain {
    files: Arc<dyn Files>,
    folder: PathBuf,
    /// A segment that has reached this size gets no further records.
    segment_bytes: u64,
    /// The segments by number. New records go to the last one.
    segments: BTreeMap<u64, Segment>,
    /// Segment files that don't belong to the chain. [`Chain::begin`] removes them.
    leftovers: Vec<u64>,
    /// Set if reading stopped at an incomplete or damaged frame.
    torn: Option<Torn>,
    /// The number of writes so far.
    written: u64,
    /// The number of writes that are durable.
    synced: u64,
    /// True after a failed write. Then the state of the disk is unknown, so every further write
    /// fails until a restart.
    poisoned: bool,
}

/// The position after which the newest segment can't be read, and the reason.
#[derive(Debug, Clone)]
struct Torn {
    file: PathBuf,
    at: u64,
    reason: String,
}

/// Writes that are not durable yet.
#[must_use]
pub struct PendingSync {
    file: Arc<dyn OpenFile>,
    path: PathBuf,
    /// The chain's number of writes when this sync was requested.
    written: u64,
}

impl PendingSync {
    /// Makes the writes durable. Pass the result to [`Chain::finish_sync`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}

/// A record on the disk, which can be read while others write to the chain.
pub struct Stored {
    file: Arc<dyn OpenFile>,
    /// The file of the segment.
    pub path: PathBuf,
    position: Position,
}

impl Stored {
    /// Reads the record, and decodes its payload with `decode`.
    ///
    /// # Errors
    /// If the file can't be read, or the record is damaged.
    pub fn read<T, E: Display>(
        &self,
        decode: impl FnOnce(&[u8]) -> Result<T, E>,
    ) -> Result<T, Error> {
        let Position { segment, at, bytes } = self.position;
        let frame = segment::read(&*self.file, at, bytes as u64)
            .map_err(|error| Error::io(&self.path, &error))?;
        let damaged = |reason: String| Error::damaged_at(&self.path, at, reason);
        let payload = match frame::open(segment, at, &frame) {
            Ok(Some((payload, _))) => payload,
            Ok(None) => return Err(damaged("the record is not there any more".to_owned())),
            Err(error) => return Err(damaged(error.to_string())),
        };
        decode(payload).map_err(|error| damaged(error.to_string()))
    }
}

impl Chain {
    /// The directory of the segment files.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// True if nothing was ever written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.leftovers.is_empty()
    }

    /// The size of all segments, without preallocated space.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.end).sum()
    }

    /// The file and position at which the chain ends, for an error about missing records.
    #[must_use]
    pub fn end(&self) -> ChainEnd {
        if let Some(torn) = &self.torn {
            return ChainEnd {
                file: torn.file.clone(),
                location: format!("byte {} ({})", torn.at, torn.reason),
            };
        }
        match self.newest() {
            Some(newest) => ChainEnd {
                file: newest.path.clone(),
                location: format!("byte {}, the end of the file", newest.end),
            },
            None => ChainEnd {
                file: self.folder.clone(),
                location: "the whole folder".to_owned(),
            },
        }
    }

    fn newest(&self) -> Option<&Segment> {
        self.segments.values().next_back()
    }

    /// Prepares the chain for writing. Call it once it is certain that no records are missing at
    /// the end; until then, nothing on the disk is changed. `state` returns a snapshot of the
    /// caller's state, and is only called if a new segment begins.
    ///
    /// # Errors
    /// If the disk fails, or no number is left for a new segment.
    pub fn begin(&mut self, state: impl FnOnce() -> Vec<u8>) -> Result<(), Error> {
        // Records that a killed process wrote can be read, but may not be on the disk yet. They
        // must be durable before anyone else learns of them.
        if let Some(newest) = self.newest() {
            newest.sync()?;
            self.files
                .sync_folder(&self.folder)
                .map_err(|error| Error::io(&self.folder, &error))?;
        }

        let was_torn = self.torn.take().is_some();
        if was_torn || self.segments.is_empty() {
            let number = self.unused_number()?;
            self.start_segment(number, state())?;
        }

        for number in self.leftovers.drain(..) {
            segment::remove(&*self.files, &self.folder, number)?;
        }
        Ok(())
    }

    /// Returns a number higher than every segment file's number. If a number were reused, an old
    /// file could be read as the next segment.
    fn unused_number(&self) -> Result<u64, Error> {
        let Some(highest) = self.segments.keys().chain(&self.leftovers).max() else {
            return Ok(0);
        };
        highest.checked_add(1).ok_or_else(|| {
            let location = format!("segment {highest}");
            Error::damaged(&self.folder, location, "no number is left for the next")
        })
    }

    fn start_segment(&mut self, number: u64, state: Vec<u8>) -> Result<(), Error> {
        let previous = self.newest().map(Segment::to_end);
        let head = Head { previous, state };
        let segment = Segment::create(&*self.files, &self.folder, number, &head)?;
        self.segments.insert(number, segment);
        Ok(())
    }

    /// Returns the record at this position. `None` if its segment was removed.
    #[must_use]
    pub fn stored(&self, position: Position) -> Option<Stored> {
        let segment = self.segments.get(&position.segment)?;
        Some(Stored {
            file: segment.file.clone(),
            path: segment.path.clone(),
            position,
        })
    }

    /// Appends these records in one write, and returns their positions. They are durable after the
    /// next [`PendingSync`]. `state` returns a snapshot of the caller's state before these records,
    /// and is only called if a new segment begins.
    ///
    /// # Errors
    /// If the disk fails. Then all further writes fail, too. If a record is too large, nothing is
    /// written.
    pub fn append(
        &mut self,
        payloads: &[Vec<u8>],
        state: impl FnOnce() -> Vec<u8>,
    ) -> Result<Vec<Position>, Error> {
        self.check_poisoned()?;
        let appended = self.append_frames(payloads, state);
        self.poisoned |= matches!(appended, Err(Error::Io { .. }));
        appended
    }

    fn check_poisoned(&self) -> Result<(), Error> {
        if !self.poisoned {
            return Ok(());
        }
        let reason = "an earlier write failed; nothing is written until a restart".to_owned();
        Err(Error::Io {
            file: self.folder.clone(),
            reason,
        })
    }

    /// Starts a new segment if the newest one is full.
    fn rotate_if_full(&mut self, state: impl FnOnce() -> Vec<u8>) -> Result<(), Error> {
        if let Some(newest) = self.newest()
            && newest.end >= self.segment_bytes
        {
            // The header of the next segment says where this one ends, so everything before that
            // must be durable.
            newest.sync()?;
            let number = newest.number + 1;
            self.synced = self.written;
            self.start_segment(number, state())?;
        }
        Ok(())
    }

    fn append_frames(
        &mut self,
        payloads: &[Vec<u8>],
        state: impl FnOnce() -> Vec<u8>,
    ) -> Result<Vec<Position>, Error> {
        self.rotate_if_full(state)?;

        let Some(newest) = self.segments.values_mut().next_back() else {
            let reason = "the journal is not open for writing".to_owned();
            return Err(Error::Io {
                file: self.folder.clone(),
                reason,
            });
        };

        let mut frames = Vec::new();
        let mut positions = Vec::with_capacity(payloads.len());
        for payload in payloads {
            let at = newest.end + frames.len() as u64;
            let frame = frame::seal(newest.number, at, payload).ok_or_else(|| Error::TooLarge {
                file: newest.path.clone(),
                bytes: payload.len(),
                max: PAYLOAD_BYTES_MAX as u64,
            })?;
            positions.push(Position {
                segment: newest.number,
                at,
                bytes: frame.len(),
            });
            // A large entry comes alone, and revocations wait while it is copied.
            if frames.is_empty() {
                frames = frame;
            } else {
                frames.extend_from_slice(&frame);
            }
        }

        let preallocation = (self.segment_bytes / PREALLOCATION_STEPS).max(1);
        newest
            .append(&frames, preallocation)
            .map_err(|error| Error::io(&newest.path, &error))?;
        self.written += 1;
        Ok(positions)
    }

    /// Returns the writes that are not durable yet. To let others write meanwhile, sync them
    /// without holding a lock on the chain.
    ///
    /// # Errors
    /// If an earlier write failed.
    pub fn pending_sync(&self) -> Result<Option<PendingSync>, Error> {
        self.check_poisoned()?;
        if self.synced >= self.written {
            return Ok(None);
        }
        Ok(self.newest().map(|newest| PendingSync {
            file: newest.file.clone(),
            path: newest.path.clone(),
            written: self.written,
        }))
    }

    /// Records the result of [`PendingSync::sync`].
    ///
    /// # Errors
    /// If the sync failed. Then all further writes fail, too.
    pub fn finish_sync(
        &mut self,
        pending: &PendingSync,
        result: io::Result<()>,
    ) -> Result<(), Error> {
        self.poisoned |= result.is_err();
        // Concurrent syncs can finish out of order. After a failure, the chain is poisoned, and the
        // count no longer matters.
        self.synced = self.synced.max(pending.written);
        result.map_err(|error| Error::io(&pending.path, &error))
    }

    /// Removes the oldest segments, as long as `is_unused` returns true for their number. The
    /// newest segment always remains.
    ///
    /// # Errors
    /// If a file can't be removed.
    pub fn remove_oldest(&mut self, is_unused: impl Fn(u64) -> bool) -> Result<(), Error> {
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.first_entry()
            && is_unused(*oldest.key())
        {
            let removed = oldest.remove();
            segment::remove(&*self.files, &self.folder, removed.number)?;
        }
        Ok(())
    }
}
