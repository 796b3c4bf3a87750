//! The secret of keyed hashes, which keeps clients from predicting their results.

/// A 128-bit key for SipHash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HashSecret {
    /// The first half of the key.
    pub key0: u64,
    /// The second half of the key.
    pub key1: u64,
}
