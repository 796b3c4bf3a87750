//! The task of one sink. It collects the chunks of the workers, stores them if the sink has a spool
//! (a buffer on disk), and sends them until the receiver has accepted or refused them.
//!
//! A chunk is a buffer of encoded spans or log lines from one worker. A batch is the chunks of one
//! request.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use base::{backoff::Backoff, random};
use futures::future::join_all;
use gateway_core::{observe::queue::Chunk, support::timer};
use gateway_routes::sinks::CompiledSink;
use journal::DataDir;
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    CHUNK_BYTES, QUIET_TICK, audit,
    disk::Disk,
    transport::{self, Answer},
};
use crate::proxy::services::Services;

/// How long data is buffered to form a batch.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A batch is closed when it reaches this size. Many receivers accept at most 1 MiB.
pub(super) const BATCH_BYTES: usize = 512 << 10;
/// The maximum number of concurrent requests to a sink.
const PARALLEL_MAX: usize = 4;
/// The backoff after a failure.
const BACKOFF: Backoff = Backoff {
    base: Duration::from_secs(1),
    max: Duration::from_secs(30),
};
/// The maximum backoff that a receiver can request.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Sends the data for one sink.
pub(super) struct Sender {
    pub(super) services: Rc<Services>,
    sink: RefCell<Arc<CompiledSink>>,
    /// `None` if the gateway has no data directory.
    pub(super) disk: Option<Disk>,
    /// The chunks to send from memory, the oldest first.
    waiting: RefCell<VecDeque<Chunk>>,
    /// The number of failed attempts since the last success.
    failures: Cell<u32>,
    /// Notified after new chunks were collected.
    collected: Notify,
    /// True once the workers have ended and all their data was collected.
    is_complete: Cell<bool>,
    /// Notified after the config of the sink has changed.
    changed: Notify,
    /// Cancelled when all workers have exited.
    pub(super) ending: CancellationToken,
}

impl Sender {
    pub(super) fn new(
        services: Rc<Services>,
        sink: Arc<CompiledSink>,
        spool_directory: Option<DataDir>,
        ending: CancellationToken,
    ) -> Self {
        Self {
            services,
            sink: RefCell::new(sink),
            disk: spool_directory.map(Disk::new),
            waiting: RefCell::default(),
            failures: Cell::default(),
            collected: Notify::new(),
            is_complete: Cell::new(false),
            changed: Notify::new(),
            ending,
        }
    }

    /// Switches to this version of the sink, also for queued data. A change cancels the backoff,
    /// because it may have fixed the sink.
    pub(super) fn sync_with(&self, sink: &Arc<CompiledSink>) {
        if !Arc::ptr_eq(&self.sink(), sink) {
            self.sink.replace(sink.clone());
            self.changed.notify_waiters();
        }
    }

    pub(super) fn sink(&self) -> Arc<CompiledSink> {
        self.sink.borrow().clone()
    }

    /// Runs until shutdown, and then until everything is sent or a request fails.
    pub(super) async fn run(self: Rc<Self>) {
        tokio::join!(
            self.keep_collecting(),
            self.keep_sending(),
            Box::pin(audit::keep_sending(&self))
        );
    }

    async fn keep_collecting(&self) {
        let mut collected_at = Instant::now();
        loop {
            let is_last = self.ending.is_cancelled();
            let sink = self.sink();
            let bytes = sink.memory.used_bytes();
            let has_full_batch = bytes >= sink.in_flight_bytes_max.min(BATCH_BYTES);
            if is_last || has_full_batch || collected_at.elapsed() >= BATCH_INTERVAL {
                collected_at = Instant::now();
                self.collect(&sink).await;
                self.is_complete.set(is_last);
                self.collected.notify_one();
            }
            if is_last {
                return;
            }

            let tick = if bytes < CHUNK_BYTES {
                QUIET_TICK
            } else {
                timer::TICK
            };
            let _ = tokio::time::timeout(tick, self.ending.cancelled()).await;
        }
    }

    /// Moves new chunks to the spool, or else to the in-memory queue.
    async fn collect(&self, sink: &CompiledSink) {
        let mut chunks = self.waiting.take();
        chunks.extend(std::iter::from_fn(|| sink.queue.chunks.pop()));
        if let Some(disk) = &self.disk
            && sink.spool_bytes > 0
            && !chunks.is_empty()
        {
            chunks = disk.store(sink, chunks).await;
        }
        self.waiting.replace(chunks);
    }

    async fn keep_sending(&self) {
        loop {
            // Read the flag first: chunks that are collected during the awaits below must still be
            // sent.
            let is_complete = self.is_complete.get();
            let sink = self.sink();
            let stored = match &self.disk {
                Some(disk) => disk.read(&sink, sink.in_flight_bytes_max).await,
                None => Vec::new(),
            };
            let is_from_disk = !stored.is_empty();
            let chunks = if is_from_disk {
                stored
            } else {
                self.take_waiting(sink.in_flight_bytes_max)
            };
            sink.queue.set_oldest(&chunks);
            if chunks.is_empty() {
                if is_complete {
                    return;
                }
                self.collected.notified().await;
                continue;
            }

            let is_delivered = self.deliver(group_into_batches(chunks)).await;
            if !is_delivered {
                return;
            }
            if is_from_disk && let Some(disk) = &self.disk {
                disk.confirm(&sink).await;
            }
        }
    }

    /// Takes the oldest chunks in memory, until they have at least this many bytes.
    fn take_waiting(&self, bytes: usize) -> Vec<Chunk> {
        let mut waiting = self.waiting.borrow_mut();
        let mut chunks = Vec::new();
        let mut taken = 0;
        while taken < bytes
            && let Some(chunk) = waiting.pop_front()
        {
            taken += chunk.bytes.len();
            chunks.push(chunk);
        }
        chunks
    }

    /// Sends batches until the receiver has accepted or refused all of them. Returns false if the
    /// gateway shuts down first.
    async fn deliver(&self, mut batches: Vec<Vec<Chunk>>) -> bool {
        while !batches.is_empty() {
            let sink = self.sink();
            // After a failure, send one request at a time until one succeeds.
            let count = match self.failures.get() {
                0 => batches.len().min(PARALLEL_MAX),
                _ => 1,
            };
            let sending = batches[..count]
                .iter()
                .map(|batch| transport::send(&self.services, &sink, batch));
            let answers = join_all(sending).await;

            // The batches that must be retried stay in front of the unsent batches.
            let unsent = batches.split_off(count);
            let sent = std::mem::take(&mut batches);
            let mut retry_after = None::<Duration>;
            for (batch, answer) in sent.into_iter().zip(answers) {
                if let Some(after) = record_answer(&sink, &batch, answer) {
                    retry_after = retry_after.max(Some(after));
                    batches.push(batch);
                }
            }
            batches.extend(unsent);

            match retry_after {
                None => self.failures.set(0),
                Some(_) if self.ending.is_cancelled() => return false,
                Some(after) => {
                    let failures = self.failures.get();
                    self.failures.set(failures.saturating_add(1));
                    self.back_off(failures, after).await;
                }
            }
        }
        true
    }

    /// Backs off after a failure, at least as long as the receiver has requested. `failures` counts
    /// the failures before this one.
    pub(super) async fn back_off(&self, failures: u32, retry_after: Duration) {
        let delay = BACKOFF.delay(failures);
        // Jitter keeps all nodes from retrying at the same moment.
        let delay = delay - random::duration_below(delay / 2);
        tokio::select! {
            () = tokio::time::sleep(retry_after.clamp(delay, RETRY_AFTER_MAX)) => {}
            () = self.changed.notified() => {}
            () = self.ending.cancelled() => {}
        }
    }
}

/// Groups chunks into batches, one per request. All chunks in a batch have the same content kind.
fn group_into_batches(mut chunks: Vec<Chunk>) -> Vec<Vec<Chunk>> {
    // The sort is stable, so the chunks of each kind stay in order.
    chunks.sort_by_key(|chunk| chunk.content as u8);
    let mut batches = Vec::<Vec<Chunk>>::new();
    let mut bytes = 0;
    for chunk in chunks {
        match batches.last_mut() {
            Some(batch) if bytes < BATCH_BYTES && batch[0].content == chunk.content => {
                bytes += chunk.bytes.len();
                batch.push(chunk);
            }
            _ => {
                bytes = chunk.bytes.len();
                batches.push(vec![chunk]);
            }
        }
    }
    batches
}

/// Counts and logs the outcome of a batch. If it must be retried, returns the backoff that the
/// receiver requested.
pub(super) fn record_answer(
    sink: &CompiledSink,
    batch: &[Chunk],
    answer: Answer,
) -> Option<Duration> {
    let queue = &sink.queue;
    let name = &sink.name;
    let count: u64 = batch.iter().map(|chunk| chunk.count).sum();
    // `record_request` returns `true` only if the state has changed, which limits the log messages.
    match answer {
        Answer::Accepted => {
            if queue.record_request(None) {
                tracing::info!(sink = %name, "a sink takes data again");
            }
            queue.count_sent(count);
            None
        }
        Answer::Refused {
            reason,
            count: refused,
        } => {
            if queue.record_request(Some(&reason)) {
                tracing::warn!(sink = %name, reason, "a sink refuses data, which is dropped");
            }
            queue.count_dropped(refused.min(count));
            queue.count_sent(count.saturating_sub(refused));
            None
        }
        Answer::Failed {
            reason,
            retry_after,
        } => {
            if queue.record_request(Some(&reason)) {
                tracing::warn!(sink = %name, reason, "a sink does not take data now; trying again");
            }
            Some(retry_after)
        }
    }
}
