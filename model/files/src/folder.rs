//! Finds the YAML and JSON files of a directory.
//!
//! A file such as `a.yaml.bak` is refused, because `--prune` would delete its objects if it were
//! ignored.

use std::path::{Path, PathBuf};

use crate::{Error, STDIN_PATH};

/// The file name extensions of documents, in upper or lower case.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// The maximum nesting depth of directories. Guards against symlink loops.
const DEPTH_MAX: usize = 16;

/// A file or folder that is not used as a document, but may have been meant as one.
#[derive(Debug)]
pub struct Problem {
    /// The file or folder.
    pub path: String,
    /// Its fault, and what to do.
    pub message: &'static str,
}

impl Problem {
    fn new(path: &Path, message: &'static str) -> Self {
        let path = path.display().to_string();
        Self { path, message }
    }
}

/// Returns the documents in a directory and its subdirectories. Any other path is returned
/// unchanged. Files with doubtful names are added to `problems`.
///
/// # Errors
/// The same as for [`list`].
pub fn files(path: &str, problems: &mut Vec<Problem>) -> Result<Vec<String>, Error> {
    if path == STDIN_PATH || !Path::new(path).is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    list(Path::new(path), &EXTENSIONS, 0, &mut files, problems)?;
    if files.is_empty() {
        let message = "the folder has no .yaml, .yml or .json file";
        problems.push(Problem::new(Path::new(path), message));
    }
    Ok(files)
}

/// Adds the documents in `folder` to `files`, sorted by name. Hidden files and editor backups are
/// ignored. Other files that look like documents are reported as problems: if they were ignored,
/// `--prune` would delete their objects.
///
/// # Errors
/// Fails if a directory can't be read, or is nested too deeply.
pub fn list(
    folder: &Path,
    extensions: &[&str],
    depth: usize,
    files: &mut Vec<String>,
    problems: &mut Vec<Problem>,
) -> Result<(), Error> {
    if depth > DEPTH_MAX {
        return Err(Error::usage(format!(
            "{}: folders are nested more than {DEPTH_MAX} levels deep",
            folder.display()
        )));
    }

    let entries = sorted_entries(folder)
        .map_err(|error| Error::usage(format!("{}: {error}", folder.display())))?;
    for path in entries {
        let file_name = path.file_name().unwrap_or_default();
        let name = file_name.to_string_lossy().to_lowercase();
        let is_hidden_or_backup = name.starts_with(['.', '#']) || name.ends_with('~');
        if is_hidden_or_backup || name == "lost+found" {
            continue;
        }

        let mut suffixes = extensions.iter().map(|extension| format!(".{extension}"));
        if path.is_dir() {
            list(&path, extensions, depth + 1, files, problems)?;
        } else if suffixes.clone().any(|suffix| name.ends_with(&suffix)) {
            files.push(path.display().to_string());
        } else if !path.exists() {
            problems.push(Problem::new(&path, "the target of this link is missing"));
        } else if suffixes.any(|suffix| name.contains(&suffix)) {
            // A name such as `routes.yaml.new`.
            let message = "is this a document? Rename it to end with .yaml, .yml or .json, or to \
                           begin with a dot if not";
            problems.push(Problem::new(&path, message));
        }
    }
    Ok(())
}

fn sorted_entries(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        paths.push(entry?.path());
    }
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_with_only_ignored_files_is_a_problem() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join(".git")).unwrap();
        for ignored in [
            ".#a.yaml",
            "._a.yaml",
            ".git/x.yaml",
            "a.yaml~",
            "#a.yaml#",
            "README.md",
        ] {
            std::fs::write(folder.path().join(ignored), "").unwrap();
        }

        let mut problems = Vec::new();
        assert!(
            files(folder.path().to_str().unwrap(), &mut problems)
                .unwrap()
                .is_empty()
        );
        assert!(
            problems.len() == 1 && problems[0].message.contains("no .yaml"),
            "{problems:?}"
        );
    }

    #[test]
    fn a_link_to_a_missing_folder_is_a_problem() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("a.yaml"), "").unwrap();
        std::os::unix::fs::symlink("missing", folder.path().join("team")).unwrap();
        let mut problems = Vec::new();
        files(folder.path().to_str().unwrap(), &mut problems).unwrap();
        assert!(
            problems.len() == 1 && problems[0].path.ends_with("/team"),
            "{problems:?}"
        );
    }

    #[test]
    fn a_folder_that_contains_itself_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(folder.path(), folder.path().join("self")).unwrap();
        assert!(
            files(folder.path().to_str().unwrap(), &mut Vec::new())
                .unwrap_err()
                .text
                .contains("nested")
        );
    }
}
