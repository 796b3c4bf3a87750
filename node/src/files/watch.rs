//! Notices when a save of the served files has ended.
//!
//! The node polls the inode, size and change time of each file four times a second, and reads the
//! files once they have been the same for half a second. This needs no rules for replaced files,
//! links or network file systems. inotify only says whether a writer still has a file open: then
//! the node waits up to 30 s. If a writer dies after a valid part of a file, that part is applied.

use std::{
    collections::BTreeSet,
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    time::Duration,
};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// How often the files are compared with their last state. Polling also works for links, replaced
/// files and network file systems.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// For how many polls the files must stay the same, so that a save in progress is not applied.
const QUIET_POLLS: u32 = 2;
/// The same, while a program that has written to a file still has it open.
const OPEN_QUIET_POLLS: u32 = 120;

/// The path of each file, with its stamp if the file exists.
pub(super) type Stamps = Vec<(String, Option<Stamp>)>;

/// The metadata of a file. Each save changes at least one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stamp {
    inode: u64,
    size: u64,
    ctime: i64,
    ctime_nsec: i64,
}

impl Stamp {
    fn read(path: &str) -> Option<Self> {
        let metadata = std::fs::metadata(path).ok()?;
        Some(Self {
            inode: metadata.ino(),
            size: metadata.size(),
            ctime: metadata.ctime(),
            ctime_nsec: metadata.ctime_nsec(),
        })
    }
}

pub(super) struct Watcher {
    /// The files and folders of the options.
    paths: Vec<String>,
    pub(super) stamps: Stamps,
    /// The number of consecutive polls without a change.
    quiet_polls: u32,
    /// `None` if the system has no free instance of inotify.
    events: Option<OwnedFd>,
    /// The watch descriptors of the files that were written, but not closed yet.
    open: BTreeSet<i32>,
}

impl Watcher {
    /// Treats the current state of the files as a completed save. Blocks on the disk.
    pub(super) fn new(paths: Vec<String>) -> Self {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        let mut watcher = Self {
            paths,
            stamps: Vec::new(),
            quiet_polls: 0,
            events,
            open: BTreeSet::new(),
        };
        watcher.poll();
        Self {
            quiet_polls: QUIET_POLLS,
            ..watcher
        }
    }

    /// True if no save is in progress.
    pub(super) fn is_quiet(&self) -> bool {
        let required = if self.open.is_empty() {
            QUIET_POLLS
        } else {
            OPEN_QUIET_POLLS
        };
        self.quiet_polls >= required
    }

    /// Looks at the files again. Blocks on the disk.
    pub(super) fn poll(&mut self) {
        let mut problems = Vec::new();
        let mut files: Vec<String> = Vec::new();
        for path in &self.paths {
            files.extend(model_files::folder::files(path, &mut problems).unwrap_or_default());
        }
        self.track_writers(&files);

        // The errors about doubtful file names are part of the state, so that removing such a file
        // also counts as a save.
        let mut stamps = Stamps::new();
        for path in files.into_iter().chain(problems) {
            let stamp = Stamp::read(&path);
            stamps.push((path, stamp));
        }

        self.quiet_polls = if stamps == self.stamps {
            self.quiet_polls.saturating_add(1)
        } else {
            0
        };
        self.stamps = stamps;
    }

    /// Tracks the files that a writer still has open. A writer may pause after a part that is
    /// valid, but lacks the policies of a route. That part must not be applied.
    fn track_writers(&mut self, files: &[String]) {
        let Some(events) = &self.events else { return };
        let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE;
        let watched: BTreeSet<i32> = files
            .iter()
            .filter_map(|file| inotify::add_watch(events, file, flags).ok())
            .collect();

        let mut buffer = [MaybeUninit::uninit(); 1_024];
        let mut reader = inotify::Reader::new(events, &mut buffer);
        while let Ok(event) = reader.next() {
            if event.events().contains(ReadFlags::MODIFY) {
                self.open.insert(event.wd());
            } else {
                self.open.remove(&event.wd());
            }
        }
        self.open.retain(|descriptor| watched.contains(descriptor));
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Write};

    use super::*;

    #[test]
    fn a_save_has_not_ended_while_its_writer_has_the_file_open() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.yaml");
        std::fs::write(&path, "old").unwrap();
        let mut watcher = Watcher::new(vec![folder.path().display().to_string()]);
        assert!(watcher.is_quiet());

        let mut writer = File::create(&path).unwrap();
        writer.write_all(b"first half").unwrap();
        for _ in 0..10 {
            watcher.poll();
        }
        assert!(!watcher.is_quiet());

        drop(writer);
        // A child process of another test may hold a copy of the descriptor for a moment.
        while !watcher.open.is_empty() {
            watcher.poll();
        }
        assert!(watcher.is_quiet());
    }
}
