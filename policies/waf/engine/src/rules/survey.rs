//! The *survey*: finds the prefilter conditions that each value satisfies, before the rules run. A
//! rule then looks only at the values that satisfy its condition.
//!
//! A *text* is a value, or the result of transforming it. Each value is transformed in every way
//! that its rules need, and each distinct text is then checked once.
//!
//! The transformations of a value with fewer than 256 bytes are dropped once their conditions are
//! checked. The few rules that need them compute them again.

use std::ops::Range;

use super::{
    filter::{ConditionSet, Filter, LiteralSearch},
    program::Program,
    readers::{Group, Readers},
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
    condition_count: usize,
    /// A word for each block of 64 values and each condition. The bit of a value is set if the
    /// value satisfies the condition, before or after transformations.
    words: Vec<u64>,
    /// The conditions that some value satisfies.
    met_by_any: ConditionSet,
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
        self.condition_count = filter.len();
        let words = values.div_ceil(WORD_VALUES) * self.condition_count;
        self.words.reserve(words.saturating_sub(self.words.len()));
        if values >= CACHED_VALUES_MIN {
            self.recent.get_or_insert_default();
        }
        // The new values are stored after the transformations of a suspended value. Rolling back to
        // its mark would drop them too.
        self.current.mark = None;
    }

    /// True if some value satisfies this condition.
    pub(super) fn is_met(&self, bit: usize) -> bool {
        self.met_by_any.contains(bit)
    }

    /// Returns the first of these values that satisfies the condition, or has a transformation that
    /// does.
    #[inline]
    pub(super) fn first_satisfying(&self, mut values: Range<usize>, bit: usize) -> Option<usize> {
        while !values.is_empty() {
            let block = values.start / WORD_VALUES;
            let offset = values.start % WORD_VALUES;
            let word = self.words.get(block * self.condition_count + bit)? >> offset;
            if word != 0 {
                let index = values.start + word.trailing_zeros() as usize;
                return (index < values.end).then_some(index);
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
        let blocks = self.len / WORD_VALUES + 1;
        self.words.resize(blocks * self.condition_count, 0);
        if let Some(readers) = program.readers.get(value.list as usize) {
            let met = self.find_conditions(value, readers, texts, &program.filter, scratch)?;
            self.record(&met);
        }

        self.current.finish(texts);
        texts.work.add(VALUE_COST);
        self.len += 1;
        Ok(())
    }

    /// Returns the conditions that a value satisfies, from a cache if possible.
    #[inline]
    fn find_conditions(
        &mut self,
        value: Value,
        readers: &Readers,
        texts: &mut Texts,
        filter: &Filter,
        scratch: &mut Scratch,
    ) -> Result<ConditionSet, Yielded> {
        let name = texts.bytes(value.name);
        let (group_index, group) = readers.group(name);
        let cache = if is_shared(value.list, name) {
            Some(&mut scratch.recent)
        } else {
            self.recent.as_mut()
        };
        if let Some(cache) = &cache
            && let Some(key) = cache_key(value, group_index, texts)
            && let Some(met) = cache.get(key)
        {
            return Ok(met);
        }

        let met = self.current.advance(value.content, group, texts, filter)?;
        if let Some(cache) = cache
            && let Some(key) = cache_key(value, group_index, texts)
        {
            cache.insert(key, met);
        }
        Ok(met)
    }

    /// Sets the bit of the next value for each condition that it satisfies.
    #[inline]
    fn record(&mut self, met: &ConditionSet) {
        self.met_by_any.add(met);

        let first_word = self.len / WORD_VALUES * self.condition_count;
        let flag = 1_u64 << (self.len % WORD_VALUES);
        met.for_each_bit(|bit| {
            if let Some(word) = self.words.get_mut(first_word + bit) {
                *word |= flag;
            }
        });
    }
}

impl ValueSurvey {
    /// Returns the conditions that a value satisfies, before or after transformations.
    fn advance(
        &mut self,
        value: ValueContent,
        group: &Group,
        texts: &mut Texts,
        filter: &Filter,
    ) -> Result<ConditionSet, Yielded> {
        let is_cached = texts.value_span(value).len() >= CACHED_BYTES_MIN;
        if self.text.is_none() && !is_cached {
            self.mark = Some(texts.mark());
        }

        let value = *self.text.get_or_insert_with(|| texts.open(value));
        self.transform(value, group, texts)?;

        while let Some(&(text, wanted)) = self.unchecked.last() {
            texts.work.check()?;
            let met = self.check(text, &wanted, texts, filter)?;
            texts.work.add(TEXT_COST);
            if is_cached {
                texts.set_conditions(text, met);
            }
            self.met.add(&met);
            self.unchecked.pop();
            self.prefer_same_letters(text, texts);
        }
        Ok(self.met)
    }

    /// Returns the wanted conditions that one text satisfies.
    #[inline]
    fn check(
        &mut self,
        text: TextId,
        wanted: &ConditionSet,
        texts: &mut Texts,
        filter: &Filter,
    ) -> Result<ConditionSet, Yielded> {
        let bytes = texts.byte_set(text);
        // The literal search ignores case, so texts that differ only in case share one search.
        let letters = texts.same_letters(text);
        if self.searched != Some(letters) {
            let len = texts.span(text).len();
            if let Some(met) = filter.check_bytes(len, bytes, wanted, &mut texts.work) {
                return Ok(met);
            }
            self.searched = Some(letters);
            self.search.clear();
        }

        let (content, work) = texts.bytes_and_work(texts.span(letters));
        filter.search(content, &mut self.search, work)?;
        Ok(filter.check(&self.search, bytes, wanted, work))
    }

    /// Makes a text that differs from `checked` only in case the next to be checked, since it can
    /// reuse the literal search.
    #[inline]
    fn prefer_same_letters(&mut self, checked: TextId, texts: &Texts) {
        let letters = texts.same_letters(checked);
        let similar = self
            .unchecked
            .iter()
            .position(|(text, _)| texts.same_letters(*text) == letters);
        if let Some(index) = similar {
            let last = self.unchecked.len() - 1;
            self.unchecked.swap(index, last);
        }
    }

    /// Applies all sequences of transformations, and records which conditions to check for their
    /// results.
    fn transform(
        &mut self,
        value: TextId,
        group: &Group,
        texts: &mut Texts,
    ) -> Result<(), Yielded> {
        // Fast path: skip all conditional sequences if none of them changes this value.
        let changed_by = texts.changed_by(value);
        if self.next_sequence == 0
            && group.conditional_count > 0
            && !changed_by.intersects(group.transform_set)
        {
            self.next_sequence = group.conditional_count;
            self.queue_check(value, &group.conditions);
        }

        let len = texts.span(value).len();
        // Adjacent sequences often give the same result, so their conditions are merged here.
        let mut last_text = value;
        let mut merged = ConditionSet::default();
        for (index, sequence) in group.sequences.iter().enumerate().skip(self.next_sequence) {
            if len < sequence.shortest {
                continue;
            }
            let mut text = value;
            if changed_by.intersects(sequence.transform_set) {
                let Ok(transformed) = texts.transform_all(value, &sequence.transforms) else {
                    self.next_sequence = index;
                    self.queue_check(last_text, &merged);
                    return Err(Yielded);
                };
                text = transformed;
                if texts.span(text).len() < sequence.shortest_result {
                    continue;
                }
            }

            if text != last_text {
                self.queue_check(last_text, &merged);
                last_text = text;
                merged = ConditionSet::default();
            }
            merged.add(&sequence.conditions);
        }
        self.queue_check(last_text, &merged);

        let applied = group.sequences.len() - self.next_sequence;
        texts.work.add(applied * SEQUENCE_COST);
        self.next_sequence = group.sequences.len();
        Ok(())
    }

    /// Queues conditions to be checked for a text.
    #[inline]
    fn queue_check(&mut self, text: TextId, conditions: &ConditionSet) {
        match self.unchecked.iter_mut().find(|(id, _)| *id == text) {
            Some((_, wanted)) => wanted.add(conditions),
            None if conditions.is_empty() => {}
            None => self.unchecked.push((text, *conditions)),
        }
    }

    /// Prepares for the next value.
    fn finish(&mut self, texts: &mut Texts) {
        let mark = self.mark.take();
        let text = self.text.take();
        if let Some(mark) = mark
            && let Some(text) = text
        {
            texts.drop_since(mark, text);
        }

        // A value can resume on another thread and hit the cache there, which leaves its
        // transformation unfinished.
        texts.abandon();
        self.unchecked.clear();
        self.next_sequence = 0;
        self.searched = None;
        self.met = ConditionSet::default();
    }
}

fn cache_key(value: Value, group: usize, texts: &Texts) -> Option<Key<'_>> {
    let bytes = texts.bytes(texts.value_span(value.content));
    Key::new(value.list, group, bytes)
}
