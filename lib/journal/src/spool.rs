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
    segment::{self, Head, OVERHEAD_BYTES, RECORD, Segment},
};

/// The name of the file with the position after the last confirmed record.
const CONFIRMED: &str = "confirmed";

/// A byte offset in a segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    segment: u64,
    at: u64,
}

/// The result of [`Spool::read`].
#[derive(Debug, Default)]
pub struct Unconfirmed {
    /// The records, the oldest first.
    pub records: Vec<Vec<u8>>,
    /// Damaged records. The later records of their segments are lost.
    pub damage: Vec<Error>,
}

/// A queue of records on a disk, for one writer and one reader.
pub struct Spool {
    files: Arc<dyn Files>,
    folder: PathBuf,
    /// The end of each segment, the oldest first.
    ends: VecDeque<Position>,
    /// The newest segment, unless it is full or belongs to an earlier process.
    newest: Option<Segment>,
    next_number: u64,
    /// The end of the confirmed records.
    confirmed: Position,
    /// The end of the records that were read last.
    read: Position,
}

impl Spool {
    /// Opens the spool in this directory, or creates it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(files: Arc<dyn Files>, folder: &Path) -> Result<Self, Error> {
        let there = files
            .list(folder)
            .map_err(|error| Error::io(folder, &error))?;
        let mut ends = Vec::new();
        for (segment, path) in there
            .iter()
            .filter_map(|path| Some((segment::number(path)?, path)))
        {
            let length = files.open(path).and_then(|file| file.length());
            ends.push(Position {
                segment,
                at: length.map_err(|error| Error::io(path, &error))?,
            });
        }

        ends.sort_unstable();
        // Without this position, some records are read a second time.
        let confirmed = read_position(&*files, &folder.join(CONFIRMED)).unwrap_or_default();
        let last = ends
            .last()
            .map_or(0, |end| end.segment)
            .max(confirmed.segment);
        let next_number = last
            .checked_add(1)
            .ok_or_else(|| Error::damaged(folder, "the newest segment", "no number is left"))?;
        let folder = folder.to_owned();
        let ends = ends.into();
        Ok(Self {
            files,
            folder,
            ends,
            newest: None,
            next_number,
            confirmed,
            read: confirmed,
        })
    }

    /// The size of all segments.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.ends.iter().map(|end| end.at).sum()
    }

    /// True if all records are confirmed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.back().is_none_or(|end| *end <= self.confirmed)
    }

    /// Stores the first of these records, until a segment is full or the spool would have more than
    /// `bytes_max` bytes. Returns their number, which is 0 if the spool is full. They are durable
    /// when this returns.
    ///
    /// # Errors
    /// If the disk fails. Then no record counts as stored, and later calls can succeed.
    pub fn append(
        &mut self,
        records: impl Iterator<Item = Vec<u8>>,
        bytes_max: u64,
    ) -> Result<usize, Error> {
        let segment_bytes = segment::bytes_max(bytes_max);
        let mut room = bytes_max.saturating_sub(self.bytes());
        let mut fitting = records.map_while(|record| {
            room = room.checked_sub(record.len() as u64 + OVERHEAD_BYTES)?;
            Some(record)
        });
        let Some(first) = fitting.next() else {
            return Ok(0);
        };

        let mut newest = match self.newest.take() {
            Some(newest) => newest,
            None => self.next_segment()?,
        };
        let before = newest.end;
        let written = write(
            &mut newest,
            std::iter::once(first).chain(fitting),
            segment_bytes,
        );
        let written = written.map_err(|error| Error::io(&newest.path, &error));
        if written.is_err() {
            // The next records overwrite any bytes that have reached the file.
            newest.end = before;
        }
        if let Some(end) = self.ends.back_mut() {
            end.at = newest.end;
        }
        self.newest = Some(newest).filter(|newest| newest.end < segment_bytes);
        written
    }

    fn next_segment(&mut self) -> Result<Segment, Error> {
        let number = self.next_number;
        let segment = Segment::create(&*self.files, &self.folder, number, &Head::default())?;
        self.next_number = number.saturating_add(1);
        self.ends.push_back(Position {
            segment: number,
            at: segment.end,
        });
        Ok(segment)
    }

    /// Reads the oldest records that are not confirmed, until they have at least this many bytes.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn read(&mut self, bytes: usize) -> Result<Unconfirmed, Error> {
        let mut found = Unconfirmed::default();
        let mut found_bytes = 0;
        let mut position = self.confirmed;
        for end in &self.ends {
            if *end <= position || found_bytes >= bytes {
                continue;
            }
            position = position.max(Position {
                segment: end.segment,
                at: 0,
            });

            let path = segment::path(&self.folder, end.segment);
            let file = match self.files.open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    found.damage.push(Error::io(&path, &error));
                    position = *end;
                    continue;
                }
                opened => opened.map_err(|error| Error::io(&path, &error))?,
            };
            while position < *end && found_bytes < bytes {
                let bytes = read_frame(&*file, position.at, end.at)
                    .map_err(|error| Error::io(&path, &error))?;
                let Ok(Some((payload, length))) =
                    frame::open(position.segment, position.at, &bytes)
                else {
                    let reason = "a record is incomplete or damaged";
                    found.damage.push(Error::damaged(
                        &path,
                        format!("byte {}", position.at),
                        reason,
                    ));
                    position = *end;
                    break;
                };
                position.at += length as u64;

                // Skip the header, and any record kinds that newer versions may add.
                if let Some((&RECORD, record)) = payload.split_first() {
                    found_bytes += record.len();
                    found.records.push(record.to_owned());
                }
            }
        }
        self.read = position;
        Ok(found)
    }

    /// Confirms the records that were read last, and deletes segments without other records. After
    /// a loss of power, confirmed records may be read again.
    ///
    /// # Errors
    /// If the disk fails. This process does not read the records again nevertheless.
    pub fn confirm(&mut self) -> Result<(), Error> {
        if self.confirmed == self.read {
            return Ok(());
        }
        self.confirmed = self.read;

        let written = self.newest.as_ref().map(|newest| newest.number);
        while let Some(end) = self
            .ends
            .front()
            .filter(|end| **end <= self.read && Some(end.segment) != written)
        {
            let path = segment::path(&self.folder, end.segment);
            match self.files.remove(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(Error::io(&path, &error));
                }
                _ => self.ends.pop_front(),
            };
        }

        let path = self.folder.join(CONFIRMED);
        let Position { segment, at } = self.confirmed;
        let record = record::seal(
            CONFIRMED.as_bytes(),
            &[segment.to_le_bytes(), at.to_le_bytes()].concat(),
        );
        let stored = self
            .files
            .create(&path)
            .and_then(|file| file.write_at(&record, 0));
        stored.map_err(|error| Error::io(&path, &error))
    }
}

/// Writes records until the segment has this size, and makes them durable. Returns their number.
fn write(
    segment: &mut Segment,
    records: impl Iterator<Item = Vec<u8>>,
    bytes_max: u64,
) -> io::Result<usize> {
    let mut count = 0;
    for record in records {
        let frame = frame::seal(
            segment.number,
            segment.end,
            &[&[RECORD], &record[..]].concat(),
        );
        segment.append(&frame.ok_or(io::ErrorKind::FileTooLarge)?, 1)?;
        count += 1;
        if segment.end >= bytes_max {
            break;
        }
    }
    segment.file.sync()?;
    Ok(count)
}

/// Reads the length-prefixed frame at offset `at`, without reading past `end`.
fn read_frame(file: &dyn OpenFile, at: u64, end: u64) -> io::Result<Vec<u8>> {
    let start = segment::read(file, at, frame::LENGTH_BYTES as u64)?;
    let Some(length) = start.first_chunk() else {
        return Ok(start);
    };
    segment::read(
        file,
        at,
        (u64::from(u32::from_le_bytes(*length)) + frame::LENGTH_BYTES as u64).min(end - at),
    )
}

fn read_position(files: &dyn Files, path: &Path) -> Option<Position> {
    let bytes = segment::read(&*files.open(path).ok()?, 0, 32).ok()?;
    let (segment, at) = record::open(CONFIRMED.as_bytes(), &bytes)
        .ok()?
        .split_first_chunk()?;
    Some(Position {
        segment: u64::from_le_bytes(*segment),
        at: u64::from_le_bytes(at.try_into().ok()?),
    })
}
