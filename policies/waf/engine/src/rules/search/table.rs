//! Lazy DFAs: deterministic automata that are built during the search.
//!
//! A DFA state stands for a list of NFA states. A transition is computed when it is first needed.
//!
//! The tables of all regexes share 4 MiB on each thread. If that is full, the largest are dropped.
//! Each regex has its own automaton. A combined one would have many more states, and new states are
//! the most expensive work.

use ahash::{AHashMap, RandomState};

use super::automaton::{Automaton, PreviousByte, Step};
use crate::work::WorkMeter;

/// The maximum memory for all tables of a thread, in bytes. A table can exceed it by growing once.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// Eviction frees tables until the cache is no larger than this.
const EVICTION_TARGET_BYTES: usize = CACHE_BYTES_MAX / 4 * 3;
/// The cost of computing a transition, of each NFA state that it visits, and of storing a new
/// state, in nanoseconds.
const TRANSITION_COST: usize = 120;
const VISIT_COST: usize = 8;
const STATE_COST: usize = 150;

/// A transition flag: a match ends before the byte.
pub(super) const MATCHES: u32 = 1 << 31;
/// A transition flag: no further match is possible.
pub(super) const ENDS: u32 = 1 << 30;
/// A transition that was not computed yet.
pub(super) const UNKNOWN: u32 = u32::MAX;
/// A flag in a key's first word: new matches may begin. The lower bits are a [`PreviousByte`].
const MAY_BEGIN: u32 = 4;

/// The lazy DFA cache of one thread.
#[derive(Debug, Default)]
pub(in crate::rules) struct DfaCache {
    tables: Vec<Table>,
    bytes: usize,
    step: Step,
    /// A reusable buffer for building a key.
    key: Vec<u32>,
    hasher: RandomState,
}

/// The cached DFA states of one automaton.
#[derive(Debug, Default)]
struct Table {
    /// For each state: its transitions for all byte classes and for the end of the text, the length
    /// of its key, and the key. A state's id is the index of its first word.
    ///
    /// A key is a flags word followed by the NFA states. It is valid in all tables of the same
    /// automaton.
    words: Vec<u32>,
    /// The states by the hashes of their keys.
    states: AHashMap<u64, u32>,
    /// The start state for each [`PreviousByte`].
    start_states: [Option<u32>; PreviousByte::ALL.len()],
}

impl Table {
    fn bytes(&self) -> usize {
        self.words.capacity() * size_of::<u32>() + self.states.capacity() * size_of::<(u64, u32)>()
    }

    fn key(&self, automaton: &Automaton, state: u32) -> &[u32] {
        let len_index = state as usize + automaton.class_count + 1;
        let Some([len, rest @ ..]) = self.words.get(len_index..) else {
            return &[];
        };
        rest.get(..*len as usize).unwrap_or_default()
    }
}

impl DfaCache {
    #[cfg(test)]
    pub(in crate::rules) fn bytes(&self) -> usize {
        self.tables.iter().map(Table::bytes).sum()
    }

    /// Returns the transition table, indexed by state id plus byte class.
    #[inline]
    pub(super) fn transitions(&self, automaton: &Automaton) -> &[u32] {
        self.tables
            .get(automaton.table_index)
            .map(|table| table.words.as_slice())
            .unwrap_or_default()
    }

    pub(super) fn key(&self, automaton: &Automaton, state: u32) -> &[u32] {
        self.tables
            .get(automaton.table_index)
            .map(|table| table.key(automaton, state))
            .unwrap_or_default()
    }

    /// Returns the start state, if it is cached.
    #[inline]
    pub(super) fn cached_start_state(
        &self,
        automaton: &Automaton,
        before: PreviousByte,
    ) -> Option<u32> {
        let table = self.tables.get(automaton.table_index)?;
        *table.start_states.get(before as usize)?
    }

    /// Returns the start state, and adds it if it is new.
    pub(super) fn start_state(
        &mut self,
        automaton: &Automaton,
        before: PreviousByte,
        work: &mut WorkMeter,
    ) -> u32 {
        if let Some(state) = self.cached_start_state(automaton, before) {
            return state;
        }

        let key: &[u32] = if automaton.is_anchored {
            &[before as u32, automaton.nfa.start_anchored().as_u32()]
        } else {
            &[before as u32 | MAY_BEGIN]
        };
        let state = self.state(automaton, key, work);
        if let Some(table) = self.tables.get_mut(automaton.table_index)
            && let Some(slot) = table.start_states.get_mut(before as usize)
        {
            *slot = Some(state);
        }
        state
    }

    /// Returns the state with this key, and adds it if it is new.
    pub(super) fn state(
        &mut self,
        automaton: &Automaton,
        key: &[u32],
        work: &mut WorkMeter,
    ) -> u32 {
        if self.tables.len() <= automaton.table_index {
            self.tables
                .resize_with(automaton.table_index + 1, Table::default);
        }

        let Some(table) = self.tables.get_mut(automaton.table_index) else {
            // Unreachable: the table was added above.
            return 0;
        };
        let hash = self.hasher.hash_one(key);
        if let Some(state) = table.states.get(&hash)
            && table.key(automaton, *state) == key
        {
            return *state;
        }

        let state = to_word(table.words.len());
        let bytes_before = table.bytes();
        let transitions = std::iter::repeat_n(UNKNOWN, automaton.class_count + 1);
        table.words.extend(transitions);
        table.words.push(to_word(key.len()));
        table.words.extend(key);
        table.states.insert(hash, state);

        self.bytes += table.bytes() - bytes_before;
        work.add(STATE_COST);
        state
    }

    /// Computes a state's transition for a byte, or for the end of the text. This invalidates all
    /// other state ids.
    #[cold]
    pub(super) fn compute(
        &mut self,
        automaton: &Automaton,
        mut state: u32,
        byte: Option<u8>,
        work: &mut WorkMeter,
    ) -> u32 {
        if self.bytes > CACHE_BYTES_MAX {
            // Eviction may drop this state's table. The key allows adding the state again.
            let key = self.key(automaton, state).to_vec();
            self.evict_largest_tables();
            state = self.state(automaton, &key, work);
        }
        self.transition(automaton, state, byte, work)
    }

    /// Drops the largest tables. An attacker's tables are usually the largest.
    fn evict_largest_tables(&mut self) {
        while self.bytes > EVICTION_TARGET_BYTES
            && let Some(largest) = self.tables.iter_mut().max_by_key(|table| table.bytes())
        {
            self.bytes -= largest.bytes();
            *largest = Table::default();
        }
    }

    /// Returns a transition, and computes it if it is unknown.
    fn transition(
        &mut self,
        automaton: &Automaton,
        state: u32,
        byte: Option<u8>,
        work: &mut WorkMeter,
    ) -> u32 {
        let class = byte.map_or(automaton.class_count, |byte| automaton.class(byte));
        let index = state as usize + class;
        if let Some(cached) = self.transitions(automaton).get(index)
            && *cached != UNKNOWN
        {
            return *cached;
        }

        let transition = self.determinize(automaton, state, byte, work);
        if let Some(table) = self.tables.get_mut(automaton.table_index)
            && let Some(slot) = table.words.get_mut(index)
        {
            *slot = transition;
        }
        transition
    }

    /// Computes a transition by advancing the NFA states of a DFA state.
    fn determinize(
        &mut self,
        automaton: &Automaton,
        state: u32,
        byte: Option<u8>,
        work: &mut WorkMeter,
    ) -> u32 {
        let key = self.key(automaton, state);
        let flags = key.first().copied().unwrap_or_default();
        let before = PreviousByte::ALL
            .get((flags % MAY_BEGIN) as usize)
            .copied()
            .unwrap_or(PreviousByte::Other);

        // Matches that start at this byte are the same for all states, and are most of the work. So
        // they are reused from the state that has no partial match.
        let has_partial_match = key.len() > 1;
        let start_transition = if flags & MAY_BEGIN != 0 && has_partial_match {
            let start = self.start_state(automaton, before, work);
            Some(self.transition(automaton, start, byte, work))
        } else {
            None
        };
        let Some(table) = self.tables.get(automaton.table_index) else {
            return ENDS;
        };

        let start = [automaton.nfa.start_anchored().as_u32()];
        let states = match table.key(automaton, state) {
            [_flags, states @ ..] if !states.is_empty() => states,
            _ => start.as_slice(),
        };
        let mut is_match = automaton.step(states, before, byte, &mut self.step);
        if !is_match && let Some(start_transition) = start_transition {
            is_match = start_transition & MATCHES != 0;
            if start_transition & ENDS == 0 {
                let started_states = table
                    .key(automaton, start_transition & !MATCHES)
                    .iter()
                    .skip(1);
                for state in started_states {
                    self.step.reach(*state);
                }
            }
        }
        work.add(TRANSITION_COST + self.step.visits * VISIT_COST + self.step.reached.len());

        // A match that begins later is never preferred.
        let may_begin = if is_match { 0 } else { flags & MAY_BEGIN };
        let next = match byte {
            Some(byte) if may_begin != 0 || !self.step.reached.is_empty() => self.reached_state(
                automaton,
                automaton.classify_previous(byte) as u32 | may_begin,
                work,
            ),
            _ => ENDS,
        };
        if is_match { next | MATCHES } else { next }
    }

    /// Returns the state for the result of the last step.
    fn reached_state(&mut self, automaton: &Automaton, flags: u32, work: &mut WorkMeter) -> u32 {
        let mut key = std::mem::take(&mut self.key);
        key.clear();
        key.push(flags);
        key.extend(&self.step.reached);
        let state = self.state(automaton, &key, work);
        self.key = key;
        state
    }
}

/// Converts an index or a length. [`CACHE_BYTES_MAX`] keeps both far below [`ENDS`].
fn to_word(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
