//! Memory for large bodies that are sent many times. Plain sockets send it without a copy
//! (docs/design/http.md#splicing).

use bytes::Bytes;
use send_batch::pages::Pages;

/// A smaller body is not worth a mapping of its own.
pub const PAGED_BYTES_MIN: usize = 128 * 1024;

/// Joins these parts in pages of their own. Returns `None` if they are too small, or if no mapping
/// is available.
pub fn copy(parts: &[&[u8]]) -> Option<Bytes> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    if length < PAGED_BYTES_MIN {
        return None;
    }
    Pages::copy(parts).map(Bytes::from_owner)
}
