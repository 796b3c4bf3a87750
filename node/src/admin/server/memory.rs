//! Memory limits for concurrent requests. Parsing a document takes about 30 times its size.

use std::time::Duration;

use http::StatusCode;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::reply::Refusal;

/// Larger documents are processed one at a time.
const SMALL_BYTES_MAX: usize = 1 << 20;
/// The budget for request bodies in flight, in KiB.
static BODIES_KIB: Semaphore = Semaphore::const_new(128 << 10);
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

/// Reserves memory to receive a body of this size.
pub(crate) async fn for_body(bytes: usize) -> Result<Share, Refusal> {
    acquire(&BODIES_KIB, kib(bytes)).await
}

/// Reserves memory to read and apply a document of this size. Small ones don't wait for a large
/// one.
pub(crate) async fn for_document(bytes: usize) -> Result<Share, Refusal> {
    if bytes > SMALL_BYTES_MAX {
        acquire(&LARGE, 1).await
    } else {
        acquire(&SMALL_KIB, kib(bytes)).await
    }
}

/// Reserves memory for a response with many objects.
pub(crate) async fn for_list() -> Result<Share, Refusal> {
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

async fn acquire(budget: &'static Semaphore, permits: u32) -> Result<Share, Refusal> {
    match timeout(PERMIT_TIMEOUT, budget.acquire_many(permits)).await {
        Ok(Ok(share)) => Ok(share),
        _ => Err(Refusal::new(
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
    async fn large_documents_are_handled_one_at_a_time_and_small_ones_beside_them() {
        let large = for_document(10 << 20).await.unwrap();
        assert!(for_document(SMALL_BYTES_MAX).await.is_ok());
        let mut next = Box::pin(for_document(SMALL_BYTES_MAX + 1));
        assert!((&mut next).now_or_never().is_none());
        drop(large);
        assert!(next.await.is_ok());
    }
}
