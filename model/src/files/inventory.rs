//! Lists the chunks of versions, and adds up the room that they need.

use std::collections::{HashMap, HashSet};

use super::{Contents, Digest, FileList, Holder, ReadError};

/// The unit in which file systems allocate space.
const BLOCK_BYTES: u64 = 4 << 10;

/// Returns what a chunk of this size counts towards the limit of its owner.
pub fn disk_bytes(chunk_bytes: u64) -> u64 {
    chunk_bytes.max(1).next_multiple_of(BLOCK_BYTES)
}

/// The chunks of some versions and uploads of one holder. Versions that share most files cost
/// little more than one, because each part of their lists is read once.
#[derive(Debug)]
pub struct Inventory<'c> {
    contents: &'c Contents,
    holder: &'c Holder,
    /// The size of each chunk.
    sizes: HashMap<Digest, u64>,
    /// The parts whose files are in `sizes`.
    read_parts: HashSet<Digest>,
    disk_bytes: u64,
}

impl<'c> Inventory<'c> {
    /// Creates an inventory without chunks.
    pub fn new(contents: &'c Contents, holder: &'c Holder) -> Self {
        Self {
            contents,
            holder,
            sizes: HashMap::new(),
            read_parts: HashSet::new(),
            disk_bytes: 0,
        }
    }

    /// Lists the chunks of all versions of the holder, except those that a damaged list names.
    /// Blocks the thread.
    pub fn of_readable_versions(contents: &'c Contents, holder: &'c Holder) -> Self {
        let mut inventory = Self::new(contents, holder);
        for (digest, _) in contents.versions_of(holder) {
            // An upload then sends these chunks again.
            let _ = inventory.add_version(digest);
        }
        inventory
    }

    /// Adds the chunks of a version. Blocks the thread.
    ///
    /// # Errors
    /// Its list can't be read whole. The files of its readable parts are still added.
    pub fn add_version(&mut self, digest: Digest) -> Result<(), ReadError> {
        let root = self.contents.read_chunk(self.holder, digest)?;
        self.add(digest, root.data().len() as u64);

        let mut result = Ok(());
        for digest in FileList::parts_of(&root)? {
            let added = self.add_part(digest);
            result = result.and(added);
        }
        result
    }

    fn add_part(&mut self, digest: Digest) -> Result<(), ReadError> {
        if self.read_parts.contains(&digest) {
            return Ok(());
        }
        let part = self.contents.read_chunk(self.holder, digest)?;
        let mut list = FileList::default();
        list.add_part(&part)?;

        self.read_parts.insert(digest);
        self.add(digest, part.data().len() as u64);
        for (digest, bytes) in list.files().values().flat_map(|file| file.sized_chunks()) {
            self.add(digest, bytes);
        }
        Ok(())
    }

    /// Adds the chunks that have arrived for an upload.
    pub fn add_upload(&mut self, digest: Digest) {
        let contents = self.contents;
        for (_, batch) in contents.batches_of(self.holder, digest) {
            for (digest, bytes) in batch.iter() {
                self.add(*digest, *bytes);
            }
        }
    }

    fn add(&mut self, digest: Digest, bytes: u64) {
        if self.sizes.insert(digest, bytes).is_none() {
            self.disk_bytes += disk_bytes(bytes);
        }
    }

    /// Returns the parts of lists that name one of these chunks. Blocks the thread.
    pub fn parts_naming(&self, digests: &HashSet<Digest>) -> HashSet<Digest> {
        let mut parts = HashSet::new();
        if digests.is_empty() {
            return parts;
        }
        for digest in &self.read_parts {
            let mut list = FileList::default();
            if let Ok(part) = self.contents.read_chunk(self.holder, *digest)
                && list.add_part(&part).is_ok()
            {
                let mut chunks = list.files().values().flat_map(|file| file.chunks.iter());
                if chunks.any(|chunk| digests.contains(chunk)) {
                    parts.insert(*digest);
                }
            }
        }
        parts
    }

    /// True if the inventory has this chunk.
    pub fn contains(&self, digest: Digest) -> bool {
        self.sizes.contains_key(&digest)
    }

    /// Returns the digest and the size of each chunk, in no order.
    pub fn chunks(&self) -> impl Iterator<Item = (Digest, u64)> {
        self.sizes.iter().map(|(digest, bytes)| (*digest, *bytes))
    }

    /// Returns the room that the chunks need.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes
    }

    /// True if the inventory has all chunks of a version, with the sizes that its list claims. It
    /// reads no other chunk, because another node may have deleted it. Blocks the thread.
    ///
    /// # Errors
    /// The list can't be read, or is not valid.
    pub fn has_whole(&self, digest: Digest) -> Result<bool, ReadError> {
        if !self.contains(digest) {
            return Ok(false);
        }
        let mut list = FileList::default();
        for part in FileList::parts_of(&self.contents.read_chunk(self.holder, digest)?)? {
            if !self.contains(part) {
                return Ok(false);
            }
            list.add_part(&self.contents.read_chunk(self.holder, part)?)?;
        }
        let mut chunks = list.files().values().flat_map(|file| file.sized_chunks());
        Ok(chunks.all(|(digest, bytes)| self.sizes.get(&digest) == Some(&bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_part_hides_only_its_own_files() {
        let paths = Vec::from_iter((0..200).map(|number| format!("{number}.txt")));
        let files = paths.iter().map(|path| (path.as_str(), path.as_bytes()));
        let (version, chunks) = FileList::chunks_of(files).unwrap();
        let parts = FileList::parts_of(chunks.last().unwrap()).unwrap();

        let holder = Holder(None);
        let mut contents = Contents::default();
        let intact = chunks
            .into_iter()
            .filter(|chunk| chunk.digest() != parts[0]);
        contents.add_in_memory(&holder, intact);

        let mut inventory = Inventory::new(&contents, &holder);
        assert!(inventory.add_version(version).is_err());
        assert!(!inventory.sizes.contains_key(&Digest::new(b"0.txt")));
        assert!(inventory.sizes.contains_key(&Digest::new(b"99.txt")));
    }
}
