//! The chunks and the compressed files of all sites, in two bounded caches for the process. So large
//! downloads don't evict what was costly to compress. A worker never reads the disk and never
//! compresses: a helper thread loads what a cache lacks.

use std::{
    io,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    thread::{self, LocalKey},
    time::Duration,
};

use ahash::RandomState;
use bytes::Bytes;
use gateway_core::{
    message::error::ErrorResponse,
    support::{helper, pages},
};
use gateway_routes::site::{Encoding, SiteFile};
use model::files::{Contents, Digest, Holder, ListError, ReadError};
use moka::sync::Cache;
use tokio::sync::Semaphore;

use super::{encoding, unreadable};

/// The size of each cache.
const CACHE_BYTES_MAX: u64 = 64 << 20;
/// The memory of an entry without its bytes.
const ENTRY_BYTES: usize = 384;
/// An entry that no request has used for this long is freed.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Slow clients keep evicted entries in memory. Above this size of all entries, they get copies of
/// small parts instead.
const LOADED_BYTES_MAX: usize = 256 << 20;

type Entries = Cache<Key, Bytes, RandomState>;

static CHUNKS: LazyLock<Entries> = LazyLock::new(new_cache);
static COMPRESSED: LazyLock<Entries> = LazyLock::new(new_cache);
/// The size of all entries, also of the evicted ones that responses still use.
static LOADED_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    // A queued load still runs after its client has left, so each worker queues one of each kind.
    static READ_SLOT: Arc<Semaphore> = Arc::new(Semaphore::new(1));
    static COMPRESS_SLOT: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

fn new_cache() -> Entries {
    let cache = Cache::builder()
        .max_capacity(CACHE_BYTES_MAX)
        .weigher(|_: &Key, bytes: &Bytes| {
            u32::try_from(bytes.len() + ENTRY_BYTES).unwrap_or(u32::MAX)
        })
        .time_to_idle(IDLE_TIME_MAX)
        .build_with_hasher(RandomState::new());
    start_sweeper(cache.clone());
    cache
}

/// True if a response must not keep a whole entry in memory.
pub(super) fn is_memory_short() -> bool {
    LOADED_BYTES.load(Relaxed) > LOADED_BYTES_MAX
}

/// The bytes of an entry, which count towards [`LOADED_BYTES`] until they are freed.
struct Counted(Bytes);

impl Counted {
    fn bytes(data: Arc<[u8]>) -> Bytes {
        LOADED_BYTES.fetch_add(data.len(), Relaxed);
        let stored = pages::copy(&[&data[..]]).unwrap_or_else(|| Bytes::from_owner(data));
        Bytes::from_owner(Self(stored))
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        LOADED_BYTES.fetch_sub(self.0.len(), Relaxed);
    }
}

/// Runs a load on a helper thread, once it has the slot.
async fn run_in(
    slot: &'static LocalKey<Arc<Semaphore>>,
    load: impl FnOnce() -> Option<Bytes> + Send + 'static,
) -> Option<Bytes> {
    let permit = slot.with(Arc::clone).acquire_owned().await.ok()?;
    helper::run_turn(move || {
        let _permit = permit;
        load()
    })
    .await?
}

/// Names a chunk, or a whole file in an encoding.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    /// Owners share no entry, so the time of a response tells a team nothing about other owners.
    holder: Holder,
    digest: Digest,
    /// The size without an encoding. A file that lists the chunks of another has the same digest.
    bytes: u64,
    encoding: Encoding,
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("can't compress the file: {0}")]
    Compress(#[from] io::Error),
}

/// The place from which the files of a site are read.
#[derive(Clone, Copy)]
pub(super) struct Source<'s> {
    pub(super) contents: &'s Contents,
    pub(super) holder: &'s Holder,
}

impl Source<'_> {
    /// Returns a chunk, which has exactly this size.
    pub(super) async fn chunk(self, digest: Digest, bytes: u64) -> Result<Bytes, ErrorResponse> {
        if self.contents.is_hidden(self.holder, digest) {
            return Err(unreadable());
        }
        let key = self.key(digest, bytes, Encoding::Identity);
        if let Some(cached) = CHUNKS.get(&key) {
            return Ok(cached);
        }

        let contents = self.contents.clone();
        let read = move || {
            load(&CHUNKS, &key, || {
                let chunk = contents.read_chunk(&key.holder, digest)?;
                if chunk.data().len() as u64 != bytes {
                    return Err(ReadError::from(ListError::Malformed).into());
                }
                Ok(Counted::bytes(chunk.data().clone()))
            })
        };
        // The box keeps a miss out of the future of each hit.
        let loaded = Box::pin(run_in(&READ_SLOT, read)).await;
        loaded.ok_or_else(unreadable)
    }

    /// Returns a whole file in an encoding. Each worker has one file compressed at a time.
    pub(super) async fn compressed(
        self,
        file: &SiteFile,
        encoding: Encoding,
    ) -> Result<Bytes, ErrorResponse> {
        let mut chunks = file.listed.chunks.iter();
        if chunks.any(|digest| self.contents.is_hidden(self.holder, *digest)) {
            return Err(unreadable());
        }
        let key = self.key(file.representation().digest, file.listed.bytes, encoding);
        if let Some(cached) = COMPRESSED.get(&key) {
            return Ok(cached);
        }

        let contents = self.contents.clone();
        let listed = file.listed.clone();
        let compress = move || {
            load(&COMPRESSED, &key, || {
                let plain = contents.read_file(&key.holder, &listed)?;
                let encoded = encoding::encode(plain, encoding)?;
                Ok(Counted::bytes(encoded.into()))
            })
        };
        let loaded = Box::pin(run_in(&COMPRESS_SLOT, compress)).await;
        loaded.ok_or_else(unreadable)
    }

    fn key(self, digest: Digest, bytes: u64, encoding: Encoding) -> Key {
        Key {
            holder: self.holder.clone(),
            digest,
            bytes,
            encoding,
        }
    }
}

/// Returns an entry, which only the first of concurrent callers creates. Blocks the thread.
fn load(
    cache: &Entries,
    key: &Key,
    create: impl FnOnce() -> Result<Bytes, LoadError>,
) -> Option<Bytes> {
    static LOGGED_AT_S: AtomicU64 = AtomicU64::new(0);

    match cache.try_get_with(key.clone(), create) {
        Ok(bytes) => Some(bytes),
        Err(error) => {
            // Each request for the file fails again, so the log gets one record per second.
            let now_s = base::clock::unix_time().as_secs();
            if LOGGED_AT_S.swap(now_s, Relaxed) != now_s {
                tracing::error!(owner = %key.holder, %error, "can't serve a file of a site");
            }
            None
        }
    }
}

/// Frees expired entries while no request arrives. The cache itself only does that when it is used.
fn start_sweeper(cache: Entries) {
    let sweep = move || {
        loop {
            thread::park_timeout(SWEEP_INTERVAL);
            cache.run_pending_tasks();
        }
    };
    let builder = thread::Builder::new().name("site-cache".to_owned());
    if let Err(error) = builder.spawn(sweep) {
        tracing::warn!(%error, "can't start the thread that frees the unused files of sites");
    }
}
