//! A nondeterministic automaton (NFA) for one direction, and the step from a set of its states to
//! the next set.

use regex_automata::{
    nfa::thompson::{NFA, State, Transition},
    util::{look::Look, primitives::StateID},
};

use crate::rules::{bytes::ByteSet, pattern::is_word};

/// The class of the byte before a position, for `^`, `$` and `\b`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PreviousByte {
    /// The start of the text.
    Nothing,
    Word,
    LineBreak,
    Other,
}

impl PreviousByte {
    pub(super) const ALL: [Self; 4] = [Self::Nothing, Self::Word, Self::LineBreak, Self::Other];

    /// Returns a byte of this class, with which assertions can be evaluated.
    fn example(self) -> Option<u8> {
        match self {
            Self::Nothing => None,
            Self::Word => Some(b'a'),
            Self::LineBreak => Some(b'\n'),
            Self::Other => Some(b' '),
        }
    }
}

/// An NFA with its byte equivalence classes.
#[derive(Debug)]
pub(super) struct Automaton {
    pub nfa: NFA,
    /// The index of its DFA table.
    pub table_index: usize,
    /// The class of each byte.
    pub classes: [u8; 256],
    pub class_count: usize,
    /// True if a match can only begin where a scan begins.
    pub is_anchored: bool,
}

/// Scratch memory for NFA steps. After a step, it holds the reached states.
#[derive(Debug, Default)]
pub(super) struct Step {
    /// In priority order.
    pub reached: Vec<u32>,
    /// The number of states that the step has looked at.
    pub visits: usize,
    stack: Vec<StateID>,
    /// The marks of each state. They hold a generation, so that they never need to be cleared.
    marks: Vec<Marks>,
    /// Incremented for each step.
    generation: u64,
}

/// The last step that visited a state, and the last step that reached it.
#[derive(Debug, Clone, Copy, Default)]
struct Marks {
    visited: u64,
    reached: u64,
}

impl Automaton {
    pub(super) fn new(nfa: NFA, table_index: usize) -> Self {
        // A reverse scan begins at the known end of a match.
        let is_anchored = nfa.is_reverse() || nfa.is_always_start_anchored();
        let mut automaton = Self {
            nfa,
            table_index,
            classes: [0; 256],
            class_count: 0,
            is_anchored,
        };

        let classes = automaton.find_classes();
        for (class, bytes) in (0..=u8::MAX).zip(&classes) {
            for byte in bytes.iter() {
                if let Some(slot) = automaton.classes.get_mut(usize::from(byte)) {
                    *slot = class;
                }
            }
        }
        automaton.class_count = classes.len();
        automaton
    }

    /// Computes byte classes. The NFA's own are ranges, so `a` and `A` would never share one.
    fn find_classes(&self) -> Vec<ByteSet> {
        let mut sets = ahash::AHashSet::from([
            self.bytes_of_kind(PreviousByte::Word),
            self.bytes_of_kind(PreviousByte::LineBreak),
        ]);
        for transitions in self.nfa.states().iter().map(transitions) {
            for target in transitions {
                let with_same_target = transitions.iter().filter(|other| other.next == target.next);
                let ranges = with_same_target
                    .map(|transition| ByteSet::range(transition.start, transition.end));
                sets.insert(ranges.fold(ByteSet::EMPTY, ByteSet::union));
            }
        }

        // Each set splits every class into the bytes inside and outside the set.
        let mut classes = vec![ByteSet::ALL];
        for set in sets {
            let outside = set.complement();
            classes = classes
                .into_iter()
                .flat_map(|class| [class.intersection(set), class.intersection(outside)])
                .filter(|class| *class != ByteSet::EMPTY)
                .collect();
        }
        classes
    }

    fn bytes_of_kind(&self, kind: PreviousByte) -> ByteSet {
        (0..=u8::MAX)
            .filter(|byte| self.classify_previous(*byte) == kind)
            .fold(ByteSet::EMPTY, ByteSet::with)
    }

    #[inline]
    pub(super) fn class(&self, byte: u8) -> usize {
        self.classes
            .get(usize::from(byte))
            .map_or(0, |class| usize::from(*class))
    }

    /// Classifies a previous byte for this automaton's look-around assertions.
    pub(super) fn classify_previous(&self, byte: u8) -> PreviousByte {
        let looks = self.nfa.look_set_any();
        if looks.contains_word() && is_word(byte) {
            PreviousByte::Word
        } else if looks.contains_anchor_line() && byte == b'\n' {
            PreviousByte::LineBreak
        } else {
            PreviousByte::Other
        }
    }

    /// Advances a set of states by one byte, which is `None` at the end of the text. Returns true
    /// if a match ends before this byte.
    pub(super) fn step(
        &self,
        states: &[u32],
        before: PreviousByte,
        byte: Option<u8>,
        step: &mut Step,
    ) -> bool {
        step.begin(self.nfa.states().len());
        let ids = states
            .iter()
            .filter_map(|state| StateID::new(*state as usize).ok());
        // States are pushed in reverse, so that the highest priority is popped first.
        step.stack.extend(ids.rev());

        let mut is_match = false;
        while let Some(id) = step.stack.pop() {
            if !step.visit(id) {
                continue;
            }
            match self.nfa.state(id) {
                State::Union { alternates } => step.stack.extend(alternates.iter().rev()),
                State::BinaryUnion { alt1, alt2 } => step.stack.extend([*alt2, *alt1]),
                State::Capture { next, .. } => step.stack.push(*next),
                State::Look { look, next } if self.assertion_holds(*look, before, byte) => {
                    step.stack.push(*next)
                }
                // This match has priority over the remaining states.
                State::Match { .. } if !self.nfa.is_reverse() => return true,
                // A reverse scan continues, to find the leftmost start.
                State::Match { .. } => is_match = true,
                state => {
                    if let Some(byte) = byte
                        && let Some(next) = follow(state, byte)
                    {
                        step.reach(next.as_u32());
                    }
                }
            }
        }
        is_match
    }

    fn assertion_holds(&self, look: Look, before: PreviousByte, byte: Option<u8>) -> bool {
        let matcher = self.nfa.look_matcher();
        match (before.example(), byte) {
            (Some(before), Some(byte)) => matcher.matches(look, &[before, byte], 1),
            (Some(before), None) => matcher.matches(look, &[before], 1),
            (None, byte) => matcher.matches(look, byte.as_slice(), 0),
        }
    }
}

/// Returns the transitions of a state that read a byte. The compiler makes no dense states.
fn transitions(state: &State) -> &[Transition] {
    match state {
        State::ByteRange { trans } => std::slice::from_ref(trans),
        State::Sparse(sparse) => &sparse.transitions,
        _ => &[],
    }
}

/// Returns the state to which a byte leads.
pub(super) fn follow(state: &State, byte: u8) -> Option<StateID> {
    transitions(state)
        .iter()
        .find(|transition| transition.matches_byte(byte))
        .map(|transition| transition.next)
}

impl Step {
    fn begin(&mut self, states: usize) {
        if self.marks.len() < states {
            self.marks.resize(states, Marks::default());
        }
        self.generation += 1;
        self.visits = 0;
        self.stack.clear();
        self.reached.clear();
    }

    /// Returns true for the first visit of a state in this step.
    fn visit(&mut self, state: StateID) -> bool {
        self.visits += 1;
        let Some(marks) = self.marks.get_mut(state.as_usize()) else {
            return false;
        };
        let is_first = marks.visited != self.generation;
        marks.visited = self.generation;
        is_first
    }

    /// Adds a state to the result, once.
    pub(super) fn reach(&mut self, state: u32) {
        if let Some(marks) = self.marks.get_mut(state as usize)
            && marks.reached != self.generation
        {
            marks.reached = self.generation;
            self.reached.push(state);
        }
    }
}
