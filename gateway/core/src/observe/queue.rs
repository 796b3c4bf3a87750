//! The send queue and the counters of a sink, which is an external receiver of logs or traces. A
//! sink may also have a *spool*: a queue on disk for data that could not be delivered yet.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use base::{budget::Permit, clock::Timestamp};
use crossbeam_queue::SegQueue;
use model::{Name, sink::SinkType};
use parking_lot::Mutex;

use crate::support::memory::Memory;

/// The memory that a chunk needs besides its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 2 * size_of::<Chunk>();
/// Stands for `None` in the atomic timestamps of a [`Queue`].
const NO_TIME: u64 = 0;

/// The kind of data in a chunk. The discriminants are persisted in spools.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Content {
    /// OTLP spans.
    Spans = 1,
    /// OTLP log records.
    LogRecords = 2,
    /// Length-prefixed syslog messages.
    SyslogMessages = 3,
}

impl Content {
    /// Returns the form of log lines for this type of sink. Webhooks get no lines.
    pub fn for_lines(kind: SinkType) -> Self {
        match kind {
            SinkType::Otlp | SinkType::Webhook => Self::LogRecords,
            SinkType::Syslog => Self::SyslogMessages,
        }
    }

    fn from_discriminant(discriminant: u8) -> Option<Self> {
        [Self::Spans, Self::LogRecords, Self::SyslogMessages]
            .into_iter()
            .find(|content| *content as u8 == discriminant)
    }
}

/// Spans or log lines in the form in which they are sent.
#[derive(Debug)]
pub struct Chunk {
    /// The format of the bytes.
    pub content: Content,
    /// The number of spans or lines.
    pub count: u64,
    /// When it was made, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// The encoded spans or lines.
    pub bytes: Box<[u8]>,
    _memory: Option<Permit>,
}

impl Chunk {
    /// Copies the bytes, charged to `memory`. Returns `None` if the budget is exhausted.
    pub fn new(content: Content, count: u64, bytes: &[u8], memory: &Arc<Memory>) -> Option<Self> {
        let mut permit = memory.reserve(None);
        if !permit.grow(bytes.len() + CHUNK_OVERHEAD_BYTES) {
            return None;
        }
        Some(Self {
            content,
            count,
            at_ms: Timestamp::now().as_millis(),
            bytes: bytes.into(),
            _memory: Some(permit),
        })
    }

    /// Creates a chunk that no budget limits. Its data is from the time `at`.
    pub fn without_budget(content: Content, count: u64, at: Timestamp, bytes: Vec<u8>) -> Self {
        Self {
            content,
            count,
            at_ms: at.as_millis(),
            bytes: bytes.into(),
            _memory: None,
        }
    }

    /// Encodes the chunk for a spool: the content type, the count, the time, and the bytes.
    pub fn to_record(&self) -> Vec<u8> {
        [
            &[self.content as u8][..],
            &self.count.to_le_bytes(),
            &self.at_ms.to_le_bytes(),
            &self.bytes,
        ]
        .concat()
    }

    /// Decodes a spool record. Returns `None` for an unknown content type from a newer version.
    pub fn from_record(record: &[u8]) -> Option<Self> {
        let (content, rest) = record.split_first()?;
        let (count, rest) = rest.split_first_chunk::<8>()?;
        let (at_ms, bytes) = rest.split_first_chunk::<8>()?;

        let content = Content::from_discriminant(*content)?;
        let count = u64::from_le_bytes(*count);
        let at = Timestamp::from_millis(u64::from_le_bytes(*at_ms));
        Some(Self::without_budget(content, count, at, bytes.to_vec()))
    }
}

/// The queue from the workers to a sink's sender. It survives config changes as long as a sink with
/// the same name exists.
#[derive(Debug, Default)]
pub struct Queue {
    /// The chunks that wait for the sender, the oldest first.
    pub chunks: SegQueue<Chunk>,
    sent: AtomicU64,
    dropped: AtomicU64,
    failures: AtomicU64,
    spool_bytes: AtomicU64,
    /// The time of the oldest data that is being sent, in milliseconds since 1970, or [`NO_TIME`].
    oldest_ms: AtomicU64,
    /// The same for audit records.
    oldest_audit_ms: AtomicU64,
    /// When data was last dropped, in milliseconds since 1970, or [`NO_TIME`].
    dropped_at_ms: AtomicU64,
    /// Why the last request has failed. `None` after a success.
    failure: Mutex<Option<String>>,
}

/// The delivery status of a sink on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SinkState {
    /// The name of the sink.
    pub name: Name,
    /// The number of spans and log lines that the sink has accepted.
    pub sent: u64,
    /// The number of spans and log lines that were dropped.
    pub dropped: u64,
    /// How long ago data was last dropped.
    pub dropped_ago: Option<Duration>,
    /// The number of requests to the sink that have failed.
    pub failures: u64,
    /// Why the last request has failed. `None` after a success.
    pub failure: Option<String>,
    /// The age of the oldest queued data.
    pub delay: Duration,
    /// The size of the spool.
    pub spool_bytes: u64,
}

impl Queue {
    /// Counts spans or lines that the receiver has accepted.
    pub fn count_sent(&self, count: u64) {
        self.sent.fetch_add(count, Relaxed);
    }

    /// Counts dropped spans or lines.
    pub fn count_dropped(&self, count: u64) {
        self.dropped.fetch_add(count, Relaxed);
        self.dropped_at_ms
            .store(Timestamp::now().as_millis(), Relaxed);
    }

    /// Records why a request has failed, or `None` for a success. Returns true if the previous
    /// request had the opposite result.
    pub fn record_request(&self, failure: Option<&str>) -> bool {
        if failure.is_some() {
            self.failures.fetch_add(1, Relaxed);
        }

        let mut last = self.failure.lock();
        let has_changed = last.is_some() != failure.is_some();
        *last = failure.map(str::to_owned);
        has_changed
    }

    /// Records the time of the chunks being sent, which are the oldest undelivered data.
    pub fn set_oldest(&self, chunks: &[Chunk]) {
        let oldest_ms = chunks.iter().map(|chunk| chunk.at_ms).min();
        self.oldest_ms.store(oldest_ms.unwrap_or(NO_TIME), Relaxed);
    }

    /// Records the time of the oldest audit record that could not be delivered, if there is one.
    pub fn set_oldest_audit_record(&self, at: Option<Timestamp>) {
        let at_ms = at.map_or(NO_TIME, Timestamp::as_millis);
        self.oldest_audit_ms.store(at_ms, Relaxed);
    }

    /// Records the current size of the spool.
    pub fn set_spool_bytes(&self, bytes: u64) {
        self.spool_bytes.store(bytes, Relaxed);
    }

    /// Returns the state of the sink with this name, to which the queue belongs.
    pub fn state(&self, name: &Name) -> SinkState {
        let now_ms = Timestamp::now().as_millis();
        let age = |time: &AtomicU64| match time.load(Relaxed) {
            NO_TIME => None,
            at_ms => Some(Duration::from_millis(now_ms.saturating_sub(at_ms))),
        };
        SinkState {
            name: name.clone(),
            sent: self.sent.load(Relaxed),
            dropped: self.dropped.load(Relaxed),
            dropped_ago: age(&self.dropped_at_ms),
            failures: self.failures.load(Relaxed),
            failure: self.failure.lock().clone(),
            delay: age(&self.oldest_ms)
                .max(age(&self.oldest_audit_ms))
                .unwrap_or_default(),
            spool_bytes: self.spool_bytes.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_hold_their_memory_and_survive_a_spool() {
        let memory = Memory::new(1_000);
        let new = || Chunk::new(Content::LogRecords, 3, &[7; 600], &memory);
        let chunk = new().unwrap();
        assert!(new().is_none());

        let record = chunk.to_record();
        let read = Chunk::from_record(&record).unwrap();
        assert_eq!(
            (read.content, read.count, read.at_ms),
            (Content::LogRecords, 3, chunk.at_ms)
        );
        assert_eq!(read.bytes, chunk.bytes);
        assert!(
            Chunk::from_record(&record[..16]).is_none() && Chunk::from_record(&[9; 40]).is_none()
        );
        drop(chunk);
        assert!(new().is_some());
    }
}
