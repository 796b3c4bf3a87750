//! The folder in which the scheduled backups of a node share the chunks of the config's files.
//!
//! Each chunk is an encrypted file. The node can't read its old backups, so the time of a file says
//! which backup has last needed it. Other public keys get another folder.

use std::{
    fs::{self, File},
    io::{self, BufReader, Seek},
    path::{Path, PathBuf},
    time::SystemTime,
};

use backup_keys::PublicKey;
use model::files::{Digest, Holder};

/// The number of hexadecimal digits that stand for the public keys in the name of a folder.
const KEYS_DIGITS: usize = 8;
/// age encrypts blocks of this size (<https://age-encryption.org/v1>, "Payload").
const AGE_BLOCK_BYTES: u64 = 64 << 10;
/// The size of the tag that follows each of these blocks.
const AGE_TAG_BYTES: u64 = 16;

/// Returns the start of the names of a node's folders. `owner` identifies the node.
fn prefix(owner: &str) -> String {
    format!("files-{owner}-")
}

/// Returns the name of the folder for a node and its public keys.
pub(super) fn name(owner: &str, keys: &[PublicKey]) -> String {
    let mut keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
    keys.sort();
    let digest = Digest::new(keys.concat().as_bytes()).to_string();
    format!("{}{}", prefix(owner), &digest[..KEYS_DIGITS])
}

/// Returns the path of a chunk in a folder. Its name shows no team.
pub(crate) fn chunk_path(folder: &Path, holder: &Holder, digest: Digest) -> PathBuf {
    let team = holder.0.as_ref().map_or("", model::Name::as_str);
    let name = Digest::new(format!("{team}/{digest}").as_bytes());
    folder.join(format!("{name}.chunk"))
}

/// Records that the backup of this time needs a chunk of `chunk_bytes`. Returns `false` if the file
/// must be written, because it is missing or damaged.
pub(super) fn mark_needed(path: &Path, chunk_bytes: u64, time: SystemTime) -> io::Result<bool> {
    let file = match File::options().read(true).write(true).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    let metadata = file.metadata()?;

    // The node can't decrypt the file, so it only checks the header and the length. The size of a
    // header is random.
    let mut input = BufReader::new(&file);
    if age::Decryptor::new_buffered(&mut input).is_err() {
        return Ok(false);
    }
    let tag_bytes = chunk_bytes.div_ceil(AGE_BLOCK_BYTES) * AGE_TAG_BYTES;
    if metadata.len() != input.stream_position()? + chunk_bytes + tag_bytes {
        return Ok(false);
    }

    if metadata.modified()? < time {
        file.set_modified(time)?;
    }
    Ok(true)
}

/// Deletes the chunks of a node that no backup since `oldest` needs, and its empty folders.
pub(super) fn prune(backups: &Path, owner: &str, oldest: SystemTime) -> io::Result<()> {
    for entry in fs::read_dir(backups)? {
        let folder = entry?;
        if !folder
            .file_name()
            .to_string_lossy()
            .starts_with(&prefix(owner))
        {
            continue;
        }
        let mut is_empty = true;
        for entry in fs::read_dir(folder.path())? {
            let file = entry?;
            if file.metadata()?.modified()? < oldest {
                fs::remove_file(file.path())?;
            } else {
                is_empty = false;
            }
        }
        if is_empty {
            fs::remove_dir(folder.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{io::Write, time::Duration};

    use super::*;

    fn encrypt(chunk: &[u8]) -> Vec<u8> {
        let (encryptor, _) = backup_keys::encryptor_with_throwaway_key(&[]).unwrap();
        let mut writer = encryptor.wrap_output(Vec::new()).unwrap();
        writer.write_all(chunk).unwrap();
        writer.finish().unwrap()
    }

    #[test]
    fn a_file_with_a_wrong_length_or_header_must_be_written_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for chunk_bytes in [1, 64 << 10, (64 << 10) + 1] {
            let is_kept = |content: &[u8]| {
                fs::write(&file, content).unwrap();
                mark_needed(file.path(), chunk_bytes as u64, SystemTime::UNIX_EPOCH).unwrap()
            };
            let whole = encrypt(&vec![7; chunk_bytes]);
            assert!(is_kept(&whole));
            assert!(!is_kept(&whole[..whole.len() - 1]));
            assert!(!is_kept(&[&whole[..], b"\n"].concat()));
            assert!(!is_kept(&vec![0; whole.len()]));
            assert!(!is_kept(&[]));
        }
    }

    #[test]
    fn only_the_chunks_of_deleted_backups_of_this_node_are_deleted() {
        let backups = tempfile::tempdir().unwrap();
        let now = SystemTime::now();
        let later = now + Duration::from_secs(3_600);
        let create = |owner: &str, text: &str| {
            let folder = backups.path().join(name(owner, &[]));
            fs::create_dir_all(&folder).unwrap();
            let path = chunk_path(&folder, &Holder(None), Digest::new(text.as_bytes()));
            assert!(!mark_needed(&path, 4, now).unwrap());
            fs::write(&path, encrypt(text.as_bytes())).unwrap();
            path
        };
        let paths = [create("a", "old"), create("a", "used"), create("b", "old")];
        assert!(mark_needed(&paths[1], 4, later).unwrap());
        assert!(mark_needed(&paths[1], 4, now).unwrap());

        prune(backups.path(), "a", later).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, true, true]);
    }
}
