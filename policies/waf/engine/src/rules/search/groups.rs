//! Finds the groups of a match whose range is known, by backtracking. No state is tried twice at
//! the same position, so the time is linear.

use std::ops::Range;

use regex_automata::{
    nfa::thompson::{NFA, State},
    util::primitives::StateID,
};
use smallvec::SmallVec;

use super::{FirstMatch, automaton::follow};
use crate::{
    rules::names::CAPTURES,
    work::{WorkMeter, Yielded},
};

/// The maximum length of a match whose capture groups are searched, in bytes.
const MATCH_BYTES_MAX: usize = 16 << 10;
/// The maximum number of (state, position) pairs. Each needs a bit.
const PAIRS_MAX: usize = 32 << 20;
/// The cost of trying a pair, in nanoseconds.
const PAIR_COST: usize = 10;

/// The ranges of the groups of a match, from `TX:1` on.
pub(in crate::rules) type Groups = SmallVec<Option<Range<usize>>, 4>;

#[derive(Debug)]
pub(in crate::rules) struct GroupSearch {
    range: Range<usize>,
    /// The backtracking stack.
    tasks: Vec<Task>,
    /// A bitmap of the visited (state, position) pairs.
    visited: Vec<u64>,
    /// The start and the end of each group.
    slots: [Option<usize>; 2 * CAPTURES as usize],
}

#[derive(Debug, Clone, Copy)]
enum Task {
    Try {
        state: StateID,
        position: usize,
    },
    /// Restores the value of a slot when backtracking.
    Restore {
        slot: usize,
        value: Option<usize>,
    },
}

impl GroupSearch {
    /// Begins a search. Returns `None` if the match is too long.
    pub(super) fn new(nfa: &NFA, range: Range<usize>, work: &mut WorkMeter) -> Option<Self> {
        let pairs = nfa.states().len().saturating_mul(range.len() + 1);
        if range.len() > MATCH_BYTES_MAX || pairs > PAIRS_MAX {
            return None;
        }
        // The cost of zeroing the bitmap, word by word.
        work.add(pairs / 64);

        let mut tasks = Vec::with_capacity(64);
        tasks.push(Task::Try {
            state: nfa.start_anchored(),
            position: range.start,
        });
        Some(Self {
            range,
            tasks,
            visited: vec![0; pairs.div_ceil(64)],
            slots: Default::default(),
        })
    }

    pub(super) fn advance(
        &mut self,
        nfa: &NFA,
        text: &[u8],
        work: &mut WorkMeter,
    ) -> Result<FirstMatch, Yielded> {
        while let Some(task) = self.tasks.pop() {
            match task {
                Task::Try { state, position } => {
                    let is_new = self.mark_visited(nfa, state, position);
                    let is_complete = is_new && self.expand(nfa, state, text, position);
                    if is_complete {
                        break;
                    }
                }
                Task::Restore { slot, value } => {
                    if let Some(saved) = self.slots.get_mut(slot) {
                        *saved = value;
                    }
                }
            }
            work.add(PAIR_COST);
            work.check()?;
        }

        // Group 0 is the whole match.
        let (bounds, _) = self.slots.as_chunks::<2>();
        let groups = bounds
            .iter()
            .take(nfa.group_info().all_group_len())
            .skip(1)
            .map(|[start, end]| Some((*start)?..(*end)?))
            .collect();
        Ok(FirstMatch {
            range: self.range.clone(),
            groups,
        })
    }

    /// Returns true if a state is tried at this position for the first time.
    fn mark_visited(&mut self, nfa: &NFA, state: StateID, position: usize) -> bool {
        let pair = (position - self.range.start) * nfa.states().len() + state.as_usize();
        let Some(word) = self.visited.get_mut(pair / 64) else {
            return false;
        };
        let bit = 1_u64 << (pair % 64);
        let is_first = *word & bit == 0;
        *word |= bit;
        is_first
    }

    /// Adds the tasks that follow from a state. Returns true if the match is complete.
    fn expand(&mut self, nfa: &NFA, state: StateID, text: &[u8], position: usize) -> bool {
        let try_here = |state: &StateID| Task::Try {
            state: *state,
            position,
        };
        match nfa.state(state) {
            State::Match { .. } => return true,
            // Alternatives are pushed in reverse, so that the preferred one is tried first.
            State::Union { alternates } => self.tasks.extend(alternates.iter().rev().map(try_here)),
            State::BinaryUnion { alt1, alt2 } => {
                self.tasks.extend([try_here(alt2), try_here(alt1)])
            }
            State::Look { look, next } if nfa.look_matcher().matches(*look, text, position) => {
                self.tasks.push(try_here(next));
            }
            State::Capture { next, slot, .. } => {
                if let Some(saved) = self.slots.get_mut(slot.as_usize()) {
                    self.tasks.push(Task::Restore {
                        slot: slot.as_usize(),
                        value: saved.replace(position),
                    });
                }
                self.tasks.push(try_here(next));
            }
            state => {
                if position < self.range.end
                    && let Some(byte) = text.get(position)
                    && let Some(next) = follow(state, *byte)
                {
                    self.tasks.push(Task::Try {
                        state: next,
                        position: position + 1,
                    });
                }
            }
        }
        false
    }
}
