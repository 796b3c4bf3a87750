//! A sink's disk spool. I/O runs on other threads, so a slow disk delays only this sink.

use std::{cell::Cell, collections::VecDeque, path::Path, sync::Arc};

use gateway_core::observe::queue::Chunk;
use gateway_routes::sinks::CompiledSink;
use journal::{DataDir, Error, Spool};
use model::Name;
use parking_lot::Mutex;

/// The spool of a sink, which is opened when it is first needed.
pub(super) struct Disk {
    directory: DataDir,
    spool: Arc<Mutex<Option<Spool>>>,
    /// False if the spool is known to be empty.
    may_have_data: Cell<bool>,
    /// True after an I/O error, so that only the first error and the recovery are logged.
    is_failing: Cell<bool>,
}

impl Disk {
    pub(super) fn new(directory: DataDir) -> Self {
        let may_have_data = Cell::new(directory.path().exists());
        Self {
            directory,
            spool: Arc::default(),
            may_have_data,
            is_failing: Cell::new(false),
        }
    }

    /// Spools chunks. Returns the chunks that did not fit or could not be written.
    pub(super) async fn store(
        &self,
        sink: &CompiledSink,
        chunks: VecDeque<Chunk>,
    ) -> VecDeque<Chunk> {
        // The chunks are shared with the blocking task, so that the rest is returned even after an
        // error.
        let shared = Arc::new(Mutex::new(chunks));
        let bytes_max = sink.spool_bytes;
        let chunks = shared.clone();
        let stored = self.with_spool(sink, move |spool| {
            let mut chunks = chunks.lock();
            loop {
                let count = spool.append(chunks.iter().map(Chunk::to_record), bytes_max)?;
                if count == 0 {
                    return Ok(());
                }
                chunks.drain(..count);
            }
        });
        if stored.await.is_some() && self.is_failing.get() {
            self.is_failing.set(false);
            tracing::info!(sink = %sink.name, "the spool of a sink can be written again");
        }

        self.may_have_data.set(true);
        std::mem::take(&mut *shared.lock())
    }

    /// Reads about `bytes` bytes of the oldest chunks. They stay spooled until
    /// [`confirm`](Self::confirm) is called.
    pub(super) async fn read(&self, sink: &CompiledSink, bytes: usize) -> Vec<Chunk> {
        while self.may_have_data.get() {
            // Storing a chunk in the meantime sets the flag again.
            self.may_have_data.set(false);
            let Some(batch) = self.with_spool(sink, move |spool| spool.read(bytes)).await else {
                self.may_have_data.set(true);
                break;
            };
            for error in &batch.damage {
                tracing::warn!(
                    sink = %sink.name,
                    %error,
                    "a part of a spool can't be read, and is skipped"
                );
            }

            let chunks: Vec<Chunk> = batch
                .records
                .iter()
                .filter_map(|record| Chunk::from_record(record))
                .collect();
            if !batch.records.is_empty() {
                self.may_have_data.set(true);
            }
            if !chunks.is_empty() {
                return chunks;
            }

            // The batch had nothing usable, so delete it. A spool that is turned off is removed
            // once it is empty.
            self.confirm(sink).await;
            if sink.spool_bytes == 0 {
                self.remove_if_empty(sink).await;
            }
        }
        Vec::new()
    }

    /// Deletes the chunks that were read last.
    pub(super) async fn confirm(&self, sink: &CompiledSink) {
        self.with_spool(sink, Spool::confirm).await;
    }

    async fn remove_if_empty(&self, sink: &CompiledSink) {
        let spool = self.spool.clone();
        let directory = self.directory.clone();
        let queue = sink.queue.clone();
        let removing = panics::spawn_blocking(move || {
            let mut spool = spool.lock();
            if spool.take_if(|spool| spool.is_empty()).is_some() {
                remove_directory(directory.path());
                queue.set_spool_bytes(0);
            }
        });
        let _ = removing.await;
    }

    /// Runs `work` on the spool. On failure, logs the error and returns `None`.
    async fn with_spool<T: Send + 'static>(
        &self,
        sink: &CompiledSink,
        work: impl FnOnce(&mut Spool) -> Result<T, Error> + Send + 'static,
    ) -> Option<T> {
        let spool = self.spool.clone();
        let directory = self.directory.clone();
        let queue = sink.queue.clone();
        let working = panics::spawn_blocking(move || -> Result<T, Error> {
            let mut slot = spool.lock();
            let opened = match slot.take() {
                Some(opened) => opened,
                None => Spool::open(directory.files(), directory.path())?,
            };
            let spool = slot.insert(opened);
            let result = work(spool);
            queue.set_spool_bytes(spool.bytes());
            result
        });

        let result = working.await.ok()?;
        if let Err(error) = &result
            && !self.is_failing.get()
        {
            self.is_failing.set(true);
            tracing::warn!(
                sink = %sink.name,
                %error,
                "the spool of a sink has failed; new data waits in memory"
            );
        }
        result.ok()
    }
}

/// Deletes the spools in this directory that belong to none of these sinks.
pub(super) fn remove_orphaned_spools(spools: &DataDir, sinks: &[Name]) {
    let Ok(entries) = std::fs::read_dir(spools.path()) else {
        return;
    };
    for spool in entries.flatten() {
        if !sinks.iter().any(|sink| spool.file_name() == sink.as_str()) {
            remove_directory(&spool.path());
        }
    }
}

fn remove_directory(directory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(directory) {
        tracing::warn!(
            folder = %directory.display(),
            %error,
            "can't delete a spool that no sink needs any more"
        );
    }
}
