//! One pass of an automaton over a text, forwards or backwards.

use super::{
    automaton::{Automaton, PreviousByte},
    table::{DfaCache, ENDS, MATCHES, UNKNOWN},
};
use crate::work::{WorkMeter, Yielded};

/// The cost per byte with a cached transition, in nanoseconds.
const BYTE_COST: usize = 2;
/// The cost of a transition that stops the fast loop.
const STOP_COST: usize = 10;
/// The number of lanes (slices of the text that are scanned at once), and their length limits.
const LANES: usize = 4;
const LANE_BYTES_MIN: usize = 48;
const LANE_BYTES_MAX: usize = 512;
/// The number of bytes before a lane from which its first state is guessed.
const GUESSING_BYTES: usize = 12;
/// The bytes that a walk scans before it uses lanes, which are wasted if it stops early.
const FIRST_BYTES: usize = 32;
/// Texts below this length are first tried with [`is_known_mismatch`].
const SHORT_BYTES_MAX: usize = 128;

/// A pass over a text. Its positions count the bytes in the direction of the automaton.
#[derive(Debug)]
pub(in crate::rules) struct Scan {
    position: usize,
    /// The end of the best match so far.
    end: Option<usize>,
    /// True if any match will do.
    takes_first: bool,
    /// The key of the DFA state in which the scan yielded.
    suspended: Option<Vec<u32>>,
}

impl Scan {
    pub(super) fn new(position: usize, takes_first: bool) -> Self {
        Self {
            position,
            end: None,
            takes_first,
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
        let byte_at = |position: usize| {
            text.get(if is_backward {
                text.len().checked_sub(position + 1)?
            } else {
                position
            })
            .copied()
        };
        let mut state = match self.suspended.take() {
            Some(key) => tables.state(automaton, &key, work),
            None => {
                let before = self.position.checked_sub(1).and_then(byte_at);
                tables.first(
                    automaton,
                    before.map_or(PreviousByte::Nothing, |byte| automaton.before(byte)),
                    work,
                )
            }
        };
        loop {
            let transitions = tables.transitions(automaton);
            let rest = text.len() - self.position;
            let len = work.left() / BYTE_COST;
            let mut walk = Walk {
                automaton,
                transitions,
                state,
                read: 0,
                steps: 0,
            };
            if is_backward {
                walk.follow(
                    text.get(rest.saturating_sub(len)..rest)
                        .unwrap_or_default()
                        .iter()
                        .rev(),
                );
            } else {
                walk.follow_fast(
                    text.get(self.position..self.position + rest.min(len))
                        .unwrap_or_default(),
                );
            }

            state = walk.state;
            self.position = self.position + walk.read;
            work.add(walk.steps * BYTE_COST + STOP_COST);

            let byte = byte_at(self.position);
            let class = byte.map_or(automaton.class_count, |byte| automaton.class(byte));
            let known = transitions
                .get(state as usize + class)
                .copied()
                .filter(|known| *known != UNKNOWN);
            let transition = known.unwrap_or_else(|| tables.compute(automaton, state, byte, work));
            if transition & MATCHES != 0 {
                // Many patterns end with `.*`, after which each byte is the end of a longer match.
                if known == Some(state | MATCHES) && !is_backward && !self.takes_first {
                    let repeats = |byte: &&u8| {
                        tables
                            .transitions(automaton)
                            .get(state as usize + automaton.class(**byte))
                            == Some(&transition)
                    };
                    let later = text
                        .iter()
                        .skip(self.position + 1)
                        .take(len)
                        .take_while(repeats)
                        .count();
                    self.position += later;
                    work.add(later);
                }
                self.end = Some(self.position);
            }

            if transition & ENDS != 0 || (self.takes_first && self.end.is_some()) {
                return Ok(self.end);
            }
            state = transition & !MATCHES;
            self.position = self.position + 1;
            work.check()
                .inspect_err(|_| self.suspended = Some(tables.key(automaton, state).to_vec()))?;
        }
    }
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
    let Some(mut state) = tables
        .cached_start_state(automaton, PreviousByte::Nothing)
        .filter(|_| text.len() < SHORT_BYTES_MAX)
    else {
        return false;
    };

    let transitions = tables.transitions(automaton);
    let next = |state: u32, class: usize| {
        transitions
            .get(state as usize + class)
            .copied()
            .unwrap_or(UNKNOWN)
    };
    work.add(text.len() * BYTE_COST);
    for byte in text {
        state = next(state, automaton.class(*byte));
        if state >= ENDS {
            return state == ENDS;
        }
    }
    next(state, automaton.class_count) == ENDS
}

/// The fast loop: follows cached transitions until one is unknown or yields a result.
struct Walk<'a> {
    automaton: &'a Automaton,
    transitions: &'a [u32],
    state: u32,
    /// The number of bytes scanned.
    read: usize,
    /// The number of steps taken. A step in all lanes counts as one and a half.
    steps: usize,
}

impl Walk<'_> {
    #[inline]
    fn next(&self, state: u32, byte: u8) -> u32 {
        self.transitions
            .get(state as usize + self.automaton.class(byte))
            .copied()
            .unwrap_or(UNKNOWN)
    }

    /// Returns false if it has stopped before the end of the bytes.
    #[inline]
    fn follow<'t>(&mut self, bytes: impl Iterator<Item = &'t u8>) -> bool {
        for byte in bytes {
            let next = self.next(self.state, *byte);
            if next >= ENDS {
                return false;
            }
            (self.state, self.read, self.steps) = (next, self.read + 1, self.steps + 1);
        }
        true
    }

    /// As [`follow`](Self::follow), but faster for long texts.
    #[inline]
    fn follow_fast(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            // The lanes grow with the walk, so that a stop wastes little.
            let lane_len = (bytes.len() / LANES)
                .min(self.read + LANE_BYTES_MIN)
                .min(LANE_BYTES_MAX);
            let uses_lanes = lane_len >= LANE_BYTES_MIN && self.read >= FIRST_BYTES;
            let (block, rest) = bytes.split_at(if uses_lanes {
                lane_len * LANES
            } else {
                bytes.len().min(LANE_BYTES_MIN)
            });
            if !(if uses_lanes {
                self.follow_lanes(block, lane_len)
            } else {
                self.follow(block.iter())
            }) {
                return;
            }
            bytes = rest;
        }
    }

    /// Follows all lanes until a lane stops. Returns their states, and the number of steps.
    #[inline(never)]
    fn follow_all(
        &self,
        mut states: [u32; LANES],
        [a, b, c, d]: [&[u8]; LANES],
    ) -> ([u32; LANES], usize) {
        let len = a.len().min(b.len()).min(c.len()).min(d.len());
        let classes = &self.automaton.classes;
        let transitions = self.transitions;
        for done in 0..len {
            let next = |state: u32, lane: &[u8]| {
                let class = classes.get(usize::from(*lane.get(done)?))?;
                transitions
                    .get(state as usize + usize::from(*class))
                    .copied()
            };
            let [e, f, g, h] = states;
            match (|| Some([next(e, a)?, next(f, b)?, next(g, c)?, next(h, d)?]))() {
                Some([e, f, g, h]) if e | f | g | h < ENDS => states = [e, f, g, h],
                _ => return (states, done),
            }
        }
        (states, len)
    }

    /// Scans four slices of a block at once. That is about twice as fast, since a single scan
    /// mostly waits for its previous load.
    ///
    /// The start state of a later slice is a guess. Most automata depend only on the last few
    /// bytes, so the guess is usually right. If not, the slice is scanned again.
    fn follow_lanes(&mut self, block: &[u8], len: usize) -> bool {
        let lanes: [&[u8]; LANES] =
            std::array::from_fn(|lane| block.get(lane * len..(lane + 1) * len).unwrap_or_default());
        let [a, b, c, _] = lanes;
        let mut guesses = [self.state; LANES];
        for ((a, b), c) in a.iter().zip(b).zip(c).skip(len - GUESSING_BYTES) {
            for (state, byte) in guesses.iter_mut().skip(1).zip([a, b, c]) {
                // A guessed path can hit transitions that are not cached.
                let next = self.next(*state, *byte);
                *state = if next < ENDS { next } else { *state };
            }
        }

        let (states, done) = self.follow_all(guesses, lanes);
        self.steps += (GUESSING_BYTES + done) * 3 / 2;
        lanes
            .into_iter()
            .zip(guesses)
            .zip(states)
            .all(|((lane, guess), state)| {
                let known = if self.state == guess { done } else { 0 };
                if known > 0 {
                    (self.state, self.read) = (state, self.read + known);
                }
                self.follow(lane.iter().skip(known))
            })
    }
}
