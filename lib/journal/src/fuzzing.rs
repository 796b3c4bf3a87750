//! Files in memory, and access to the format of segments. Only fuzz targets and tests use them.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{
    files::{Files, OpenFile},
    segment::Head,
};
pub use crate::{
    frame::seal as encode_frame,
    segment::{End as SegmentEnd, number, path},
};

/// Returns the payload of a segment's header, given the end of the previous segment.
#[must_use]
pub fn encode_header(previous: Option<SegmentEnd>) -> Vec<u8> {
    Head {
        previous,
        state: Vec::new(),
    }
    .encode()
}

type Bytes = Arc<Mutex<Vec<u8>>>;
/// The free bytes of the disk, if it has a limit.
type Room = Arc<Mutex<Option<usize>>>;

/// Files that exist only in memory.
#[derive(Debug, Default)]
pub struct MemoryFiles {
    files: Mutex<BTreeMap<PathBuf, Bytes>>,
    room: Room,
}

impl MemoryFiles {
    /// Lets the files grow by only this many bytes, as on a full disk. `None` ends the limit.
    pub fn set_room(&self, bytes: Option<usize>) {
        *self.room.lock() = bytes;
    }

    /// Creates a file with these bytes.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let mut files = self.files.lock();
        files.insert(path.to_owned(), Arc::new(Mutex::new(bytes.to_vec())));
    }

    /// The contents of a file.
    #[must_use]
    pub fn bytes(&self, path: &Path) -> Vec<u8> {
        let files = self.files.lock();
        files
            .get(path)
            .map(|bytes| bytes.lock().clone())
            .unwrap_or_default()
    }
}

struct MemoryFile(Bytes, Room);

impl OpenFile for MemoryFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        let file = self.0.lock();
        let rest = usize::try_from(offset)
            .ok()
            .and_then(|offset| file.get(offset..))
            .unwrap_or_default();
        let count = rest.len().min(bytes.len());
        bytes[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut file = self.0.lock();
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let mut end = offset + bytes.len();
        let mut room = self.1.lock();
        if let Some(room) = room.as_mut() {
            end = end.min(file.len() + *room).max(offset);
            *room = room.saturating_sub(end.saturating_sub(file.len()));
        }

        if file.len() < end {
            file.resize(end, 0);
        }
        file[offset..end].copy_from_slice(&bytes[..end - offset]);
        if end - offset < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.lock().len() as u64)
    }
}

impl Files for MemoryFiles {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        self.put(path, &[]);
        self.open(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        let files = self.files.lock();
        let bytes = files.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(MemoryFile(bytes.clone(), self.room.clone())))
    }

    fn exists(&self, path: &Path) -> bool {
        self.files.lock().contains_key(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        let bytes = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), bytes);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        files.remove(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.files.lock();
        let in_folder = files.keys().filter(|path| path.parent() == Some(folder));
        Ok(in_folder.cloned().collect())
    }

    fn sync_folder(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_space(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}
