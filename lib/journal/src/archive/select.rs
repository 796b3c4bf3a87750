//! Reads records of an archive.

use std::{ops::Range, path::PathBuf, sync::Arc};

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
    times_s: Range<u64>,
}

struct OpenSegment {
    number: u64,
    path: PathBuf,
    file: Arc<dyn OpenFile>,
    /// Its size when it was selected. A later record may be only partly written yet.
    bytes: u64,
    /// The times that its records can have.
    times_s: Range<u64>,
    lateness_s: u64,
}

/// The part of a file that can't be read.
#[derive(Debug, PartialEq, Eq)]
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
        for (index, segment) in self.segments.iter().enumerate() {
            let is_newer = segment.first_s.saturating_sub(lateness_s) >= times_s.end;
            let is_older = self.end_s(index).is_some_and(|end_s| end_s < times_s.start);
            if is_newer || is_older {
                continue;
            }

            let path = segment::path(&self.folder, segment.number);
            let file = files
                .open(&path)
                .map_err(|error| Error::io(&path, &error))?;
            segments.push(OpenSegment {
                number: segment.number,
                path,
                file,
                bytes: segment.bytes,
                times_s: segment.first_s.saturating_sub(lateness_s)
                    ..self
                        .end_s(index)
                        .map_or(u64::MAX, |end_s| end_s.saturating_add(1)),
                lateness_s,
            });
        }
        Ok(Selection { segments, times_s })
    }
}

impl Selection {
    /// Calls `each` with the time and content of each record, in storage order. Returns the parts
    /// of the files that can't be read.
    pub fn read(&self, mut each: impl FnMut(Timestamp, &[u8])) -> Vec<Unreadable> {
        let mut unreadable = Vec::new();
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

        // The records before and after the damage bound its times.
        let mut unreadable = Vec::new();
        let mut entries = scan(self.number, &bytes).into_iter().peekable();
        while let Some(entry) = entries.next() {
            match entry {
                Entry::Record {
                    time_s, content, ..
                } => {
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
