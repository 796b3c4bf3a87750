//! Spreads counters that many threads write over several cache lines, so that the threads seldom
//! write to the same line.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The number of cache lines.
pub const STRIPES: usize = 8;

/// Returns the number of this thread. Threads are numbered in the order of their first call.
pub fn thread_number() -> usize {
    thread_local! {
        static NUMBER: usize = {
            static NEXT: AtomicUsize = AtomicUsize::new(0);
            NEXT.fetch_add(1, Relaxed)
        };
    }
    NUMBER.with(|number| *number)
}
