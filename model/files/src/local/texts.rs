//! Reads the text files of a schema or a rule set.

mod rules;
mod schema;

use std::path::{Path, PathBuf};

use model::{
    Kind,
    files::{TEXTS_BYTES_MAX, Texts},
    private_keys,
};
use walkdir::WalkDir;

use super::DiskFile;
use crate::{Error, read};

/// The maximum number of files that are read from folders.
const FILES_MAX: usize = 10_000;
/// The maximum nesting depth of folders.
const DEPTH_MAX: usize = 16;

/// Reads a schema or a rule set from files, folders and standard input (`-`), and a rule set also
/// from archives. Adds a warning for each file that is left out, but may have been meant.
///
/// # Errors
/// There are no files, or they are unreadable, too large, not text, or have a private key.
pub fn read_texts(
    kind: Kind,
    paths: &[String],
    warnings: &mut Vec<String>,
) -> Result<Texts, Error> {
    let texts = if kind == Kind::RuleSet {
        rules::collect_files(paths, warnings)?
    } else {
        schema::collect_files(paths, warnings)?
    };

    let bytes: usize = texts.values().map(String::len).sum();
    if bytes > TEXTS_BYTES_MAX {
        let mebibytes = bytes >> 20;
        let limit = TEXTS_BYTES_MAX >> 20;
        return Err(Error::usage(format!(
            "the files have {mebibytes} MiB, but may have at most {limit} MiB"
        )));
    }
    private_keys::check_files(kind, &texts).map_err(|error| Error::invalid(error.to_string()))?;
    Ok(texts)
}

/// Reads a file, or the files of a folder whose relative paths pass `is_wanted`, into `files`.
/// Returns the other files of the folder.
fn add(path: &str, is_wanted: fn(&str) -> bool, files: &mut Texts) -> Result<Vec<PathBuf>, Error> {
    if !Path::new(path).is_dir() {
        files.insert(DiskFile::single(Path::new(path))?.name, read(path)?);
        return Ok(Vec::new());
    }

    let mut ignored = Vec::new();
    for file in find(Path::new(path))? {
        if !is_wanted(&file.name) {
            ignored.push(file.path);
            continue;
        }
        if files.len() >= FILES_MAX {
            let message = format!("{path} has more than {FILES_MAX} files");
            return Err(Error::usage(message));
        }
        // Reading a pipe would never end.
        if file.path.exists() && !file.path.is_file() {
            let message = format!("{} is not a regular file", file.path.display());
            return Err(Error::usage(message));
        }
        files.insert(file.name, read(&file.path.to_string_lossy())?);
    }
    Ok(ignored)
}

/// Lists the files of a folder, or a single file.
pub(super) fn find(root: &Path) -> Result<Vec<DiskFile>, Error> {
    if !root.is_dir() {
        return Ok(vec![DiskFile::single(root)?]);
    }

    let mut files = Vec::new();
    let walk = WalkDir::new(root).follow_links(true).sort_by_file_name();
    // macOS keeps the attributes of a file in a binary file `._NAME`.
    let entries = walk.into_iter().filter_entry(|entry| {
        entry.depth() == 0 || !entry.file_name().as_encoded_bytes().starts_with(b"._")
    });
    for entry in entries {
        match entry {
            Ok(entry) if !entry.file_type().is_dir() => {
                files.push(DiskFile::new(root, entry.into_path())?);
            }
            Ok(entry) if entry.depth() > DEPTH_MAX => {
                return Err(Error::usage(format!(
                    "{} has too many levels of subdirectories",
                    root.display()
                )));
            }
            Ok(_) => {}
            Err(error) => match error.path() {
                // A broken link is only an error if its name is wanted.
                Some(path) if path.is_symlink() && !path.exists() => {
                    files.push(DiskFile::new(root, path.to_owned())?);
                }
                _ => return Err(Error::usage(error.to_string())),
            },
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_folder_have_their_paths_as_names() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("a/b")).unwrap();
        for name in ["one.proto", "a/b/two.proto", "a/notes.txt", "._one.proto"] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }

        let paths = [dir.path().display().to_string()];
        let files = read_texts(Kind::Schema, &paths, &mut Vec::new()).unwrap();
        assert_eq!(
            files.keys().collect::<Vec<_>>(),
            ["a/b/two.proto", "one.proto"]
        );
        assert_eq!(files["a/b/two.proto"], "a/b/two.proto");
    }

    #[test]
    fn a_folder_has_a_limited_depth_and_number_of_files() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_str().unwrap();
        let deepest = folder.path().join("d/".repeat(DEPTH_MAX));
        std::fs::create_dir_all(&deepest).unwrap();
        std::fs::write(deepest.join("a"), "").unwrap();

        let mut files: Texts = (1..FILES_MAX)
            .map(|number| (number.to_string(), String::new()))
            .collect();
        assert_eq!(add(path, |_| true, &mut files), Ok(Vec::new()));
        let error = add(path, |_| true, &mut files).unwrap_err();
        assert!(error.text.contains("has more than"), "{error}");

        std::fs::create_dir(deepest.join("d")).unwrap();
        let error = add(path, |_| true, &mut Texts::new()).unwrap_err();
        assert!(error.text.contains("too many levels"), "{error}");
    }
}
