//! The versions that the cluster has, and how to read their files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
    sync::Arc,
};

use base::{clock::Timestamp, text_file::without_marks};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{
    Chunk, Digest, File, FileList, Inventory, ListError, PolicyFiles, ReadChunks, ReadError,
    TEXTS_BYTES_MAX, packed,
    parsed_lists::ParsedLists,
    uploads::{Batch, Upload},
};
use crate::{Kind, Name, Owner, Revision};

/// The files of a schema or a rule set, by their names.
pub type Texts = BTreeMap<String, String>;

/// The owner of chunks: a team, or the platform for `None`. Owners share no chunk, so none can use
/// or detect the files of another by a digest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Holder(pub Option<Name>);

impl Holder {
    /// Returns the range of this holder's keys in a map of versions or uploads.
    pub(super) fn keys(&self) -> RangeInclusive<(Self, Digest)> {
        (self.clone(), Digest::MIN)..=(self.clone(), Digest::MAX)
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Owner::from_team(self.0.as_ref()).fmt(f)
    }
}

/// What the replicated state knows about a version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    /// When it was uploaded or last named, in milliseconds since the Unix epoch.
    pub(super) used_at_ms: u64,
    /// See [`FileList::list_bytes`].
    pub(super) list_bytes: usize,
}

/// A version that a site had before a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierVersion {
    /// The site's `assets` at that time. Only the files below it are still served.
    pub assets: String,
    /// When these files stop being served, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// When the release was made, in milliseconds since the Unix epoch.
    pub replaced_at_ms: u64,
    /// The revision of the release.
    pub replaced_by: Revision,
}

/// An earlier version whose time a revision has cut short. The record only serves for reverts, and
/// keeps no files alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Withdrawn {
    /// The last such revision.
    pub(super) by: Revision,
    /// The version with its original expiry.
    pub(super) version: EarlierVersion,
}

/// The versions of all owners, and the uploads in progress. They change without a new revision.
/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Contents {
    pub(super) versions: OrdMap<(Holder, Digest), Version>,
    /// The index of the last log entry that has added or dropped a version of the holder.
    pub(super) generations: OrdMap<Holder, u64>,
    pub(super) uploads: OrdMap<(Holder, Digest), Upload>,
    /// The chunks of each upload. The last part of a key is the first chunk of the batch.
    pub(super) batches: OrdMap<(Holder, Digest, Digest), Batch>,
    /// The earlier versions, by the name of their site.
    pub(super) earlier: OrdMap<(Name, Digest), EarlierVersion>,
    /// The withdrawn versions, by the holder and the name of their site.
    pub(super) withdrawn: OrdMap<(Holder, Name, Digest), Withdrawn>,
    disk: Option<Arc<dyn ReadChunks>>,
    /// Chunks that are not on the disk, such as the chunks of a plan.
    in_memory: OrdMap<(Holder, Digest), Chunk>,
    /// The only chunks of this holder that may be read from the disk.
    owned: Option<Arc<(Holder, BTreeSet<Digest>)>>,
    /// The address lists in memory, which all copies share.
    pub(crate) parsed_lists: ParsedLists,
}

impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        self.versions == other.versions
            && self.generations == other.generations
            && self.uploads == other.uploads
            && self.batches == other.batches
            && self.earlier == other.earlier
            && self.withdrawn == other.withdrawn
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Contents")
            .field("versions", &self.versions)
            .field("uploads", &self.uploads)
            .field("earlier", &self.earlier)
            .field("withdrawn", &self.withdrawn)
            .finish_non_exhaustive()
    }
}

impl Contents {
    /// Sets the place from which chunks are read.
    pub fn set_disk(&mut self, disk: Arc<dyn ReadChunks>) {
        self.disk = Some(disk);
    }

    /// Adds chunks that only this copy of the contents has, in memory.
    pub fn add_in_memory(&mut self, holder: &Holder, chunks: impl IntoIterator<Item = Chunk>) {
        for chunk in chunks {
            self.in_memory
                .insert((holder.clone(), chunk.digest()), chunk);
        }
    }

    /// Lets this copy read only the chunks of the holder's versions and of these uploads from the
    /// disk. A caller's list can name any digest, and the disk can still have the chunks of a
    /// deleted team with the same name. Blocks the thread.
    pub fn hide_unowned_chunks(
        &mut self,
        holder: &Holder,
        uploads: impl IntoIterator<Item = Digest>,
    ) {
        let mut inventory = Inventory::of_readable_versions(self, holder);
        for digest in uploads {
            inventory.add_upload(digest);
        }
        let digests = inventory.chunks().map(|(digest, _)| digest).collect();
        self.owned = Some(Arc::new((holder.clone(), digests)));
    }

    /// True if [`Self::hide_unowned_chunks`] has hidden a chunk. A cache must not return it either.
    pub fn is_hidden(&self, holder: &Holder, digest: Digest) -> bool {
        let Some((restricted, digests)) = self.owned.as_deref() else {
            return false;
        };
        restricted == holder
            && !digests.contains(&digest)
            && !self.in_memory.contains_key(&(holder.clone(), digest))
    }

    /// Lets this copy have a version that was never uploaded, for a plan or a check. Its chunks may
    /// be in memory or on the disk. Blocks the thread.
    pub fn assume_version(&mut self, holder: &Holder, digest: Digest) {
        if self.has(holder, digest) {
            return;
        }
        let key = (holder.clone(), digest);
        self.versions.insert(key.clone(), Version::default());
        if let Ok(list) = self.read_list(holder, digest) {
            let version = Version {
                used_at_ms: 0,
                list_bytes: list.list_bytes(),
            };
            self.versions.insert(key, version);
        }
    }

    /// Lets this copy have a version with these files, in memory. Returns its digest.
    ///
    /// # Errors
    /// A path is not valid, or the files exceed a limit.
    pub fn assume_files<'f>(
        &mut self,
        holder: &Holder,
        files: impl IntoIterator<Item = (&'f str, &'f [u8])>,
    ) -> Result<Digest, ListError> {
        let (digest, chunks) = FileList::chunks_of(files)?;
        self.add_in_memory(holder, chunks);
        self.assume_version(holder, digest);
        Ok(digest)
    }

    /// True if the holder has this version.
    pub fn has(&self, holder: &Holder, digest: Digest) -> bool {
        self.versions.contains_key(&(holder.clone(), digest))
    }

    /// Returns the holders that have a version or an upload.
    pub fn holders(&self) -> BTreeSet<Holder> {
        let keys = self.versions.keys().chain(self.uploads.keys());
        keys.map(|(holder, _)| holder.clone()).collect()
    }

    /// Returns the versions of a holder, each with the time when it was uploaded or last named.
    pub fn versions_of(
        &self,
        holder: &Holder,
    ) -> impl Iterator<Item = (Digest, Timestamp)> + use<'_> {
        let versions = self.versions.range(holder.keys());
        versions.map(|((_, digest), version)| (*digest, Timestamp::from_millis(version.used_at_ms)))
    }

    /// Returns the versions that a site had before its releases. Some may have expired.
    pub fn earlier_of(
        &self,
        site: &Name,
    ) -> impl Iterator<Item = (Digest, &EarlierVersion)> + use<'_> {
        let keys = (site.clone(), Digest::MIN)..=(site.clone(), Digest::MAX);
        let versions = self.earlier.range(keys);
        versions.map(|((_, digest), version)| (*digest, version))
    }

    /// Returns the earlier versions of all sites, by the site's name and their digest.
    pub(crate) fn earlier(&self) -> impl Iterator<Item = (&(Name, Digest), &EarlierVersion)> {
        self.earlier.iter()
    }

    /// Returns [`FileList::list_bytes`] for a version, or 0 if the holder does not have it.
    pub(crate) fn list_bytes(&self, holder: &Holder, digest: Digest) -> usize {
        let version = self.versions.get(&(holder.clone(), digest));
        version.map_or(0, |version| version.list_bytes)
    }

    /// Reads a chunk. Blocks the thread.
    ///
    /// # Errors
    /// The chunk is missing or damaged.
    pub fn read_chunk(&self, holder: &Holder, digest: Digest) -> Result<Chunk, ReadError> {
        if let Some(chunk) = self.in_memory.get(&(holder.clone(), digest)) {
            return Ok(chunk.clone());
        }
        match &self.disk {
            Some(disk) if !self.is_hidden(holder, digest) => disk.read(holder, digest),
            _ => Err(ReadError::Chunk {
                digest,
                reason: "it is missing".to_owned(),
            }),
        }
    }

    /// Reads the list of a version's files. Blocks the thread.
    ///
    /// # Errors
    /// The holder has no such version, or its list can't be read.
    pub fn read_list(&self, holder: &Holder, digest: Digest) -> Result<FileList, ReadError> {
        if !self.has(holder, digest) {
            return Err(ReadError::Unknown);
        }
        let mut list = FileList::default();
        for part in FileList::parts_of(&self.read_chunk(holder, digest)?)? {
            list.add_part(&self.read_chunk(holder, part)?)?;
        }
        Ok(list)
    }

    /// Reads a whole file. Blocks the thread.
    ///
    /// # Errors
    /// A chunk is missing or damaged.
    pub fn read_file(&self, holder: &Holder, file: &File) -> Result<Vec<u8>, ReadError> {
        let mut contents = Vec::new();
        for (digest, bytes) in file.sized_chunks() {
            let chunk = self.read_chunk(holder, digest)?;
            if chunk.data().len() as u64 != bytes {
                return Err(ListError::Malformed.into());
            }
            contents.extend_from_slice(chunk.data());
        }
        Ok(contents)
    }

    /// Reads the files of a schema or a rule set, without byte order marks.
    pub(crate) fn read_texts(
        &self,
        holder: &Holder,
        files: &PolicyFiles,
    ) -> Result<Texts, ReadError> {
        let mut texts = match (&files.packed, files.digest) {
            (Some(packed), _) => packed::unpack(packed)?,
            (None, Some(digest)) => self.read_version_as_texts(holder, digest)?,
            (None, None) => return Err(ReadError::Unknown),
        };
        for text in texts.values_mut() {
            *text = without_marks(text).into_owned();
        }
        Ok(texts)
    }

    fn read_version_as_texts(&self, holder: &Holder, digest: Digest) -> Result<Texts, ReadError> {
        let list = self.read_list(holder, digest)?;
        if list.bytes() > TEXTS_BYTES_MAX as u64 {
            return Err(ReadError::TooLarge);
        }
        let mut texts = Texts::new();
        for (path, file) in list.files() {
            let text = String::from_utf8(self.read_file(holder, file)?)
                .map_err(|_| ReadError::NotText(path.to_string()))?;
            texts.insert(path.to_string(), text);
        }
        Ok(texts)
    }
}

impl FileList {
    /// Returns the digest of the version with these files, and all its chunks.
    ///
    /// # Errors
    /// A path is not valid, or the files exceed a limit.
    pub fn chunks_of<'f>(
        files: impl IntoIterator<Item = (&'f str, &'f [u8])>,
    ) -> Result<(Digest, Vec<Chunk>), ListError> {
        let mut list = Self::default();
        let mut all = Vec::new();
        for (path, contents) in files {
            let chunks = Chunk::split(contents);
            list.insert(path, File::new(&chunks))?;
            all.extend(chunks);
        }
        let encoded = list.encode();
        all.extend(encoded.chunks().cloned());
        Ok((encoded.root.digest(), all))
    }
}

impl Digest {
    /// Returns the version that the JSON of an object names, if its kind has files.
    pub fn named_by(kind: Kind, doc: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Named {
            digest: Digest,
        }
        if !kind.has_files() || packed::is_packed(kind, doc) {
            return None;
        }
        let named: Named = serde_json::from_slice(doc).ok()?;
        Some(named.digest)
    }
}
