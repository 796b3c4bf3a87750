//! Splits the bytes of an input into several values.

/// The unread part of a fuzzer input. Once exhausted, it yields zeros and empty slices.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Input<'d>(pub(crate) &'d [u8]);

impl<'d> Input<'d> {
    /// True if everything was read.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the next byte.
    pub(crate) fn byte(&mut self) -> u8 {
        self.take(1).first().copied().unwrap_or_default()
    }

    /// Returns the next big-endian `u16`.
    pub(crate) fn short(&mut self) -> u16 {
        u16::from_be_bytes([self.byte(), self.byte()])
    }

    /// Returns up to `count` bytes.
    pub(crate) fn take(&mut self, count: usize) -> &'d [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Returns a slice with a one-byte length prefix.
    pub(crate) fn part(&mut self) -> &'d [u8] {
        let length = self.byte();
        self.take(length.into())
    }

    /// Returns a slice with a two-byte length prefix.
    pub(crate) fn long_part(&mut self) -> &'d [u8] {
        let length = self.short();
        self.take(length.into())
    }
}
