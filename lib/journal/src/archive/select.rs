//! Reads records of an archive.

use std::{io::ErrorKind, ops::Range, path::PathBuf, sync::Arc};

use base::clock::Timestamp;

use super::{
    SeriesStore,
    scan::{Entry, scan},
};
use crate::{
    Error,
    files::{Files, OpenFile},
    segment,
};

/// The segments that may contain the records of a time range. Their files stay open, so they can be
/// read even after they were removed.
#[derive(Default)]
pub struct Selection {
    segments: Vec<OpenSegment>,
    /// The segments whose files were deleted from outside.
    deleted: Vec<Unreadable>,
    times_s: Range<u64>,
}

struct OpenSegment {
    number: u64,
    path: PathBuf,
    file: Arc<dyn OpenFile>,
    /// Its size when it was selected. A later record may be only partly written yet.
    bytes: u64,
    /// True if records are missing after these bytes.
    is_cut: bool,
    /// The times that its records can have.
    times_s: Range<u64>,
    lateness_s: u64,
}

/// The part of a file that can't be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unreadable {
    /// The reason.
    pub error: Error,
    /// The times that its records can have, in Unix seconds.
    pub times_s: Range<u64>,
}

impl SeriesStore {
    pub(super) fn select(
        &self,
        files: &dyn Files,
        times_s: Range<u64>,
    ) -> Result<Selection, Error> {
        let lateness_s = self.series.lateness_max.as_secs();
        let mut segments = Vec::new();
        let mut deleted = Vec::from_iter(self.deleted_start());
        deleted.retain(|part| part.times_s.start < times_s.end && times_s.start < part.times_s.end);
        for (index, segment) in self.segments.iter().enumerate() {
            let is_newer = segment.first_s.saturating_sub(lateness_s) >= times_s.end;
            let is_older = self.end_s(index).is_some_and(|end_s| end_s < times_s.start);
            if is_newer || is_older {
                continue;
            }

            let path = segment::path(&self.folder, segment.number);
            let end_s = self
                .end_s(index)
                .map_or(u64::MAX, |end_s| end_s.saturating_add(1));
            let segment_s = segment.first_s.saturating_sub(lateness_s)..end_s;
            match files.open(&path) {
                Ok(file) => segments.push(OpenSegment {
                    number: segment.number,
                    path,
                    file,
                    bytes: segment.bytes,
                    is_cut: segment.is_cut,
                    times_s: segment_s,
                    lateness_s,
                }),
                Err(error) if error.kind() == ErrorKind::NotFound => deleted.push(Unreadable {
                    error: Error::io(&path, &error),
                    times_s: segment_s,
                }),
                Err(error) => return Err(Error::io(&path, &error)),
            }
        }
        Ok(Selection {
            segments,
            deleted,
            times_s,
        })
    }

    /// Returns the segments before the oldest, if they can have been removed neither for room nor
    /// for their age.
    fn deleted_start(&self) -> Option<Unreadable> {
        let oldest = self.segments.first()?;
        let lateness_s = self.series.lateness_max.as_secs();
        let end_s = oldest.first_s.saturating_add(lateness_s).saturating_add(1);
        let may_shrink = self.series.retention_min < self.series.retention;
        if oldest.number == 0 || may_shrink || end_s <= self.expired_until_s {
            return None;
        }
        Some(Unreadable {
            error: Error::damaged(&self.folder, "the oldest segments", "the files are missing"),
            times_s: self.expired_until_s..end_s,
        })
    }
}

impl Selection {
    /// Calls `each` with the time and content of each record, in storage order. Returns the parts
    /// of the files that can't be read.
    pub fn read(&self, mut each: impl FnMut(Timestamp, &[u8])) -> Vec<Unreadable> {
        let mut unreadable = self.deleted.clone();
        for segment in &self.segments {
            unreadable.extend(segment.read(|time_s, record| {
                if self.times_s.contains(&time_s) {
                    each(Timestamp::from_secs(time_s), record);
                }
            }));
        }
        unreadable
    }
}

impl OpenSegment {
    fn read(&self, mut each: impl FnMut(u64, &[u8])) -> Vec<Unreadable> {
        let mut times_s = self.times_s.clone();
        let bytes = match segment::read(&*self.file, 0, self.bytes) {
            Ok(bytes) => bytes,
            Err(error) => {
                let error = Error::io(&self.path, &error);
                return vec![Unreadable { error, times_s }];
            }
        };

        let mut entries = scan(self.number, &bytes);
        let is_cut = self.is_cut || (bytes.len() as u64) < self.bytes;
        if is_cut && !matches!(entries.last(), Some(Entry::Damage { .. })) {
            entries.push(Entry::Damage { at: bytes.len() });
        }

        // The records before and after the damage bound its times.
        let mut unreadable = Vec::new();
        let mut entries = entries.into_iter().peekable();
        while let Some(entry) = entries.next() {
            match entry {
                Entry::Record { time_s, content } => {
                    times_s.start = time_s.saturating_sub(self.lateness_s);
                    each(time_s, content);
                }
                Entry::Damage { at } => {
                    let end_s = match entries.peek() {
                        Some(Entry::Record { time_s, .. }) => {
                            time_s.saturating_add(self.lateness_s).saturating_add(1)
                        }
                        _ => times_s.end,
                    };
                    unreadable.push(Unreadable {
                        error: Error::damaged_at(&self.path, at as u64, "there is no valid record"),
                        times_s: times_s.start..end_s,
                    });
                }
            }
        }
        unreadable
    }
}
