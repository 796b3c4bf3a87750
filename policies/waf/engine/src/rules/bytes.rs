//! Sets of bytes as 256-bit bitmaps. Prefilters use them to skip the rules that can't match a
//! value.

use std::fmt;

/// The text length from which `occurrence_flags` is used instead of setting bits directly.
const LONG_TEXT_BYTES: usize = 256;
/// The byte that the lowest bit of each word of a set stands for.
const WORD_STARTS: [u8; 4] = [0, 64, 128, 192];

/// A set of bytes. Byte `n` is bit `n % 64` of word `n / 64`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct ByteSet([u64; 4]);

impl ByteSet {
    pub(super) const EMPTY: Self = Self([0; 4]);
    pub(super) const ALL: Self = Self([u64::MAX; 4]);

    /// Returns the set with this byte added.
    pub(super) const fn with(self, byte: u8) -> Self {
        let [a, b, c, d] = self.0;
        let bit = 1 << (byte % 64);
        match byte / 64 {
            0 => Self([a | bit, b, c, d]),
            1 => Self([a, b | bit, c, d]),
            2 => Self([a, b, c | bit, d]),
            _ => Self([a, b, c, d | bit]),
        }
    }

    /// Returns the bytes from `first` to `last`, inclusive.
    pub(super) const fn range(first: u8, last: u8) -> Self {
        let mut set = Self::EMPTY;
        let mut byte = first;
        while byte < last {
            set = set.with(byte);
            byte += 1;
        }
        // `last` is added outside the loop, where `byte` would overflow after 255.
        if first <= last { set.with(last) } else { set }
    }

    /// Returns the bytes that occur in a text. It can be used in constants.
    pub(super) const fn from_const(text: &[u8]) -> Self {
        let mut set = Self::EMPTY;
        let mut rest = text;
        while let [byte, after @ ..] = rest {
            set = set.with(*byte);
            rest = after;
        }
        set
    }

    /// Returns the bytes that occur in a text. It is faster than [`from_const`](Self::from_const).
    pub(super) fn scan(text: &[u8]) -> Self {
        let mut words = [0_u64; 4];
        let mut insert = |byte: u8| {
            // Always in range. The compiler removes the check.
            if let Some(word) = words.get_mut(usize::from(byte / 64)) {
                *word |= 1 << (byte % 64);
            }
        };

        if text.len() < LONG_TEXT_BYTES {
            for byte in text {
                insert(*byte);
            }
        } else {
            for (byte, occurs) in (0..=u8::MAX).zip(occurrence_flags(text)) {
                if occurs {
                    insert(byte);
                }
            }
        }
        Self(words)
    }

    pub(super) const fn union(self, other: Self) -> Self {
        let [a, b, c, d] = self.0;
        let [e, f, g, h] = other.0;
        Self([a | e, b | f, c | g, d | h])
    }

    pub(super) const fn intersection(self, other: Self) -> Self {
        let [a, b, c, d] = self.0;
        let [e, f, g, h] = other.0;
        Self([a & e, b & f, c & g, d & h])
    }

    pub(super) const fn complement(self) -> Self {
        let [a, b, c, d] = self.0;
        Self([!a, !b, !c, !d])
    }

    #[inline]
    pub(super) const fn intersects(self, other: Self) -> bool {
        let [a, b, c, d] = self.0;
        let [e, f, g, h] = other.0;
        ((a & e) | (b & f) | (c & g) | (d & h)) != 0
    }

    #[inline]
    pub(super) fn contains(self, byte: u8) -> bool {
        self.0
            .get(usize::from(byte / 64))
            .is_some_and(|word| word & (1 << (byte % 64)) != 0)
    }

    /// Calls a function for each byte. It is faster than [`iter`](Self::iter).
    #[inline]
    pub(super) fn for_each_byte(self, mut callback: impl FnMut(u8)) {
        for (word, word_start) in self.0.into_iter().zip(WORD_STARTS) {
            for bit in bits(word) {
                callback(word_start + bit);
            }
        }
    }

    pub(super) fn iter(self) -> impl Iterator<Item = u8> {
        let words = self.0.into_iter().zip(WORD_STARTS);
        words.flat_map(|(word, word_start)| bits(word).map(move |bit| word_start + bit))
    }
}

/// Returns for each byte whether it occurs in the text. Unlike bits, flags have no data dependency
/// between consecutive updates.
#[inline]
fn occurrence_flags(text: &[u8]) -> [bool; 256] {
    let mut flags = [false; 256];
    let mut set = |byte: u8| {
        if let Some(flag) = flags.get_mut(usize::from(byte)) {
            *flag = true;
        }
    };

    // The compiler unrolls the loop for a block.
    let (blocks, rest) = text.as_chunks::<8>();
    for block in blocks {
        for byte in block {
            set(*byte);
        }
    }
    for byte in rest {
        set(*byte);
    }
    flags
}

/// Returns the positions of the set bits.
#[inline]
pub(super) fn bits(mut word: u64) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let bit = word.trailing_zeros();
        // Clears the lowest set bit. Once no bit is left, `trailing_zeros` returns 64.
        word &= word.wrapping_sub(1);
        u8::try_from(bit).ok().filter(|bit| *bit < 64)
    })
}

impl fmt::Debug for ByteSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.iter().collect::<Vec<_>>().escape_ascii())
    }
}
