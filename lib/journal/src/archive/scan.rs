//! Finds the records and the damage in the bytes of a segment.

use crate::{frame, segment::RECORD};

/// The maximum size of the frame with a header. A header and a record with more than 4 bytes of
/// content are larger.
const HEAD_FRAME_BYTES_MAX: usize = 32;

/// A part of a segment.
pub(super) enum Entry<'b> {
    Record {
        time_s: u64,
        content: &'b [u8],
    },
    /// Bytes from `at` that are no frame. Zeros count too, because an archive does not preallocate.
    Damage {
        at: usize,
    },
}

impl Entry<'_> {
    /// The time of a record.
    pub(super) fn time_s(&self) -> Option<u64> {
        match self {
            Self::Record { time_s, .. } => Some(*time_s),
            Self::Damage { .. } => None,
        }
    }
}

/// Returns the entries of the segment with this number. After damage, each offset is tried: a frame
/// is only valid at its own position.
pub(super) fn scan(number: u64, bytes: &[u8]) -> Vec<Entry<'_>> {
    if bytes.is_empty() {
        return vec![Entry::Damage { at: 0 }];
    }

    let mut entries = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let Ok(Some((payload, frame_bytes))) = frame::open(number, at as u64, &bytes[at..]) else {
            if !matches!(entries.last(), Some(Entry::Damage { .. })) {
                entries.push(Entry::Damage { at });
            }
            at += 1;
            continue;
        };

        // Skip the header, and any record kinds that newer versions may add.
        if let Some((&RECORD, payload)) = payload.split_first()
            && let Some((time_s, content)) = payload.split_first_chunk::<8>()
        {
            // Damage that has hit only the header has lost no record.
            if at <= HEAD_FRAME_BYTES_MAX {
                entries.retain(|entry| entry.time_s().is_some());
            }
            entries.push(Entry::Record {
                time_s: u64::from_le_bytes(*time_s),
                content,
            });
        }
        at += frame_bytes;
    }
    entries
}
