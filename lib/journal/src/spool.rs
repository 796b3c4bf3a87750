//! A queue of records with a limited size. A record stays until its reader has confirmed it.
//!
//! Segments of an earlier process are never written again. So an incomplete record at the end of
//! one does no harm.

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    Error,
    files::{Files, OpenFile},
    frame, record,
    segment::{self, Head, NO_PREALLOCATION, OVERHEAD_BYTES, RECORD, Segment},
};

/// The name of the file with the position after the last confirmed record.
const CONFIRMED_FILE: &str = "confirmed";
/// An upper bound for the size of that file.
const CONFIRMED_BYTES_MAX: u64 = 32;

/// A byte offset in a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    segment: u64,
    offset: u64,
}

/// The result of [`Spool::read`].
#[derive(Debug, Default)]
pub struct Unconfirmed {
    /// The records, the oldest first.
    pub records: Vec<Vec<u8>>,
    /// Damaged records. The later records of their segments are lost.
    pub damage: Vec<Error>,
}

/// A [`Spool::read`] in progress.
struct Reader {
    position: Position,
    /// How many more bytes of records the caller wants.
    bytes_left: usize,
    unconfirmed: Unconfirmed,
}

/// A queue of records on a disk, for one writer and one reader.
pub struct Spool {
    files: Arc<dyn Files>,
    folder: PathBuf,
    /// The end of each segment, the oldest first.
    segment_ends: VecDeque<Position>,
    /// The newest segment, unless it is full or belongs to an earlier process.
    newest: Option<Segment>,
    next_number: u64,
    /// The end of the confirmed records.
    confirmed: Position,
    /// The end of the records that were read last.
    read_until: Position,
}

impl Spool {
    /// Opens the spool in this directory, or creates it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(files: Arc<dyn Files>, folder: &Path) -> Result<Self, Error> {
        let ends = read_segment_ends(&*files, folder)?;
        // Without this position, some records are read a second time.
        let confirmed = read_position(&*files, &folder.join(CONFIRMED_FILE)).unwrap_or_default();
        // A new segment must come after the confirmed position, even if all segments were deleted.
        let last_number = ends
            .last()
            .map_or(0, |end| end.segment)
            .max(confirmed.segment);
        let next_number = segment::next_number(folder, last_number)?;

        Ok(Self {
            files,
            folder: folder.to_owned(),
            segment_ends: ends.into(),
            newest: None,
            next_number,
            confirmed,
            read_until: confirmed,
        })
    }

    /// The size of all segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segment_ends.iter().map(|end| end.offset).sum()
    }

    /// True if all records are confirmed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.segment_ends
            .back()
            .is_none_or(|end| *end <= self.confirmed)
    }

    /// Stores records in order, until a segment is full or the spool would have more than
    /// `bytes_max` bytes. Returns how many were stored, which is 0 if the spool is full. They are
    /// durable when this returns.
    ///
    /// # Errors
    /// If the disk fails. Then no record counts as stored, and later calls can succeed.
    pub fn append(
        &mut self,
        records: impl Iterator<Item = Vec<u8>>,
        bytes_max: u64,
    ) -> Result<usize, Error> {
        let segment_bytes = segment::bytes_max(bytes_max);
        let mut free_bytes = bytes_max.saturating_sub(self.bytes());
        // The iterator is lazy, so it takes no further records from the caller once the segment is
        // full.
        let mut fitting = records.map_while(|record| {
            free_bytes = free_bytes.checked_sub(record.len() as u64 + OVERHEAD_BYTES)?;
            Some(record)
        });
        let Some(first) = fitting.next() else {
            return Ok(0);
        };

        let mut newest = match self.newest.take() {
            Some(newest) => newest,
            None => self.start_segment()?,
        };
        let previous_end = newest.end;
        let records = std::iter::once(first).chain(fitting);
        let written = write_records(&mut newest, records, segment_bytes)
            .map_err(|error| Error::io(&newest.path, &error));
        if written.is_err() {
            // The next records overwrite any bytes that have reached the file.
            newest.end = previous_end;
        }

        if let Some(end) = self.segment_ends.back_mut() {
            end.offset = newest.end;
        }
        // A full segment is closed, and the next call starts a new one.
        if newest.end < segment_bytes {
            self.newest = Some(newest);
        }
        written
    }

    fn start_segment(&mut self) -> Result<Segment, Error> {
        let number = self.next_number;
        let segment = Segment::create(&*self.files, &self.folder, number, &Head::default())?;
        self.next_number = number.saturating_add(1);
        self.segment_ends.push_back(Position {
            segment: number,
            offset: segment.end,
        });
        Ok(segment)
    }

    /// Reads the oldest unconfirmed records, until their size reaches `wanted_bytes` or none is
    /// left. Without a call of [`Self::confirm`], the next read begins with the same records.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn read(&mut self, wanted_bytes: usize) -> Result<Unconfirmed, Error> {
        let mut reader = Reader {
            position: self.confirmed,
            bytes_left: wanted_bytes,
            unconfirmed: Unconfirmed::default(),
        };
        for &end in &self.segment_ends {
            if reader.wants_records_before(end) {
                let path = segment::path(&self.folder, end.segment);
                reader
                    .read_segment(&*self.files, &path, end)
                    .map_err(|error| Error::io(&path, &error))?;
            }
        }

        self.read_until = reader.position;
        Ok(reader.unconfirmed)
    }

    /// Confirms the records that were read last, and deletes segments without other records. After
    /// a loss of power, confirmed records may be read again.
    ///
    /// # Errors
    /// If the disk fails. Even then, this process does not read the records again.
    pub fn confirm(&mut self) -> Result<(), Error> {
        if self.confirmed == self.read_until {
            return Ok(());
        }
        self.confirmed = self.read_until;
        self.remove_confirmed_segments()?;

        let path = self.folder.join(CONFIRMED_FILE);
        write_position(&*self.files, &path, self.confirmed)
            .map_err(|error| Error::io(&path, &error))
    }

    /// Removes the segments that have only confirmed records, unless they are open for writing.
    fn remove_confirmed_segments(&mut self) -> Result<(), Error> {
        let open_segment = self.newest.as_ref().map(|newest| newest.number);
        while let Some(&end) = self.segment_ends.front()
            && end <= self.confirmed
            && Some(end.segment) != open_segment
        {
            let path = segment::path(&self.folder, end.segment);
            let removed = self.files.remove(&path);
            if let Err(error) = removed
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(Error::io(&path, &error));
            }
            self.segment_ends.pop_front();
        }
        Ok(())
    }
}

impl Reader {
    fn wants_records_before(&self, end: Position) -> bool {
        self.position < end && self.bytes_left > 0
    }

    /// Reads records from the segment at `path`, which ends at `end`.
    fn read_segment(&mut self, files: &dyn Files, path: &Path, end: Position) -> io::Result<()> {
        let start = Position { offset: 0, ..end };
        // Continue within the segment if a part of it is already confirmed.
        self.position = self.position.max(start);

        let file = match files.open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.skip_damage(Error::io(path, &error), end);
                return Ok(());
            }
            Err(error) => return Err(error),
        };

        while self.wants_records_before(end) {
            let Position { segment, offset } = self.position;
            let bytes = read_frame(&*file, offset, end.offset)?;
            let Ok(Some((payload, length))) = frame::open(segment, offset, &bytes) else {
                let damage = Error::damaged_at(path, offset, "a record is incomplete or damaged");
                self.skip_damage(damage, end);
                break;
            };
            self.position.offset += length as u64;

            // Skip the header, and any record kinds that newer versions may add.
            if let Some((&RECORD, record)) = payload.split_first() {
                self.bytes_left = self.bytes_left.saturating_sub(record.len());
                self.unconfirmed.records.push(record.to_owned());
            }
        }
        Ok(())
    }

    /// Reports damage, and skips the rest of its segment.
    fn skip_damage(&mut self, damage: Error, segment_end: Position) {
        self.unconfirmed.damage.push(damage);
        self.position = segment_end;
    }
}

/// Returns the end of each segment in a directory, the oldest first.
fn read_segment_ends(files: &dyn Files, folder: &Path) -> Result<Vec<Position>, Error> {
    let paths = files
        .list(folder)
        .map_err(|error| Error::io(folder, &error))?;

    let mut ends = Vec::new();
    for path in &paths {
        let Some(segment) = segment::number(path) else {
            continue;
        };
        // The end includes the unreadable bytes, so that the reader reports them as damage.
        let length = files
            .open(path)
            .and_then(|file| Ok(file.length()? + file.unreadable_bytes()?))
            .map_err(|error| Error::io(path, &error))?;
        ends.push(Position {
            segment,
            offset: length,
        });
    }
    ends.sort_unstable();
    Ok(ends)
}

/// Writes records until the segment has this size, and makes them durable. Returns their number.
fn write_records(
    segment: &mut Segment,
    records: impl Iterator<Item = Vec<u8>>,
    bytes_max: u64,
) -> io::Result<usize> {
    let mut count = 0;
    for record in records {
        let payload = [&[RECORD], &record[..]].concat();
        let frame = frame::seal(segment.number, segment.end, &payload)
            .ok_or(io::ErrorKind::FileTooLarge)?;
        segment.append(&frame, NO_PREALLOCATION)?;
        count += 1;
        if segment.end >= bytes_max {
            break;
        }
    }
    segment.file.sync()?;
    Ok(count)
}

/// Reads the length-prefixed frame at offset `offset`, without reading past `end`.
fn read_frame(file: &dyn OpenFile, offset: u64, end: u64) -> io::Result<Vec<u8>> {
    let prefix = segment::read(file, offset, frame::LENGTH_BYTES as u64)?;
    let Some(length) = prefix.first_chunk() else {
        // The frame is truncated. The caller reports that as damage.
        return Ok(prefix);
    };
    let frame_bytes = u64::from(u32::from_le_bytes(*length)) + frame::LENGTH_BYTES as u64;
    segment::read(file, offset, frame_bytes.min(end - offset))
}

/// Stores the confirmed position, without a sync.
fn write_position(files: &dyn Files, path: &Path, position: Position) -> io::Result<()> {
    let payload = [
        position.segment.to_le_bytes(),
        position.offset.to_le_bytes(),
    ]
    .concat();
    let record = record::seal(CONFIRMED_FILE.as_bytes(), &payload);
    files.create(path)?.write_at(&record, 0)
}

/// Reads the confirmed position. Returns `None` if its file is missing or damaged.
fn read_position(files: &dyn Files, path: &Path) -> Option<Position> {
    let file = files.open(path).ok()?;
    let bytes = segment::read(&*file, 0, CONFIRMED_BYTES_MAX).ok()?;
    let payload = record::open(CONFIRMED_FILE.as_bytes(), &bytes).ok()?;
    let (segment, offset) = payload.split_first_chunk()?;
    Some(Position {
        segment: u64::from_le_bytes(*segment),
        offset: u64::from_le_bytes(offset.try_into().ok()?),
    })
}
