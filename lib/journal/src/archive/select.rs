//! Reads records of an archive.

use std::{io::Read, ops::Range, path::PathBuf, sync::Arc};

use base::clock::Timestamp;

use super::SeriesStore;
use crate::{
    Error,
    files::{Files, OpenFile, Sequential},
    frame::LENGTH_BYTES,
    segment::{self, RECORD, Stop},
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
    /// True for the newest segment of the series, which may be written at the same time.
    is_newest: bool,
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
                is_newest: index + 1 == self.segments.len(),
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
    /// Calls `each` with the time and content of each record, in storage order. Returns the rest of
    /// each file that can't be read to its end.
    pub fn read(&self, mut each: impl FnMut(Timestamp, &[u8])) -> Vec<Unreadable> {
        let mut unreadable = Vec::new();
        for segment in &self.segments {
            let mut times_s = segment.times_s.clone();
            let result = segment.read(|time_s, record| {
                times_s.start = time_s.saturating_sub(segment.lateness_s);
                if self.times_s.contains(&time_s) {
                    each(Timestamp::from_secs(time_s), record);
                }
            });
            if let Err(error) = result {
                unreadable.push(Unreadable { error, times_s });
            }
        }
        unreadable
    }
}

impl OpenSegment {
    fn read(&self, mut each: impl FnMut(u64, &[u8])) -> Result<(), Error> {
        let mut bytes = Vec::new();
        Sequential::new(self.file.clone())
            .read_to_end(&mut bytes)
            .map_err(|error| Error::io(&self.path, &error))?;

        let mut offset = 0;
        loop {
            let (payload, position) = match segment::next_frame(self.number, &bytes, offset) {
                Ok(frame) => frame,
                // The last record is being written, or its write was interrupted.
                Err(Stop::Torn(_))
                    if self.is_newest && !has_next_frame(self.number, &bytes, offset) =>
                {
                    return Ok(());
                }
                Err(Stop::Torn(reason)) => {
                    return Err(Error::damaged_at(&self.path, offset, reason));
                }
                Err(Stop::End) => return Ok(()),
            };
            offset += position.bytes as u64;

            // Skip the header, and any record kinds that newer versions may add.
            if let Some((&RECORD, payload)) = payload.split_first()
                && let Some((time_s, record)) = payload.split_first_chunk::<8>()
            {
                each(u64::from_le_bytes(*time_s), record);
            }
        }
    }
}

/// True if a valid frame follows the invalid one at byte `at`. Then that one is damaged, because an
/// interrupted write is always the last.
pub(super) fn has_next_frame(number: u64, bytes: &[u8], at: u64) -> bool {
    let rest = usize::try_from(at).ok().and_then(|at| bytes.get(at..));
    rest.and_then(<[u8]>::first_chunk::<LENGTH_BYTES>)
        .is_some_and(|length| {
            let next = at + LENGTH_BYTES as u64 + u64::from(u32::from_le_bytes(*length));
            segment::next_frame(number, bytes, next).is_ok()
        })
}
