//! One pass of an automaton over a text, forwards or backwards.
//!
//! A transition is a `u32`: the id of the next state, with the flags [`MATCHES`] and [`ENDS`] in
//! its top bits. [`UNKNOWN`] has all bits set. So `transition < ENDS` means an ordinary, cached
//! transition. A [`Walk`] follows these in a tight loop, and the [`Scan`] handles all others.
//!
//! Each step waits for the step before. So a scan follows four parts of a long text at once, in
//! *lanes*. It guesses the first state of a lane from the 12 bytes before. If the previous lane
//! ends in another state, the lane is followed again, and the wasted steps count as work.

use super::{
    automaton::{Automaton, PreviousByte},
    table::{DfaCache, ENDS, MATCHES, UNKNOWN},
};
use crate::work::{WorkMeter, Yielded};

/// The cost per byte with a cached transition, in nanoseconds.
const BYTE_COST: usize = 2;
/// The cost of a transition that stops the fast loop.
const STOP_COST: usize = 10;
/// The number of lanes: slices of the text that are scanned at once.
const LANES: usize = 4;
/// The minimum length of a lane. Shorter texts are scanned byte by byte.
const LANE_BYTES_MIN: usize = 48;
const LANE_BYTES_MAX: usize = 512;
/// The number of bytes before a lane from which its first state is guessed.
const GUESSING_BYTES: usize = 12;
/// The bytes that a walk scans before it uses lanes, which are wasted if it stops early.
const BYTES_BEFORE_LANES: usize = 32;
/// Texts below this length are first tried with [`is_known_mismatch`].
const SHORT_BYTES_MAX: usize = 128;

/// The match at which a scan ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The first match that the scan sees.
    AnyMatch,
    /// The match that the pattern prefers.
    BestMatch,
}

/// A pass over a text. Its positions count the bytes in the direction of the automaton.
#[derive(Debug)]
pub(in crate::rules) struct Scan {
    position: usize,
    /// The end of the best match so far.
    end: Option<usize>,
    goal: Goal,
    /// The key of the DFA state in which the scan yielded. The state's id would be invalid if the
    /// cache is cleared before the scan resumes.
    suspended: Option<Vec<u32>>,
}

impl Scan {
    pub(super) fn new(position: usize, goal: Goal) -> Self {
        Self {
            position,
            end: None,
            goal,
            suspended: None,
        }
    }

    /// Continues the pass. Returns the position at which the match ends.
    pub(super) fn advance(
        &mut self,
        automaton: &Automaton,
        text: &[u8],
        tables: &mut DfaCache,
        work: &mut WorkMeter,
    ) -> Result<Option<usize>, Yielded> {
        let is_backward = automaton.nfa.is_reverse();
        let mut state = self.resume(automaton, text, tables, work);
        loop {
            let len_max = work.left() / BYTE_COST;
            let mut walk = Walk::new(automaton, tables, state);
            walk.follow_text(text, self.position, len_max);
            state = walk.state;
            self.position += walk.bytes_read;
            work.add(walk.steps * BYTE_COST + STOP_COST);

            // Take the transition that has stopped the fast loop.
            let byte = byte_at(automaton, text, self.position);
            // The end of the text has a class of its own, after the byte classes.
            let class = byte.map_or(automaton.class_count, |byte| automaton.class(byte));
            let cached = cached_transition(walk.transitions, state, class);
            let transition = if cached == UNKNOWN {
                tables.compute(automaton, state, byte, work)
            } else {
                cached
            };

            if transition & MATCHES != 0 {
                // Many patterns end with `.*`, after which each byte is the end of a longer match.
                let is_matching_loop = cached == (state | MATCHES);
                if is_matching_loop && !is_backward && self.goal == Goal::BestMatch {
                    let later = text.iter().skip(self.position + 1).take(len_max);
                    let count = Walk::new(automaton, tables, state).count_matching_loops(later);
                    self.position += count;
                    work.add(count);
                }
                self.end = Some(self.position);
            }
            let has_reached_goal = self.goal == Goal::AnyMatch && self.end.is_some();
            if transition & ENDS != 0 || has_reached_goal {
                return Ok(self.end);
            }

            state = transition & !MATCHES;
            self.position += 1;
            if work.must_yield() {
                self.suspended = Some(tables.key(automaton, state).to_vec());
                return Err(Yielded);
            }
        }
    }

    /// Returns the DFA state in which the scan yielded, or else its start state.
    #[inline]
    fn resume(
        &mut self,
        automaton: &Automaton,
        text: &[u8],
        tables: &mut DfaCache,
        work: &mut WorkMeter,
    ) -> u32 {
        if let Some(key) = self.suspended.take() {
            return tables.state(automaton, &key, work);
        }
        let previous_byte = self
            .position
            .checked_sub(1)
            .and_then(|previous| byte_at(automaton, text, previous))
            .map_or(PreviousByte::Nothing, |byte| {
                automaton.classify_previous(byte)
            });
        tables.start_state(automaton, previous_byte, work)
    }
}

/// Returns the byte at a position, which counts in the direction of the automaton.
#[inline]
fn byte_at(automaton: &Automaton, text: &[u8], position: usize) -> Option<u8> {
    let index = if automaton.nfa.is_reverse() {
        text.len().checked_sub(position + 1)?
    } else {
        position
    };
    text.get(index).copied()
}

/// Returns the transition from a state for a byte class, or [`UNKNOWN`] if it is not cached.
#[inline]
fn cached_transition(transitions: &[u32], state: u32, class: usize) -> u32 {
    // The id of a state is the offset of its row in the table.
    transitions
        .get(state as usize + class)
        .copied()
        .unwrap_or(UNKNOWN)
}

/// True if cached transitions show that a short text has no match. This is the usual case, and
/// needs less setup than a [`Scan`].
#[inline]
pub(super) fn is_known_mismatch(
    automaton: &Automaton,
    text: &[u8],
    tables: &DfaCache,
    work: &mut WorkMeter,
) -> bool {
    if text.len() >= SHORT_BYTES_MAX {
        return false;
    }
    let Some(mut state) = tables.cached_start_state(automaton, PreviousByte::Nothing) else {
        return false;
    };

    let transitions = tables.transitions(automaton);
    work.add(text.len() * BYTE_COST);
    for byte in text {
        state = cached_transition(transitions, state, automaton.class(*byte));
        if state >= ENDS {
            // `ENDS` alone means that the scan ends without a match. Anything else needs a `Scan`.
            return state == ENDS;
        }
    }
    // Take the transition for the end of the text.
    cached_transition(transitions, state, automaton.class_count) == ENDS
}

/// The fast loop: follows cached transitions until one is unknown or yields a result.
struct Walk<'a> {
    automaton: &'a Automaton,
    transitions: &'a [u32],
    state: u32,
    /// The number of bytes scanned.
    bytes_read: usize,
    /// The number of steps taken. A step in all lanes counts as one and a half.
    steps: usize,
}

impl<'a> Walk<'a> {
    #[inline]
    fn new(automaton: &'a Automaton, tables: &'a DfaCache, state: u32) -> Self {
        Self {
            automaton,
            transitions: tables.transitions(automaton),
            state,
            bytes_read: 0,
            steps: 0,
        }
    }

    #[inline]
    fn next(&self, state: u32, byte: u8) -> u32 {
        cached_transition(self.transitions, state, self.automaton.class(byte))
    }

    /// Counts the leading bytes that extend a match without leaving the current state.
    #[inline]
    fn count_matching_loops<'t>(&self, bytes: impl Iterator<Item = &'t u8>) -> usize {
        let matching_loop = self.state | MATCHES;
        bytes
            .take_while(|byte| self.next(self.state, **byte) == matching_loop)
            .count()
    }

    /// Follows at most `len_max` bytes from `position`, in the direction of the automaton.
    #[inline]
    fn follow_text(&mut self, text: &[u8], position: usize, len_max: usize) {
        let remaining_len = text.len() - position;
        let len = remaining_len.min(len_max);
        if self.automaton.nfa.is_reverse() {
            let bytes = text
                .get(remaining_len - len..remaining_len)
                .unwrap_or_default();
            self.follow(bytes.iter().rev());
        } else {
            let bytes = text.get(position..position + len).unwrap_or_default();
            self.follow_fast(bytes);
        }
    }

    /// Follows the bytes one by one. Returns `false` if a transition stops the walk before their
    /// end.
    #[inline]
    fn follow<'t>(&mut self, bytes: impl Iterator<Item = &'t u8>) -> bool {
        for byte in bytes {
            let next = self.next(self.state, *byte);
            if next >= ENDS {
                return false;
            }
            self.state = next;
            self.bytes_read += 1;
            self.steps += 1;
        }
        true
    }

    /// As [`follow`](Self::follow), but faster for long texts.
    #[inline]
    fn follow_fast(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            // The lanes grow with the walk, so that a stop wastes little.
            let lane_len = (bytes.len() / LANES)
                .min(self.bytes_read + LANE_BYTES_MIN)
                .min(LANE_BYTES_MAX);
            let uses_lanes = lane_len >= LANE_BYTES_MIN && self.bytes_read >= BYTES_BEFORE_LANES;
            let block_len = if uses_lanes {
                lane_len * LANES
            } else {
                bytes.len().min(LANE_BYTES_MIN)
            };

            let (block, rest) = bytes.split_at(block_len);
            let has_reached_end = if uses_lanes {
                self.follow_lanes(block, lane_len)
            } else {
                self.follow(block.iter())
            };
            if !has_reached_end {
                return;
            }
            bytes = rest;
        }
    }

    /// Follows all lanes until a lane stops. Returns their states, and the number of steps.
    #[inline(never)]
    fn follow_in_lockstep(
        &self,
        mut states: [u32; LANES],
        [a, b, c, d]: [&[u8]; LANES],
    ) -> ([u32; LANES], usize) {
        let len = a.len().min(b.len()).min(c.len()).min(d.len());
        let classes = &self.automaton.classes;
        let transitions = self.transitions;
        for lane_offset in 0..len {
            let next = |state: u32, lane: &[u8]| {
                let class = classes.get(usize::from(*lane.get(lane_offset)?))?;
                transitions
                    .get(state as usize + usize::from(*class))
                    .copied()
            };
            if let Some(next_a) = next(states[0], a)
                && let Some(next_b) = next(states[1], b)
                && let Some(next_c) = next(states[2], c)
                && let Some(next_d) = next(states[3], d)
                && (next_a | next_b | next_c | next_d) < ENDS
            {
                states = [next_a, next_b, next_c, next_d];
            } else {
                return (states, lane_offset);
            }
        }
        (states, len)
    }

    /// Scans four slices of a block at once. That is about twice as fast, since a single scan
    /// mostly waits for its previous load.
    ///
    /// The start state of a later slice is a guess. Most automata depend only on the last few
    /// bytes, so the guess is usually right. If not, the slice is scanned again.
    fn follow_lanes(&mut self, block: &[u8], lane_len: usize) -> bool {
        let lanes: [&[u8]; LANES] = std::array::from_fn(|lane| {
            block
                .get(lane * lane_len..(lane + 1) * lane_len)
                .unwrap_or_default()
        });
        let guesses = self.guess_start_states(lanes, lane_len);
        let (states, lane_offset) = self.follow_in_lockstep(guesses, lanes);
        self.steps += (GUESSING_BYTES + lane_offset) * 3 / 2;

        // Join the lanes in order. The progress of a lane counts only if the previous lane has
        // ended in the guessed state.
        for ((lane, guess), state) in lanes.into_iter().zip(guesses).zip(states) {
            let scanned = if self.state == guess { lane_offset } else { 0 };
            if scanned > 0 {
                self.state = state;
                self.bytes_read += scanned;
            }
            let has_reached_end = self.follow(lane.iter().skip(scanned));
            if !has_reached_end {
                return false;
            }
        }
        true
    }

    /// Guesses the start state of each lane of `len` bytes from the end of the lane before.
    #[inline]
    fn guess_start_states(&self, lanes: [&[u8]; LANES], len: usize) -> [u32; LANES] {
        // The first lane starts in the current state, and no lane follows the last one.
        let [a, b, c, _] = lanes;
        let mut guesses = [self.state; LANES];
        for ((a, b), c) in a.iter().zip(b).zip(c).skip(len - GUESSING_BYTES) {
            for (state, byte) in guesses.iter_mut().skip(1).zip([a, b, c]) {
                // A guessed path can hit transitions that are not cached.
                let next = self.next(*state, *byte);
                *state = if next < ENDS { next } else { *state };
            }
        }
        guesses
    }
}
