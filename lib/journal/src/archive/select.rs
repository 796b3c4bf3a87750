//! Reads records of an archive.

use std::{io::Read, ops::Range, path::PathBuf, sync::Arc};

use base::clock::Timestamp;

use super::SeriesStore;
use crate::{
    Error,
    files::{Files, OpenFile, Sequential},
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
            });
        }
        Ok(Selection { segments, times_s })
    }
}

impl Selection {
    /// Calls `each` with the time and content of each record, in storage order. Returns an error
    /// for each file that can't be read to its end; the rest of such a file is skipped.
    pub fn read(&self, mut each: impl FnMut(Timestamp, &[u8])) -> Vec<Error> {
        let mut errors = Vec::new();
        for segment in &self.segments {
            if let Err(error) = self.read_segment(segment, &mut each) {
                errors.push(error);
            }
        }
        errors
    }

    fn read_segment(
        &self,
        segment: &OpenSegment,
        each: &mut impl FnMut(Timestamp, &[u8]),
    ) -> Result<(), Error> {
        let mut bytes = Vec::new();
        Sequential::new(segment.file.clone())
            .read_to_end(&mut bytes)
            .map_err(|error| Error::io(&segment.path, &error))?;

        let mut offset = 0;
        loop {
            let (payload, position) = match segment::next_frame(segment.number, &bytes, offset) {
                Ok(frame) => frame,
                // The last record is being written, or its write was interrupted.
                Err(Stop::Torn(_)) if segment.is_newest => return Ok(()),
                Err(Stop::Torn(reason)) => {
                    return Err(Error::damaged_at(&segment.path, offset, reason));
                }
                Err(Stop::End) => return Ok(()),
            };
            offset += position.bytes as u64;

            // Skip the header, and any record kinds that newer versions may add.
            if let Some((&RECORD, payload)) = payload.split_first()
                && let Some((time_s, record)) = payload.split_first_chunk::<8>()
                && self.times_s.contains(&u64::from_le_bytes(*time_s))
            {
                each(Timestamp::from_secs(u64::from_le_bytes(*time_s)), record);
            }
        }
    }
}
