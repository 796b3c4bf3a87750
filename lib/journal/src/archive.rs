//! A size-limited archive of timestamped records. It deletes the oldest records by removing files.
//!
//! Only the newest segment of a series is ever written, and only while it is intact. Damage is
//! never repaired, so readers learn of the loss for as long as the segment is kept. An interrupted
//! write counts as damage: it looks the same, and it has lost a record too.
//!
//! Each header says where the previous segment ends, so readers also learn of a segment that was
//! cut or deleted. While the archive is closed, that goes unnoticed for the newest segment, and for
//! the oldest ones of a series that may shrink.
//!
//! There is no index of records. Reading one record reads its file, which has at most 4 MiB, or
//! only that record.
//!
//! Why not redb: its file doubles when it grows and hardly shrinks, so it can't keep a limit of
//! space. A damaged file can also make it panic. Removing whole files works even on a full disk.

mod scan;
mod select;
#[cfg(test)]
mod tests;

use std::{
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use prost::Message;

use self::scan::{Entry, scan};
pub use self::select::{Selection, Unreadable};
use crate::{
    Error,
    files::Files,
    frame,
    segment::{self, End, Head, NO_PREALLOCATION, OVERHEAD_BYTES, RECORD, Segment},
};

/// Records of one kind, such as the summaries of minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Series {
    /// The name of the directory.
    pub name: &'static str,
    /// How long records are kept.
    pub retention: Duration,
    /// The newest records of this span are kept even if the archive is full.
    pub retention_min: Duration,
    /// How far out of order a record's timestamp may be.
    pub lateness_max: Duration,
}

/// The state in the header of a segment.
#[derive(Clone, PartialEq, Eq, Message)]
struct State {
    /// The time of the first record, in seconds.
    #[prost(uint64, tag = "2")]
    first_s: u64,
}

/// The metadata of a segment, which need not be open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SegmentInfo {
    number: u64,
    bytes: u64,
    first_s: u64,
    /// False if damage hides the time of the first record. Then `first_s` is only a lower bound.
    has_known_start: bool,
    /// True if the next segment shows that records are missing after the end of this file.
    is_cut: bool,
}

/// The segments of one series.
struct SeriesStore {
    series: Series,
    folder: PathBuf,
    /// The oldest first.
    segments: Vec<SegmentInfo>,
    /// The newest segment, once something was written to it.
    newest: Option<Segment>,
    /// The number of the empty segment that [`Archive::mark_loss`] has created.
    loss_mark: Option<u64>,
    /// Records before this time have expired, as far as is known.
    expired_until_s: u64,
}

/// Several [`Series`] of records, which share one size limit. Times are stored as whole seconds.
pub struct Archive {
    files: Arc<dyn Files>,
    stores: Vec<SeriesStore>,
    bytes_max: u64,
}

impl Archive {
    /// Opens the archive in this directory, or creates it. If its files have more than `bytes_max`
    /// bytes, the oldest records of the first series are deleted first.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(
        files: Arc<dyn Files>,
        folder: &Path,
        series: &[Series],
        bytes_max: u64,
    ) -> Result<Self, Error> {
        let stores = series
            .iter()
            .map(|series| SeriesStore::open(&*files, folder.join(series.name), *series))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            files,
            stores,
            bytes_max,
        })
    }

    /// The size of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.stores
            .iter()
            .flat_map(|store| &store.segments)
            .map(|segment| segment.bytes)
            .sum()
    }

    /// Changes the size that the files may have, and deletes the oldest records until they fit.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_bytes_max(&mut self, bytes_max: u64) -> Result<(), Error> {
        self.bytes_max = bytes_max;
        self.make_room(0)
    }

    /// Stores a record with this time. `series` is an index into the list of [`Self::open`]. First
    /// deletes old records if there is no room. The record is durable when this returns.
    ///
    /// # Errors
    /// If the disk fails, or the record is larger than 80 MiB. The next record replaces the bytes
    /// of the failed one, so a retry leaves no damage.
    pub fn append(&mut self, series: usize, time: Timestamp, record: &[u8]) -> Result<(), Error> {
        let bytes = record.len() as u64 + OVERHEAD_BYTES;
        let segment_bytes = segment::bytes_max(self.bytes_max);
        if series >= self.stores.len() {
            return Ok(());
        }

        self.make_room(bytes)?;
        self.stores[series].append(&*self.files, time.as_secs(), record, segment_bytes)
    }

    /// Makes the archive report a loss after the newest record of a series, if it is opened again
    /// before another record is stored. The mark is an empty file, which fits on a full disk.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn mark_loss(&mut self, series: usize) -> Result<(), Error> {
        match self.stores.get_mut(series) {
            Some(store) => store.mark_loss(&*self.files),
            None => Ok(()),
        }
    }

    /// Deletes the records that are older than [`Series::retention`] at this time, as far as they
    /// fill whole segments.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_expired(&mut self, now: Timestamp) -> Result<(), Error> {
        for store in &mut self.stores {
            store.remove_expired(&*self.files, now.as_secs())?;
        }
        Ok(())
    }

    /// Removes old segments until `bytes` more bytes fit, or no segment may be removed.
    fn make_room(&mut self, bytes: u64) -> Result<(), Error> {
        while self.bytes() + bytes > self.bytes_max
            && let Some(series) = self.series_to_shrink()
        {
            self.stores[series].remove_oldest(&*self.files)?;
        }
        Ok(())
    }

    /// Of the series that can shrink, returns the first with several segments, or else the first.
    fn series_to_shrink(&self) -> Option<usize> {
        let stores = &self.stores;
        stores
            .iter()
            .position(|store| store.segments.len() > 1 && store.can_shrink())
            .or_else(|| stores.iter().position(SeriesStore::can_shrink))
    }

    /// Returns the records of a series with times in this range. They can be read while others
    /// write to the archive.
    ///
    /// # Errors
    /// If a file can't be opened.
    pub fn select(&self, series: usize, times: Range<Timestamp>) -> Result<Selection, Error> {
        match self.stores.get(series) {
            Some(store) => store.select(&*self.files, times.start.as_secs()..times.end.as_secs()),
            None => Ok(Selection::default()),
        }
    }
}

/// Returns the time of the first record, or `None` if both it and the header are damaged.
fn read_first_s(segment: &Segment, head: Option<&Head>) -> Result<Option<u64>, Error> {
    if let Some(head) = head
        && let Ok(State { first_s }) = State::decode(&head.state[..])
    {
        return Ok(Some(first_s));
    }

    let bytes = segment.read_all()?;
    Ok(scan(segment.number, &bytes).first().and_then(Entry::time_s))
}

impl SegmentInfo {
    /// Returns the time of the last readable record, or else `first_s`.
    fn read_last_s(&self, files: &dyn Files, folder: &Path) -> Result<u64, Error> {
        let bytes = Segment::open(files, folder, self.number)?.read_all()?;
        let entries = scan(self.number, &bytes);
        let last_s = entries.iter().rev().find_map(Entry::time_s);
        Ok(last_s.unwrap_or(self.first_s))
    }
}

impl SeriesStore {
    fn open(files: &dyn Files, folder: PathBuf, series: Series) -> Result<Self, Error> {
        let mut segments = Vec::<SegmentInfo>::new();
        for number in segment::list(files, &folder)? {
            let segment = Segment::open(files, &folder, number)?;
            let head = segment.read_head()?.ok();
            let known_s = read_first_s(&segment, head.as_ref())?;
            let first_s = match (known_s, segments.last()) {
                (Some(first_s), _) => first_s,
                (None, Some(previous)) => previous.read_last_s(files, &folder)?,
                (None, None) => 0,
            };

            if let Some(previous) = segments.last_mut() {
                let end = head.and_then(|head| head.previous);
                previous.is_cut =
                    number - previous.number > 1 || end.is_some_and(|end| end.at > previous.bytes);
            }
            segments.push(SegmentInfo {
                number,
                bytes: segment.file_length()?,
                first_s,
                has_known_start: known_s.is_some(),
                is_cut: false,
            });
        }

        Ok(Self {
            series,
            folder,
            segments,
            newest: None,
            loss_mark: None,
            expired_until_s: 0,
        })
    }

    /// False if the file of a segment was deleted, for example by an operator.
    fn has_file(&self, files: &dyn Files, number: u64) -> bool {
        files.exists(&segment::path(&self.folder, number))
    }

    /// True if there is an oldest segment, and the others cover [`Series::retention_min`].
    fn can_shrink(&self) -> bool {
        let Some((_, others)) = self.segments.split_first() else {
            return false;
        };
        let mut known = others.iter().filter(|other| other.has_known_start);
        let others_s = match (known.next(), known.next_back()) {
            // The clock may have been set back.
            (Some(second), Some(newest)) => newest.first_s.abs_diff(second.first_s),
            _ => 0,
        };
        others_s >= self.series.retention_min.as_secs()
    }

    fn remove_oldest(&mut self, files: &dyn Files) -> Result<(), Error> {
        let number = self.segments[0].number;
        if self.has_file(files, number) {
            segment::remove(files, &self.folder, number)?;
        }
        self.segments.remove(0);
        if self.segments.is_empty() {
            self.newest = None;
        }
        Ok(())
    }

    /// Returns the latest time that a record in the segment at this index can have, or `None` if
    /// that is unknown. The bound is the start of the next segment, plus the allowed lateness.
    /// Segments that start earlier than this one are skipped: they were written after the clock was
    /// set back.
    fn end_s(&self, index: usize) -> Option<u64> {
        let (segment, later) = self.segments.get(index..)?.split_first()?;
        let next = later
            .iter()
            .find(|next| next.has_known_start && next.first_s >= segment.first_s)?;
        let lateness_s = self.series.lateness_max.as_secs();
        Some(next.first_s.saturating_add(lateness_s))
    }

    /// Removes the segments that contain only records that are too old at this time.
    fn remove_expired(&mut self, files: &dyn Files, now_s: u64) -> Result<(), Error> {
        self.expired_until_s = now_s.saturating_sub(self.series.retention.as_secs());
        while let Some(end_s) = self.end_s(0)
            && end_s < self.expired_until_s
        {
            self.remove_oldest(files)?;
        }
        Ok(())
    }

    fn append(
        &mut self,
        files: &dyn Files,
        time_s: u64,
        record: &[u8],
        segment_bytes: u64,
    ) -> Result<(), Error> {
        let last = self.segments.last();
        let has_file = last.is_some_and(|last| self.has_file(files, last.number));
        if !has_file {
            self.newest = None;
        } else if self.newest.is_none() {
            self.newest = self.resume(files)?;
        }

        // A much older record gets a new segment, because reading skips segments by the time of
        // their first record. This happens when a wrong clock was corrected.
        let lateness_s = self.series.lateness_max.as_secs();
        let is_too_old = self
            .segments
            .last()
            .is_some_and(|last| time_s.saturating_add(lateness_s) < last.first_s);
        let bytes = record.len() as u64 + OVERHEAD_BYTES;
        let has_room = |newest: &mut Segment| !is_too_old && newest.end + bytes <= segment_bytes;
        let newest = match self.newest.take_if(has_room) {
            Some(newest) => newest,
            None => self.start_segment(files, time_s)?,
        };
        let newest = self.newest.insert(newest);

        let payload = [&[RECORD], &time_s.to_le_bytes()[..], record].concat();
        let Some(frame) = frame::seal(newest.number, newest.end, &payload) else {
            return Err(Error::TooLarge {
                file: newest.path.clone(),
                bytes: record.len(),
                max: frame::PAYLOAD_BYTES_MAX as u64,
            });
        };
        let previous_end = newest.end;
        let appended = newest
            .append(&frame, NO_PREALLOCATION)
            .and_then(|()| newest.file.sync());
        if let Err(error) = appended {
            newest.end = previous_end;
            return Err(Error::io(&newest.path, &error));
        }

        if let Some(info) = self.segments.last_mut() {
            info.bytes = newest.end;
        }
        // A new segment has replaced the mark with its number.
        let number = newest.number;
        if let Some(mark) = self.loss_mark.take()
            && mark > number
        {
            // An error would make the caller store the record twice.
            let _ = segment::remove(files, &self.folder, mark);
            let _ = files.sync_folder(&self.folder);
        }
        Ok(())
    }

    /// Creates the next segment without a header, which counts as damage once the series is opened.
    fn mark_loss(&mut self, files: &dyn Files) -> Result<(), Error> {
        let number = self.next_number()?;
        self.loss_mark = Some(number);
        let path = segment::path(&self.folder, number);
        files
            .create(&path)
            .and_then(|_| files.sync_folder(&self.folder))
            .map_err(|error| Error::io(&path, &error))
    }

    fn next_number(&self) -> Result<u64, Error> {
        match self.segments.last() {
            Some(last) => segment::next_number(&self.folder, last.number),
            None => Ok(0),
        }
    }

    fn start_segment(&mut self, files: &dyn Files, first_s: u64) -> Result<Segment, Error> {
        let number = self.next_number()?;
        let head = Head {
            previous: self.segments.last().map(|last| End {
                segment: last.number,
                at: last.bytes,
            }),
            state: State { first_s }.encode_to_vec(),
        };
        let segment = Segment::create(files, &self.folder, number, &head).inspect_err(|_| {
            // A file without a header would count as a loss.
            let _ = segment::remove(files, &self.folder, number);
        })?;

        self.segments.push(SegmentInfo {
            number,
            bytes: segment.end,
            first_s,
            has_known_start: true,
            is_cut: false,
        });
        Ok(segment)
    }

    /// Opens the newest segment for writing, unless it is damaged.
    fn resume(&self, files: &dyn Files) -> Result<Option<Segment>, Error> {
        let Some(newest) = self.segments.last() else {
            return Ok(None);
        };

        let mut segment = Segment::open(files, &self.folder, newest.number)?;
        let bytes = segment.read_all()?;
        let entries = scan(segment.number, &bytes);
        let is_damaged = |entry: &Entry<'_>| matches!(entry, Entry::Damage { .. });
        if (bytes.len() as u64) < newest.bytes || entries.iter().any(is_damaged) {
            return Ok(None);
        }
        segment.end = bytes.len() as u64;
        Ok(Some(segment))
    }
}
