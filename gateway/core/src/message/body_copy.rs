//! A copy of the first bytes of a body, made while the body streams.

use std::cell::RefCell;

use base::budget::Permit;

/// The first bytes of a body.
#[derive(Debug)]
pub struct BodyCopy(RefCell<CopyState>);

#[derive(Debug)]
struct CopyState {
    bytes: Vec<u8>,
    bytes_max: usize,
    /// True if bytes were left out. Later chunks are then ignored, so that the copy has no gap.
    is_truncated: bool,
    memory: Permit,
}

impl BodyCopy {
    /// Creates an empty copy that holds up to `bytes_max` bytes, charged to `memory`.
    pub(crate) fn new(bytes_max: usize, memory: Permit) -> Self {
        Self(RefCell::new(CopyState {
            bytes: Vec::new(),
            bytes_max,
            is_truncated: false,
            memory,
        }))
    }

    /// Appends as much of the next chunk as fits.
    #[cold]
    pub(crate) fn add(&self, chunk: &[u8]) {
        let state = &mut *self.0.borrow_mut();
        if state.is_truncated {
            return;
        }

        let fitting = chunk.len().min(state.bytes_max - state.bytes.len());
        let has_memory = state.memory.grow(fitting);
        let copied = if has_memory { fitting } else { 0 };
        state.bytes.reserve_exact(copied);
        state.bytes.extend_from_slice(&chunk[..copied]);
        state.is_truncated = copied < chunk.len();
    }

    /// Returns up to `bytes_max` bytes, and whether the body is longer.
    pub(crate) fn beginning(&self, bytes_max: usize) -> (Vec<u8>, bool) {
        let CopyState {
            bytes,
            is_truncated,
            ..
        } = &*self.0.borrow();
        let length = bytes.len().min(bytes_max);
        let is_longer = *is_truncated || bytes.len() > bytes_max;
        (bytes[..length].to_vec(), is_longer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::memory::Memory;

    #[test]
    fn a_copy_ends_at_its_limit_or_without_memory_and_has_no_gaps() {
        let memory = Memory::new(8);
        let first = BodyCopy::new(5, memory.reserve(None));
        let second = BodyCopy::new(5, memory.reserve(None));
        first.add(b"abcde");
        assert_eq!(
            (first.beginning(9), first.beginning(2)),
            ((b"abcde".to_vec(), false), (b"ab".to_vec(), true))
        );
        first.add(b"f");
        assert_eq!(first.beginning(9), (b"abcde".to_vec(), true));
        for chunk in ["a", "bcd", "e"] {
            second.add(chunk.as_bytes());
        }
        assert_eq!(second.beginning(9), (b"a".to_vec(), true));
    }
}
