//! The prefilter: one literal search finds all rules that can match a value.
//!
//! A [`Condition`] says which literals and bytes a value must contain for a rule to match. For each
//! value, the caller first tries [`Filter::check_bytes`]. If the bytes alone don't decide, it runs
//! [`Filter::search`] and then [`Filter::check`]. The *wanted* conditions belong to the rules
//! that read the value.

use std::{fmt, ops::ControlFlow};

use ahash::AHashMap;

use super::{
    budget::{Budget, PHRASE_BYTE_COST},
    bytes::{ByteSet, bits},
    condition::Condition,
    error::RuleError,
    literals::Literals,
};
use crate::work::{WorkMeter, Yielded};

/// The maximum number of conditions of a program. Rules beyond are always run.
pub(super) const CONDITIONS_MAX: usize = 64 * WORDS;
/// The number of 64-bit words in a [`ConditionSet`].
const WORDS: usize = 8;
/// The cost of checking a node of a condition, in nanoseconds.
const CHECK_COST: usize = 6;
/// The cost of recording a found literal in a group, in nanoseconds.
const GROUP_COST: usize = 2;
/// From this length on, a value may skip the literal search.
const LONG_BYTES_MIN: usize = 4 << 10;
/// A long value skips the search if at most this many rules with literals can match it.
const DIRECT_RULES_MAX: usize = 2;
/// From this number of leaves on, alternatives are checked only if their key occurs.
const GUARDED_SIZE_MIN: usize = 10;

/// A set of conditions, with a bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ConditionSet([u64; WORDS]);

impl ConditionSet {
    pub(super) fn insert(&mut self, bit: usize) {
        if let Some(word) = self.0.get_mut(bit / 64) {
            *word |= 1 << (bit % 64);
        }
    }

    pub(super) fn contains(&self, bit: usize) -> bool {
        self.0
            .get(bit / 64)
            .is_some_and(|word| word & (1 << (bit % 64)) != 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.intersects(self)
    }

    /// Adds all conditions of `other` (set union).
    pub(super) fn add(&mut self, other: &Self) {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word |= other;
        }
    }

    fn intersects(&self, other: &Self) -> bool {
        // Without an early return, the loop needs no branches.
        let mut common = 0_u64;
        for (word, other) in self.0.iter().zip(other.0) {
            common |= word & other;
        }
        common != 0
    }

    fn intersect_with(&mut self, other: &Self) {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word &= other;
        }
    }

    fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    #[inline]
    pub(super) fn for_each_bit(&self, mut callback: impl FnMut(usize)) {
        for (index, word) in self.0.iter().enumerate() {
            for bit in bits(*word) {
                callback(index * 64 + usize::from(bit));
            }
        }
    }
}

/// A condition whose literals are combined in groups.
#[derive(Debug)]
enum Check {
    Always,
    /// A byte of the set occurs, or a literal of the group.
    Occurs {
        bytes: ByteSet,
        group: Option<usize>,
    },
    All(Vec<Check>),
    Any(Vec<Check>),
}

/// Checks all conditions of a program.
///
/// A *group* is a set of alternative literals. The *key* of a condition is a set of rare literals
/// and bytes, of which every match contains one. A condition is only checked if its key occurs.
/// The first [`CONDITIONS_MAX`] groups are reserved: group `n` has the key of condition `n`.
pub(super) struct Filter {
    searcher: Literals,
    /// For each literal, the groups that contain it.
    groups_by_literal: Vec<Vec<usize>>,
    group_count: usize,
    /// For each byte, the conditions with this byte in their keys.
    by_byte: Vec<ConditionSet>,
    /// The bytes of all keys.
    key_bytes: ByteSet,
    /// The compiled form of each condition.
    checks: Vec<Check>,
    /// The conditions that may be met although none of their bytes occurs.
    needs_search: ConditionSet,
    /// The conditions that have a literal.
    has_literal: ConditionSet,
}

/// The search for the literals in one text.
#[derive(Debug, Default)]
pub(super) struct LiteralSearch {
    position: usize,
    /// A bitmap of the groups with a found literal. Empty if none was found.
    groups: Vec<u64>,
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Filter({} literals, {} conditions)",
            self.groups_by_literal.len(),
            self.checks.len()
        )
    }
}

impl LiteralSearch {
    /// Prepares the search for another text.
    pub(super) fn clear(&mut self) {
        self.position = 0;
        self.groups.clear();
    }

    fn has_found(&self, group: usize) -> bool {
        self.groups
            .get(group / 64)
            .is_some_and(|word| word & (1 << (group % 64)) != 0)
    }
}

/// Assigns indexes to the literals of conditions, and to their groups.
#[derive(Default)]
struct LiteralInterner<'a> {
    literals: Vec<&'a [u8]>,
    /// The index of each literal in `literals`.
    by_literal: AHashMap<&'a [u8], usize>,
    /// The groups of each literal.
    groups: Vec<Vec<usize>>,
    /// The groups that are not keys.
    by_members: AHashMap<Vec<&'a [u8]>, usize>,
}

impl<'a> LiteralInterner<'a> {
    fn add_to_group(&mut self, members: &[&'a [u8]], group: usize) {
        for literal in members {
            let index = *self.by_literal.entry(literal).or_insert_with(|| {
                self.literals.push(literal);
                self.groups.push(Vec::new());
                self.literals.len() - 1
            });
            if let Some(groups) = self.groups.get_mut(index)
                && groups.last() != Some(&group)
            {
                groups.push(group);
            }
        }
    }

    /// Returns the group with these literals.
    fn intern_group(&mut self, members: Vec<&'a [u8]>) -> usize {
        if let Some(group) = self.by_members.get(&members) {
            return *group;
        }
        let group = self.group_count();
        self.add_to_group(&members, group);
        self.by_members.insert(members, group);
        group
    }

    fn group_count(&self) -> usize {
        CONDITIONS_MAX + self.by_members.len()
    }
}

impl Filter {
    pub(super) fn new(conditions: &[Condition], budget: &Budget) -> Result<Self, RuleError> {
        let mut interner = LiteralInterner::default();
        let checks = conditions
            .iter()
            .map(|condition| Check::new(condition, &mut interner))
            .collect();

        let mut needs_search = ConditionSet::default();
        let mut has_literal = ConditionSet::default();
        let mut key_bytes = ByteSet::EMPTY;
        let mut by_byte = vec![ConditionSet::default(); 256];
        for (bit, condition) in conditions.iter().enumerate() {
            let mut key_literals = Vec::new();
            let mut bytes = ByteSet::EMPTY;
            condition.collect_key(&mut key_literals, &mut bytes);
            if !key_literals.is_empty() {
                needs_search.insert(bit);
            }
            if condition.has_literal() {
                has_literal.insert(bit);
            }
            interner.add_to_group(&key_literals, bit);
            key_bytes = key_bytes.union(bytes);
            for byte in bytes.iter() {
                if let Some(with_byte) = by_byte.get_mut(usize::from(byte)) {
                    with_byte.insert(bit);
                }
            }
        }

        let literal_bytes: usize = interner.literals.iter().map(|literal| literal.len()).sum();
        budget.spend(literal_bytes * PHRASE_BYTE_COST)?;
        let searcher = Literals::new(&interner.literals).map_err(|error| {
            RuleError::new(format!("the rule set has too many phrases: {error}"))
        })?;

        Ok(Self {
            searcher,
            group_count: interner.group_count(),
            groups_by_literal: interner.groups,
            by_byte,
            key_bytes,
            checks,
            needs_search,
            has_literal,
        })
    }

    /// Returns the number of conditions.
    pub(super) fn len(&self) -> usize {
        self.checks.len()
    }

    /// Returns the conditions whose keys contain a byte of this set.
    fn candidates(&self, bytes: ByteSet) -> ConditionSet {
        let mut candidates = ConditionSet::default();
        bytes.intersection(self.key_bytes).for_each_byte(|byte| {
            if let Some(conditions) = self.by_byte.get(usize::from(byte)) {
                candidates.add(conditions);
            }
        });
        candidates
    }

    /// Returns the wanted conditions that a value may satisfy, judging only by its bytes. Returns
    /// `None` if a literal search is worthwhile.
    pub(super) fn check_bytes(
        &self,
        len: usize,
        bytes: ByteSet,
        wanted: &ConditionSet,
        work: &mut WorkMeter,
    ) -> Option<ConditionSet> {
        if len >= LONG_BYTES_MIN {
            // The literal search takes as long as running a few rules. So count the rules that
            // could match if every literal occurred.
            let assume_found = |_: usize| true;
            let possible = self.select(wanted, bytes, &assume_found, work);
            let mut with_literals = possible;
            with_literals.intersect_with(&self.has_literal);
            return (with_literals.len() <= DIRECT_RULES_MAX).then_some(possible);
        }
        if wanted.intersects(&self.needs_search) {
            return None;
        }

        let mut candidates = self.candidates(bytes);
        candidates.intersect_with(wanted);
        if candidates.intersects(&self.has_literal) {
            return None;
        }
        // No candidate has a literal, so the bytes decide.
        Some(self.select(&candidates, bytes, &|_| false, work))
    }

    /// Continues the search for the literals in a text.
    pub(super) fn search(
        &self,
        text: &[u8],
        search: &mut LiteralSearch,
        work: &mut WorkMeter,
    ) -> Result<(), Yielded> {
        let LiteralSearch { position, groups } = search;
        let mut recorded_groups = 0;
        let result = self.searcher.search(text, position, work, |occurrence| {
            // The bitmap stays empty until the first literal is found.
            groups.resize(self.group_count.div_ceil(64), 0);
            let containing = self.groups_by_literal.get(occurrence.literal);
            for group in containing.into_iter().flatten() {
                if let Some(word) = groups.get_mut(group / 64) {
                    *word |= 1 << (group % 64);
                }
                recorded_groups += 1;
            }
            ControlFlow::Continue(())
        });
        work.add(recorded_groups * GROUP_COST);
        result
    }

    /// Returns the wanted conditions that a text with these literals and bytes satisfies.
    pub(super) fn check(
        &self,
        search: &LiteralSearch,
        bytes: ByteSet,
        wanted: &ConditionSet,
        work: &mut WorkMeter,
    ) -> ConditionSet {
        let mut candidates = self.candidates(bytes);
        // The first groups have the same indexes as the conditions whose keys they are.
        if let Some(keys) = search.groups.first_chunk() {
            candidates.add(&ConditionSet(*keys));
        }
        candidates.intersect_with(wanted);
        self.select(&candidates, bytes, &|group| search.has_found(group), work)
    }

    /// Returns the candidates that are met. `is_found` says whether a literal of a group occurs.
    fn select(
        &self,
        candidates: &ConditionSet,
        bytes: ByteSet,
        is_found: &impl Fn(usize) -> bool,
        work: &mut WorkMeter,
    ) -> ConditionSet {
        let mut met = ConditionSet::default();
        candidates.for_each_bit(|bit| {
            if let Some(check) = self.checks.get(bit)
                && check.is_met(bytes, is_found, work)
            {
                met.insert(bit);
            }
        });
        met
    }
}

impl Check {
    fn new<'a>(condition: &'a Condition, interner: &mut LiteralInterner<'a>) -> Self {
        let alternatives = match condition {
            Condition::Always => return Self::Always,
            Condition::All(children) => {
                let mut children: Vec<_> = children
                    .iter()
                    .map(|part| Self::new(part, interner))
                    .collect();
                // The cheapest checks run first.
                children.sort_by_key(Self::size);
                return Self::All(children);
            }
            Condition::Any(children) => children,
            Condition::Literal(_) | Condition::Byte(_) => std::slice::from_ref(condition),
        };

        // Plain literals and bytes merge into one check. Nested conditions get a check each.
        let mut literals = Vec::new();
        let mut bytes = ByteSet::EMPTY;
        let mut checks = Vec::new();
        for alternative in alternatives {
            match alternative {
                Condition::Literal(literal) => literals.push(literal.as_slice()),
                Condition::Byte(set) => bytes = bytes.union(*set),
                nested => checks.push(Self::new(nested, interner)),
            }
        }

        let group = if literals.is_empty() {
            None
        } else {
            Some(interner.intern_group(literals))
        };
        let occurs = Self::Occurs { bytes, group };
        if checks.is_empty() {
            return occurs;
        }
        checks.insert(0, occurs);

        let any = Self::Any(checks);
        if any.size() < GUARDED_SIZE_MIN {
            return any;
        }

        // Checking the key usually saves checking all alternatives.
        let mut key_literals = Vec::new();
        let mut key_bytes = ByteSet::EMPTY;
        condition.collect_key(&mut key_literals, &mut key_bytes);
        let guard = Self::Occurs {
            bytes: key_bytes,
            group: Some(interner.intern_group(key_literals)),
        };
        Self::All(vec![guard, any])
    }

    /// Returns the number of leaves, as an estimate of the cost of this check.
    fn size(&self) -> usize {
        match self {
            Self::Always | Self::Occurs { .. } => 1,
            Self::All(children) | Self::Any(children) => children.iter().map(Self::size).sum(),
        }
    }

    #[inline]
    fn is_met(
        &self,
        present: ByteSet,
        is_found: &impl Fn(usize) -> bool,
        work: &mut WorkMeter,
    ) -> bool {
        work.add(CHECK_COST);
        match self {
            Self::Always => true,
            Self::Occurs { bytes, group } => {
                bytes.intersects(present) || group.is_some_and(is_found)
            }
            Self::All(children) => children
                .iter()
                .all(|check| check.is_met(present, is_found, work)),
            Self::Any(children) => children
                .iter()
                .any(|check| check.is_met(present, is_found, work)),
        }
    }
}
