//! A snapshot: the whole state in one file. Each record has a checksum, and a trailer shows that
//! the file is complete.
//!
//! The file begins with `PHXSNAP1`, followed by frames of `[length u32][record]` (see `record`).
//! A record's checksum covers the number of its frame, so that a missing, repeated or moved frame
//! is detected. The frames are, in order:
//!
//! 1. The [`AppliedRecord`].
//! 2. Each record of the state, as `[first byte of the key u8][key length u16][key][payload]`.
//! 3. The trailer: `end`, and the number of frames before it.

use std::{
    io::{BufReader, BufWriter, Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use journal::{Files, OpenFile, Sequential, read_frame};
use tokio::sync::OwnedMutexGuard;

use crate::{
    Error,
    error::BadRecord,
    state::{
        State,
        record::{self, AppliedRecord},
        types::LogId,
        wire,
    },
};

const MAGIC: &[u8; 8] = b"PHXSNAP1";
const TRAILER: &[u8] = b"end";
const MISMATCH: &str = "the trailer does not match the rest of the file";
/// The maximum size of a frame, in bytes. No record is larger than the message in which it arrived.
const FRAME_BYTES_MAX: usize = cluster_proto::MESSAGE_BYTES_MAX;
/// The maximum frame size in a backup, in bytes. Records have at most 64 KiB. Snapshots have a much
/// higher limit, because only members send them. A backup is untrusted, and a frame can need many
/// times its size in memory.
pub(super) const BACKUP_FRAME_BYTES_MAX: usize = 1 << 20;
/// The prefix of incomplete files.
const TEMPORARY_PREFIX: &str = "incoming-";
/// The file name of the newest snapshot.
const CURRENT_NAME: &str = "current";

/// The file of a snapshot. A temporary file is deleted when this handle is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    files: Arc<dyn Files>,
    path: PathBuf,
    temporary: bool,
    /// Held by an incoming snapshot. The next one can only be received after this file is deleted
    /// or installed.
    permit: Option<OwnedMutexGuard<()>>,
}

impl SnapshotFile {
    /// Holds `permit` until the file is deleted or installed.
    pub(crate) fn with_permit(mut self, permit: OwnedMutexGuard<()>) -> Self {
        self.permit = Some(permit);
        self
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn create(&self) -> std::io::Result<Arc<dyn OpenFile>> {
        self.files.create(&self.path)
    }

    /// Opens the existing file.
    pub(crate) fn open(&self) -> std::io::Result<Arc<dyn OpenFile>> {
        self.files.open(&self.path)
    }

    pub(crate) fn remove(&self) -> std::io::Result<()> {
        self.files.remove(&self.path)
    }

    /// Reads and verifies a whole snapshot.
    pub(crate) fn read(&self) -> Result<State, Error> {
        self.read_each(State::load)
    }

    /// Verifies a whole snapshot. Returns a state with only the snapshot's position and no records.
    pub(crate) fn check(&self) -> Result<State, Error> {
        self.read_each(|_, _, _, _| Ok(()))
    }

    /// Reads the file, and calls `on_record` with the space, the rest of the key, and the payload
    /// of each record.
    fn read_each(
        &self,
        on_record: impl FnMut(&mut State, u8, &[u8], &[u8]) -> Result<(), BadRecord>,
    ) -> Result<State, Error> {
        let file = self.open().map_err(|error| Error::io(&self.path, &error))?;
        let mut input = BufReader::new(Sequential::new(file));
        let state = read_all(&mut input, &self.path, FRAME_BYTES_MAX, on_record)?;
        check_end(&self.path, &mut input)?;
        Ok(state)
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        if self.temporary {
            // The file may not exist. Leftover files are removed at the next start.
            let _ = self.remove();
        }
    }
}

/// Reads and verifies the state in a backup. If the state has files, `input` continues with their
/// chunks. `path` is for error messages.
pub(crate) fn read_backup(path: &Path, mut input: impl Read) -> Result<State, Error> {
    let state = read_all(&mut input, path, BACKUP_FRAME_BYTES_MAX, State::load)?;
    if state.config.contents.holders().is_empty() {
        check_end(path, &mut input)?;
    }
    Ok(state)
}

/// Fails unless `input` is at its end.
pub(super) fn check_end(path: &Path, input: &mut impl Read) -> Result<(), Error> {
    if input.read(&mut [0; 1]).is_ok_and(|read| read == 0) {
        return Ok(());
    }
    Err(Error::bad_record(
        path,
        "its last frame".to_owned(),
        BadRecord::payload(MISMATCH),
    ))
}

/// Like [`read_frames`], but an error names the file and the bad frame.
fn read_all(
    input: &mut impl Read,
    path: &Path,
    frame_bytes_max: usize,
    on_record: impl FnMut(&mut State, u8, &[u8], &[u8]) -> Result<(), BadRecord>,
) -> Result<State, Error> {
    let mut frame_number = 0_u64;
    let result = read_frames(input, &mut frame_number, frame_bytes_max, on_record);
    result.map_err(|error| Error::bad_record(path, format!("frame {frame_number}"), error))
}

/// The directory with this node's newest snapshot and temporary snapshot files. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Snapshots {
    files: Arc<dyn Files>,
    folder: PathBuf,
    /// The size of the newest snapshot.
    bytes: Arc<AtomicU64>,
}

impl Snapshots {
    /// Opens the folder, and removes files that an earlier process left behind.
    pub(crate) fn open(files: Arc<dyn Files>, folder: PathBuf) -> Result<Self, Error> {
        let paths = files
            .list(&folder)
            .map_err(|error| Error::io(&folder, &error))?;
        for file in paths {
            let name = file.file_name().unwrap_or_default();
            if name.to_string_lossy().starts_with(TEMPORARY_PREFIX) {
                files
                    .remove(&file)
                    .map_err(|error| Error::io(&file, &error))?;
            }
        }

        // Sync the directory: an earlier process may have been killed between a rename and its
        // sync.
        files
            .sync_folder(&folder)
            .map_err(|error| Error::io(&folder, &error))?;

        let bytes = files
            .open(&folder.join(CURRENT_NAME))
            .and_then(|file| file.length())
            .unwrap_or(0);
        Ok(Self {
            files,
            folder,
            bytes: Arc::new(AtomicU64::new(bytes)),
        })
    }

    /// The size of the newest snapshot, or 0 if there is none.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns a handle to a permanent file in the folder.
    fn file(&self, name: impl AsRef<Path>) -> SnapshotFile {
        SnapshotFile {
            files: self.files.clone(),
            path: self.folder.join(name),
            temporary: false,
            permit: None,
        }
    }

    /// The free disk space, in bytes.
    pub(crate) fn free_space(&self) -> std::io::Result<u64> {
        self.files.free_space(&self.folder)
    }

    /// Returns a handle to a new temporary file, which is not created yet.
    pub(crate) fn temporary(&self) -> SnapshotFile {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let mut file = self.file(format!("{TEMPORARY_PREFIX}{}-{number}", std::process::id()));
        file.temporary = true;
        file
    }

    /// The newest snapshot of this node.
    pub(crate) fn current(&self) -> Option<SnapshotFile> {
        let file = self.file(CURRENT_NAME);
        self.files.exists(file.path()).then_some(file)
    }

    /// The last log entry in the newest snapshot of this node. `None` if there is no snapshot, or
    /// its beginning is damaged.
    pub(crate) fn last(&self) -> Option<LogId> {
        let mut input = Sequential::new(self.current()?.open().ok()?);
        // Skip the magic bytes. The checksum of the first frame is verified anyway.
        input.read_exact(&mut [0; MAGIC.len()]).ok()?;
        let applied = read_frame(&mut input, 0, FRAME_BYTES_MAX).ok()?;
        record::decode::<AppliedRecord>(&applied)
            .ok()?
            .last
            .map(wire::read_log_id)
    }

    /// Writes `state` durably as the newest snapshot of this node.
    pub(crate) fn write(&self, state: &State) -> Result<SnapshotFile, Error> {
        self.adopt(self.write_temporary(state)?)
    }

    /// Writes `state` to a temporary file.
    pub(crate) fn write_temporary(&self, state: &State) -> Result<SnapshotFile, Error> {
        let file = self.temporary();
        file.create()
            .and_then(|out| write_frames(out, state))
            .map_err(|error| Error::io(file.path(), &error))?;
        Ok(file)
    }

    /// Durably installs this file as the node's newest snapshot.
    pub(crate) fn adopt(&self, file: SnapshotFile) -> Result<SnapshotFile, Error> {
        let current = self.file(CURRENT_NAME);
        // Sync the content before the rename, so that a crash can't leave an incomplete snapshot.
        file.open()
            .and_then(|opened| opened.sync())
            .and_then(|()| self.files.rename(file.path(), current.path()))
            .and_then(|()| self.files.sync_folder(&self.folder))
            .map_err(|error| Error::io(current.path(), &error))?;

        let bytes = current.open().and_then(|file| file.length()).unwrap_or(0);
        self.bytes.store(bytes, Ordering::Relaxed);
        Ok(current)
    }
}

fn write_frames(file: Arc<dyn OpenFile>, state: &State) -> std::io::Result<()> {
    let mut writer = FrameWriter {
        out: BufWriter::new(Sequential::new(file)),
        frames: 0,
    };
    writer.out.write_all(MAGIC)?;
    writer.write_frame(&state.applied_payload())?;
    state.records(|space, key, payload| {
        let key_len = u16::try_from(key.len()).map_err(std::io::Error::other)?;
        writer.write_frame(&[&[space][..], &key_len.to_le_bytes(), key, payload].concat())
    })?;

    let count = writer.frames.to_le_bytes();
    writer.write_frame(&[TRAILER, &count].concat())?;
    writer.out.flush()
}

struct FrameWriter {
    out: BufWriter<Sequential>,
    /// The number of frames written so far.
    frames: u64,
}

impl FrameWriter {
    fn write_frame(&mut self, payload: &[u8]) -> std::io::Result<()> {
        let frame = journal::encode_frame(self.frames, payload)?;
        self.out.write_all(&frame)?;
        self.frames += 1;
        Ok(())
    }
}

/// Reads a whole snapshot. After an error, `frame_number` identifies the bad frame.
fn read_frames(
    input: &mut impl Read,
    frame_number: &mut u64,
    frame_bytes_max: usize,
    mut on_record: impl FnMut(&mut State, u8, &[u8], &[u8]) -> Result<(), BadRecord>,
) -> Result<State, BadRecord> {
    let mut magic = [0; MAGIC.len()];
    input.read_exact(&mut magic).map_err(read_error)?;
    if magic != *MAGIC {
        return Err(BadRecord::payload(
            "this is not a snapshot, or its format is unknown to this version",
        ));
    }

    let first = read_frame(input, *frame_number, frame_bytes_max).map_err(read_error)?;
    let mut state = State::begin(record::decode(&first)?)?;
    loop {
        *frame_number += 1;
        let frame = read_frame(input, *frame_number, frame_bytes_max).map_err(read_error)?;
        // No key of the state begins with the first byte of the trailer.
        if let Some(count) = frame.strip_prefix(TRAILER) {
            if count != frame_number.to_le_bytes() {
                return Err(BadRecord::payload(MISMATCH));
            }
            return Ok(state);
        }

        let (space, rest) = frame.split_first().ok_or(journal::BadRecord::Short)?;
        let (key_len, rest) = rest
            .split_first_chunk::<2>()
            .ok_or(journal::BadRecord::Short)?;
        let (key, payload) = rest
            .split_at_checked(u16::from_le_bytes(*key_len).into())
            .ok_or(journal::BadRecord::Short)?;
        on_record(&mut state, *space, key, payload)?;
    }
}

pub(super) fn read_error(error: std::io::Error) -> BadRecord {
    if error.kind() == std::io::ErrorKind::UnexpectedEof {
        return journal::BadRecord::Short.into();
    }
    match error.downcast::<journal::BadRecord>() {
        Ok(damage) => damage.into(),
        Err(error) => BadRecord::payload(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_with_large_frames_is_rejected() {
        let length = u32::try_from(BACKUP_FRAME_BYTES_MAX + 1)
            .unwrap()
            .to_le_bytes();
        let input = MAGIC.chain(&length[..]).chain(std::io::repeat(0));
        let error = read_backup(Path::new("backup"), input)
            .unwrap_err()
            .to_string();
        assert!(error.ends_with("a frame of 1048577 bytes"), "{error}");
    }

    /// Returns the frame with this number.
    fn frame(number: u64, payload: &[u8]) -> Vec<u8> {
        let record = record::seal(&number.to_le_bytes(), payload);
        let length = u32::try_from(record.len()).unwrap().to_le_bytes();
        [&length[..], &record[..]].concat()
    }

    #[test]
    fn a_backup_needs_its_magic_its_frames_in_order_and_nothing_after_its_trailer() {
        let refusal = |parts: &[&[u8]]| {
            let error = read_backup(Path::new("backup"), &parts.concat()[..]).err();
            error.map(|error| error.to_string())
        };
        let trailer = |number, count: u64| frame(number, &[TRAILER, &count.to_le_bytes()].concat());
        let first = frame(0, &State::default().applied_payload());
        let end = trailer(1, 1);
        assert_eq!(refusal(&[MAGIC, &first, &end]), None);

        let unknown = frame(1, b"?\0\0");
        for (error, expected) in [
            (refusal(&[b"PHXSNAP2", &first, &end]), "not a snapshot"),
            (refusal(&[MAGIC, &first]), "frame 1"),
            (refusal(&[MAGIC, &first, &trailer(2, 1)]), "frame 1"),
            (refusal(&[MAGIC, &first, &trailer(1, 2)]), "the trailer"),
            (refusal(&[MAGIC, &first, &end, b"x"]), "the trailer"),
            (
                refusal(&[MAGIC, &first, &unknown, &trailer(2, 2)]),
                "does not know",
            ),
        ] {
            let error = error.expect(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn no_temporary_file_outlasts_its_handle_or_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Snapshots::open(Arc::new(journal::SystemFiles), dir.path().into()).unwrap();
        let count_files = || std::fs::read_dir(dir.path()).unwrap().count();
        let snapshots = open();
        snapshots.write(&State::default()).unwrap();
        snapshots.write_temporary(&State::default()).unwrap();
        assert_eq!(count_files(), 1);

        let _left_behind = snapshots.write_temporary(&State::default()).unwrap();
        assert_eq!(count_files(), 2);
        assert!(open().current().is_some());
        assert_eq!(count_files(), 1);
    }
}
