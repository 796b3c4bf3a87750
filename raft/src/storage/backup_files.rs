//! The files of the config in a backup. They follow the snapshot, if its state has any.
//!
//! The section has frames as a snapshot does, numbered from 0. The first byte of a frame says what
//! it is:
//!
//! | byte | rest |
//! |---|---|
//! | `c` | a chunk: the length of its file name (u8), that name, and its bytes |
//! | `s` | the name of the *side folder*, next to the backup, which has the following chunks |
//! | `r` | the file name of a chunk in the side folder |
//! | `d` | the file name of a chunk that was damaged, and is left out |
//! | `e` | nothing. It is the last frame |

use std::{
    collections::BTreeSet,
    io::{self, Read},
    path::Path,
};

use model::{
    Config,
    files::{Chunk, Contents, Digest, Holder, ReadError},
};

use super::{
    chunks::{ChunkId, ChunkPin, Needed, file_name, parse_file_name},
    snapshot::{BACKUP_FRAME_BYTES_MAX, check_end, read_error},
};
use crate::{Error, error::BadRecord};

const CHUNK: u8 = b'c';
const SIDE_FOLDER: u8 = b's';
const REFERENCE: u8 = b'r';
const DAMAGED: u8 = b'd';
const END: u8 = b'e';
/// Up to this size, all files stay in a backup.
const INLINE_BYTES_MAX: u64 = 16 << 20;

/// A frame that is only built when it is read.
enum Frame {
    /// A chunk with its size.
    Chunk(ChunkId, u64),
    SideFolder(String),
    Reference(ChunkId),
    Damaged(ChunkId),
    End,
}

impl Frame {
    /// Returns the payload without the bytes of a chunk.
    fn head(&self) -> Vec<u8> {
        match self {
            Self::Chunk(id, _) => {
                let name = file_name(id);
                let length = u8::try_from(name.len()).expect("the name of a team is short");
                [&[CHUNK, length], name.as_bytes()].concat()
            }
            Self::SideFolder(name) => [&[SIDE_FOLDER], name.as_bytes()].concat(),
            Self::Reference(id) => [&[REFERENCE], file_name(id).as_bytes()].concat(),
            Self::Damaged(id) => [&[DAMAGED], file_name(id).as_bytes()].concat(),
            Self::End => vec![END],
        }
    }
}

/// The section of a backup that is being made. It reads the chunks from the node's disk.
pub(super) struct FilesSection {
    contents: Contents,
    /// Each frame with the offset of its end.
    frames: Vec<(Frame, u64)>,
    /// The number of damaged chunks, which the section leaves out.
    pub(super) skipped: usize,
    _pin: ChunkPin,
}

impl FilesSection {
    /// Lists and verifies the chunks of `config`. `pin` must be older than `config`.
    pub(super) fn new(config: &Config, pin: ChunkPin) -> Self {
        let mut section = Self {
            contents: config.contents.clone(),
            frames: Vec::new(),
            skipped: 0,
            _pin: pin,
        };
        if !config.contents.holders().is_empty() {
            section.add_intact_chunks();
        }
        section
    }

    /// Reads the chunks that the section lacks, and adds the intact ones. A damaged file must not
    /// prevent the backup of everything else.
    pub(super) fn add_intact_chunks(&mut self) {
        let mut verified = BTreeSet::new();
        for (frame, _) in self.frames.drain(..) {
            if let Frame::Chunk(id, _) = frame {
                verified.insert(id);
            }
        }

        let Needed {
            sizes,
            mut unreadable,
        } = Needed::by(&self.contents);
        let mut frames = Vec::new();
        for (id, bytes) in sizes {
            if verified.contains(&id) || self.read_chunk(&id.0, id.1).is_ok() {
                frames.push(Frame::Chunk(id, bytes));
            } else {
                unreadable.insert(id);
            }
        }
        self.skipped = unreadable.len();
        frames.extend(unreadable.into_iter().map(Frame::Damaged));
        self.set_frames(frames.into_iter());
    }

    fn set_frames(&mut self, frames: impl Iterator<Item = Frame>) {
        let overhead = journal::encode_frame(0, &[END]).map_or(0, |frame| frame.len() - 1);
        let mut end = 0;
        self.frames.clear();
        for frame in frames.chain([Frame::End]) {
            end += (overhead + frame.head().len()) as u64;
            if let Frame::Chunk(_, bytes) = frame {
                end += bytes;
            }
            self.frames.push((frame, end));
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.frames.last().map_or(0, |(_, end)| *end)
    }

    pub(super) fn read_chunk(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
        self.contents.read_chunk(holder, digest)
    }

    /// Replaces the chunks by references to a side folder, and returns them. Few files stay, so
    /// that most backups need no second place.
    pub(super) fn move_aside(&mut self, folder: &str) -> Vec<(ChunkId, u64)> {
        if self.bytes() <= INLINE_BYTES_MAX {
            return Vec::new();
        }
        let mut aside = Vec::new();
        let mut frames = vec![Frame::SideFolder(folder.to_owned())];
        for (frame, _) in self.frames.drain(..) {
            match frame {
                Frame::Chunk(id, bytes) => {
                    frames.push(Frame::Reference(id.clone()));
                    aside.push((id, bytes));
                }
                Frame::Damaged(_) => frames.push(frame),
                Frame::SideFolder(_) | Frame::Reference(_) | Frame::End => {}
            }
        }
        self.set_frames(frames.into_iter());
        aside
    }

    /// Reads from byte `offset` on, up to the end of its frame. Returns the number of bytes read.
    pub(super) fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let number = self.frames.partition_point(|(_, end)| *end <= offset);
        let Some((frame, end)) = self.frames.get(number) else {
            return Ok(0);
        };
        let mut payload = frame.head();
        if let Frame::Chunk((holder, digest), _) = frame {
            let chunk = self.read_chunk(holder, *digest).map_err(io::Error::other)?;
            payload.extend_from_slice(chunk.data());
        }

        let encoded = journal::encode_frame(number as u64, &payload)?;
        let left = usize::try_from(end - offset).map_err(io::Error::other)?;
        let rest = &encoded[encoded.len() - left..];
        let count = rest.len().min(bytes.len());
        bytes[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }
}

/// A chunk in a backup.
pub enum BackupChunk<'b> {
    /// The backup has the bytes.
    Inline(Chunk),
    /// The chunk with this digest is in the side folder with this name.
    Aside(&'b str, Digest),
    /// The chunk with this digest was damaged when the backup was made, and is left out.
    Damaged(Digest),
}

/// Reads and verifies the section, and calls `on_chunk` for each chunk.
pub(super) fn read<E: From<Error>>(
    path: &Path,
    input: &mut impl Read,
    mut on_chunk: impl FnMut(&Holder, BackupChunk<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut side_folder = String::new();
    for number in 0.. {
        let damaged =
            |error| Error::bad_record(path, format!("frame {number} of its files"), error);
        let malformed = || damaged(BadRecord::payload("it is malformed"));
        let parse_id = |name: &[u8]| parse_file_name(str::from_utf8(name).ok()?);

        let frame = journal::read_frame(input, number, BACKUP_FRAME_BYTES_MAX)
            .map_err(|error| damaged(read_error(error)))?;
        match &frame[..] {
            [CHUNK, length, rest @ ..] => {
                let parts = rest.split_at_checked(usize::from(*length));
                let (name, data) = parts.ok_or_else(malformed)?;
                let (holder, _) = parse_id(name).ok_or_else(malformed)?;
                on_chunk(&holder, BackupChunk::Inline(Chunk::new(data)))?;
            }
            [SIDE_FOLDER, name @ ..] => {
                let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
                if !name.iter().all(is_plain) {
                    return Err(malformed().into());
                }
                side_folder = String::from_utf8_lossy(name).into_owned();
            }
            [REFERENCE, name @ ..] => {
                let (holder, digest) = parse_id(name).ok_or_else(malformed)?;
                on_chunk(&holder, BackupChunk::Aside(&side_folder, digest))?;
            }
            [DAMAGED, name @ ..] => {
                let (holder, digest) = parse_id(name).ok_or_else(malformed)?;
                on_chunk(&holder, BackupChunk::Damaged(digest))?;
            }
            [END] => break,
            _ => return Err(malformed().into()),
        }
    }
    Ok(check_end(path, input)?)
}
