//! Bodies of stored responses. A body can be read while it is still arriving.
//!
//! One task calls [`Content::fill`], which appends the target's chunks as parts. Any number of
//! [`Reader`]s follow it, each at its own position. A complete body is read without a lock.
//!
//! A body can turn out to be too large to store after its readers have started. They still get all
//! of it, but parts are then dropped once they are read, and the slowest reader sets the pace.

mod reader;

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    task::{Poll, Waker},
};

use base::budget::Permit;
use bytes::Bytes;
use cache_engine::Unstorable;
use futures::future::poll_fn;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use policy::{
    ResponseBody,
    message::{
        encoded::Form,
        header_map::{self, AppendLine},
    },
    support::pages::{self, PAGED_BYTES_MIN},
};

pub(crate) use self::reader::Reader;

/// The maximum size of a part on the heap, in bytes.
const PART_BYTES_MAX: usize = 64 * 1024;
/// Parts are merged if their average size is below this, to reduce the per-part overhead.
const PART_BYTES_MIN: usize = 4 * 1024;
/// A long body moves to pages in steps of this size, so that no step stalls the worker.
const PAGED_PART_BYTES: usize = 1 << 20;
/// How many bytes the target may be ahead of the slowest reader of a body that is not stored.
const WINDOW_BYTES: u64 = 256 * 1024;

/// A piece of a body: its offset in the body, and its bytes.
type Part = (u64, Bytes);

/// The body of a response that is stored, or will be.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// The length, if the target has declared it.
    declared_length: Option<u64>,
    /// The parts of a complete body.
    complete: OnceLock<Complete>,
    arriving: Mutex<PartialBody>,
    /// Compressed forms of this body, produced by `compress` policies.
    pub(crate) encoded: EncodedForms,
}

/// A body that has arrived completely, and no longer changes.
#[derive(Debug)]
struct Complete {
    parts: Box<[Part]>,
    length: u64,
    trailers: Option<HeaderMap>,
    /// Charges the body to the memory budget until it is dropped.
    _memory: Option<Permit>,
}

/// A body that is still arriving.
#[derive(Debug, Default)]
struct PartialBody {
    parts: VecDeque<Part>,
    /// The number of bytes that have arrived.
    length: u64,
    /// The offset of the first part that may still move to pages.
    unpaged_start: u64,
    trailers: Option<HeaderMap>,
    /// Set when no more parts arrive.
    end: Option<End>,
    /// Why the body is not stored. If set, chunks are dropped once all readers have read them.
    unstorable: Option<Unstorable>,
    /// One slot for each reader. The slots of dropped readers are reused.
    readers: Vec<Option<ReaderState>>,
    /// Wakes the task that fills the body, while it waits for the slowest reader.
    writer: Option<Waker>,
    /// The memory permit for chunks that are still unread when the body ends.
    memory: Option<Permit>,
}

/// The progress of a reader of an arriving body.
#[derive(Debug)]
struct ReaderState {
    position: u64,
    /// Set while the reader waits for the next part.
    waker: Option<Waker>,
}

/// How a body that is not stored has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// All of it has arrived.
    Whole,
    /// The rest is missing.
    Broken,
}

impl PartialBody {
    /// Registers a reader at this position, and returns its slot.
    fn add_reader(&mut self, position: u64) -> usize {
        let reader = Some(ReaderState {
            position,
            waker: None,
        });
        if let Some(slot) = self.readers.iter().position(Option::is_none) {
            self.readers[slot] = reader;
            return slot;
        }
        self.readers.push(reader);
        self.readers.len() - 1
    }

    fn wake_readers(&mut self) {
        for reader in self.readers.iter_mut().flatten() {
            if let Some(waker) = reader.waker.take() {
                waker.wake();
            }
        }
    }

    fn wake_writer(&mut self) {
        if let Some(waker) = self.writer.take() {
            waker.wake();
        }
    }

    /// Joins the latest parts in pages, which sockets send without a copy, if they have at least
    /// `bytes_min` bytes.
    fn move_to_pages(&mut self, bytes_min: usize) {
        let start = self.unpaged_start;
        if self.unstorable.is_some() || self.length - start < bytes_min as u64 {
            return;
        }
        self.unpaged_start = self.length;

        let first = self.parts.partition_point(|(offset, _)| *offset < start);
        let latest = self.parts.range(first..);
        let slices: Vec<&[u8]> = latest.map(|(_, part)| &part[..]).collect();
        if let Some(joined) = pages::copy(&slices) {
            self.parts.truncate(first);
            self.parts.push_back((start, joined));
        }
    }

    /// Drops the parts that all readers have read. Call this only for a body that is not stored.
    /// Returns the bytes that the slowest reader has yet to read, or `None` without readers.
    fn drop_read_parts(&mut self) -> Option<u64> {
        let readers = self.readers.iter().flatten();
        let slowest = readers.map(|reader| reader.position).min()?;
        while let Some((start, part)) = self.parts.front()
            && start + part.len() as u64 <= slowest
        {
            self.parts.pop_front();
        }
        Some(self.length - slowest)
    }
}

/// Returns the bytes from this position to the end of its part.
fn part_at(parts: &[Part], position: u64) -> Option<Bytes> {
    let next = parts.partition_point(|(start, _)| *start <= position);
    let (start, part) = parts[..next].last()?;
    let skipped = usize::try_from(position - start).ok()?;
    (skipped < part.len()).then(|| part.slice(skipped..))
}

impl Content {
    /// Creates an empty body that is yet to be filled.
    pub(crate) fn arriving(declared_length: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            declared_length,
            ..Self::default()
        })
    }

    /// Returns the length, if it is known.
    pub(crate) fn length(&self) -> Option<u64> {
        self.complete
            .get()
            .map(|complete| complete.length)
            .or(self.declared_length)
    }

    /// Returns the memory that the body needs with all its forms, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.length().unwrap_or(0) + self.encoded.bytes()
    }

    /// Returns the whole body if it is complete, and has only one small part and no trailers.
    fn as_single_part(&self) -> Option<Bytes> {
        let complete = self.complete.get()?;
        if complete.trailers.is_some() {
            return None;
        }
        match &*complete.parts {
            [] => Some(Bytes::new()),
            // A large body needs a reader, which keeps it charged to the memory budget.
            [(_, part)] if part.len() <= PART_BYTES_MAX => Some(part.clone()),
            _ => None,
        }
    }

    /// Returns the whole body, or `None` if its start was already dropped.
    pub(crate) fn full_body(self: &Arc<Self>) -> Option<ResponseBody> {
        match self.as_single_part() {
            Some(bytes) => Some(ResponseBody::full(bytes)),
            None => self.reader(0, None).map(ResponseBody::stream),
        }
    }

    /// Returns a reader of the bytes from `start` to `end`, or `None` if the body is not stored and
    /// its start was already dropped.
    pub(crate) fn reader(self: &Arc<Self>, start: u64, end: Option<u64>) -> Option<Reader> {
        let mut reader = Reader {
            content: self.clone(),
            slot: None,
            position: start,
            end,
            has_sent_trailers: false,
        };
        if self.complete.get().is_none() {
            let mut arriving = self.arriving.lock();
            // It may have been completed in the meantime.
            if self.complete.get().is_none() {
                if arriving.end.is_some() || arriving.unstorable.is_some() {
                    return None;
                }
                reader.slot = Some(arriving.add_reader(start));
            }
        }
        Some(reader)
    }

    /// Reads the body of the target. Readers get each part as soon as it arrives.
    ///
    /// # Errors
    /// Why the body must not be stored. Its readers get all of it nevertheless, except if it is
    /// incomplete.
    pub(crate) async fn fill(
        &self,
        mut body: ResponseBody,
        bytes_max: u64,
        mut memory: Permit,
    ) -> Result<(), Unstorable> {
        // Also notifies the readers if the task is cancelled.
        let _guard = EndOnDrop(self);
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else {
                return Err(Unstorable::Incomplete);
            };
            let mut data = match frame.into_data() {
                Ok(data) => data,
                Err(frame) => {
                    let trailers = frame
                        .trailers_ref()
                        .map(|trailers| copy_headers(trailers, |_| true));
                    self.arriving.lock().trailers = trailers;
                    continue;
                }
            };
            while !data.is_empty() {
                // Copy, so that the chunk does not pin the connection's larger read buffer.
                let part = Bytes::copy_from_slice(&data.split_to(data.len().min(PART_BYTES_MAX)));
                self.push(part, bytes_max, &mut memory).await?;
            }
        }

        // The target has sent its last frame.
        let mut arriving = self.arriving.lock();
        if let Some(declared_length) = self.declared_length
            && declared_length != arriving.length
        {
            return Err(Unstorable::Incomplete);
        }
        if let Some(reason) = arriving.unstorable {
            arriving.end = Some(End::Whole);
            arriving.memory = Some(memory);
            return Err(reason);
        }

        arriving.move_to_pages(PAGED_BYTES_MIN);
        let parts = merge_small_parts(std::mem::take(&mut arriving.parts));
        let trailers = arriving.trailers.take();
        let complete = Complete {
            parts,
            length: arriving.length,
            trailers,
            _memory: Some(memory),
        };

        // Only this task completes the body.
        let _ = self.complete.set(complete);
        Ok(())
    }

    /// Adds a part. If the body is not stored, waits for the slowest reader, and fails once no
    /// reader is left.
    async fn push(
        &self,
        part: Bytes,
        bytes_max: u64,
        memory: &mut Permit,
    ) -> Result<(), Unstorable> {
        let length = part.len();
        let unstorable = {
            let mut arriving = self.arriving.lock();
            if arriving.unstorable.is_none() {
                if arriving.length + length as u64 > bytes_max {
                    arriving.unstorable = Some(Unstorable::TooLarge);
                } else if !memory.grow(length) {
                    arriving.unstorable = Some(Unstorable::NoMemory);
                }
            }
            let start = arriving.length;
            arriving.parts.push_back((start, part));
            arriving.length += length as u64;
            arriving.move_to_pages(PAGED_PART_BYTES);
            arriving.wake_readers();
            arriving.unstorable
        };

        let Some(reason) = unstorable else {
            return Ok(());
        };
        let has_readers = self.wait_for_readers().await;
        if has_readers { Ok(()) } else { Err(reason) }
    }

    /// Waits until the slowest reader is near the end. Returns `false` if nobody reads the body.
    async fn wait_for_readers(&self) -> bool {
        poll_fn(|cx| {
            let mut arriving = self.arriving.lock();
            match arriving.drop_read_parts() {
                None => Poll::Ready(false),
                Some(buffered) if buffered <= WINDOW_BYTES => Poll::Ready(true),
                Some(_) => {
                    arriving.writer = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }
}

/// The encoded forms of a body: at most one for each encoding.
#[derive(Debug, Default)]
pub(crate) struct EncodedForms(Mutex<Vec<(Form, Arc<Content>)>>);

impl EncodedForms {
    /// Returns the memory of all forms, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let forms = self.0.lock();
        forms.iter().filter_map(|(_, body)| body.length()).sum()
    }

    pub(crate) fn find(&self, form: Form) -> Option<Arc<Content>> {
        let forms = self.0.lock();
        forms
            .iter()
            .find(|(stored, _)| *stored == form)
            .map(|(_, body)| body.clone())
    }

    pub(crate) fn insert(&self, form: Form, body: Arc<Content>) {
        let mut forms = self.0.lock();
        forms.retain(|(stored, _)| stored.encoding != form.encoding);
        forms.push((form, body));
    }

    pub(crate) fn remove(&self, body: &Arc<Content>) {
        self.0
            .lock()
            .retain(|(_, stored)| !Arc::ptr_eq(stored, body));
    }
}

/// Copies some headers into memory of their own. The values of a received message are slices of the
/// connection's read buffer, so a clone would keep the whole buffer alive.
pub(crate) fn copy_headers(
    headers: &HeaderMap,
    is_kept: impl Fn(&HeaderName) -> bool,
) -> HeaderMap {
    let kept: Vec<_> = headers.iter().filter(|(name, _)| is_kept(name)).collect();
    let values: Vec<&[u8]> = kept.iter().map(|(_, value)| value.as_bytes()).collect();
    // All values share one allocation.
    let mut buffer = Bytes::from(values.concat());

    let mut copy = header_map::with_capacity(kept.len());
    for (name, value) in kept {
        if let Ok(mut copied) = HeaderValue::from_maybe_shared(buffer.split_to(value.len())) {
            copied.set_sensitive(value.is_sensitive());
            copy.append_line(name.clone(), copied);
        }
    }
    copy
}

/// Repacks small parts into parts of [`PART_BYTES_MAX`]. Each new buffer has its exact size, so a
/// stored body has no spare capacity.
fn merge_small_parts(parts: VecDeque<Part>) -> Box<[Part]> {
    let length: usize = parts.iter().map(|(_, part)| part.len()).sum();
    // Copying is only worthwhile if the average part is small.
    if parts.len() <= 1 || length / parts.len() >= PART_BYTES_MIN {
        return parts.into_iter().collect();
    }

    let mut merged = Vec::with_capacity(length.div_ceil(PART_BYTES_MAX));
    let mut start = 0;
    let mut part_size = length.min(PART_BYTES_MAX);
    let mut buffer = Vec::with_capacity(part_size);
    for (_, mut part) in parts {
        while !part.is_empty() {
            let taken = part.len().min(part_size - buffer.len());
            buffer.extend_from_slice(&part.split_to(taken));
            if buffer.len() == part_size {
                let end = start + part_size;
                part_size = (length - end).min(PART_BYTES_MAX);
                let full = std::mem::replace(&mut buffer, Vec::with_capacity(part_size));
                merged.push((start as u64, full.into()));
                start = end;
            }
        }
    }
    merged.into()
}

/// Tells the readers that no more parts arrive.
struct EndOnDrop<'c>(&'c Content);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        let mut arriving = self.0.arriving.lock();
        // This also happens to a complete body, but its readers never look at `end`.
        arriving.end.get_or_insert(End::Broken);
        arriving.wake_readers();
        if self.0.complete.get().is_some() {
            // Free the list, which has a slot for each client that joined the fetch.
            arriving.readers = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests;
