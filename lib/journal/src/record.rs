//! Records with a format byte and a checksum.
//!
//! A record is `[format u8][CRC-32 of key, format and payload, u32 little-endian][payload]`. The
//! checksum includes the key, so a valid record under the wrong key is detected too.

/// The format that this build writes.
const FORMAT: u8 = 1;
/// Bytes before the payload.
pub(crate) const HEAD_BYTES: usize = 5;

/// Why a record can't be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    /// Its end is missing.
    #[error("the record is incomplete")]
    Short,
    /// A newer version wrote it.
    #[error(
        "the record's format is {0}, and this version knows 1: was it written by a newer version?"
    )]
    Format(u8),
    /// Its bytes have changed, or it belongs to another key.
    #[error("the checksum does not match")]
    Checksum,
}

fn checksum(key: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(&[FORMAT]);
    hasher.update(payload);
    hasher.finalize()
}

/// Returns the record with this key and payload.
#[must_use]
pub fn seal(key: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(HEAD_BYTES + payload.len());
    seal_into(&mut record, key, payload);
    record
}

/// Appends the record with this key and payload to `output`.
pub(crate) fn seal_into(output: &mut Vec<u8>, key: &[u8], payload: &[u8]) {
    output.push(FORMAT);
    output.extend_from_slice(&checksum(key, payload).to_le_bytes());
    output.extend_from_slice(payload);
}

/// Returns the payload of the record with this key.
///
/// # Errors
/// If the record is damaged, or was sealed with another key.
pub fn open<'r>(key: &[u8], record: &'r [u8]) -> Result<&'r [u8], BadRecord> {
    let (head, payload) = record
        .split_at_checked(HEAD_BYTES)
        .ok_or(BadRecord::Short)?;
    if head[0] != FORMAT {
        return Err(BadRecord::Format(head[0]));
    }
    if head[1..] != checksum(key, payload).to_le_bytes() {
        return Err(BadRecord::Checksum);
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn opening_reverses_sealing(key: Vec<u8>, payload: Vec<u8>) {
            let record = seal(&key, &payload);
            prop_assert_eq!(open(&key, &record), Ok(&payload[..]));
        }

        #[test]
        fn any_flipped_bit_is_detected(
            payload in prop::collection::vec(any::<u8>(), 1..64),
            at: usize,
            bit in 0..8_u8
        ) {
            let mut record = seal(b"k", &payload);
            let at = at % record.len();
            record[at] ^= 1 << bit;
            prop_assert!(open(b"k", &record).is_err());
        }

        #[test]
        fn any_bytes_are_opened_or_rejected(bytes: Vec<u8>) {
            let _ = open(b"k", &bytes);
        }
    }

    #[test]
    fn a_record_under_the_wrong_key_is_detected() {
        assert_eq!(open(b"b", &seal(b"a", b"x")), Err(BadRecord::Checksum));
    }
}
