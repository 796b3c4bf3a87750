//! Reads the files of an object from the local disk, and says where each of their chunks is.

mod address_list;
mod site;
mod texts;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use model::{
    AddressList, Config, Kind, Name,
    address_list::NETWORKS_FILE,
    document::read_as,
    files::{Chunk, Digest, EncodedList, File, FileList, Texts},
};
use serde_json::Value;

pub use self::texts::read_texts;
use crate::Error;

/// The files of one object. The contents of a site stay on the disk.
pub struct LocalFiles {
    /// The kind of the object.
    pub kind: Kind,
    /// The name of the object.
    pub name: Name,
    list: FileList,
    encoded: EncodedList,
    locations: BTreeMap<Digest, Location>,
}

/// Where the bytes of a chunk are.
enum Location {
    Memory(Chunk),
    Disk {
        path: Arc<Path>,
        offset: u64,
        bytes: usize,
    },
}

impl LocalFiles {
    /// Reads and checks the file or folder at `path`, for an object with the fields `spec`. Adds a
    /// warning for each file that is left out, but may have been meant.
    ///
    /// # Errors
    /// The files can't be read, exceed a limit, or must not be uploaded.
    pub fn read(
        kind: Kind,
        name: Name,
        path: &Path,
        spec: &Value,
        warnings: &mut Vec<String>,
    ) -> Result<Self, Error> {
        let mut collected = Collected::default();
        if kind.has_texts() {
            let paths = [path.display().to_string()];
            collected.add_texts(&read_texts(kind, &paths, warnings)?)?;
        } else if kind == Kind::AddressList {
            let list: AddressList = read_as("", spec).map_err(|violations| {
                let problems = Vec::from_iter(violations.iter().map(ToString::to_string));
                Error::invalid(problems.join("; "))
            })?;
            let lines = address_list::read(path, &list)?;
            collected.add_texts(&Texts::from([(NETWORKS_FILE.to_owned(), lines)]))?;
        } else {
            site::read(path, &mut collected)?;
        }

        let Collected {
            list,
            mut locations,
        } = collected;
        let encoded = list.encode();
        for chunk in encoded.chunks() {
            locations.insert(chunk.digest(), Location::Memory(chunk.clone()));
        }
        Ok(Self {
            kind,
            name,
            list,
            encoded,
            locations,
        })
    }

    /// Returns the digest of the version.
    pub fn digest(&self) -> Digest {
        self.encoded.root.digest()
    }

    /// Returns the digests of the list's parts, and then of its root.
    pub fn list_chunks(&self) -> Vec<Digest> {
        self.encoded.chunks().map(Chunk::digest).collect()
    }

    /// Returns the digests of the chunks of the files that these `parts` list.
    pub fn file_chunks(&self, parts: &BTreeSet<Digest>) -> BTreeSet<Digest> {
        let mut digests = BTreeSet::new();
        for (part, paths) in &self.encoded.parts {
            if parts.contains(&part.digest()) {
                let files = paths.iter().filter_map(|path| self.list.files().get(path));
                digests.extend(files.flat_map(|file| file.chunks.iter().copied()));
            }
        }
        digests
    }

    /// Returns the digest and the size of each chunk, once and in the order of an upload: the
    /// files, the parts of the list, and its root.
    pub fn sized_chunks(&self) -> Vec<(Digest, u64)> {
        let of_files = self.list.files().values().flat_map(File::sized_chunks);
        let of_list = self.encoded.chunks();
        let of_list = of_list.map(|chunk| (chunk.digest(), chunk.data().len() as u64));

        let mut seen = BTreeSet::new();
        of_files
            .chain(of_list)
            .filter(|(digest, _)| seen.insert(*digest))
            .collect()
    }

    /// Returns a chunk. A chunk of a site's file is read again, and verified.
    ///
    /// # Errors
    /// The file has changed since [`LocalFiles::read`], or the version has no such chunk.
    pub fn read_chunk(&self, digest: Digest) -> Result<Chunk, Error> {
        match self.locations.get(&digest) {
            Some(Location::Memory(chunk)) => Ok(chunk.clone()),
            Some(Location::Disk {
                path,
                offset,
                bytes,
            }) => {
                let mut data = vec![0; *bytes];
                let read =
                    fs::File::open(path).and_then(|file| file.read_exact_at(&mut data, *offset));
                let chunk = Chunk::new(data);
                if read.is_err() || chunk.digest() != digest {
                    let message = format!("{} has changed during the upload", path.display());
                    return Err(Error::invalid(message).hint("try again when the build has ended"));
                }
                Ok(chunk)
            }
            None => Err(Error::invalid(format!("the files have no chunk {digest}"))),
        }
    }

    /// Lets `config` have this version without an upload, so that objects which name it can be
    /// checked. Of a site, only the list can be read.
    pub fn assume_in(&self, config: &mut Config) {
        let holder = config.holder_of(&self.name);
        let in_memory = self
            .locations
            .values()
            .filter_map(|location| match location {
                Location::Memory(chunk) => Some(chunk.clone()),
                Location::Disk { .. } => None,
            });
        config.contents.add_in_memory(&holder, in_memory);
        config.contents.assume_version(&holder, self.digest());
    }
}

/// Returns the files that [`LocalFiles::read`] would look at, without reading them.
///
/// # Errors
/// A folder can't be listed, or has an entry that must not be uploaded.
pub(crate) fn find_files(kind: Kind, path: &Path) -> Result<Vec<PathBuf>, Error> {
    if kind == Kind::AddressList {
        return address_list::find(path);
    }
    let found = if kind.has_texts() {
        texts::find(path)?
    } else {
        site::find(path)?
    };
    Ok(found.into_iter().map(|file| file.path).collect())
}

/// A file on the disk.
struct DiskFile {
    /// Its path within the version.
    name: String,
    path: PathBuf,
}

impl DiskFile {
    /// Names a file by its path below `folder`.
    fn new(folder: &Path, path: PathBuf) -> Result<Self, Error> {
        let Some(name) = path.strip_prefix(folder).unwrap_or(&path).to_str() else {
            let message = format!("{}: the name is not UTF-8: rename it", path.display());
            return Err(Error::invalid(message));
        };
        let name = name.to_owned();
        Ok(Self { name, path })
    }

    /// Names a file that was given without a folder.
    fn single(path: &Path) -> Result<Self, Error> {
        Self::new(path.parent().unwrap_or(Path::new("")), path.to_owned())
    }
}

/// The files that were read so far.
#[derive(Default)]
struct Collected {
    list: FileList,
    locations: BTreeMap<Digest, Location>,
}

impl Collected {
    fn add_texts(&mut self, texts: &Texts) -> Result<(), Error> {
        for (name, text) in texts {
            for chunk in self.add_to_list(name, text.as_bytes())? {
                self.locations
                    .insert(chunk.digest(), Location::Memory(chunk));
            }
        }
        Ok(())
    }

    /// Adds a file whose `contents` stay on the disk.
    fn add_from_disk(&mut self, file: &DiskFile, contents: &[u8]) -> Result<(), Error> {
        let path: Arc<Path> = Arc::from(file.path.as_path());
        let mut offset = 0;
        for chunk in self.add_to_list(&file.name, contents)? {
            let bytes = chunk.data().len();
            let location = Location::Disk {
                path: path.clone(),
                offset,
                bytes,
            };
            self.locations.insert(chunk.digest(), location);
            offset += bytes as u64;
        }
        Ok(())
    }

    fn add_to_list(&mut self, name: &str, contents: &[u8]) -> Result<Vec<Chunk>, Error> {
        let chunks = Chunk::split(contents);
        self.list
            .insert(name, File::new(&chunks))
            .map_err(|error| Error::invalid(error.to_string()))?;
        Ok(chunks)
    }
}

#[cfg(test)]
mod tests {
    use model::files::CHUNK_BYTES;

    use super::*;

    fn read(kind: Kind, path: &Path) -> LocalFiles {
        let name = Name::new("a").unwrap();
        LocalFiles::read(kind, name, path, &Value::Null, &mut Vec::new()).unwrap()
    }

    #[test]
    fn the_chunks_of_a_site_are_read_again_and_verified() {
        let folder = tempfile::tempdir().unwrap();
        let large = [vec![1; CHUNK_BYTES], vec![2; 7]].concat();
        let contents = [("a", &large[..]), ("b", &[2; 7][..]), ("c", &[][..])];
        for (name, bytes) in contents {
            fs::write(folder.path().join(name), bytes).unwrap();
        }

        let files = read(Kind::Site, folder.path());
        assert_eq!(files.digest(), FileList::chunks_of(contents).unwrap().0);
        let chunks = files.sized_chunks();
        assert_eq!(chunks.len(), 4);
        assert_eq!(chunks[3].0, files.digest());
        for (digest, bytes) in &chunks {
            let chunk = files.read_chunk(*digest).unwrap();
            assert_eq!(chunk.data().len() as u64, *bytes);
        }

        fs::write(folder.path().join("a"), vec![3; CHUNK_BYTES]).unwrap();
        let error = files.read_chunk(chunks[0].0).unwrap_err();
        assert!(error.text.ends_with("/a has changed during the upload"));
    }

    #[test]
    fn a_schema_has_the_digest_of_its_decoded_text() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("api.yaml");
        fs::write(&path, b"\xff\xfea\0").unwrap();
        let (digest, _) = FileList::chunks_of([("api.yaml", &b"a"[..])]).unwrap();
        assert_eq!(read(Kind::Schema, &path).digest(), digest);
        assert_eq!(read(Kind::Schema, folder.path()).digest(), digest);
    }
}
