//! Packs a set of files into one compressed string, as the cluster stores it.

use std::{collections::BTreeMap, io::Read};

use base64::{Engine, engine::general_purpose::STANDARD};
use model::{FileSet, file_set::UNPACKED_BYTES_MAX};

/// The compression level. It is high, because files are packed once and sent to every node.
const LEVEL: i32 = 15;

/// Packs files by their names.
///
/// # Errors
/// A message that describes the error.
pub fn pack(files: &BTreeMap<String, String>) -> Result<FileSet, String> {
    let json = serde_json::to_vec(files).map_err(|error| error.to_string())?;
    if json.len() > UNPACKED_BYTES_MAX {
        let bytes = json.len() >> 20;
        let bytes_max = UNPACKED_BYTES_MAX >> 20;
        return Err(format!(
            "the files have {bytes} MiB, but may have at most {bytes_max} MiB"
        ));
    }
    let packed = zstd::bulk::compress(&json, LEVEL).map_err(|error| error.to_string())?;
    Ok(FileSet {
        packed: STANDARD.encode(packed),
        skip_unsupported: false,
    })
}

/// Returns the files of a set by their names.
///
/// # Errors
/// The set is damaged.
pub fn unpack(set: &FileSet) -> Result<BTreeMap<String, String>, String> {
    let damaged = |reason: &dyn std::fmt::Display| format!("can't be unpacked: {reason}");
    let packed = STANDARD
        .decode(&set.packed)
        .map_err(|error| damaged(&error))?;
    let unpacking = zstd::stream::read::Decoder::new(&*packed).map_err(|error| damaged(&error))?;
    let mut json = Vec::new();
    let bytes_max = UNPACKED_BYTES_MAX as u64;
    unpacking
        .take(bytes_max + 1)
        .read_to_end(&mut json)
        .map_err(|error| damaged(&error))?;
    if json.len() > UNPACKED_BYTES_MAX {
        return Err(damaged(&"the files are too large"));
    }
    serde_json::from_slice(&json).map_err(|error| damaged(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_the_same_after_unpacking() {
        let files = BTreeMap::from([
            ("a.yaml".to_owned(), "openapi: 3.1.0\n".repeat(1_000)),
            ("b".into(), "".into()),
        ]);
        let set = pack(&files).unwrap();
        assert!(set.packed.len() < 200);
        assert_eq!(unpack(&set).unwrap(), files);
    }

    #[test]
    fn damaged_and_huge_sets_are_refused() {
        let huge = BTreeMap::from([("a".to_owned(), "a".repeat(UNPACKED_BYTES_MAX))]);
        assert!(pack(&huge).unwrap_err().contains("at most 16 MiB"));
        // A few bytes that unpack to a gigabyte.
        let bomb = zstd::bulk::compress(&vec![b' '; 64 << 20], LEVEL).unwrap();
        for packed in ["?".to_owned(), "AAAA".to_owned(), STANDARD.encode(bomb)] {
            assert!(
                unpack(&FileSet {
                    packed,
                    skip_unsupported: false
                })
                .unwrap_err()
                .starts_with("can't be unpacked")
            );
        }
    }
}
