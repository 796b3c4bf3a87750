//! The files of a disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    time::SystemTime,
};

use fuser::{Errno, FileAttr, FileType};
use phalanx_tests::rng::Rng;

use super::{
    Loss,
    cached::Cached,
    content::{NameChange, Names, Write},
    inode::{Inode, Kind},
};

/// The inode number of the root folder.
pub(super) const ROOT: u64 = 1;
/// The maximum size of a disk. Its data is kept in memory twice.
pub(super) const CAPACITY: usize = 1 << 30;

/// The files of a disk.
pub(super) struct Tree {
    inodes: BTreeMap<u64, Inode>,
    /// The number of the next inode. Numbers are never reused.
    next: u64,
    /// A counter that increases with each change.
    time: u64,
    /// The maximum size of all files together, in bytes.
    limit: usize,
}

impl Tree {
    /// Creates an empty disk, whose root folder has these permissions and this owner.
    pub(super) fn new(mode: u32, uid: u32, gid: u32) -> Self {
        let perm = u16::try_from(mode & 0o7777).unwrap_or_default();
        let root = Inode::new(Kind::Folder(Default::default()), perm, uid, gid);
        Self {
            inodes: BTreeMap::from([(ROOT, root)]),
            next: ROOT + 1,
            time: 0,
            limit: CAPACITY,
        }
    }

    /// The time of the last change.
    pub(super) fn time(&self) -> u64 {
        self.time
    }

    /// Limits the free space to this many bytes, or removes the limit.
    pub(super) fn set_room(&mut self, bytes: Option<usize>) {
        let limit = bytes.map_or(CAPACITY, |bytes| self.used().saturating_add(bytes));
        self.limit = limit.min(CAPACITY);
    }

    /// Returns the free space in bytes.
    pub(super) fn room(&self) -> usize {
        self.limit.saturating_sub(self.used())
    }

    fn used(&self) -> usize {
        let named = self.named();
        let uses_space =
            |(number, inode): &(&u64, &Inode)| named.contains(number) || inode.lookups > 0;
        self.inodes
            .iter()
            .filter(uses_space)
            .map(|(_, inode)| inode.length())
            .sum()
    }

    fn folders(&self) -> impl Iterator<Item = &Cached<Names>> {
        self.inodes.values().filter_map(|inode| match &inode.kind {
            Kind::Folder(names) => Some(names),
            Kind::File(_) | Kind::Socket => None,
        })
    }

    fn named(&self) -> BTreeSet<u64> {
        self.folders()
            .flat_map(|names| names.now().0.values().copied())
            .collect()
    }

    fn inode(&mut self, number: u64) -> Result<&mut Inode, Errno> {
        self.inodes.get_mut(&number).ok_or(Errno::ENOENT)
    }

    /// Returns the names in a folder, with their inode numbers.
    pub(super) fn names(&self, folder: u64) -> Result<&BTreeMap<OsString, u64>, Errno> {
        match self.inodes.get(&folder).map(|inode| &inode.kind) {
            Some(Kind::Folder(names)) => Ok(&names.now().0),
            Some(Kind::File(_) | Kind::Socket) => Err(Errno::ENOTDIR),
            None => Err(Errno::ENOENT),
        }
    }

    fn change_names(
        &mut self,
        folder: u64,
        names: Vec<(OsString, Option<u64>)>,
    ) -> Result<(), Errno> {
        self.time += 1;
        let time = self.time;
        let inode = self.inode(folder)?;
        let Kind::Folder(cached) = &mut inode.kind else {
            return Err(Errno::ENOTDIR);
        };
        cached.change(time, NameChange(names));
        inode.modified = SystemTime::now();
        Ok(())
    }

    /// Returns the attributes of an inode for the kernel.
    pub(super) fn attributes(&mut self, number: u64) -> Result<FileAttr, Errno> {
        Ok(self.inode(number)?.attributes(number))
    }

    /// Returns the type of an inode.
    pub(super) fn kind(&self, number: u64) -> Option<FileType> {
        Some(self.inodes.get(&number)?.attributes(number).kind)
    }

    /// Finds the inode with this name, and counts a reference of the kernel to it.
    pub(super) fn look_up(&mut self, folder: u64, name: &OsStr) -> Result<FileAttr, Errno> {
        let number = *self.names(folder)?.get(name).ok_or(Errno::ENOENT)?;
        self.inode(number)?.lookups += 1;
        self.attributes(number)
    }

    /// Removes references of the kernel to an inode.
    pub(super) fn forget(&mut self, number: u64, times: u64) {
        if let Ok(inode) = self.inode(number) {
            inode.lookups = inode.lookups.saturating_sub(times);
        }
        self.sweep();
    }

    /// Deletes inodes that the kernel does not refer to, and that have no name, not even after a
    /// power loss.
    fn sweep(&mut self) {
        let mut named = self.named();
        for names in self.folders() {
            named.extend(names.durable().0.values());
            named.extend(
                names
                    .pending()
                    .flat_map(|change| &change.0)
                    .filter_map(|(_, number)| *number),
            );
        }
        self.inodes
            .retain(|number, inode| *number == ROOT || inode.lookups > 0 || named.contains(number));
    }

    /// Creates an inode with this name.
    pub(super) fn make(
        &mut self,
        folder: u64,
        name: &OsStr,
        inode: Inode,
    ) -> Result<FileAttr, Errno> {
        if self.names(folder)?.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        let number = self.next;
        self.next += 1;
        self.inodes.insert(number, inode);
        self.change_names(folder, vec![(name.to_owned(), Some(number))])?;
        self.look_up(folder, name)
    }

    /// Removes a name. With `is_folder`, it must name an empty folder. Otherwise it must not name a
    /// folder.
    pub(super) fn remove(
        &mut self,
        folder: u64,
        name: &OsStr,
        is_folder: bool,
    ) -> Result<(), Errno> {
        let number = *self.names(folder)?.get(name).ok_or(Errno::ENOENT)?;
        match (&self.inode(number)?.kind, is_folder) {
            (Kind::Folder(names), true) if !names.now().0.is_empty() => {
                return Err(Errno::ENOTEMPTY);
            }
            (Kind::Folder(_), false) => return Err(Errno::EISDIR),
            (Kind::File(_) | Kind::Socket, true) => return Err(Errno::ENOTDIR),
            (Kind::Folder(_), true) | (Kind::File(_) | Kind::Socket, false) => {}
        }
        self.change_names(folder, vec![(name.to_owned(), None)])
    }

    /// Renames a file or folder within its folder. Replaces an existing file or an empty folder.
    pub(super) fn rename(&mut self, folder: u64, from: &OsStr, to: &OsStr) -> Result<(), Errno> {
        let names = self.names(folder)?;
        let number = *names.get(from).ok_or(Errno::ENOENT)?;
        match names.get(to) {
            Some(other) if *other == number => return Ok(()),
            Some(other) => {
                let other = *other;
                let is_folder = matches!(self.inode(number)?.kind, Kind::Folder(_));
                match (&self.inode(other)?.kind, is_folder) {
                    (Kind::Folder(names), true) if names.now().0.is_empty() => {}
                    (Kind::Folder(_), true) => return Err(Errno::ENOTEMPTY),
                    (Kind::Folder(_), false) => return Err(Errno::EISDIR),
                    (Kind::File(_) | Kind::Socket, true) => return Err(Errno::ENOTDIR),
                    (Kind::File(_) | Kind::Socket, false) => {}
                }
            }
            None => {}
        }

        self.change_names(
            folder,
            vec![(from.to_owned(), None), (to.to_owned(), Some(number))],
        )
    }

    /// Changes permissions, owner and modification time, unless they are `None`.
    pub(super) fn set(
        &mut self,
        number: u64,
        perm: Option<u16>,
        uid: Option<u32>,
        gid: Option<u32>,
        modified: Option<SystemTime>,
    ) -> Result<(), Errno> {
        let inode = self.inode(number)?;
        inode.perm = perm.unwrap_or(inode.perm);
        inode.uid = uid.unwrap_or(inode.uid);
        inode.gid = gid.unwrap_or(inode.gid);
        inode.modified = modified.unwrap_or(inode.modified);
        Ok(())
    }

    /// Reads up to `length` bytes from this offset.
    pub(super) fn read(&mut self, number: u64, at: usize, length: usize) -> Result<&[u8], Errno> {
        let Kind::File(cached) = &self.inode(number)?.kind else {
            return Err(Errno::EISDIR);
        };
        let bytes = &cached.now().0;
        let from = at.min(bytes.len());
        Ok(&bytes[from..from.saturating_add(length).min(bytes.len())])
    }

    /// Writes as many of these bytes as there is space for, and returns their number.
    pub(super) fn write(&mut self, number: u64, at: usize, bytes: &[u8]) -> Result<usize, Errno> {
        let end = at.checked_add(bytes.len()).ok_or(Errno::EFBIG)?;
        let grows = end.saturating_sub(self.inode(number)?.length());
        let fits = match grows {
            0 => bytes.len(),
            _ => bytes
                .len()
                .saturating_sub(grows.saturating_sub(self.room())),
        };
        if fits == 0 && !bytes.is_empty() {
            return Err(Errno::ENOSPC);
        }
        self.change(number, Write::At(at, bytes[..fits].to_vec()))?;
        Ok(fits)
    }

    /// Changes the length of a file.
    pub(super) fn set_length(&mut self, number: u64, length: usize) -> Result<(), Errno> {
        let grows = length.saturating_sub(self.inode(number)?.length());
        if grows > 0 && grows > self.room() {
            return Err(Errno::ENOSPC);
        }
        self.change(number, Write::Length(length))
    }

    fn change(&mut self, number: u64, change: Write) -> Result<(), Errno> {
        self.time += 1;
        let time = self.time;
        let inode = self.inode(number)?;
        let Kind::File(cached) = &mut inode.kind else {
            return Err(Errno::EISDIR);
        };
        cached.change(time, change);
        inode.modified = SystemTime::now();
        Ok(())
    }

    /// Makes the changes of an inode up to this time durable.
    pub(super) fn sync(&mut self, number: u64, until: u64) {
        match self.inodes.get_mut(&number).map(|inode| &mut inode.kind) {
            Some(Kind::File(bytes)) => bytes.sync(until),
            Some(Kind::Folder(names)) => names.sync(until),
            Some(Kind::Socket) | None => {}
        }
    }

    /// Handles a failed sync of the changes up to this time. Like Linux, discards the data of
    /// files: the next sync succeeds without writing it. Names stay in the journal.
    pub(super) fn fail_sync(&mut self, number: u64, until: u64) {
        if let Some(Kind::File(bytes)) = self.inodes.get_mut(&number).map(|inode| &mut inode.kind) {
            bytes.discard(until);
        }
    }

    /// Simulates a power loss.
    pub(super) fn lose_power(&mut self, loss: Loss) {
        for (number, inode) in &mut self.inodes {
            let mut rng = Rng::new(loss.seed(), *number);
            match &mut inode.kind {
                Kind::File(bytes) => bytes.lose(loss, &mut rng),
                Kind::Folder(names) => names.lose(loss, &mut rng),
                Kind::Socket => {}
            }
        }
        self.sweep();
    }
}
