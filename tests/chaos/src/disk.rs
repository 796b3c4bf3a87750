//! A FUSE file system in memory for the data directory of a node, which can simulate power loss and
//! disk errors.
//!
//! Like a disk, it tracks which changes are durable. Data and length of a file are durable after an
//! fsync of the file. Creating, renaming and removing a file is durable after an fsync of its
//! folder. A power loss drops the other changes, or some of them. The kernel caches nothing, so
//! that the file system sees each write immediately.
//!
//! It differs from other file systems: permissions and owners are durable at once; files can't be
//! moved between folders (EXDEV); there are no links; O_SYNC has no effect; names need no space;
//! and while an fsync is slow, writes to the same file wait, because the kernel holds the lock of
//! the file.
//!
//! It needs /dev/fuse, fusermount3, and either root or `user_allow_other` in /etc/fuse.conf,
//! because all users may access it. A fusermount3 process keeps running, and unmounts the disk if
//! this process ends for any reason.

mod cached;
mod content;
mod inode;
mod serve;
mod shared;
mod tree;

#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use self::{serve::Server, shared::Shared, tree::Tree};
use fuser::{BackgroundSession, Config, Errno, MountOption, SessionACL};

/// Which changes a power loss drops. With the same seed, the same changes lead to the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Drops all changes that are not durable.
    All,
    /// Keeps the oldest changes of each file and folder, and maybe part of the next write.
    Tail(u64),
    /// Keeps random writes or parts of them, because disks may reorder writes. For folders, keeps
    /// the oldest changes.
    Any(u64),
}

impl Loss {
    fn seed(self) -> u64 {
        match self {
            Self::All => 0,
            Self::Tail(seed) | Self::Any(seed) => seed,
        }
    }
}

/// Counters of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Writes to files.
    pub writes: u64,
    /// Writes that failed because the disk was full.
    pub full: u64,
    /// Syncs of files and folders.
    pub fsyncs: u64,
    /// Failed syncs.
    pub failed_fsyncs: u64,
}

/// A mounted disk. Dropping this unmounts it.
pub struct Disk {
    at: PathBuf,
    shared: Arc<Shared>,
    _session: BackgroundSession,
}

impl Disk {
    /// Returns true if this machine has FUSE.
    pub fn is_possible() -> bool {
        File::options()
            .read(true)
            .write(true)
            .open("/dev/fuse")
            .is_ok()
    }

    /// Mounts an empty disk at this folder.
    ///
    /// # Errors
    /// Fails if the folder does not exist, or if mounting fails.
    pub fn mount(at: &Path) -> io::Result<Self> {
        let at = at.canonicalize()?;
        let folder = fs::metadata(&at)?;
        let shared = Arc::new(Shared::new(Tree::new(
            folder.mode(),
            folder.uid(),
            folder.gid(),
        )));
        let mut config = Config::default();
        config.acl = SessionACL::All;
        config.mount_options = vec![
            MountOption::FSName("phalanx-disk".into()),
            MountOption::AutoUnmount,
            MountOption::DefaultPermissions,
        ];

        let session =
            fuser::spawn_mount(Server(shared.clone()), &at, &config).map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("mount a disk at {}: {error}", at.display()),
                )
            })?;
        Ok(Self {
            at,
            shared,
            _session: session,
        })
    }

    /// The folder at which the disk is mounted.
    pub fn path(&self) -> &Path {
        &self.at
    }

    /// Simulates a power loss: drops changes that are not durable. Kill the processes that use the
    /// disk first, as a power loss would.
    pub fn lose_power(&self, loss: Loss) {
        self.shared.lock().tree.lose_power(loss);
    }

    /// Makes every fsync take at least this long, including the calls that are waiting now.
    pub fn set_fsync_delay(&self, delay: Duration) {
        self.shared.set_faults(|faults| faults.fsync_delay = delay);
    }

    /// Makes every fsync fail with this `errno`, or work again if it is `None`. As on Linux, the
    /// affected changes never become durable, even if a later fsync succeeds.
    pub fn fail_fsync(&self, errno: Option<i32>) {
        self.shared
            .set_faults(|faults| faults.fsync_error = errno.map(Errno::from_i32));
    }

    /// Makes every fsync report success without making anything durable.
    pub fn ignore_fsync(&self, ignore: bool) {
        self.shared
            .set_faults(|faults| faults.ignores_fsync = ignore);
    }

    /// Limits the free space to this many bytes, or removes the limit. Removing files frees space.
    pub fn set_room(&self, bytes: Option<usize>) {
        self.shared.lock().tree.set_room(bytes);
    }

    /// Returns the counters of the disk.
    pub fn counters(&self) -> Counters {
        self.shared.lock().counters
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A waiting fsync would prevent its process from ending.
        self.set_fsync_delay(Duration::ZERO);
        // The running fusermount3 process unmounts only when this process ends.
        let unmounted = Command::new("fusermount3")
            .args(["-u", "-z", "--"])
            .arg(&self.at)
            .output();
        match unmounted {
            Ok(output) if output.status.success() => {}
            Ok(output) => {
                eprintln!(
                    "{} stays mounted: {}",
                    self.at.display(),
                    String::from_utf8_lossy(&output.stderr)
                )
            }
            Err(error) => eprintln!(
                "{} stays mounted: run fusermount3: {error}",
                self.at.display()
            ),
        }
    }
}
