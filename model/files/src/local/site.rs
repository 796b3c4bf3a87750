//! Finds the files of a site, and refuses files that must not become public.

use std::{ffi::OsStr, fs, io::Read, path::Path};

use base::{
    key_material::is_key_file,
    pem::{self, Content, Fault, ReadError},
    text_file,
};
use memchr::memmem;
use model::files::{FILE_BYTES_MAX, FILES_MAX, ListError};
use walkdir::WalkDir;

use super::{Collected, DiskFile};
use crate::Error;

/// The only name with a leading dot that is uploaded (RFC 8615).
const WELL_KNOWN: &str = ".well-known";
/// Up to this size, a file may also be a private key in UTF-16.
const KEY_FILE_BYTES_MAX: usize = 64 << 10;
/// The size of the shortest private key in DER format, which is one for Ed25519.
const KEY_BYTES_MIN: usize = 48;
/// The tag with which each private key in DER format begins.
const DER_SEQUENCE: u8 = 0x30;

/// Adds the files of a folder, or a single file. Only one file is in memory at a time.
pub(super) fn read(root: &Path, collected: &mut Collected) -> Result<(), Error> {
    let files = find(root)?;
    if files.is_empty() {
        return Err(Error::invalid(format!(
            "{} has no files. Names that begin with a dot are left out",
            root.display()
        )));
    }

    for file in &files {
        // One byte beyond the limit is enough to refuse a file that has grown.
        let mut contents = Vec::new();
        fs::File::open(&file.path)
            .and_then(|opened| opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut contents))
            .map_err(|error| Error::unreadable_path(&file.path, &error))?;
        if has_private_key(&contents) {
            let reason = "has a private key, which everybody could download: remove the key";
            return Err(refuse(&file.path, reason));
        }
        collected.add_from_disk(file, &contents)?;
    }
    Ok(())
}

/// Lists the files of a folder, or a single file.
pub(super) fn find(root: &Path) -> Result<Vec<DiskFile>, Error> {
    let real_root = fs::canonicalize(root).map_err(|error| Error::unreadable_path(root, &error))?;
    if !real_root.is_dir() {
        if root.file_name().is_some_and(is_hidden) {
            return Ok(Vec::new());
        }
        check_file(root)?;
        return Ok(vec![DiskFile::single(root)?]);
    }

    let mut files = Vec::new();
    let walk = WalkDir::new(root).follow_links(true).sort_by_file_name();
    let visible = walk
        .into_iter()
        .filter_entry(|entry| entry.depth() == 0 || !is_hidden(entry.file_name()));
    for entry in visible {
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => {
                // The filter does not see a broken link, such as the lock of an editor.
                let path = error.path().unwrap_or(root);
                if path != root && path.file_name().is_some_and(is_hidden) {
                    continue;
                }
                return Err(match error.io_error() {
                    Some(cause) => Error::unreadable_path(path, cause),
                    None => refuse(path, "is a link to a folder that contains it: delete it"),
                });
            }
        };

        let path = entry.path();
        if entry.path_is_symlink() {
            let target =
                fs::canonicalize(path).map_err(|error| Error::unreadable_path(path, &error))?;
            let Ok(target) = target.strip_prefix(&real_root) else {
                let reason =
                    "is a link that leaves the folder: replace it with a copy, or delete it";
                return Err(refuse(path, reason));
            };
            // Kubernetes mounts the files of a ConfigMap as links into `..data`.
            let mut names = target.iter();
            if names.any(|name| is_hidden(name) && !name.as_encoded_bytes().starts_with(b"..")) {
                let reason = "is a link to a hidden file: replace it with a copy, or delete it";
                return Err(refuse(path, reason));
            }
        }
        if entry.file_type().is_dir() {
            continue;
        }

        check_file(path)?;
        if files.len() >= FILES_MAX {
            return Err(refuse(root, &format!("has more than {FILES_MAX} files")));
        }
        files.push(DiskFile::new(root, entry.into_path())?);
    }
    Ok(files)
}

fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".") && name != WELL_KNOWN
}

fn check_file(path: &Path) -> Result<(), Error> {
    let metadata = fs::metadata(path).map_err(|error| Error::unreadable_path(path, &error))?;
    if !metadata.is_file() {
        return Err(refuse(path, "is neither a regular file nor a folder"));
    }
    if metadata.len() > FILE_BYTES_MAX {
        let error = ListError::TooLarge(path.display().to_string());
        return Err(Error::invalid(error.to_string()));
    }
    Ok(())
}

fn refuse(path: &Path, reason: &str) -> Error {
    Error::invalid(format!("{} {reason}", path.display()))
}

/// True if a file has a private key that parses. Manuals and libraries have the markers of PEM with
/// a placeholder between them, which is no key.
fn has_private_key(contents: &[u8]) -> bool {
    if is_der_key(contents) {
        return true;
    }
    let decoded = match contents.len() {
        ..=KEY_FILE_BYTES_MAX => text_file::decode(contents).ok(),
        _ => None,
    };
    let contents = decoded.as_deref().map_or(contents, str::as_bytes);
    let has = |word: &str| memmem::find(contents, word.as_bytes()).is_some();
    if !has("PRIVATE KEY") && !has("\"kty\"") {
        return false;
    }

    let text = String::from_utf8_lossy(contents);
    let start = text.trim_start();
    match pem::read_stored(&text, Content::PrivateKey) {
        Ok(blocks) => blocks
            .iter()
            .any(|block| block.der.len() >= KEY_BYTES_MIN && block.der[0] == DER_SEQUENCE),
        // A file with a key in another format, such as OpenSSH's.
        Err(ReadError::Block {
            fault: Fault::KeyFormat,
            ..
        }) if start.starts_with('-') => is_key_file(&text),
        // A JSON Web Key, or a set of them.
        Err(_) => start.starts_with('{') && is_key_file(&text),
    }
}

/// True for a key in PKCS #1, PKCS #8 or SEC 1. Each is one sequence that begins with the version 0
/// or 1.
fn is_der_key(contents: &[u8]) -> bool {
    let (length, rest) = match contents {
        [DER_SEQUENCE, 0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
        [DER_SEQUENCE, 0x81, length, rest @ ..] | [DER_SEQUENCE, length, rest @ ..] => {
            (u16::from(*length), rest)
        }
        _ => return false,
    };
    contents.len() >= KEY_BYTES_MIN
        && rest.len() == usize::from(length)
        && matches!(rest, [2, 1, 0 | 1, ..])
}

#[cfg(test)]
mod tests {
    use std::os::unix::{ffi::OsStrExt, fs::symlink, net::UnixListener};

    use super::*;

    /// Returns the names of the files of a folder that `fill` has filled, or the error.
    fn names(fill: impl FnOnce(&Path)) -> Result<Vec<String>, String> {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("site");
        fs::create_dir(&root).unwrap();
        fill(&root);

        let mut collected = Collected::default();
        read(&root, &mut collected).map_err(|error| error.text)?;
        let paths = collected.list.files().keys();
        Ok(paths.map(ToString::to_string).collect())
    }

    fn assert_refused(cause: &str, fill: impl FnOnce(&Path)) {
        let error = names(fill).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }

    fn write(root: &Path, name: &str) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }

    #[test]
    fn hidden_files_are_left_out_and_links_within_the_folder_are_followed() {
        let names = names(|root| {
            for name in [".env", ".git/HEAD", ".well-known/a", "v2/.hidden", "v2/b"] {
                write(root, name);
            }
            symlink("v2", root.join("latest")).unwrap();
            symlink("missing", root.join(".#lock")).unwrap();
        });
        assert_eq!(names.unwrap(), [".well-known/a", "latest/b", "v2/b"]);
    }

    #[test]
    fn a_folder_that_cannot_be_served_safely_is_refused() {
        assert_refused("has no files", |root| write(root, ".env"));
        assert_refused("leaves the folder", |root| {
            write(root, "../outside");
            symlink("../outside", root.join("a")).unwrap();
        });
        assert_refused("hidden file", |root| {
            write(root, ".env");
            symlink(".env", root.join("a")).unwrap();
        });
        assert_refused("private key", |root| {
            let ed25519 = [&[0x30, 46, 2, 1, 0][..], &[7; 43]].concat();
            fs::write(root.join("key.der"), ed25519).unwrap();
        });
        assert_refused("contains it", |root| symlink(".", root.join("a")).unwrap());
        assert_refused("/a: ", |root| symlink("missing", root.join("a")).unwrap());
        assert_refused("regular file", |root| {
            UnixListener::bind(root.join("a")).unwrap();
        });
        assert_refused("not UTF-8", |root| {
            fs::write(root.join(OsStr::from_bytes(b"\xff")), "").unwrap();
        });
        assert_refused("backslash", |root| write(root, "a\\b"));
        assert_refused("64 MiB", |root| {
            let file = fs::File::create(root.join("a")).unwrap();
            file.set_len(FILE_BYTES_MAX + 1).unwrap();
        });
    }

    #[test]
    fn only_a_private_key_that_parses_is_refused() {
        let pem = |label: &str, body: &str| {
            format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
        };
        let start = "MC4CAQAwBQYDK2VwBCIEI";
        let key = pem("PRIVATE KEY", &format!("{start}{}", "A".repeat(43)));
        for (text, is_key) in [
            (format!("const key = {key:?};"), true),
            (pem("OPENSSH PRIVATE KEY", &"A".repeat(64)), true),
            (format!(r#"{{"kty":"EC","d":"{}"}}"#, "A".repeat(43)), true),
            (pem("PRIVATE KEY", &format!("{start}...")), false),
            (pem("PRIVATE KEY", &"A".repeat(64)), false),
            (r#"{"kty":"EC","x":"a"}"#.to_owned(), false),
        ] {
            assert_eq!(has_private_key(text.as_bytes()), is_key, "{text}");
        }
        assert_refused("a has a private key", |root| {
            fs::write(root.join("a"), &key).unwrap();
        });
    }
}
