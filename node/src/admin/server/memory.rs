//! Memory limits for concurrent requests. Parsing a document takes about 30 times its size.

use std::time::Duration;

use http::StatusCode;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::reply::ApiError;

/// Larger documents are processed one at a time.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// A body of up to this size needs no reservation, so a revocation never waits for memory. The
/// number of connections limits the total.
const UNCOUNTED_BYTES: usize = 8 << 10;
/// The memory for request bodies in flight.
pub(crate) static BODIES: BodyMemory = BodyMemory::new(64 << 20);
/// The budget for small documents in flight, in KiB.
static SMALL_KIB: Semaphore = Semaphore::const_new(8 << 10);
/// Allows one large document at a time.
static LARGE: Semaphore = Semaphore::const_new(1);
/// Limits how many list responses are built concurrently.
static LISTS: Semaphore = Semaphore::const_new(4);
/// Maximum size of the documents in one list response, unless the first item is larger.
const LIST_BYTES_MAX: usize = 16 << 20;
/// How long a request waits for a permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A memory reservation. Dropping it releases the memory.
pub(crate) type Share = SemaphorePermit<'static>;

/// Limits the bytes of request bodies that have arrived. Announced bytes don't count.
pub(crate) struct BodyMemory {
    bytes: Semaphore,
    /// Lets one body exceed the limit. Otherwise incomplete bodies could all wait for each other.
    overdraft: Semaphore,
}

/// The memory of one request body. Dropping it releases the memory.
pub(crate) struct BodyReservation<'m> {
    memory: &'m BodyMemory,
    bytes: Option<SemaphorePermit<'m>>,
    overdraft: Option<SemaphorePermit<'m>>,
}

impl BodyMemory {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self {
            bytes: Semaphore::const_new(bytes_max),
            overdraft: Semaphore::const_new(1),
        }
    }

    pub(crate) fn empty_reservation(&self) -> BodyReservation<'_> {
        BodyReservation {
            memory: self,
            bytes: None,
            overdraft: None,
        }
    }
}

impl BodyReservation<'_> {
    /// Waits until the body may have this size.
    pub(crate) async fn grow_to(&mut self, bytes: usize) -> Result<(), ApiError> {
        let reserved = self.bytes.as_ref().map_or(0, SemaphorePermit::num_permits);
        let missing = bytes.saturating_sub(UNCOUNTED_BYTES + reserved);
        if missing == 0 || self.overdraft.is_some() {
            return Ok(());
        }

        let memory = self.memory;
        let missing = u32::try_from(missing).unwrap_or(u32::MAX);
        tokio::select! {
            biased;
            more = acquire(&memory.bytes, missing) => {
                let mut all = more?;
                if let Some(earlier) = self.bytes.take() {
                    all.merge(earlier);
                }
                self.bytes = Some(all);
            }
            overdraft = acquire(&memory.overdraft, 1) => self.overdraft = Some(overdraft?),
        }
        Ok(())
    }
}

/// Reserves memory to read and apply a document of this size. Small ones don't wait for a large
/// one.
pub(crate) async fn for_document(bytes: usize) -> Result<Option<Share>, ApiError> {
    if bytes <= UNCOUNTED_BYTES {
        Ok(None)
    } else if bytes <= SMALL_BYTES_MAX {
        acquire(&SMALL_KIB, kib(bytes)).await.map(Some)
    } else {
        acquire(&LARGE, 1).await.map(Some)
    }
}

/// Reserves memory for a response with many objects.
pub(crate) async fn for_list() -> Result<Share, ApiError> {
    acquire(&LISTS, 1).await
}

/// Returns how many items fit into one list response, given the sizes of their documents. The first
/// item always fits.
pub(crate) fn count_fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut count = 0;
    let mut total_bytes = 0;
    for bytes in sizes {
        total_bytes += bytes;
        if count > 0 && total_bytes > LIST_BYTES_MAX {
            break;
        }
        count += 1;
    }
    count
}

/// Returns the permits for this size: one for each whole KiB, and one for the rest.
fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes / 1_024 + 1).unwrap_or(u32::MAX)
}

async fn acquire(budget: &Semaphore, permits: u32) -> Result<SemaphorePermit<'_>, ApiError> {
    match timeout(PERMIT_TIMEOUT, budget.acquire_many(permits)).await {
        Ok(Ok(share)) => Ok(share),
        _ => Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "exhausted",
            "this node handles other large requests; nothing was changed. Try again later, or use \
             another node",
        )),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_list_ends_at_its_limit_in_bytes_but_is_never_empty() {
        for (bytes, count) in [(1, 10), (LIST_BYTES_MAX / 4, 4), (LIST_BYTES_MAX + 1, 1)] {
            assert_eq!(count_fitting(std::iter::repeat_n(bytes, 10)), count);
        }
    }

    #[tokio::test]
    async fn a_body_waits_only_for_bytes_that_have_arrived_and_a_tiny_one_never_waits() {
        let memory = BodyMemory::new(1_000);
        let mut stalled = memory.empty_reservation();
        let mut first = memory.empty_reservation();
        let mut second = memory.empty_reservation();
        stalled.grow_to(UNCOUNTED_BYTES + 100).await.unwrap();
        first.grow_to(UNCOUNTED_BYTES + 400).await.unwrap();
        first.grow_to(UNCOUNTED_BYTES + 500).await.unwrap();
        second.grow_to(UNCOUNTED_BYTES + 400).await.unwrap();

        // The memory is full of incomplete bodies. Exactly one of them may continue.
        first.grow_to(1 << 20).await.unwrap();
        first.grow_to(2 << 20).await.unwrap();
        let mut growing = Box::pin(second.grow_to(UNCOUNTED_BYTES + 401));
        assert!((&mut growing).now_or_never().is_none());

        let mut tiny = memory.empty_reservation();
        tiny.grow_to(UNCOUNTED_BYTES).await.unwrap();
        assert!(for_document(UNCOUNTED_BYTES).await.unwrap().is_none());

        drop(first);
        growing.await.unwrap();
    }

    #[tokio::test]
    async fn large_documents_are_handled_one_at_a_time_and_small_ones_beside_them() {
        let large = for_document(10 << 20).await.unwrap();
        assert!(for_document(SMALL_BYTES_MAX).await.is_ok());
        let mut next = Box::pin(for_document(SMALL_BYTES_MAX + 1));
        assert!((&mut next).now_or_never().is_none());
        drop(large);
        assert!(next.await.is_ok());
    }
}
