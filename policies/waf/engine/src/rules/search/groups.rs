//! Finds the groups of a match whose range is known, by backtracking. No state is tried twice at
//! the same position, so the time is linear.

use std::ops::Range;

use regex_automata::{
    nfa::thompson::{NFA, State},
    util::primitives::StateID,
};
use smallvec::SmallVec;

use super::{FirstMatch, automaton::follow};
use crate::rules::names::CAPTURES;
use crate::work::{WorkMeter, Yielded};

/// The maximum length of a match whose capture groups are searched, in bytes.
const BYTES_MAX: usize = 16 << 10;
/// The maximum number of (state, position) pairs. Each needs a bit.
const PAIRS_MAX: usize = 32 << 20;
/// The cost of trying a pair, in nanoseconds.
const PAIR_COST: usize = 10;

/// The ranges of the groups of a match, from `TX:1` on.
pub(in crate::rules) type Groups = SmallVec<[Option<Range<usize>>; 4]>;

#[derive(Debug)]
pub(in crate::rules) struct GroupSearch {
    range: Range<usize>,
    /// The backtracking stack.
    tasks: Vec<Task>,
    /// A bitmap of the visited (state, position) pairs.
    tried: Vec<u64>,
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
        if range.len() > BYTES_MAX || pairs > PAIRS_MAX {
            return None;
        }
        work.add(pairs / 64);

        let mut tasks = Vec::with_capacity(64);
        tasks.push(Task::Try {
            state: nfa.start_anchored(),
            position: range.start,
        });
        Some(Self {
            range,
            tasks,
            tried: vec![0; pairs.div_ceil(64)],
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
                    if self.mark(nfa, state, position) && self.visit(nfa, state, text, position) {
                        break;
                    }
                }
                Task::Restore { slot, value } => {
                    self.slots
                        .get_mut(slot)
                        .into_iter()
                        .for_each(|saved| *saved = value);
                }
            }
            work.add(PAIR_COST);
            work.check()?;
        }

        let groups = self
            .slots
            .as_chunks()
            .0
            .iter()
            .take(nfa.group_info().all_group_len())
            .skip(1);
        let groups = groups
            .map(|[start, end]| Some((*start)?..(*end)?))
            .collect();
        Ok(FirstMatch {
            range: self.range.clone(),
            groups,
        })
    }

    /// Returns true if a state is tried at this position for the first time.
    fn mark(&mut self, nfa: &NFA, state: StateID, position: usize) -> bool {
        let pair = (position - self.range.start) * nfa.states().len() + state.as_usize();
        let bit = 1 << (pair % 64);
        self.tried
            .get_mut(pair / 64)
            .is_some_and(|word| std::mem::replace(word, *word | bit) & bit == 0)
    }

    /// Adds the tasks that follow from a state. Returns true if the match is complete.
    fn visit(&mut self, nfa: &NFA, state: StateID, text: &[u8], position: usize) -> bool {
        let here = |state: &StateID| Task::Try {
            state: *state,
            position,
        };
        match nfa.state(state) {
            State::Match { .. } => return true,
            State::Union { alternates } => self.tasks.extend(alternates.iter().rev().map(here)),
            State::BinaryUnion { alt1, alt2 } => self.tasks.extend([here(alt2), here(alt1)]),
            State::Look { look, next } if nfa.look_matcher().matches(*look, text, position) => {
                self.tasks.push(here(next));
            }
            State::Capture { next, slot, .. } => {
                if let Some(saved) = self.slots.get_mut(slot.as_usize()) {
                    self.tasks.push(Task::Restore {
                        slot: slot.as_usize(),
                        value: saved.replace(position),
                    });
                }
                self.tasks.push(here(next));
            }
            state => {
                let byte = text.get(position).filter(|_| position < self.range.end);
                let next = byte.and_then(|byte| follow(state, *byte));
                self.tasks.extend(next.map(|state| Task::Try {
                    state,
                    position: position + 1,
                }));
            }
        }
        false
    }
}
