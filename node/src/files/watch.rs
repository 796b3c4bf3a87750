//! Notices when a save of the served files has ended.
//!
//! The node polls the inode, size and change time of each file four times a second, and reads the
//! files once they have been the same for half a second. This needs no rules for replaced files,
//! links or network file systems. inotify only says whether a writer still has a file open: then
//! the node waits up to 30 s. If a writer dies after a valid part of a file, that part is applied.
//!
//! The files that a `from` names must be the same for two seconds, because a build writes them one
//! by one. Very many files are polled less often.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
    mem::MaybeUninit,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use model_files::FileReference;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

/// How often the files are compared with their last state. Polling also works for links, replaced
/// files and network file systems.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval is at least so many times as long as a poll takes.
const IDLE_FACTOR: u32 = 10;
/// The longest interval, however slow a poll was.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// For how many polls the files must stay the same, so that a save in progress is not applied.
const QUIET_POLLS: u32 = 2;
/// The same, while a program that has written to a file still has it open.
const OPEN_QUIET_POLLS: u32 = 120;
/// How long the files that a `from` names must stay the same.
const BUILD_QUIET: Duration = Duration::from_secs(2);
/// The maximum number of such files whose writers are tracked. A user has only so many watches.
const TRACKED_FILES_MAX: usize = 1_000;

/// The state of all files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Stamps {
    /// The path of each document, with its stamp if the file exists.
    documents: Vec<(String, Option<Stamp>)>,
    /// A hash of the paths and stamps of the files that a `from` names. `None` without a `from`.
    named_files: Option<u64>,
}

/// The metadata of a file. Each save changes at least one field.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Stamp {
    inode: u64,
    size: u64,
    ctime: i64,
    ctime_nsec: i64,
}

impl Stamp {
    fn read(path: &Path) -> Option<Self> {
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
    /// The `from` fields of the last documents that could be merged.
    pub(super) references: Vec<FileReference>,
    pub(super) stamps: Stamps,
    /// How long to wait before the next poll.
    pub(super) interval: Duration,
    /// When the files that a `from` names last changed, until a poll finds that long enough ago.
    built_at: Option<Instant>,
    /// The number of consecutive polls without a change.
    quiet_polls: u32,
    /// `None` if the system has no free instance of inotify.
    events: Option<OwnedFd>,
    /// The watch descriptors of the files that were written, but not closed yet.
    open: BTreeSet<i32>,
}

impl Watcher {
    /// Treats the current state of the files as a completed save. Blocks on the disk.
    pub(super) fn new(paths: Vec<String>, references: Vec<FileReference>) -> Self {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).ok();
        let mut watcher = Self {
            paths,
            references,
            stamps: Stamps::default(),
            interval: POLL_INTERVAL,
            built_at: None,
            quiet_polls: 0,
            events,
            open: BTreeSet::new(),
        };
        watcher.poll();
        Self {
            quiet_polls: QUIET_POLLS,
            built_at: None,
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
        self.quiet_polls >= required && self.built_at.is_none()
    }

    /// Looks at the files again. Blocks on the disk.
    pub(super) fn poll(&mut self) {
        let started = Instant::now();
        let mut problems = Vec::new();
        let mut documents: Vec<String> = Vec::new();
        for path in &self.paths {
            documents.extend(model_files::folder::files(path, &mut problems).unwrap_or_default());
        }
        let mut tracked = Vec::from_iter(documents.iter().map(PathBuf::from));
        let mut stamps = Stamps {
            documents: Vec::new(),
            named_files: self.hash_named_files(&mut tracked),
        };
        self.track_writers(&tracked);

        // Doubtful files are part of the state, so that removing one also counts as a save.
        let doubtful = problems.into_iter().map(|problem| problem.path);
        for path in documents.into_iter().chain(doubtful) {
            let stamp = Stamp::read(Path::new(&path));
            stamps.documents.push((path, stamp));
        }

        if stamps.named_files == self.stamps.named_files {
            self.built_at = self
                .built_at
                .filter(|at| started.duration_since(*at) < BUILD_QUIET);
        } else {
            self.built_at = stamps.named_files.map(|_| Instant::now());
        }
        self.quiet_polls = if stamps == self.stamps {
            self.quiet_polls.saturating_add(1)
        } else {
            0
        };
        self.stamps = stamps;
        self.interval = (started.elapsed() * IDLE_FACTOR).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
    }

    /// Hashes the state of the files that a `from` names, and adds the first ones to `tracked`.
    fn hash_named_files(&self, tracked: &mut Vec<PathBuf>) -> Option<u64> {
        if self.references.is_empty() {
            return None;
        }

        let tracked_max = tracked.len() + TRACKED_FILES_MAX;
        let mut hasher = DefaultHasher::new();
        for reference in &self.references {
            match reference.files() {
                Ok(files) => {
                    for file in files {
                        (&file, Stamp::read(&file)).hash(&mut hasher);
                        if tracked.len() < tracked_max {
                            tracked.push(file);
                        }
                    }
                }
                Err(error) => error.text.hash(&mut hasher),
            }
        }
        Some(hasher.finish())
    }

    /// Tracks the files that a writer still has open. A writer may pause after a part that is
    /// valid, but lacks the policies of a route. That part must not be applied.
    fn track_writers(&mut self, files: &[PathBuf]) {
        let Some(events) = &self.events else { return };
        let flags = WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE;
        let watched: BTreeSet<i32> = files
            .iter()
            .filter_map(|file| inotify::add_watch(events, file.as_path(), flags).ok())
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
    fn a_build_has_only_ended_when_its_folder_has_stayed_the_same() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.yaml");
        std::fs::write(&path, "sites: {a: {from: dist}}").unwrap();
        let paths = vec![path.display().to_string()];
        let draft = model_files::Draft::read(&paths, &Default::default()).unwrap();
        let mut watcher = Watcher::new(paths, draft.references().to_vec());
        assert!(watcher.is_quiet());

        let before = watcher.stamps.clone();
        std::fs::create_dir(folder.path().join("dist")).unwrap();
        std::fs::write(folder.path().join("dist/app.js"), "").unwrap();
        watcher.poll();
        assert!(watcher.stamps != before && !watcher.is_quiet());

        watcher.built_at = watcher.built_at.map(|at| at - BUILD_QUIET);
        for _ in 0..QUIET_POLLS {
            watcher.poll();
        }
        assert!(watcher.is_quiet());
    }

    #[test]
    fn a_save_has_not_ended_while_its_writer_has_the_file_open() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.yaml");
        std::fs::write(&path, "old").unwrap();
        let mut watcher = Watcher::new(vec![folder.path().display().to_string()], Vec::new());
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
