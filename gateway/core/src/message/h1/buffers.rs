//! Pools of unused buffers, one for each thread, so that idle connections need no buffer.

use std::cell::RefCell;

use bytes::BytesMut;

/// The initial capacity of a buffer. Most heads with small bodies fit into it.
pub const BYTES: usize = 8 * 1024;
/// The maximum capacity of a buffer that is returned to the pool.
const POOLED_BYTES_MAX: usize = 4 * BYTES;
/// The maximum number of buffers in each pool of a thread.
const POOL_LEN_MAX: usize = 64;

thread_local! {
    static READ: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
    static WRITE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer for reading.
fn take_read() -> BytesMut {
    READ.with_borrow_mut(Vec::pop).unwrap_or_else(|| BytesMut::with_capacity(BYTES))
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
    if buf.is_empty() && buf.try_reclaim(BYTES) && buf.capacity() <= POOLED_BYTES_MAX {
        READ.with_borrow_mut(|kept| {
            if kept.len() < POOL_LEN_MAX {
                kept.push(buf);
            }
        });
    }
}

/// Returns an empty write buffer.
pub(crate) fn take_write() -> Vec<u8> {
    WRITE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Vec::with_capacity(BYTES / 2))
}

/// Returns a write buffer to the pool.
pub(crate) fn recycle_write(mut out: Vec<u8>) {
    if (1..=POOLED_BYTES_MAX).contains(&out.capacity()) {
        out.clear();
        WRITE.with_borrow_mut(|kept| {
            if kept.len() < POOL_LEN_MAX {
                kept.push(out);
            }
        });
    }
}
