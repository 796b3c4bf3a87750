//! An encrypted file is the list of the writes to it. Stored bytes are never written again, so a
//! torn write can't destroy an earlier one.
//!
//! Each write becomes one extent for each block that it touches:
//! `[MAGIC][offset u64][length u16][size of the message u16][message]`, in big-endian. The message
//! has the written bytes without the zeros at their end, so preallocated space takes almost none.
//!
//! The file ends before the first extent that can't be decrypted. So damage looks like a file that
//! has lost its last writes, which the layers above detect. The tag of an extent also covers the
//! tag before it. So a leftover behind a torn write never becomes valid again.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, ErrorKind, Read},
    sync::Arc,
};

use parking_lot::Mutex;

use super::Cipher;
use crate::{
    files::{OpenFile, Sequential},
    segment,
};

/// The first bytes of each extent, and so of the file.
pub(super) const MAGIC: &[u8] = b"PHXCRYP1";
/// The size of an extent without its message.
const HEAD_BYTES: u64 = 20;
/// No extent crosses a multiple of this offset. So a small read decrypts little.
const BLOCK_BYTES: u64 = 8 << 10;
/// How much is read at once while a file is opened.
const SCAN_BYTES: usize = 64 << 10;

/// The authentication tag at the end of a message.
type Tag = [u8; 16];

/// The part of a write that lies within one block.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    /// Its offset in the content.
    offset: u64,
    /// Its length in the content.
    length: u16,
    /// The size of its encrypted message.
    message_bytes: u16,
    /// The end of the stored file before this extent.
    previous_tail: Tail,
}

impl Extent {
    fn encode_head(&self) -> Vec<u8> {
        let length = self.length.to_be_bytes();
        let message_bytes = self.message_bytes.to_be_bytes();
        [
            MAGIC,
            &self.offset.to_be_bytes()[..],
            &length[..],
            &message_bytes[..],
        ]
        .concat()
    }

    /// The associated data of the message. It omits the message's size, because a wrong size
    /// already fails the decryption.
    fn context(&self) -> Vec<u8> {
        [
            &self.previous_tail.tag[..],
            &self.offset.to_be_bytes()[..],
            &self.length.to_be_bytes()[..],
        ]
        .concat()
    }

    fn end(&self) -> u64 {
        self.offset + u64::from(self.length)
    }
}

/// The end of the valid extents in the stored file.
#[derive(Clone, Copy, Default)]
pub(super) struct Tail {
    position: u64,
    /// The tag of the last extent, which the next extent's tag covers.
    tag: Tag,
}

impl Tail {
    fn advance(&mut self, message: &[u8]) {
        self.position += HEAD_BYTES + message.len() as u64;
        self.tag = message.last_chunk().copied().unwrap_or_default();
    }

    /// Returns the bytes to append for a write at offset `offset`, and their extents. Advances the
    /// tail past these bytes.
    pub(super) fn encode(
        &mut self,
        cipher: &Cipher,
        mut bytes: &[u8],
        mut offset: u64,
    ) -> io::Result<(Vec<u8>, Vec<Extent>)> {
        let mut stored = Vec::new();
        let mut extents = Vec::new();
        while !bytes.is_empty() {
            let room = BLOCK_BYTES - offset % BLOCK_BYTES;
            let length = u16::try_from(room.min(bytes.len() as u64)).map_err(io::Error::other)?;
            let (part, rest) = bytes.split_at(length.into());

            let mut extent = Extent {
                offset,
                length,
                // Known only after the encryption, whose context does not include it.
                message_bytes: 0,
                previous_tail: *self,
            };
            let message = cipher.encrypt(&extent.context(), trim_trailing_zeros(part));
            extent.message_bytes = u16::try_from(message.len()).map_err(io::Error::other)?;

            stored.extend_from_slice(&extent.encode_head());
            stored.extend_from_slice(&message);
            self.advance(&message);
            extents.push(extent);
            bytes = rest;
            offset = extent.end();
        }
        Ok((stored, extents))
    }

    /// Reads the next extent, and advances the tail. Returns `None` if the extent is damaged.
    fn decode(&mut self, cipher: &Cipher, input: &mut impl Read) -> io::Result<Option<Extent>> {
        // The magic only identifies the file type. The tag decides whether the extent is valid.
        let _magic: [u8; MAGIC.len()] = read_array(input)?;
        let offset = u64::from_be_bytes(read_array(input)?);
        let length = u16::from_be_bytes(read_array(input)?);
        let message_bytes = u16::from_be_bytes(read_array(input)?);
        let extent = Extent {
            offset,
            length,
            message_bytes,
            previous_tail: *self,
        };

        let mut message = vec![0; usize::from(message_bytes)];
        input.read_exact(&mut message)?;
        if cipher.decrypt(&extent.context(), &message).is_none() {
            return Ok(None);
        }
        self.advance(&message);
        Ok(Some(extent))
    }
}

fn trim_trailing_zeros(bytes: &[u8]) -> &[u8] {
    match bytes.iter().rposition(|byte| *byte != 0) {
        Some(last) => &bytes[..=last],
        None => &[],
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Where the content is stored.
#[derive(Default)]
struct Index {
    /// The extents of each block, the oldest first.
    blocks: BTreeMap<u64, Vec<Extent>>,
    /// The length of the content.
    length: u64,
}

impl Index {
    fn add(&mut self, extent: Extent) {
        self.length = self.length.max(extent.end());
        self.blocks
            .entry(extent.offset / BLOCK_BYTES)
            .or_default()
            .push(extent);
    }

    /// Returns the extents with bytes from offset `from` up to, but not including, `to`.
    fn overlapping(&self, from: u64, to: u64) -> Vec<Extent> {
        self.blocks
            .range(from / BLOCK_BYTES..=to / BLOCK_BYTES)
            .flat_map(|(_, extents)| extents)
            .filter(|extent| extent.offset < to && extent.end() > from)
            .copied()
            .collect()
    }
}

/// The content of an encrypted file.
pub(super) struct EncryptedFile {
    stored: Arc<dyn OpenFile>,
    cipher: Cipher,
    /// Locked during a write. Readers don't need it, so they don't wait for a write that hangs.
    tail: Mutex<Tail>,
    index: Mutex<Index>,
}

impl EncryptedFile {
    /// Reads and verifies the whole stored file.
    pub(super) fn open(stored: Arc<dyn OpenFile>, cipher: Cipher) -> io::Result<Self> {
        let mut tail = Tail::default();
        let mut index = Index::default();
        let mut input = BufReader::with_capacity(SCAN_BYTES, Sequential::new(stored.clone()));
        loop {
            match tail.decode(&cipher, &mut input) {
                Ok(Some(extent)) => index.add(extent),
                Ok(None) => break,
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            }
        }

        Ok(Self {
            stored,
            cipher,
            tail: Mutex::new(tail),
            index: Mutex::new(index),
        })
    }

    /// Returns the bytes of an extent. If it was damaged since the file was opened, they are zeros.
    /// Then the checksums of the layer above report damage, as they do in a plain file.
    fn read_extent(&self, extent: &Extent) -> io::Result<Vec<u8>> {
        let position = extent.previous_tail.position + HEAD_BYTES;
        let message = segment::read(&*self.stored, position, extent.message_bytes.into())?;
        let mut plain = self
            .cipher
            .decrypt(&extent.context(), &message)
            .unwrap_or_default();
        plain.resize(extent.length.into(), 0);
        Ok(plain)
    }
}

impl OpenFile for EncryptedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let to_index = |distance: u64| usize::try_from(distance).map_err(io::Error::other);
        let end = offset
            .saturating_add(bytes.len() as u64)
            .min(self.length()?)
            .max(offset);
        let bytes = &mut bytes[..to_index(end - offset)?];
        bytes.fill(0);

        // Older extents come first, so later writes overwrite earlier ones. Gaps stay zero.
        let extents = self.index.lock().overlapping(offset, end);
        for extent in extents {
            let from = extent.offset.max(offset);
            let to = extent.end().min(end);
            let plain = self.read_extent(&extent)?;
            let part = &plain[to_index(from - extent.offset)?..to_index(to - extent.offset)?];
            bytes[to_index(from - offset)?..to_index(to - offset)?].copy_from_slice(part);
        }
        Ok(bytes.len())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut tail = self.tail.lock();
        // Advance a copy, so that the tail is unchanged if the write fails.
        let mut next = *tail;
        let (stored, extents) = next.encode(&self.cipher, bytes, offset)?;
        self.stored.write_at(&stored, tail.position)?;
        *tail = next;

        let mut index = self.index.lock();
        for extent in extents {
            index.add(extent);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.stored.sync()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.index.lock().length)
    }

    fn unreadable_bytes(&self) -> io::Result<u64> {
        let tail = self.tail.lock();
        Ok(self.stored.length()?.saturating_sub(tail.position))
    }
}
