//! Immutable data that sockets can send without a copy (docs/design/http.md#splicing).
//!
//! After `vmsplice`, the kernel reads the pages until the peer has the data, and does not say when
//! that is. Memory of the allocator could by then have the data of another client. So [`Pages`] are
//! a mapping of their own, which is written once. Unmapping leaves the kernel's pages intact.
//!
//! [`PageSlice::find`] recognizes such data by its address, so it can travel as ordinary bytes.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsRawFd, BorrowedFd},
    ptr, slice,
    sync::{PoisonError, RwLock},
};

/// The maximum number of [`Pages`]. The allocator needs the rest of `vm.max_map_count`, which is
/// 65,530 by default.
const MAPPINGS_MAX: usize = 16 * 1024;

/// The address and the length of all complete [`Pages`].
static MAPPINGS: RwLock<BTreeMap<usize, usize>> = RwLock::new(BTreeMap::new());

/// Data in a read-only anonymous mapping.
#[derive(Debug)]
pub struct Pages {
    address: usize,
    length: usize,
}

impl Pages {
    /// Joins these parts in a new mapping. Returns `None` if they are empty, or if no mapping is
    /// available.
    #[must_use]
    pub fn copy(parts: &[&[u8]]) -> Option<Self> {
        let mappings = MAPPINGS.read().unwrap_or_else(PoisonError::into_inner);
        if mappings.len() >= MAPPINGS_MAX {
            return None;
        }
        drop(mappings);

        let length: usize = parts.iter().map(|part| part.len()).sum();
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_POPULATE;
        #[expect(unsafe_code, reason = "maps memory")]
        // SAFETY: The kernel chooses an unused address, so no other memory changes.
        let start = unsafe { libc::mmap(ptr::null_mut(), length, access, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return None;
        }
        let pages = Self {
            address: start.expose_provenance(),
            length,
        };

        #[expect(unsafe_code, reason = "writes to the mapping")]
        // SAFETY: The mapping has `length` writable, zeroed bytes, and nothing else refers to it.
        let mut unwritten = unsafe { slice::from_raw_parts_mut(start.cast::<u8>(), length) };
        for part in parts {
            unwritten.split_off_mut(..part.len())?.copy_from_slice(part);
        }
        #[expect(unsafe_code, reason = "changes the mapping")]
        // SAFETY: The range is exactly the mapping, which is never written again.
        let status = unsafe { libc::mprotect(start, length, libc::PROT_READ) };
        if status != 0 {
            return None;
        }

        let mut mappings = MAPPINGS.write().unwrap_or_else(PoisonError::into_inner);
        mappings.insert(pages.address, length);
        Some(pages)
    }
}

impl AsRef<[u8]> for Pages {
    #[expect(unsafe_code, reason = "reads the mapping")]
    fn as_ref(&self) -> &[u8] {
        // SAFETY: The mapping has `length` bytes, which neither change nor go before `self`.
        unsafe { slice::from_raw_parts(ptr::with_exposed_provenance(self.address), self.length) }
    }
}

impl Drop for Pages {
    #[expect(unsafe_code, reason = "unmaps memory")]
    fn drop(&mut self) {
        // The entry must go first, because the allocator may get the address next.
        let mut mappings = MAPPINGS.write().unwrap_or_else(PoisonError::into_inner);
        mappings.remove(&self.address);
        drop(mappings);

        // SAFETY: The range is exactly the mapping, and no slice of it outlives `self`.
        unsafe { libc::munmap(ptr::with_exposed_provenance_mut(self.address), self.length) };
    }
}

/// Bytes that are proven to be a part of some [`Pages`].
#[derive(Debug, Clone, Copy)]
pub struct PageSlice<'a>(&'a [u8]);

impl<'a> PageSlice<'a> {
    /// Returns `None` if the data is in other memory. Takes a shared lock.
    #[must_use]
    pub fn find(data: &'a [u8]) -> Option<Self> {
        let start = data.as_ptr().addr();
        let mappings = MAPPINGS.read().unwrap_or_else(PoisonError::into_inner);
        let (address, length) = mappings.range(..=start).next_back()?;
        (start + data.len() <= address + length).then_some(Self(data))
    }

    /// Puts as many of the bytes into a pipe as fit, without a copy. Returns their number.
    ///
    /// # Errors
    /// If the pipe is full, or if seccomp forbids `vmsplice`.
    pub fn lend_to(self, pipe: BorrowedFd<'_>) -> io::Result<usize> {
        let slice = libc::iovec {
            iov_base: self.0.as_ptr().cast_mut().cast(),
            iov_len: self.0.len(),
        };
        let flags = libc::SPLICE_F_NONBLOCK;
        #[expect(unsafe_code, reason = "the kernel gets a pointer")]
        // SAFETY: The bytes are mapped during the call, and the kernel then has its own references
        // to their pages. They are read-only, so not even the reading end of a pipe changes them.
        let lent = unsafe { libc::vmsplice(pipe.as_raw_fd(), &raw const slice, 1, flags) };
        usize::try_from(lent).map_err(|_| io::Error::last_os_error())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        os::fd::AsFd,
    };

    use super::*;

    #[test]
    fn only_slices_of_pages_are_found() {
        let pages = Pages::copy(&[b"ab", b"", b"cde"]).unwrap();
        let data = pages.as_ref();
        assert_eq!(data, b"abcde");
        for part in [data, &data[..1], &data[4..]] {
            assert!(PageSlice::find(part).is_some());
        }
        let on_stack = *b"abcde";
        for other in [&on_stack[..], &vec![0; 1 << 20][..], &b"abcde"[..]] {
            assert!(PageSlice::find(other).is_none());
        }
        assert!(Pages::copy(&[]).is_none());
    }

    #[test]
    fn lent_data_outlives_its_pages() {
        let (mut reader, writer) = io::pipe().unwrap();
        let pages = Pages::copy(&[b"first"]).unwrap();
        let part = PageSlice::find(&pages.as_ref()[1..]).unwrap();
        assert_eq!(part.lend_to(writer.as_fd()).unwrap(), 4);
        drop(pages);
        let _at_the_same_address = Pages::copy(&[b"other"]).unwrap();

        let mut received = [0; 4];
        reader.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"irst");
    }

    #[test]
    fn the_reading_end_of_a_pipe_does_not_change_pages() {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"other").unwrap();
        let pages = Pages::copy(&[b"first"]).unwrap();
        let whole = PageSlice::find(pages.as_ref()).unwrap();
        whole.lend_to(reader.as_fd()).unwrap_err();
        assert_eq!(pages.as_ref(), b"first");
    }
}
