//! The names and chunks of a version's files, and how this list is stored in chunks itself.
//!
//! The *root* has the digests of the list's *parts*, as `{"parts": [DIGEST, …]}`, and its own
//! digest names the version. A part has some files in the order of their paths, as
//! `[[PATH, BYTES, [DIGEST, …]], …]`. The paths decide where a part ends. So a release that
//! changes, adds or deletes a file has only one or two new parts, however long its list is.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CHUNK_BYTES, Chunk, Digest, FILE_BYTES_MAX, FILES_MAX};

/// The maximum length of a file's path.
pub const PATH_BYTES_MAX: usize = 1_024;
/// The minimum number of files in each part but the last. It limits the size of the root.
const PART_FILES_MIN: usize = 16;
/// The average number of further paths until a part ends.
const PART_END_EVERY: u32 = 16;
/// A part also ends when it is this large, so that it fits into a chunk.
const PART_BYTES: usize = CHUNK_BYTES / 2;
/// The maximum number of parts in a list.
const PARTS_MAX: usize = FILES_MAX / PART_FILES_MIN + 1;
/// The approximate memory for a file of a compiled site, without its path and its digests.
const ENTRY_BYTES: usize = 160;

/// A file of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListedFile")]
pub struct File {
    /// The size of the file.
    pub bytes: u64,
    /// The digests of its chunks, in order. Each chunk but the last has 512 KiB.
    pub chunks: Box<[Digest]>,
}

impl File {
    /// Describes the file with these chunks.
    pub fn new(chunks: &[Chunk]) -> Self {
        Self {
            bytes: chunks.iter().map(|chunk| chunk.data().len() as u64).sum(),
            chunks: chunks.iter().map(Chunk::digest).collect(),
        }
    }

    /// Returns a digest that only depends on the contents.
    pub fn digest(&self) -> Digest {
        match *self.chunks {
            [only] => only,
            _ => Digest::new(&Vec::from_iter(self.chunks.iter().flat_map(|part| part.0))),
        }
    }

    /// Returns the memory that a site needs to list this file under `path`.
    pub fn list_bytes(&self, path: &str) -> usize {
        ENTRY_BYTES + path.len() + size_of_val(&*self.chunks)
    }

    /// Returns the digest and the size of each chunk.
    pub fn sized_chunks(&self) -> impl Iterator<Item = (Digest, u64)> {
        let full = CHUNK_BYTES as u64;
        let chunks = self.chunks.iter().zip(0_u64..);
        chunks.map(move |(digest, index)| {
            (*digest, self.bytes.saturating_sub(index * full).min(full))
        })
    }
}

/// Why a list of files is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    /// The list has too many files.
    #[error("there are more than {FILES_MAX} files")]
    TooMany,
    /// The file with this path is too large.
    #[error(
        "{0} has more than {max} MiB, which is the limit for a file",
        max = FILE_BYTES_MAX >> 20
    )]
    TooLarge(String),
    /// This path is not relative and plain.
    #[error(
        "{0:?} can't be the path of a file: it may have {PATH_BYTES_MAX} bytes, but no backslash, \
         no control character, and no part that is empty, `.` or `..`"
    )]
    Path(String),
    /// The chunks of a list don't have its format.
    #[error("the list of the files is malformed")]
    Malformed,
}

/// The files of a version by their paths, such as `assets/app.js`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileList(BTreeMap<Box<str>, File>);

/// The chunks of a [`FileList`].
#[derive(Debug, Clone)]
pub struct EncodedList {
    /// The root. Its digest names the version.
    pub root: Chunk,
    /// Each part, with the paths of its files.
    pub parts: Vec<(Chunk, Vec<Box<str>>)>,
}

impl EncodedList {
    /// Returns the parts, and then the root.
    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.parts.iter().map(|(part, _)| part).chain([&self.root])
    }
}

#[derive(Serialize, Deserialize)]
struct Root {
    parts: Vec<Digest>,
}

impl FileList {
    /// Adds a file, or replaces the file with this path.
    ///
    /// # Errors
    /// The path is not valid, or the file exceeds a limit.
    pub fn insert(&mut self, path: &str, file: File) -> Result<(), ListError> {
        let is_valid_path = path.len() <= PATH_BYTES_MAX
            && !path.contains(|char: char| char == '\\' || char.is_control())
            && path.split('/').all(|part| !matches!(part, "" | "." | ".."));
        if !is_valid_path {
            return Err(ListError::Path(path.chars().take(200).collect()));
        }
        if file.bytes > FILE_BYTES_MAX {
            return Err(ListError::TooLarge(path.to_owned()));
        }
        if file.chunks.len() as u64 != file.bytes.div_ceil(CHUNK_BYTES as u64) {
            return Err(ListError::Malformed);
        }
        if self.0.len() >= FILES_MAX && !self.0.contains_key(path) {
            return Err(ListError::TooMany);
        }
        self.0.insert(path.into(), file);
        Ok(())
    }

    /// Returns the files by their paths.
    pub fn files(&self) -> &BTreeMap<Box<str>, File> {
        &self.0
    }

    /// Returns the files below a folder, such as `/assets`, `/assets/` or `/`.
    pub fn below(&self, folder: &str) -> impl Iterator<Item = (&str, &File)> + use<'_> {
        let mut prefix = folder.trim_matches('/').to_owned();
        if !prefix.is_empty() {
            prefix.push('/');
        }
        let files = self.0.range(Box::<str>::from(prefix.as_str())..);
        files
            .map(|(path, file)| (&**path, file))
            .take_while(move |(path, _)| path.starts_with(&prefix))
    }

    /// Returns the size of all files.
    pub fn bytes(&self) -> u64 {
        self.0.values().map(|file| file.bytes).sum()
    }

    /// Returns the memory that a site needs to list all files.
    pub fn list_bytes(&self) -> usize {
        let files = self.0.iter();
        files.map(|(path, file)| file.list_bytes(path)).sum()
    }

    /// Splits the list into its chunks. Equal lists have equal chunks.
    pub fn encode(&self) -> EncodedList {
        let mut parts = Vec::new();
        let mut paths = Vec::new();
        let mut json = Vec::new();
        for (index, (path, file)) in self.0.iter().enumerate() {
            json.push(if paths.is_empty() { b'[' } else { b',' });
            serde_json::to_writer(&mut json, &(path, file.bytes, &file.chunks))
                .expect("a tuple of texts and numbers is JSON");
            paths.push(path.clone());

            let is_boundary = paths.len() >= PART_FILES_MIN
                && crc32fast::hash(path.as_bytes()).is_multiple_of(PART_END_EVERY);
            if is_boundary || json.len() >= PART_BYTES || index + 1 == self.0.len() {
                json.push(b']');
                let part = Chunk::new(std::mem::take(&mut json));
                parts.push((part, std::mem::take(&mut paths)));
            }
        }

        let root = Root {
            parts: parts.iter().map(|(part, _)| part.digest()).collect(),
        };
        let root = Chunk::new(serde_json::to_vec(&root).expect("a list of texts is JSON"));
        EncodedList { root, parts }
    }

    /// Returns the digests of the parts in a root.
    pub(super) fn parts_of(root: &Chunk) -> Result<Vec<Digest>, ListError> {
        let Root { parts } =
            serde_json::from_slice(root.data()).map_err(|_| ListError::Malformed)?;
        if parts.len() > PARTS_MAX {
            return Err(ListError::TooMany);
        }
        Ok(parts)
    }

    /// Adds the files of a part, which must sort after the files that the list has.
    pub(super) fn add_part(&mut self, part: &Chunk) -> Result<(), ListError> {
        let files: Vec<(Box<str>, u64, Box<[Digest]>)> =
            serde_json::from_slice(part.data()).map_err(|_| ListError::Malformed)?;
        for (path, bytes, chunks) in files {
            if self
                .0
                .last_key_value()
                .is_some_and(|(last, _)| *last >= path)
            {
                return Err(ListError::Malformed);
            }
            self.insert(&path, File { bytes, chunks })?;
        }
        Ok(())
    }
}
