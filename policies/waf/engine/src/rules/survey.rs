//! Finds the conditions that each value satisfies, before the rules run. A rule then looks only at
//! the values that satisfy its condition.

use std::ops::Range;

use super::{
    filter::{ConditionSet, Filter, LiteralSearch},
    program::Program,
    readers::Group,
    recent::{ConditionCache, Key, is_shared},
    scratch::Scratch,
    texts::{Mark, TextId, Texts, ValueContent},
    values::Value,
};
use crate::work::Yielded;

/// The fixed cost per value, per transformation sequence, and per checked text, in nanoseconds.
const VALUE_COST: usize = 120;
const SEQUENCE_COST: usize = 6;
const TEXT_COST: usize = 50;
/// From this length on, a value's transformations are cached for the rules. Short values are
/// numerous, and few of their transformations are needed again.
const CACHED_BYTES_MIN: usize = 256;
/// A request with at least this many values gets its own cache.
const CACHED_VALUES_MIN: usize = 256;
/// The number of values per bitmap word.
const WORD_VALUES: usize = u64::BITS as usize;

/// The conditions that the values of a request satisfy.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The number of values that are done.
    len: usize,
    /// The number of conditions.
    width: usize,
    /// A word for each block of 64 values and each condition. The bit of a value is set if the
    /// value or one of its transformations satisfies the condition.
    words: Vec<u64>,
    /// The conditions that some value satisfies.
    all: ConditionSet,
    /// A per-request cache, for values that must not enter the thread's cache.
    recent: Option<ConditionCache>,
    current: ValueSurvey,
}

/// The progress of surveying one value.
#[derive(Debug, Default)]
struct ValueSurvey {
    /// The text of the value, once the survey has begun.
    text: Option<TextId>,
    /// Set if the transformations are dropped at the end.
    mark: Option<Mark>,
    /// The index of the next sequence of transformations.
    next_sequence: usize,
    /// The texts that are still to be checked, with their conditions.
    unchecked: Vec<(TextId, ConditionSet)>,
    /// The text whose literals are searched, or were searched last.
    searched: Option<TextId>,
    search: LiteralSearch,
    met: ConditionSet,
}

impl Survey {
    /// Returns the index of the value that is next.
    pub(super) fn next_value(&self) -> usize {
        self.len
    }

    /// Prepares for the values that were added to the request. `values` is their total number.
    pub(super) fn prepare(&mut self, values: usize, filter: &Filter) {
        self.width = filter.len();
        self.words
            .reserve((values.div_ceil(WORD_VALUES) * self.width).saturating_sub(self.words.len()));
        if values >= CACHED_VALUES_MIN {
            self.recent.get_or_insert_default();
        }
        // New texts follow a suspended value's transformations, so those can't be dropped.
        self.current.mark = None;
    }

    /// True if some value satisfies this condition.
    pub(super) fn is_met(&self, bit: usize) -> bool {
        self.all.contains(bit)
    }

    /// Returns the first of these values that satisfies the condition, or has a transformation that
    /// does.
    #[inline]
    pub(super) fn first_satisfying(&self, mut values: Range<usize>, bit: usize) -> Option<usize> {
        while !values.is_empty() {
            let block = values.start / WORD_VALUES;
            let offset = values.start % WORD_VALUES;
            let word = self.words.get(block * self.width + bit)? >> offset;
            if word != 0 {
                return Some(values.start + word.trailing_zeros() as usize)
                    .filter(|index| *index < values.end);
            }
            values.start += WORD_VALUES - offset;
        }
        None
    }

    /// Adds the next value. If it yields, call it again with the same value.
    pub(super) fn add(
        &mut self,
        value: Value,
        texts: &mut Texts,
        program: &Program,
        scratch: &mut Scratch,
    ) -> Result<(), Yielded> {
        self.words
            .resize((self.len / WORD_VALUES + 1) * self.width, 0);
        let readers = program.readers.get(value.list as usize);
        if let Some((number, group)) = readers.map(|readers| readers.group(texts.bytes(value.name)))
        {
            let is_shared = is_shared(value.list, texts.bytes(value.name));
            let recent = if is_shared {
                Some(&mut scratch.recent)
            } else {
                self.recent.as_mut()
            };
            let met = match recent
                .as_ref()
                .and_then(|recent| recent.get(key(value, number, texts)?))
            {
                Some(met) => met,
                None => {
                    let met = self
                        .current
                        .advance(value.content, group, texts, &program.filter)?;
                    if let Some((recent, key)) = recent.zip(key(value, number, texts)) {
                        recent.insert(key, met);
                    }
                    met
                }
            };
            self.all.add(&met);

            let first = self.len / WORD_VALUES * self.width;
            let flag = 1 << (self.len % WORD_VALUES);
            met.for_each_bit(|bit| {
                self.words
                    .get_mut(first + bit)
                    .into_iter()
                    .for_each(|word| *word |= flag)
            });
        }

        self.current.finish(texts);
        texts.work.add(VALUE_COST);
        self.len += 1;
        Ok(())
    }
}

impl ValueSurvey {
    /// Returns the conditions that a value or one of its transformations satisfies.
    fn advance(
        &mut self,
        value: ValueContent,
        group: &Group,
        texts: &mut Texts,
        filter: &Filter,
    ) -> Result<ConditionSet, Yielded> {
        let is_kept = texts.value_span(value).len() >= CACHED_BYTES_MIN;
        if self.text.is_none() && !is_kept {
            self.mark = Some(texts.mark());
        }

        let value = *self.text.get_or_insert_with(|| texts.open(value));
        self.transform(value, group, texts)?;
        while let Some((text, wanted)) = self.unchecked.last() {
            texts.work.check()?;
            let (text, bytes, letters) = (*text, texts.byte_set(*text), texts.same_letters(*text));
            let len = texts.span(text).len();
            let by_bytes = (self.searched != Some(letters))
                .then(|| filter.check_bytes(len, bytes, wanted, &mut texts.work))
                .flatten();
            let met = match by_bytes {
                Some(met) => met,
                None => {
                    if self.searched.replace(letters) != Some(letters) {
                        self.search.clear();
                    }
                    let (content, work) = texts.bytes_and_work(texts.span(letters));
                    filter.search(content, &mut self.search, work)?;
                    filter.check(&self.search, bytes, wanted, work)
                }
            };
            texts.work.add(TEXT_COST);
            if is_kept {
                texts.set_conditions(text, met);
            }
            self.met.add(&met);
            self.unchecked.pop();

            // Prefers a text that differs only in case, which can reuse the literal search.
            if let Some(at) = self
                .unchecked
                .iter()
                .position(|(other, _)| texts.same_letters(*other) == letters)
            {
                let last = self.unchecked.len() - 1;
                self.unchecked.swap(at, last);
            }
        }
        Ok(self.met)
    }

    /// Applies all sequences of transformations, and records which conditions to check for their
    /// results.
    fn transform(
        &mut self,
        value: TextId,
        group: &Group,
        texts: &mut Texts,
    ) -> Result<(), Yielded> {
        if self.next_sequence == 0
            && group.len > 0
            && !texts.changed_by(value).intersects(group.transform_set)
        {
            self.next_sequence = group.len;
            self.want(value, &group.conditions);
        }

        let len = texts.span(value).len();
        let changed_by = texts.changed_by(value);
        // Adjacent sequences often give the same result, so their conditions are merged here.
        let mut last = (value, ConditionSet::default());
        for (index, sequence) in group.sequences.iter().enumerate().skip(self.next_sequence) {
            if len < sequence.shortest {
                continue;
            }
            let mut text = value;
            if changed_by.intersects(sequence.transform_set) {
                text = texts
                    .transform_all(value, &sequence.transforms)
                    .inspect_err(|_| {
                        self.next_sequence = index;
                        self.want(last.0, &last.1);
                    })?;
                if texts.span(text).len() < sequence.shortest_result {
                    continue;
                }
            }

            if text != last.0 {
                self.want(last.0, &last.1);
                last = (text, ConditionSet::default());
            }
            last.1.add(&sequence.conditions);
        }

        self.want(last.0, &last.1);
        texts
            .work
            .add((group.sequences.len() - self.next_sequence) * SEQUENCE_COST);
        self.next_sequence = group.sequences.len();
        Ok(())
    }

    #[inline]
    fn want(&mut self, text: TextId, conditions: &ConditionSet) {
        match self.unchecked.iter_mut().find(|(known, _)| *known == text) {
            Some((_, wanted)) => wanted.add(conditions),
            None if conditions.is_empty() => {}
            None => self.unchecked.push((text, *conditions)),
        }
    }

    /// Prepares for the next value.
    fn finish(&mut self, texts: &mut Texts) {
        if let (Some(mark), Some(text)) = (self.mark.take(), self.text.take()) {
            texts.drop_since(mark, text);
        }
        // After a yield, another thread's cache may have answered for this value.
        texts.abandon();
        self.unchecked.clear();
        self.next_sequence = 0;
        self.searched = None;
        self.met = ConditionSet::default();
    }
}

fn key(value: Value, group: usize, texts: &Texts) -> Option<Key<'_>> {
    Key::new(
        value.list,
        group,
        texts.bytes(texts.value_span(value.content)),
    )
}
