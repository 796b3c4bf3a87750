//! Finds the records and the damage in the bytes of a segment.

use crate::{frame, segment::RECORD};

/// A part of a segment, which begins at the byte `at`.
pub(super) enum Entry<'b> {
    Record {
        at: usize,
        time_s: u64,
        content: &'b [u8],
    },
    /// Bytes that are no frame. Zeros count too, because an archive does not preallocate.
    Damage { at: usize },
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
            entries.push(Entry::Record {
                at,
                time_s: u64::from_le_bytes(*time_s),
                content,
            });
        }
        at += frame_bytes;
    }
    entries
}
