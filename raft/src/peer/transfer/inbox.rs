//! The receiving side of uploads. Each member has its own limits, so a member that sends too much
//! only displaces its own uploads.
//!
//! A large message or a snapshot is uploaded in parts, under a key that its sender chooses. The
//! call that needs the data then refers to this key. An interrupted upload can be resumed.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use cluster_proto::{MESSAGE_BYTES_MAX, QUERY_BYTES_MAX, common::Upload, raft::UploadKind};
use journal::OpenFile;
use model::{
    NodeId,
    api::{TransferKind, TransferStatus},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::STALL_TIMEOUT;
use crate::{runtime::blocking, storage::snapshot::SnapshotFile};

/// Maximum number of uploads from one member.
const UPLOADS_MAX: usize = 16;
/// The memory limit for the uploads from one member, in bytes.
const MEMORY_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;
/// Maximum length of a key, in bytes.
const KEY_BYTES_MAX: usize = 32;
/// Maximum number of parts that have overtaken a missing one.
const OUT_OF_ORDER_PARTS_MAX: usize = 1_024;
/// How long an interrupted upload can be resumed.
const KEEP_INCOMPLETE: Duration = Duration::from_secs(600);
/// How long a complete upload is kept, so that its call can be repeated.
const KEEP_COMPLETE: Duration = Duration::from_secs(30);
/// How often an upload is checked for its expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(KEEP_COMPLETE.as_secs() / 2);

/// The sender and the key of an upload.
type UploadId = (NodeId, Bytes);
type Slots = BTreeMap<UploadId, Slot>;

/// Where the bytes of an upload are stored. Only snapshots go to a file.
enum Content {
    Memory(Arc<Vec<u8>>),
    File(SnapshotFile, Arc<dyn OpenFile>),
}

/// An upload on the receiving node.
struct Slot {
    kind: UploadKind,
    content: Content,
    /// The size of the complete upload, in bytes.
    total: u64,
    /// The number of bytes without a gap from the start.
    received: u64,
    /// The start and end of each part after a gap.
    out_of_order: BTreeMap<u64, u64>,
    last_used: Instant,
    /// The task that runs [`expire`]. It ends with the slot.
    _expiry: AbortOnDropHandle<()>,
}

impl Slot {
    fn is_complete(&self) -> bool {
        self.received == self.total
    }

    fn is_expired(&self) -> bool {
        let keep_for = if self.is_complete() {
            KEEP_COMPLETE
        } else {
            KEEP_INCOMPLETE
        };
        self.last_used.elapsed() >= keep_for
    }

    fn memory_bytes(&self) -> usize {
        match &self.content {
            Content::Memory(data) => data.len(),
            Content::File(..) => 0,
        }
    }

    /// Records a stored part. Returns the number of bytes by which `received` has grown.
    fn record(&mut self, start: u64, end: u64) -> u64 {
        let before = self.received;
        let stored_end = self.out_of_order.entry(start).or_default();
        *stored_end = end.max(*stored_end);

        // Absorb all parts that now connect to the received prefix.
        while let Some(part) = self.out_of_order.first_entry()
            && *part.key() <= self.received
        {
            self.received = self.received.max(part.remove());
        }
        self.received - before
    }
}

/// The uploads that this node receives. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Inbox {
    slots: Arc<Mutex<Slots>>,
    received: Arc<AtomicU64>,
}

/// Removes the matching uploads. They are dropped without the lock, because a snapshot then deletes
/// its file, and the disk may hang.
fn discard(slots: &Mutex<Slots>, matches: impl Fn(&UploadId, &Slot) -> bool) {
    let removed: Vec<_> = slots
        .lock()
        .extract_if(.., |id, slot| matches(id, slot))
        .collect();
    drop(removed);
}

fn unknown_upload() -> Status {
    Status::not_found("the receiver does not have this upload: send it again")
}

fn not_stored(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("the snapshot can't be stored: {error}"))
}

impl Inbox {
    /// Begins or resumes an upload into memory. Returns the number of bytes that are already here.
    pub(crate) fn begin(
        &self,
        from: NodeId,
        kind: UploadKind,
        upload: &Upload,
    ) -> Result<u64, Status> {
        let bytes_max = match kind {
            UploadKind::Changes => MESSAGE_BYTES_MAX,
            UploadKind::Question => QUERY_BYTES_MAX,
            UploadKind::Snapshot => {
                return Err(Status::invalid_argument("a snapshot has its own call"));
            }
        };
        let bytes = usize::try_from(upload.bytes).unwrap_or(usize::MAX);
        if bytes > bytes_max {
            return Err(Status::out_of_range(format!(
                "the message is too large: it may have at most {bytes_max} bytes; this one has {}",
                upload.bytes
            )));
        }

        let id = new_id(from, upload)?;
        // An upload with the same key can only be resumed if it has the same kind.
        discard(&self.slots, |other, slot| *other == id && slot.kind != kind);

        let mut slots = self.slots.lock();
        // Take the slot out, so that `make_room` can't evict it.
        let empty_slot = || self.new_slot(&id, kind, Content::Memory(Arc::default()), 0);
        let mut slot = slots.remove(&id).unwrap_or_else(empty_slot);
        make_room(&mut slots, from, bytes.max(slot.memory_bytes()));

        // Grow the buffer. A new slot is empty, and a repeated upload of log entries may have
        // further entries at its end.
        if let Content::Memory(data) = &mut slot.content
            && data.len() < bytes
        {
            let mut longer = vec![0; bytes];
            longer[..data.len()].copy_from_slice(data.as_slice());
            *data = Arc::new(longer);
            slot.total = upload.bytes;
        }

        slot.last_used = Instant::now();
        let received = slot.received.min(upload.bytes);
        slots.insert(id, slot);
        Ok(received)
    }

    /// Begins the upload of a snapshot into the new file `snapshot`.
    pub(crate) fn begin_snapshot(
        &self,
        from: NodeId,
        upload: &Upload,
        snapshot: SnapshotFile,
    ) -> Result<(), Status> {
        let id = new_id(from, upload)?;
        let file = snapshot.create().map_err(not_stored)?;
        let slot = self.new_slot(
            &id,
            UploadKind::Snapshot,
            Content::File(snapshot, file),
            upload.bytes,
        );
        self.slots.lock().insert(id, slot);
        Ok(())
    }

    /// Discards all snapshots but this one. Returns the number of its bytes that are here, or
    /// `None` if its upload has not begun.
    pub(crate) fn keep_only_snapshot(&self, from: NodeId, upload: &Upload) -> Option<u64> {
        let id = (from, upload.key.clone());
        discard(&self.slots, |other, slot| {
            slot.kind == UploadKind::Snapshot && (*other != id || slot.total != upload.bytes)
        });

        let mut slots = self.slots.lock();
        let slot = slots
            .get_mut(&id)
            .filter(|slot| slot.kind == UploadKind::Snapshot)?;
        slot.last_used = Instant::now();
        Some(slot.received)
    }

    fn new_slot(&self, id: &UploadId, kind: UploadKind, content: Content, total: u64) -> Slot {
        let expiring = expire(Arc::downgrade(&self.slots), id.clone());
        let expiry = AbortOnDropHandle::new(tokio::spawn(expiring));
        Slot {
            kind,
            content,
            total,
            received: 0,
            out_of_order: BTreeMap::new(),
            last_used: Instant::now(),
            _expiry: expiry,
        }
    }

    /// Stores a part. Parts may arrive in any order, and more than once.
    pub(crate) async fn store(
        &self,
        from: NodeId,
        key: Bytes,
        offset: u64,
        part: Bytes,
    ) -> Result<(), Status> {
        let id = (from, key);
        let end = offset.saturating_add(part.len() as u64);
        let out_of_bounds = || Status::invalid_argument("the part is outside of its upload");
        // A part for the memory is stored under the lock. A file is written after releasing it.
        let file = {
            let mut slots = self.slots.lock();
            let slot = slots.get_mut(&id).ok_or_else(unknown_upload)?;
            if end > slot.total {
                return Err(out_of_bounds());
            }
            if offset > slot.received && slot.out_of_order.len() >= OUT_OF_ORDER_PARTS_MAX {
                return Err(Status::resource_exhausted(
                    "too many parts have overtaken a missing one",
                ));
            }

            slot.last_used = Instant::now();
            match &mut slot.content {
                Content::Memory(data) => {
                    let start = usize::try_from(offset).map_err(|_| out_of_bounds())?;
                    let destination = Arc::make_mut(data)
                        .get_mut(start..start + part.len())
                        .ok_or_else(out_of_bounds)?;
                    destination.copy_from_slice(&part);
                    self.record(slot, offset, end);
                    return Ok(());
                }
                Content::File(_, file) => file.clone(),
            }
        };

        let writer = file.clone();
        blocking::run(move || writer.write_at(&part, offset))
            .await
            .map_err(not_stored)?
            .map_err(not_stored)?;

        let mut slots = self.slots.lock();
        let slot = slots.get_mut(&id).ok_or_else(unknown_upload)?;
        // The upload may have restarted during the write.
        if !matches!(&slot.content, Content::File(_, current) if Arc::ptr_eq(current, &file)) {
            return Err(unknown_upload());
        }
        self.record(slot, offset, end);
        Ok(())
    }

    /// Records a stored part, and counts it for [`Self::received`].
    fn record(&self, slot: &mut Slot, start: u64, end: u64) {
        let added_bytes = slot.record(start, end);
        if slot.kind != UploadKind::Question {
            self.received.fetch_add(added_bytes, Ordering::Relaxed);
        }
    }

    /// Returns the data of an upload in memory, and keeps the upload.
    pub(crate) fn read(&self, from: NodeId, upload: &Upload) -> Result<Bytes, Status> {
        let mut slots = self.slots.lock();
        let slot = slots
            .get_mut(&(from, upload.key.clone()))
            .ok_or_else(unknown_upload)?;
        slot.last_used = Instant::now();
        match (&slot.content, usize::try_from(upload.bytes)) {
            (Content::Memory(data), Ok(bytes)) if upload.bytes <= slot.received => {
                Ok(Bytes::from_owner(SharedData(data.clone())).slice(..bytes))
            }
            _ => Err(unknown_upload()),
        }
    }

    /// Removes an upload that is no longer needed.
    pub(crate) fn remove(&self, from: NodeId, key: &Bytes) {
        discard(&self.slots, |(sender, upload_key), _| {
            *sender == from && *upload_key == *key
        });
    }

    /// Removes a complete snapshot, and returns its file.
    pub(crate) fn take_snapshot(&self, from: NodeId, key: &Bytes) -> Result<SnapshotFile, Status> {
        let slot = self.slots.lock().remove(&(from, key.clone()));
        match slot.filter(Slot::is_complete).map(|slot| slot.content) {
            Some(Content::File(snapshot, _)) => Ok(snapshot),
            _ => Err(unknown_upload()),
        }
    }

    /// Returns how many bytes of an upload have arrived without a gap.
    pub(crate) fn received_of(&self, from: NodeId, key: &Bytes) -> u64 {
        self.slots
            .lock()
            .get(&(from, key.clone()))
            .map_or(0, |slot| slot.received)
    }

    /// The number of bytes of all changes and snapshots that this process has received in uploads.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns the largest upload of changes or of a snapshot that is in progress.
    pub(crate) fn in_progress(&self) -> Option<TransferStatus> {
        let slots = self.slots.lock();
        let active = slots.values().filter(|slot| {
            slot.kind != UploadKind::Question
                && !slot.is_complete()
                && slot.last_used.elapsed() < STALL_TIMEOUT
        });
        let slot = active.max_by_key(|slot| slot.total)?;
        let kind = if slot.kind == UploadKind::Snapshot {
            TransferKind::Snapshot
        } else {
            TransferKind::Changes
        };
        Some(TransferStatus {
            kind,
            done_bytes: slot.received,
            total_bytes: slot.total,
        })
    }
}

/// Lets [`Bytes`] refer to the data of a slot without a copy.
struct SharedData(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedData {
    fn as_ref(&self) -> &[u8] {
        self.0.as_slice()
    }
}

fn new_id(from: NodeId, upload: &Upload) -> Result<UploadId, Status> {
    if upload.key.len() > KEY_BYTES_MAX {
        return Err(Status::invalid_argument(
            "the key of an upload may have at most 32 bytes",
        ));
    }
    // A copy, because the key refers to the buffer of the whole request.
    Ok((from, Bytes::copy_from_slice(&upload.key)))
}

/// Evicts in-memory uploads of the member `from` until a new upload of this size fits. Complete
/// uploads go first, starting with the least recently used.
fn make_room(slots: &mut Slots, from: NodeId, bytes: usize) {
    loop {
        let uploads: Vec<_> = slots
            .iter()
            .filter(|((sender, _), slot)| *sender == from && slot.kind != UploadKind::Snapshot)
            .collect();
        let used_bytes: usize = uploads.iter().map(|(_, slot)| slot.memory_bytes()).sum();
        if uploads.len() < UPLOADS_MAX && used_bytes + bytes <= MEMORY_BYTES_MAX {
            return;
        }

        let oldest = uploads
            .into_iter()
            .min_by_key(|(_, slot)| (!slot.is_complete(), slot.last_used));
        let Some(id) = oldest.map(|(id, _)| id.clone()) else {
            return;
        };
        slots.remove(&id);
    }
}

/// Removes an upload once it has been unused for too long.
async fn expire(slots: Weak<Mutex<Slots>>, id: UploadId) {
    loop {
        sleep(EXPIRY_CHECK_INTERVAL).await;
        let Some(slots) = slots.upgrade() else { return };
        // Dropping the slot aborts this task.
        discard(&slots, |other, slot| *other == id && slot.is_expired());
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const FROM: NodeId = NodeId(1);

    fn upload(key: usize, bytes: usize) -> Upload {
        Upload {
            key: key.to_string().into(),
            bytes: bytes as u64,
        }
    }

    fn begin(inbox: &Inbox, upload: &Upload) -> Result<u64, Code> {
        inbox
            .begin(FROM, UploadKind::Changes, upload)
            .map_err(|status| status.code())
    }

    async fn store(
        inbox: &Inbox,
        upload: &Upload,
        offset: u64,
        part: &'static str,
    ) -> Result<(), Code> {
        inbox
            .store(FROM, upload.key.clone(), offset, part.into())
            .await
            .map_err(|status| status.code())
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_resumes_at_its_first_gap_and_may_grow() {
        let inbox = Inbox::default();
        let short = upload(0, 6);
        let long = upload(0, 8);
        assert_eq!(begin(&inbox, &short), Ok(0));
        store(&inbox, &short, 4, "ef").await.unwrap();
        store(&inbox, &short, 0, "ab").await.unwrap();
        assert!(inbox.read(FROM, &short).is_err());
        let progress = inbox.in_progress().unwrap();
        assert_eq!(
            (progress.kind, progress.done_bytes, progress.total_bytes),
            (TransferKind::Changes, 2, 6)
        );

        sleep(KEEP_INCOMPLETE / 2).await;
        assert!(inbox.in_progress().is_none());
        assert_eq!(begin(&inbox, &long), Ok(2));
        store(&inbox, &long, 1, "bcd").await.unwrap();
        store(&inbox, &long, 6, "gh").await.unwrap();
        assert_eq!(inbox.read(FROM, &long).unwrap(), "abcdefgh");
        assert_eq!(inbox.read(FROM, &short).unwrap(), "abcdef");
        assert!(
            inbox.read(NodeId(2), &long).is_err(),
            "another member has read the upload"
        );

        sleep(2 * KEEP_COMPLETE).await;
        assert!(inbox.slots.lock().is_empty());
    }

    #[tokio::test]
    async fn a_member_cannot_exceed_its_limits() {
        let inbox = Inbox::default();
        let first = upload(0, 4);
        assert_eq!(store(&inbox, &first, 0, "a").await, Err(Code::NotFound));
        assert_eq!(
            begin(&inbox, &upload(0, MESSAGE_BYTES_MAX + 1)),
            Err(Code::OutOfRange)
        );

        begin(&inbox, &first).unwrap();
        for offset in [3, u64::MAX] {
            assert_eq!(
                store(&inbox, &first, offset, "ab").await,
                Err(Code::InvalidArgument)
            );
        }
        inbox.begin(NodeId(2), UploadKind::Changes, &first).unwrap();
        for (bytes, kept) in [(1, UPLOADS_MAX), (MESSAGE_BYTES_MAX, 2)] {
            for key in 1..=UPLOADS_MAX + 1 {
                begin(&inbox, &upload(bytes + key, bytes)).unwrap();
            }
            assert_eq!(
                inbox.slots.lock().len(),
                kept + 1,
                "uploads of {bytes} bytes"
            );
        }
    }
}
