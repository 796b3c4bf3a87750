//! One file, folder or socket.

use std::time::SystemTime;

use fuser::{FileAttr, FileType, INodeNo};

use super::{
    cached::Cached,
    content::{Bytes, Names},
};

/// The kind of an inode, with its data.
pub(super) enum Kind {
    File(Cached<Bytes>),
    Folder(Cached<Names>),
    /// A Unix socket.
    Socket,
}

/// A file, folder or socket. Its permissions, owner and times are always durable.
pub(super) struct Inode {
    pub(super) kind: Kind,
    pub(super) perm: u16,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) modified: SystemTime,
    /// The number of references that the kernel holds.
    pub(super) lookups: u64,
}

impl Inode {
    pub(super) fn new(kind: Kind, perm: u16, uid: u32, gid: u32) -> Self {
        Self {
            kind,
            perm,
            uid,
            gid,
            modified: SystemTime::now(),
            lookups: 0,
        }
    }

    /// The length in bytes.
    pub(super) fn length(&self) -> usize {
        match &self.kind {
            Kind::File(bytes) => bytes.now().0.len(),
            Kind::Folder(_) | Kind::Socket => 0,
        }
    }

    /// Returns the attributes for the kernel.
    pub(super) fn attributes(&self, number: u64) -> FileAttr {
        let size = self.length() as u64;
        let (kind, nlink) = match self.kind {
            Kind::File(_) => (FileType::RegularFile, 1),
            Kind::Folder(_) => (FileType::Directory, 2),
            Kind::Socket => (FileType::Socket, 1),
        };
        FileAttr {
            ino: INodeNo(number),
            size,
            blocks: size.div_ceil(512),
            atime: self.modified,
            mtime: self.modified,
            ctime: self.modified,
            crtime: self.modified,
            kind,
            perm: self.perm,
            nlink,
            uid: self.uid,
            gid: self.gid,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        }
    }
}
