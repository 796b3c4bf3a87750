//! Searches thousands of literals at once. Their case is ignored.
//!
//! Two tables of hashes find the few offsets in a text at which a literal may begin. A trie then
//! finds the literals that begin there. An Aho-Corasick automaton would look at each byte only
//! once, but with thousands of literals it needs 6 to 15 ns for a byte, and the hashes less than 2.
//!
//! A full transition table would not fit the CPU's cache, and the vector instructions of Hyperscan
//! need C++ or unsafe code. The trie can read a byte once for each byte of the longest literal,
//! which counts as work. Lists of phrases use the same search, with 64 KiB of tables each.

use std::ops::ControlFlow;

use aho_corasick::{Anchored, BuildError, automaton::Automaton, nfa::contiguous::NFA};

use super::bytes::{ByteSet, bits};
use crate::work::{WorkMeter, Yielded};

/// The cost of a lookup in each of the two hash tables, of entering the trie, and per byte in the
/// trie, in nanoseconds.
const OFFSET_COST: usize = 1;
const CANDIDATE_COST: usize = 6;
const TRIE_COST: usize = 20;
const STEP_COST: usize = 4;
/// The prefix lengths in the second table. Each literal is stored under its longest such prefix.
const PREFIX_LENGTHS: [usize; 3] = [3, 4, 6];
/// The prefix length in the first table.
const FIRST_PREFIX_BYTES: usize = 3;
/// The bit in which an ASCII letter differs from its other case.
const CASE_BIT: u8 = 0x20;
/// The bits of an index into a table.
const HASH_BITS: u32 = 15;
const TABLE_BYTES: usize = 1 << HASH_BITS;
/// 2^64 divided by the golden ratio, for Fibonacci hashing.
const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
/// The number of offsets that are hashed before any of them is looked up in the trie.
const BLOCK_BYTES: usize = 32;
/// The number of bytes that are read at each offset.
const WINDOW_BYTES: usize = size_of::<u64>();

/// A compiled list of literals.
#[derive(Debug)]
pub(super) struct Literals {
    /// Only its anchored searches are used.
    trie: NFA,
    /// For each hash of three bytes, a bitmap of the possible fourth bytes, by their low bits.
    first: Box<[u8; TABLE_BYTES]>,
    /// A bit for the hash of each prefix with a length from [`PREFIX_LENGTHS`].
    second: Box<[u8; TABLE_BYTES]>,
    /// The first bytes of the literals that are too short for a hash, in both cases.
    short_literal_starts: ByteSet,
}

/// A literal in a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Occurrence {
    /// Its index in the list.
    pub literal: usize,
    pub start: usize,
    pub end: usize,
}

/// The position of a bit in a hash table.
#[derive(Debug, Clone, Copy)]
struct Slot {
    index: usize,
    bit: u32,
}

impl Slot {
    /// Returns the bit as 0 or 1, so that callers need no branch.
    #[inline]
    fn read(self, table: &[u8; TABLE_BYTES]) -> u64 {
        table
            .get(self.index)
            .map_or(0, |flags| (u64::from(*flags) >> self.bit) & 1)
    }
}

impl Literals {
    /// Compiles literals. They must not be empty.
    pub(super) fn new(literals: &[impl AsRef<[u8]>]) -> Result<Self, BuildError> {
        let trie = NFA::builder()
            .ascii_case_insensitive(true)
            .prefilter(false)
            .dense_depth(3)
            .build(literals)?;

        let mut first = Box::new([0_u8; TABLE_BYTES]);
        let mut second = Box::new([0_u8; TABLE_BYTES]);
        let mut short_literal_starts = ByteSet::EMPTY;
        for literal in literals.iter().map(AsRef::as_ref) {
            let Some(len) = PREFIX_LENGTHS
                .into_iter()
                .rfind(|len| *len <= literal.len())
            else {
                let byte = literal.first().copied().unwrap_or_default();
                short_literal_starts = short_literal_starts
                    .with(byte.to_ascii_lowercase())
                    .with(byte.to_ascii_uppercase());
                continue;
            };

            let window = fold_case(&padded::<WINDOW_BYTES>(literal));
            let slot = first_hash(window);
            if let Some(flags) = first.get_mut(slot.index) {
                // Any byte may follow a literal of three bytes.
                *flags |= if len > FIRST_PREFIX_BYTES {
                    1 << slot.bit
                } else {
                    u8::MAX
                };
            }

            let slot = second_hash(window, len);
            if let Some(flags) = second.get_mut(slot.index) {
                *flags |= 1 << slot.bit;
            }
        }

        Ok(Self {
            trie,
            first,
            second,
            short_literal_starts,
        })
    }

    /// Calls `on_match` for the literals that begin at `position` or later, in the order of their
    /// starts, until it breaks. If the search yields, `position` is the offset at which it
    /// resumes.
    #[inline]
    pub(super) fn search(
        &self,
        text: &[u8],
        position: &mut usize,
        work: &mut WorkMeter,
        mut on_match: impl FnMut(Occurrence) -> ControlFlow<()>,
    ) -> Result<(), Yielded> {
        while let Some(rest) = text.get(*position..).filter(|rest| !rest.is_empty()) {
            work.check()?;
            let len = rest.len().min(BLOCK_BYTES);
            work.add(len * OFFSET_COST);
            for offset in bits(self.possible_starts(rest, work)) {
                let start = *position + usize::from(offset);
                let flow = self.walk_trie(text, start, work, &mut on_match);
                if flow.is_break() {
                    return Ok(());
                }
            }
            *position += len;
        }
        Ok(())
    }

    /// Returns a bit for each of the first [`BLOCK_BYTES`] offsets at which a literal may begin.
    fn possible_starts(&self, text: &[u8], work: &mut WorkMeter) -> u64 {
        let copy;
        let block = match text.first_chunk() {
            Some(block) => block,
            None => {
                copy = padded::<{ BLOCK_BYTES + WINDOW_BYTES }>(text);
                &copy
            }
        };
        let len = text.len().min(BLOCK_BYTES);

        // With a constant length, the compiler unrolls the loop.
        let candidates = if len == BLOCK_BYTES {
            self.candidates(block, BLOCK_BYTES)
        } else {
            self.candidates(block, len)
        };

        let mut offsets = 0;
        for offset in bits(candidates) {
            let window = window_at(block, offset.into());
            let mut has_prefix = 0_u64;
            for prefix_len in PREFIX_LENGTHS {
                has_prefix |= second_hash(window, prefix_len).read(&self.second);
            }
            offsets |= has_prefix << offset;
            work.add(CANDIDATE_COST);
        }

        let has_short_literals = self.short_literal_starts.intersects(ByteSet::ALL);
        if has_short_literals {
            for (offset, byte) in block.iter().take(len).enumerate() {
                offsets |= u64::from(self.short_literal_starts.contains(*byte)) << offset;
            }
        }
        offsets
    }

    /// Returns a bit for each of the first `len` offsets whose hash is in the first table.
    #[inline(always)]
    fn candidates(&self, block: &[u8; BLOCK_BYTES + WINDOW_BYTES], len: usize) -> u64 {
        let mut candidates = 0_u64;
        for offset in (0..len).rev() {
            let slot = first_hash(window_at(block, offset));
            candidates = (candidates << 1) | slot.read(&self.first);
        }
        candidates
    }

    /// Reports the literals that begin at `start`, until `on_match` breaks.
    fn walk_trie(
        &self,
        text: &[u8],
        start: usize,
        work: &mut WorkMeter,
        on_match: &mut impl FnMut(Occurrence) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let Ok(mut state) = self.trie.start_state(Anchored::Yes) else {
            return ControlFlow::Continue(());
        };
        work.add(TRIE_COST);
        for (byte, len) in text.get(start..).unwrap_or_default().iter().zip(1..) {
            work.add(STEP_COST);
            state = self.trie.next_state(Anchored::Yes, state, *byte);
            if self.trie.is_dead(state) {
                break;
            }
            if !self.trie.is_match(state) {
                continue;
            }

            for index in 0..self.trie.match_len(state) {
                let literal = self.trie.match_pattern(state, index);
                work.add(STEP_COST);
                // A state also lists literals that are only suffixes of the path to it.
                if self.trie.pattern_len(literal) != len {
                    continue;
                }

                on_match(Occurrence {
                    literal: literal.as_usize(),
                    start,
                    end: start + len,
                })?;
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the first bytes of a text, padded with zeros.
fn padded<const LEN: usize>(text: &[u8]) -> [u8; LEN] {
    let mut bytes = [0; LEN];
    for (to, from) in bytes.iter_mut().zip(text) {
        *to = *from;
    }
    bytes
}

/// Packs bytes into a case-folded integer. Some punctuation collides too, which only costs time.
#[inline]
fn fold_case(bytes: &[u8; WINDOW_BYTES]) -> u64 {
    u64::from_le_bytes(*bytes) | u64::from_le_bytes([CASE_BIT; WINDOW_BYTES])
}

#[inline]
fn window_at(block: &[u8; BLOCK_BYTES + WINDOW_BYTES], offset: usize) -> u64 {
    block
        .get(offset..)
        .and_then(<[u8]>::first_chunk)
        .map_or(0, fold_case)
}

/// Returns the slot of a window in the first table.
#[inline]
fn first_hash(window: u64) -> Slot {
    Slot {
        index: second_hash(window, FIRST_PREFIX_BYTES).index,
        bit: u32::from(window.to_le_bytes()[FIRST_PREFIX_BYTES] % 8),
    }
}

/// Returns the slot for the first `len` bytes of a window. The factor is shifted so that the other
/// bytes overflow.
#[inline]
fn second_hash(window: u64, len: usize) -> Slot {
    let hash = window.wrapping_mul(HASH_FACTOR << (64 - 8 * len));
    // The top `HASH_BITS` select a byte of the table, and the next three select a bit in it.
    Slot {
        index: (hash >> (64 - HASH_BITS)) as usize,
        bit: (hash >> (61 - HASH_BITS)) as u32 % 8,
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn all_occurrences_are_found_wherever_the_search_yields(
            literals in vec("[abB@`\0]{1,4}|[ab]{5,9}", 1..12),
            text in "(?:[aAbB@` \0]|ab|bba){0,90}",
            turn in proptest::sample::select(&[1, usize::MAX]),
        ) {
            let text = text.as_bytes();
            let searcher = Literals::new(&literals).unwrap();
            let mut position = 0;
            let mut work = WorkMeter::unlimited();
            let mut found = Vec::new();
            let mut on_match = |one| {
                found.push(one);
                ControlFlow::Continue(())
            };
            loop {
                work.begin_time_slice(turn);
                if searcher
                    .search(text, &mut position, &mut work, &mut on_match)
                    .is_ok()
                {
                    break;
                }
            }
            let mut expected = Vec::new();
            for start in 0..text.len() {
                for (literal, bytes) in literals.iter().enumerate() {
                    let end = start + bytes.len();
                    let part = text.get(start..end);
                    if part.is_some_and(|part| part.eq_ignore_ascii_case(bytes.as_bytes())) {
                        expected.push(Occurrence {
                            literal,
                            start,
                            end,
                        });
                    }
                }
            }
            found.sort_by_key(|occurrence| (occurrence.start, occurrence.literal));
            prop_assert_eq!(found, expected);
        }
    }
}
