use std::{
    fs::{self, File},
    io::Write,
    os::unix::{
        fs::{FileExt, PermissionsExt},
        net::{UnixListener, UnixStream},
    },
    path::PathBuf,
    thread,
    time::Instant,
};

use tempfile::TempDir;

use super::*;

/// A mounted disk and its folder.
struct Mounted {
    disk: Disk,
    /// Must be dropped after the disk.
    dir: TempDir,
}

impl Mounted {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let disk = Disk::mount(dir.path()).unwrap();
        Self { disk, dir }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Creates a file with this content. Its name is durable, but the content is not yet.
    fn file(&self, name: &str, content: &[u8]) -> File {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.at(name))
            .unwrap();
        file.write_all(content).unwrap();
        self.sync_names();
        file
    }

    fn sync_names(&self) {
        File::open(self.disk.path()).unwrap().sync_all().unwrap();
    }

    fn content(&self, name: &str) -> Vec<u8> {
        fs::read(self.at(name)).unwrap()
    }
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn a_power_loss_drops_changes_without_fsync() {
    let it = Mounted::new();
    let mut file = it.file("file", b"synced");
    file.sync_data().unwrap();
    file.write_all(b" and not").unwrap();
    assert_eq!(it.content("file"), b"synced and not");

    fs::write(it.at("name"), "the name is not synced").unwrap();
    File::open(it.at("name")).unwrap().sync_all().unwrap();
    drop(file);
    it.disk.lose_power(Loss::All);
    assert_eq!(it.content("file"), b"synced");
    assert!(!it.at("name").exists());

    let left: Vec<_> = fs::read_dir(it.disk.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(left, ["file"]);
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn a_power_loss_restores_the_names_of_the_last_folder_sync() {
    let it = Mounted::new();
    it.file("kept", b"old").sync_all().unwrap();
    it.file("removed", b"here").sync_all().unwrap();
    it.file("new", b"new").sync_all().unwrap();
    fs::rename(it.at("new"), it.at("kept")).unwrap();
    fs::remove_file(it.at("removed")).unwrap();
    assert_eq!(it.content("kept"), b"new");

    it.disk.lose_power(Loss::All);
    assert_eq!(
        (it.content("kept"), it.content("new")),
        (b"old".to_vec(), b"new".to_vec())
    );
    assert_eq!(it.content("removed"), b"here");

    fs::rename(it.at("new"), it.at("kept")).unwrap();
    fs::remove_file(it.at("removed")).unwrap();
    it.sync_names();
    it.disk.lose_power(Loss::All);
    assert_eq!(it.content("kept"), b"new");
    assert!(!it.at("new").exists() && !it.at("removed").exists());
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn the_last_writes_may_be_lost_or_torn() {
    let it = Mounted::new();
    let mut left = Vec::new();
    for seed in 0..20 {
        let name = format!("file{seed}");
        let mut file = it.file(&name, b"synced");
        file.sync_all().unwrap();
        for word in [" one", " two", " three"] {
            file.write_all(word.as_bytes()).unwrap();
        }
        it.disk.lose_power(Loss::Tail(seed));
        let content = it.content(&name);
        assert!(b"synced one two three".starts_with(&content) && content.starts_with(b"synced"));
        left.push(content);
    }
    assert!(left.iter().any(|content| content == b"synced"));
    assert!(left.iter().any(|content| content == b"synced one"));

    let whole = [
        "synced",
        "synced one",
        "synced one two",
        "synced one two three",
    ];
    let torn = |content: &Vec<u8>| !whole.iter().any(|whole| content == whole.as_bytes());
    assert!(left.iter().any(torn), "a write is never torn: {left:?}");
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn a_later_write_may_survive_without_an_earlier_one() {
    let it = Mounted::new();
    let found = (0..40).any(|seed| {
        let name = format!("file{seed}");
        let file = it.file(&name, b"");
        file.sync_all().unwrap();
        let file = File::options().write(true).open(it.at(&name)).unwrap();
        file.write_all_at(b"aaaa", 0).unwrap();
        file.write_all_at(b"bbbb", 4).unwrap();
        it.disk.lose_power(Loss::Any(seed));
        it.content(&name) == b"\0\0\0\0bbbb"
    });
    assert!(found);
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn a_full_disk_accepts_writes_again_when_there_is_space() {
    let it = Mounted::new();
    let mut file = it.file("file", b"1234");
    it.disk.set_room(Some(3));
    assert_eq!(file.write(b"56789").unwrap(), 3);
    assert_eq!(
        file.write(b"89").unwrap_err().raw_os_error(),
        Some(libc::ENOSPC)
    );

    // Overwriting needs no space.
    let over = File::options().write(true).open(it.at("file")).unwrap();
    over.write_all_at(b"abcd", 0).unwrap();
    assert_eq!(it.content("file"), b"abcd567");
    fs::write(it.at("other"), "x").unwrap_err();
    file.set_len(4).unwrap();
    file.write_all(b"567").unwrap();
    it.disk.set_room(None);
    file.write_all(b"89").unwrap();
    assert_eq!(it.content("file"), b"abcd56789");
    assert_eq!(it.disk.counters().full, 2);
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn an_fsync_takes_as_long_as_configured() {
    let it = Mounted::new();
    let file = it.file("file", b"1");
    let delay = Duration::from_millis(200);
    it.disk.set_fsync_delay(delay);

    let begun = Instant::now();
    file.sync_all().unwrap();
    assert!(begun.elapsed() >= delay);
    it.disk.set_fsync_delay(Duration::from_secs(3600));

    let before = it.disk.counters().fsyncs;
    let waiting = thread::spawn(move || file.sync_all());
    phalanx_tests::until_true("the fsync is waiting", || {
        it.disk.counters().fsyncs > before
    });

    // Other requests are not blocked.
    fs::write(it.at("other"), "x").unwrap();
    assert_eq!(it.content("other"), b"x");
    it.disk.set_fsync_delay(Duration::ZERO);
    waiting.join().unwrap().unwrap();
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn changes_of_a_failed_fsync_are_lost_even_if_the_next_one_succeeds() {
    let it = Mounted::new();
    let mut file = it.file("file", b"one");
    file.sync_all().unwrap();
    file.write_all(b" two").unwrap();
    it.disk.fail_fsync(Some(libc::EIO));
    assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
    it.disk.fail_fsync(None);
    file.sync_all().unwrap();
    assert_eq!(it.content("file"), b"one two");
    it.disk.lose_power(Loss::All);
    assert_eq!(it.content("file"), b"one");
    assert_eq!(it.disk.counters().failed_fsyncs, 1);
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn an_ignored_fsync_makes_nothing_durable() {
    let it = Mounted::new();
    it.file("file", b"one").sync_all().unwrap();
    it.disk.ignore_fsync(true);
    it.file("file", b" two").sync_all().unwrap();
    it.disk.lose_power(Loss::All);
    assert_eq!(it.content("file"), b"one");
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn folders_sockets_locks_and_removed_files_work() {
    let it = Mounted::new();
    let folder = it.at("folder");
    fs::create_dir(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(
        fs::metadata(&folder).unwrap().permissions().mode() & 0o7777,
        0o700
    );

    let socket = it.at("socket");
    let listener = UnixListener::bind(&socket).unwrap();
    let _client = UnixStream::connect(&socket).unwrap();
    listener.accept().unwrap();

    let one = it.file("lock", b"1");
    let other = it.file("lock", b"2");
    one.try_lock().unwrap();
    assert!(other.try_lock().is_err());

    drop(one);
    other.try_lock().unwrap();
    // A file can be truncated when it is opened, and used after its name was removed.
    drop(File::create(it.at("lock")).unwrap());

    let emptied = File::options()
        .read(true)
        .write(true)
        .open(it.at("lock"))
        .unwrap();
    fs::remove_file(it.at("lock")).unwrap();
    emptied.write_all_at(b"still there", 0).unwrap();

    let mut read = [0; 11];
    assert_eq!(emptied.read_at(&mut read, 0).unwrap(), read.len());
    assert_eq!(&read, b"still there");
    fs::write(folder.join("inside"), "x").unwrap();
    assert_eq!(
        fs::remove_dir(&folder).unwrap_err().kind(),
        io::ErrorKind::DirectoryNotEmpty
    );
    fs::remove_dir_all(&folder).unwrap();
    assert!(!folder.exists());
}

#[test]
#[ignore = "needs FUSE: run `cargo xtask test`"]
fn dropping_the_disk_unmounts_it() {
    let Mounted { disk, dir } = Mounted::new();
    let device = |path: &Path| fs::metadata(path).unwrap().dev();
    assert_ne!(device(disk.path()), device(disk.path().parent().unwrap()));
    // This works even while a file is open.
    let _open = File::create(disk.path().join("file")).unwrap();
    drop(disk);
    assert_eq!(device(dir.path()), device(dir.path().parent().unwrap()));
}
