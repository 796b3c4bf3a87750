//! Pools of unused buffers, one for each thread, so that idle connections need no buffer.

use std::cell::RefCell;

use bytes::BytesMut;
use http::HeaderMap;

use crate::message::header_map;

/// The initial capacity of a buffer. Most heads with small bodies fit into it.
pub const BYTES: usize = 8 * 1024;
/// The maximum capacity of a buffer that is returned to the pool.
const POOLED_BYTES_MAX: usize = 4 * BYTES;
/// The maximum capacity of a header map that is returned to the pool.
const POOLED_NAMES_MAX: usize = 48;
/// The maximum number of buffers in each pool of a thread.
const POOL_LEN_MAX: usize = 64;

thread_local! {
    static READ_BUFFERS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
    static HEADER_MAPS: RefCell<Vec<HeaderMap>> = const { RefCell::new(Vec::new()) };
    static WRITE_BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer for reading.
fn take_read() -> BytesMut {
    READ_BUFFERS
        .with_borrow_mut(Vec::pop)
        .unwrap_or_else(|| BytesMut::with_capacity(BYTES))
}

/// Reserves capacity to read `bytes` bytes, unless at least a quarter of that is already free.
pub fn make_room(buf: &mut BytesMut, bytes: usize) {
    if buf.capacity() == 0 && bytes <= BYTES {
        *buf = take_read();
    }
    if buf.capacity() - buf.len() < bytes / 4 {
        buf.reserve(bytes);
    }
}

/// Returns a read buffer to the pool, unless it holds data or is still shared.
pub fn recycle_read(mut buf: BytesMut) {
    if !buf.is_empty() {
        return;
    }
    let is_reclaimed = buf.try_reclaim(BYTES);
    if is_reclaimed && buf.capacity() <= POOLED_BYTES_MAX {
        READ_BUFFERS.with_borrow_mut(|pool| {
            if pool.len() < POOL_LEN_MAX {
                pool.push(buf);
            }
        });
    }
}

/// Returns an empty write buffer.
pub(crate) fn take_write() -> Vec<u8> {
    WRITE_BUFFERS
        .with_borrow_mut(Vec::pop)
        .unwrap_or_else(|| Vec::with_capacity(BYTES / 2))
}

/// Returns a write buffer to the pool.
pub(crate) fn recycle_write(mut out: Vec<u8>) {
    if (1..=POOLED_BYTES_MAX).contains(&out.capacity()) {
        out.clear();
        WRITE_BUFFERS.with_borrow_mut(|pool| {
            if pool.len() < POOL_LEN_MAX {
                pool.push(out);
            }
        });
    }
}

/// Returns an empty header map with capacity for this many names.
pub(crate) fn take_headers(names: usize) -> HeaderMap {
    let pooled = HEADER_MAPS
        .with_borrow_mut(Vec::pop)
        .filter(|headers| headers.capacity() >= names);
    pooled.unwrap_or_else(|| header_map::with_capacity(names))
}

/// Empties a header map, and moves its memory to the pool.
pub fn recycle_headers(headers: &mut HeaderMap) {
    headers.clear();
    if (1..=POOLED_NAMES_MAX).contains(&headers.capacity()) {
        HEADER_MAPS.with_borrow_mut(|pool| {
            if pool.len() < POOL_LEN_MAX {
                pool.push(std::mem::take(headers));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_recycled_buffer_has_nothing_of_its_last_message() {
        let mut read = take_read();
        read.extend_from_slice(b"secret");
        recycle_read(read);
        assert!(take_read().is_empty());

        let mut written = take_write();
        written.extend_from_slice(b"secret");
        recycle_write(written);
        assert!(take_write().is_empty());

        let mut headers = take_headers(1);
        headers.insert("secret", HeaderValue::from(1));
        recycle_headers(&mut headers);
        assert!(take_headers(1).is_empty());
    }

    #[test]
    fn the_pools_keep_few_buffers_and_no_large_ones() {
        READ_BUFFERS.take();
        WRITE_BUFFERS.take();
        HEADER_MAPS.take();
        for (bytes, names, kept) in [(64 * 1024, 100, 0), (BYTES, 10, POOL_LEN_MAX)] {
            for _ in 0..=POOL_LEN_MAX {
                recycle_read(BytesMut::with_capacity(bytes));
                recycle_write(Vec::with_capacity(bytes));
                recycle_headers(&mut header_map::with_capacity(names));
            }
            assert_eq!(READ_BUFFERS.take().len(), kept);
            assert_eq!(WRITE_BUFFERS.take().len(), kept);
            assert_eq!(HEADER_MAPS.take().len(), kept);
        }
    }
}
