//! A segment: one file of a journal.
//!
//! The payload of each frame begins with a byte for its kind. Kind 0 is the header, which is the
//! first record of each segment. The other kinds belong to the user of the journal.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use prost::Message;

use crate::{
    Error,
    files::{Files, OpenFile},
    frame,
};

/// The record kind of a segment header.
pub(crate) const HEAD: u8 = 0;
/// The kind of records in archives and spools.
pub(crate) const RECORD: u8 = 1;
/// The maximum size of a header, in bytes. Usually it has about 100.
const HEAD_BYTES_MAX: u64 = 1_024;
/// An upper bound for the size of a segment's header plus one record's framing.
pub(crate) const OVERHEAD_BYTES: u64 = 64;
/// The maximum size of a segment of an archive or spool, in bytes.
const BYTES_MAX: u64 = 4 << 20;
/// A full archive or spool has at least this many segments, so that little is deleted at a time.
const COUNT_MIN: u64 = 16;
/// The number of digits in the file name of a segment.
const NAME_DIGITS: usize = 20;
/// With this step, [`Segment::append`] writes no zeros after its frames.
pub(crate) const NO_PREALLOCATION: u64 = 1;

/// The header of a segment: a protobuf message with the end of the previous segment, merged with
/// the caller's state at this point. The state is a message that does not use field 1.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) previous: Option<End>,
    pub(crate) state: Vec<u8>,
}

/// The part of a header that belongs to the journal.
#[derive(Clone, PartialEq, Eq, Message)]
struct Link {
    #[prost(message, optional, tag = "1")]
    previous: Option<End>,
}

/// The end of a segment.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct End {
    /// The number of the segment.
    #[prost(uint64, tag = "1")]
    pub segment: u64,
    /// The offset after its last frame.
    #[prost(uint64, tag = "2")]
    pub at: u64,
}

impl Head {
    /// Returns the payload of the header's frame.
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Concatenating protobuf messages merges them.
        let link = Link {
            previous: self.previous.clone(),
        };
        [&[HEAD], &link.encode_to_vec()[..], &self.state].concat()
    }

    /// Decodes the payload of the header's frame. Callers ignore field 1, so it remains in the
    /// state.
    fn decode(payload: &[u8]) -> Result<Self, String> {
        let Some((&HEAD, state)) = payload.split_first() else {
            return Err("the segment does not begin with a header".to_owned());
        };
        let link = Link::decode(state).map_err(|error| error.to_string())?;
        Ok(Self {
            previous: link.previous,
            state: state.to_owned(),
        })
    }
}

/// The position of a record in a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The number of the segment.
    pub segment: u64,
    /// The offset of the record's frame.
    pub at: u64,
    /// The size of the whole frame.
    pub bytes: usize,
}

/// One file of a journal. It contains a [`Head`], further frames, and zeros after them.
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn OpenFile>,
    /// The position after the last frame.
    pub(crate) end: u64,
    /// The end of the zero-filled, preallocated space.
    reserved: u64,
}

/// The number in the file name of a segment. `None` if the file is not a segment.
pub fn number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    let digits = name.strip_suffix(".log")?;
    if digits.len() != NAME_DIGITS {
        return None;
    }
    digits.parse().ok()
}

/// Returns the number of the segment that follows `newest` in this directory.
pub(crate) fn next_number(folder: &Path, newest: u64) -> Result<u64, Error> {
    newest
        .checked_add(1)
        .ok_or_else(|| Error::damaged(folder, "the newest segment", "no number is left"))
}

/// The path of the segment with this number.
pub fn path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:0NAME_DIGITS$}.log"))
}

/// Returns the numbers of the segments in a directory, in ascending order.
pub(crate) fn list(files: &dyn Files, folder: &Path) -> Result<Vec<u64>, Error> {
    let paths = files
        .list(folder)
        .map_err(|error| Error::io(folder, &error))?;
    let mut numbers: Vec<u64> = paths.iter().filter_map(|path| number(path)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Removes the file of a segment.
pub(crate) fn remove(files: &dyn Files, folder: &Path, number: u64) -> Result<(), Error> {
    let path = path(folder, number);
    files
        .remove(&path)
        .map_err(|error| Error::io(&path, &error))
}

/// Returns the size at which a segment is full, in an archive or spool of at most `total_bytes`.
pub(crate) fn bytes_max(total_bytes: u64) -> u64 {
    (total_bytes / COUNT_MIN).min(BYTES_MAX)
}

impl Segment {
    /// Creates a segment. The file and its name are durable when this returns.
    pub(crate) fn create(
        files: &dyn Files,
        folder: &Path,
        number: u64,
        head: &Head,
    ) -> Result<Self, Error> {
        let path = path(folder, number);
        let io_error = |error: io::Error| Error::io(&path, &error);
        let mut segment = Self {
            number,
            path: path.clone(),
            file: files.create(&path).map_err(io_error)?,
            end: 0,
            reserved: 0,
        };

        segment.write_head(head).map_err(io_error)?;
        files.sync_folder(folder).map_err(io_error)?;
        Ok(segment)
    }

    fn write_head(&mut self, head: &Head) -> io::Result<()> {
        let frame =
            frame::seal(self.number, 0, &head.encode()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.append(&frame, NO_PREALLOCATION)?;
        self.file.sync()
    }

    /// Opens an existing segment without reading its records.
    pub(crate) fn open(files: &dyn Files, folder: &Path, number: u64) -> Result<Self, Error> {
        let path = path(folder, number);
        let file = files
            .open(&path)
            .map_err(|error| Error::io(&path, &error))?;
        let reserved = file.length().map_err(|error| Error::io(&path, &error))?;
        Ok(Self {
            number,
            path,
            file,
            end: 0,
            reserved,
        })
    }

    /// Reads the header. The outer error is a failure of the disk, and the inner error says why the
    /// header is invalid.
    pub(crate) fn read_head(&self) -> Result<Result<Head, String>, Error> {
        let bytes =
            read(&*self.file, 0, HEAD_BYTES_MAX).map_err(|error| Error::io(&self.path, &error))?;
        Ok(match frame::open(self.number, 0, &bytes) {
            Ok(Some((payload, _))) => Head::decode(payload),
            // There is no frame, which fails like a frame that is not a header.
            Ok(None) => Head::decode(&[]),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Reads the whole file.
    pub(crate) fn read_all(&self) -> Result<Vec<u8>, Error> {
        let length = self.file_length()?;
        read(&*self.file, 0, length).map_err(|error| Error::io(&self.path, &error))
    }

    /// The size of the file in bytes, including preallocated space.
    pub(crate) fn file_length(&self) -> Result<u64, Error> {
        self.file
            .length()
            .map_err(|error| Error::io(&self.path, &error))
    }

    /// Makes all written frames durable.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.file
            .sync()
            .map_err(|error| Error::io(&self.path, &error))
    }

    /// Appends frames. When the preallocated space runs out, writes zeros up to the next multiple
    /// of `preallocation_step`, because a sync is faster if the file size doesn't change.
    pub(crate) fn append(&mut self, frames: &[u8], preallocation_step: u64) -> io::Result<()> {
        let end = self.end + frames.len() as u64;
        if end > self.reserved {
            let reserved = end.next_multiple_of(preallocation_step);
            let padded_length = usize::try_from(reserved - self.end).map_err(io::Error::other)?;
            let mut bytes = frames.to_vec();
            bytes.resize(padded_length, 0);
            self.file.write_at(&bytes, self.end)?;
            self.reserved = reserved;
        } else {
            self.file.write_at(frames, self.end)?;
        }
        self.end = end;
        Ok(())
    }

    /// The number of the segment and the position after its last frame.
    pub(crate) fn to_end(&self) -> End {
        End {
            segment: self.number,
            at: self.end,
        }
    }
}

/// Why no more frames can be read from a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stop {
    /// There are only zeros.
    End,
    /// There is an incomplete or damaged frame.
    Torn(String),
}

/// Reads the frame at the start of `rest`, which begins at byte `at` of the segment. Returns its
/// payload and its position.
pub(crate) fn open_frame(segment: u64, rest: &[u8], at: u64) -> Result<(&[u8], Position), Stop> {
    match frame::open(segment, at, rest) {
        Ok(Some((payload, bytes))) => Ok((payload, Position { segment, at, bytes })),
        Ok(None) if frame::is_zero(rest) => Err(Stop::End),
        Ok(None) => Err(Stop::Torn(
            "there are unknown bytes after the last record".to_owned(),
        )),
        Err(error) => Err(Stop::Torn(error.to_string())),
    }
}

/// Reads `length` bytes at offset `at`, or fewer at the end of the file.
pub(crate) fn read(file: &dyn OpenFile, at: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], at + filled as u64)? {
            0 => bytes.truncate(filled),
            more => filled += more,
        }
    }
    Ok(bytes)
}
