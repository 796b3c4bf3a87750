//! Frames: `[length u32, little-endian][record]`. The checksum of the record includes the position
//! of the frame: its offset in a segment, or its number in a snapshot or backup.
//!
//! After the last frame of a segment there are zeros, written in advance to reserve space. A length
//! of zero ends the segment.

use std::io::{self, BufRead, ErrorKind, Read};

use crate::record::{self, BadRecord};

/// The size of the length field.
pub(crate) const LENGTH_BYTES: usize = 4;
/// The maximum size of a payload, in bytes. Entries of the Raft log have up to 72 MiB.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 80 << 20;
/// A larger buffer only grows with the input, so that a wrong length allocates little.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// The key under which the record is sealed. It makes a frame invalid in any other segment or
/// position.
fn key(segment: u64, offset: u64) -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&segment.to_le_bytes());
    key[8..].copy_from_slice(&offset.to_le_bytes());
    key
}

/// Encodes a frame with this payload for byte `offset` of a segment. Returns `None` if the payload
/// is larger than 80 MiB.
pub fn seal(segment: u64, offset: u64, payload: &[u8]) -> Option<Vec<u8>> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return None;
    }
    encode(&key(segment, offset), payload).ok()
}

fn encode(key: &[u8], payload: &[u8]) -> io::Result<Vec<u8>> {
    let record_bytes = record::HEAD_BYTES + payload.len();
    let length = u32::try_from(record_bytes).map_err(io::Error::other)?;
    let mut frame = Vec::with_capacity(LENGTH_BYTES + record_bytes);
    frame.extend_from_slice(&length.to_le_bytes());
    record::seal_into(&mut frame, key, payload);
    Ok(frame)
}

/// Encodes the frame with this number in a stream.
///
/// # Errors
/// If the record has 4 GiB or more.
pub fn encode_frame(number: u64, payload: &[u8]) -> io::Result<Vec<u8>> {
    encode(&number.to_le_bytes(), payload)
}

/// Reads the frame with this number from a stream, and returns its payload.
///
/// # Errors
/// If the input fails or ends, or if the record is larger than `bytes_max`. The error for a damaged
/// or incomplete record contains a [`BadRecord`].
pub fn read_frame(input: &mut impl Read, number: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
    let invalid = |error: BadRecord| io::Error::new(ErrorKind::InvalidData, error);
    let mut length = [0; LENGTH_BYTES];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > bytes_max {
        return Err(io::Error::other(format!("a frame of {length} bytes")));
    }

    let mut record = Vec::with_capacity(length.min(RESERVED_BYTES_MAX));
    if input.take(length as u64).read_to_end(&mut record)? < length {
        return Err(invalid(BadRecord::Short));
    }
    let payload = record::open(&number.to_le_bytes(), &record).map_err(invalid)?;
    Ok(payload.to_vec())
}

/// Returns the payload of the frame at byte `offset` of a segment, and the size of the frame.
/// Returns `None` at the end of the segment.
pub(crate) fn open(
    segment: u64,
    offset: u64,
    bytes: &[u8],
) -> Result<Option<(&[u8], usize)>, BadRecord> {
    let Some((length, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else {
        return if is_zero(bytes) {
            Ok(None)
        } else {
            Err(BadRecord::Short)
        };
    };

    let length = u32::from_le_bytes(*length) as usize;
    if length == 0 {
        return Ok(None);
    }

    let record = rest.get(..length).ok_or(BadRecord::Short)?;
    let payload = record::open(&key(segment, offset), record)?;
    Ok(Some((payload, LENGTH_BYTES + length)))
}

/// Replaces `bytes` by the next frame of a segment, for [`open`]. After the last frame, `bytes` has
/// only zeros exactly if the rest of the segment has only zeros.
pub(crate) fn read_unverified(input: &mut impl BufRead, bytes: &mut Vec<u8>) -> io::Result<()> {
    bytes.clear();
    input.take(LENGTH_BYTES as u64).read_to_end(bytes)?;
    let length = bytes.first_chunk().copied().map_or(0, u32::from_le_bytes);
    if length != 0 {
        input.take(length.into()).read_to_end(bytes)?;
        return Ok(());
    }

    loop {
        let rest = input.fill_buf()?;
        if rest.is_empty() || !is_zero(rest) {
            bytes.extend_from_slice(rest);
            return Ok(());
        }
        let count = rest.len();
        input.consume(count);
    }
}

/// True if there are only zeros, so nothing was written here.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_frame_is_only_valid_at_its_position(
            segment: u64,
            offset: u64,
            payload: Vec<u8>,
            elsewhere: u64
        ) {
            let frame = seal(segment, offset, &payload).unwrap();
            prop_assert_eq!(
                open(segment, offset, &frame),
                Ok(Some((&payload[..], frame.len())))
            );
            prop_assume!(elsewhere != offset && elsewhere != segment);
            prop_assert!(open(segment, elsewhere, &frame).is_err());
            prop_assert!(open(elsewhere, offset, &frame).is_err());
        }

        #[test]
        fn any_bytes_are_decoded_or_rejected(bytes: Vec<u8>) {
            let _ = open(1, 2, &bytes);
        }
    }

    #[test]
    fn a_segment_is_read_frame_by_frame_and_its_zeros_are_checked_but_not_kept() {
        let frame = seal(1, 0, b"larger than the buffer").unwrap();
        for last_byte in [0, 1] {
            let segment = [&frame[..], &frame, &[0; 1_000], &[last_byte]].concat();
            let mut input = io::BufReader::with_capacity(8, &segment[..]);
            let mut bytes = Vec::new();
            for _ in 0..2 {
                read_unverified(&mut input, &mut bytes).unwrap();
                assert_eq!(bytes, frame);
            }

            read_unverified(&mut input, &mut bytes).unwrap();
            assert_eq!(open(1, 0, &bytes), Ok(None));
            assert_eq!(is_zero(&bytes), last_byte == 0);
            assert!(bytes.len() <= LENGTH_BYTES + 8);
        }
    }

    #[test]
    fn a_payload_that_is_too_large_is_refused() {
        assert_eq!(seal(1, 0, &vec![0; PAYLOAD_BYTES_MAX + 1]), None);
    }

    #[test]
    fn zeros_end_a_segment_and_an_incomplete_frame_is_an_error() {
        assert_eq!(open(1, 0, &[0; 9]), Ok(None));
        assert_eq!(open(1, 0, &[]), Ok(None));
        let frame = seal(1, 0, b"whole").unwrap();
        for cut in 1..frame.len() {
            assert!(open(1, 0, &frame[..cut]).is_err(), "{cut}");
        }
    }
}
