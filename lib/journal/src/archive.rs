//! A size-limited archive of timestamped records. It deletes the oldest records by removing files.
//!
//! Only the newest segment of a series is ever written. A torn record is zeroed before the next
//! write. So corruption loses only the later records of the same segment.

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

pub use self::select::Selection;
use crate::{
    Error,
    files::Files,
    frame,
    segment::{self, Head, OVERHEAD_BYTES, RECORD, Segment, Stop},
};

/// Records of one kind, such as the summaries of minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Series {
    /// The name of the directory.
    pub name: &'static str,
    /// How long records are kept.
    pub retention: Duration,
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

/// A segment that is not open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stored {
    number: u64,
    bytes: u64,
    first_s: u64,
}

struct SeriesStore {
    series: Series,
    folder: PathBuf,
    /// The oldest first.
    segments: Vec<Stored>,
    /// The newest segment, once something was written to it.
    newest: Option<Segment>,
}

/// Several [`Series`] of records, which share one size limit. Times are stored as whole seconds.
pub struct Archive {
    files: Arc<dyn Files>,
    shelves: Vec<SeriesStore>,
    bytes_max: u64,
}

impl Archive {
    /// Opens the archive in this directory, or creates it. If its files have more than `bytes_max`
    /// bytes, the oldest records of the first series are deleted first. Segments without a valid
    /// header are deleted at once.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(
        files: Arc<dyn Files>,
        folder: &Path,
        series: &[Series],
        bytes_max: u64,
    ) -> Result<Self, Error> {
        let shelf = |series: &Series| SeriesStore::open(&*files, folder.join(series.name), *series);
        let shelves = series.iter().map(shelf).collect::<Result<_, _>>()?;
        Ok(Self {
            files,
            shelves,
            bytes_max,
        })
    }

    /// The size of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shelves
            .iter()
            .flat_map(|shelf| &shelf.segments)
            .map(|segment| segment.bytes)
            .sum()
    }

    /// Changes the size that the files may have, and deletes the oldest records until they fit.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_bytes_max(&mut self, bytes_max: u64) -> Result<(), Error> {
        self.bytes_max = bytes_max;
        while self.bytes() > bytes_max && self.remove_oldest()? {}
        Ok(())
    }

    /// Stores a record with this time in a series, which is named by its position. First deletes
    /// old records if there is no room. The record is durable when this returns.
    ///
    /// # Errors
    /// If the disk fails, or the record is larger than a sixteenth of the archive. Later records
    /// can still be stored.
    pub fn append(&mut self, series: usize, time: Timestamp, record: &[u8]) -> Result<(), Error> {
        let bytes = record.len() as u64 + OVERHEAD_BYTES;
        let segment_bytes = segment::bytes_max(self.bytes_max);
        let Some(shelf) = self.shelves.get(series) else {
            return Ok(());
        };
        if bytes > segment_bytes {
            let file = shelf.folder.clone();
            let max = segment_bytes.saturating_sub(OVERHEAD_BYTES);
            return Err(Error::TooLarge {
                file,
                bytes: record.len(),
                max,
            });
        }
        while self.bytes() + bytes > self.bytes_max && self.remove_oldest()? {}
        self.shelves[series].append(&*self.files, time.as_secs(), record, segment_bytes)
    }

    /// Deletes the records that are older than [`Series::retention`] at this time, as far as they
    /// fill whole segments.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn remove_expired(&mut self, now: Timestamp) -> Result<(), Error> {
        self.shelves
            .iter_mut()
            .try_for_each(|shelf| shelf.remove_expired(&*self.files, now.as_secs()))
    }

    /// Removes the oldest segment of the first series that has several. Returns `false` if there is
    /// none left.
    fn remove_oldest(&mut self) -> Result<bool, Error> {
        let has = |count| move |shelf: &SeriesStore| shelf.segments.len() >= count;
        let shelf = self
            .shelves
            .iter()
            .position(has(2))
            .or_else(|| self.shelves.iter().position(has(1)));
        match shelf {
            Some(shelf) => self.shelves[shelf]
                .remove_oldest(&*self.files)
                .map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the records of a series with times in this range. They can be read while others
    /// write to the archive.
    ///
    /// # Errors
    /// If a file can't be opened.
    pub fn select(&self, series: usize, times: Range<Timestamp>) -> Result<Selection, Error> {
        match self.shelves.get(series) {
            Some(shelf) => shelf.select(&*self.files, times.start.as_secs()..times.end.as_secs()),
            None => Ok(Selection::default()),
        }
    }
}

impl SeriesStore {
    fn open(files: &dyn Files, folder: PathBuf, series: Series) -> Result<Self, Error> {
        let mut segments = Vec::new();
        for number in segment::list(files, &folder)? {
            let segment = Segment::open(files, &folder, number)?;
            match segment
                .head()?
                .ok()
                .and_then(|head| State::decode(&head.state[..]).ok())
            {
                Some(State { first_s }) => {
                    let bytes = segment
                        .file
                        .length()
                        .map_err(|error| Error::io(&segment.path, &error))?;
                    segments.push(Stored {
                        number,
                        bytes,
                        first_s,
                    });
                }
                // The process ended while it created this segment, or the file is damaged.
                None => segment::remove(files, &folder, number)?,
            }
        }
        Ok(Self {
            series,
            folder,
            segments,
            newest: None,
        })
    }

    fn remove_oldest(&mut self, files: &dyn Files) -> Result<(), Error> {
        segment::remove(files, &self.folder, self.segments[0].number)?;
        self.segments.remove(0);
        if self.segments.is_empty() {
            self.newest = None;
        }
        Ok(())
    }

    /// Returns the latest time that a record in the segment at this position can have, or `None` if
    /// that is unknown. A later segment with an earlier time began under a clock that was behind.
    fn end_s(&self, at: usize) -> Option<u64> {
        let (segment, later) = self.segments.get(at..)?.split_first()?;
        let next = later.iter().find(|next| next.first_s >= segment.first_s)?;
        Some(
            next.first_s
                .saturating_add(self.series.lateness_max.as_secs()),
        )
    }

    /// Removes the segments that contain only records that are too old at this time.
    fn remove_expired(&mut self, files: &dyn Files, now_s: u64) -> Result<(), Error> {
        while self
            .end_s(0)
            .is_some_and(|end_s| end_s.saturating_add(self.series.retention.as_secs()) < now_s)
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
        // After a failed write, the next call reads the segment again to find its end.
        let newest = match self.newest.take() {
            Some(newest) => Some(newest),
            None => self.resume(files)?,
        };

        // A much older record gets a new segment, because reading skips segments by the time of
        // their first record. This happens when a wrong clock was corrected.
        let is_too_old = self.segments.last().is_some_and(|last| {
            time_s.saturating_add(self.series.lateness_max.as_secs()) < last.first_s
        });
        let has_room =
            |newest: &Segment| newest.end + record.len() as u64 + OVERHEAD_BYTES <= segment_bytes;
        let mut newest = match newest.filter(|newest| !is_too_old && has_room(newest)) {
            Some(newest) => newest,
            None => self.next_segment(files, time_s)?,
        };
        let payload = [&[RECORD], &time_s.to_le_bytes()[..], record].concat();
        let file = newest.path.clone();
        let bytes = record.len();
        let max = frame::PAYLOAD_BYTES_MAX as u64;
        let frame = frame::seal(newest.number, newest.end, &payload).ok_or(Error::TooLarge {
            file,
            bytes,
            max,
        })?;
        let appended = newest.append(&frame, 1).and_then(|()| newest.file.sync());

        // A failed write may have made the file longer, too.
        if let (Some(stored), Ok(length)) = (self.segments.last_mut(), newest.file.length()) {
            stored.bytes = length;
        }
        appended.map_err(|error| Error::io(&newest.path, &error))?;
        self.newest = Some(newest);
        Ok(())
    }

    fn next_segment(&mut self, files: &dyn Files, first_s: u64) -> Result<Segment, Error> {
        let number = self
            .segments
            .last()
            .map_or(Some(0), |last| last.number.checked_add(1));
        let number = number.ok_or_else(|| {
            Error::damaged(&self.folder, "the newest segment", "no number is left")
        })?;
        let head = Head {
            previous: None,
            state: State { first_s }.encode_to_vec(),
        };
        let segment = Segment::create(files, &self.folder, number, &head)?;
        self.segments.push(Stored {
            number,
            bytes: segment.end,
            first_s,
        });
        Ok(segment)
    }

    /// Opens the newest segment for writing. Zeroes a torn record at its end, so that its bytes
    /// can't be read as part of later records.
    fn resume(&mut self, files: &dyn Files) -> Result<Option<Segment>, Error> {
        let Some(newest) = self.segments.last() else {
            return Ok(None);
        };
        let mut segment = Segment::open(files, &self.folder, newest.number)?;
        let bytes = segment.bytes()?;
        let stop = loop {
            match segment::next_frame(segment.number, &bytes, segment.end) {
                Ok((_, position)) => segment.end += position.bytes as u64,
                Err(stop) => break stop,
            }
        };
        if stop != Stop::End {
            let rest = bytes.len() - usize::try_from(segment.end).unwrap_or(bytes.len());
            let cleared = segment.file.write_at(&vec![0; rest], segment.end);
            cleared
                .and_then(|()| segment.file.sync())
                .map_err(|error| Error::io(&segment.path, &error))?;
        }
        Ok(Some(segment))
    }
}
