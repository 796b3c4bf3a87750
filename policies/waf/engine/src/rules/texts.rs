//! The string arena of one request: its values, and their transformations. Each transformation is
//! cached for the next rule that needs it.
//!
//! A [`Span`] is a range of stored bytes. A *text* ([`TextId`]) is a span with metadata: the bytes
//! that occur in it, and a linked list of its cached transformations.

use std::{ops::Range, sync::Arc};

use super::{
    bytes::ByteSet,
    filter::ConditionSet,
    transform::{Transform, TransformSet},
};
use crate::{
    conversion::Conversion,
    work::{WorkMeter, Yielded},
};

/// The fixed cost of storing a text, in nanoseconds.
const STORING_COST: usize = 40;
/// The cost per stored byte, in nanoseconds.
const BYTE_COST: usize = 1;
/// The minimum cost of a text, including the rule that reads it.
const TEXT_COST_MIN: usize = 90;
/// The maximum number of bytes of a text that are stored without yielding.
pub(super) const STORED_BYTES_MAX: usize = 8 << 10;
/// The cost of adding a [`ValueContent::Short`], in nanoseconds.
const SHORT_COST: usize = 20;
/// A [`ValueContent::Short`] costs another nanosecond for this many bytes.
const SHORT_BYTES_PER_NANOSECOND: usize = 4;
/// A [`Span`] from this offset on refers to the shared buffer of body arguments.
const ARGUMENTS_START: usize = 1 << 31;
/// The capacities with which an arena begins.
const INITIAL_BYTES: usize = 4 << 10;
const INITIAL_TEXTS: usize = 96;

/// A byte range in [`Texts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Span {
    start: u32,
    end: u32,
}

impl Span {
    /// Returns a part of the buffer that was given to [`Texts::share_arguments`].
    pub(super) fn in_arguments(range: &Range<usize>) -> Self {
        Self {
            start: to_u32(ARGUMENTS_START + range.start),
            end: to_u32(ARGUMENTS_START + range.end),
        }
    }

    pub(super) fn len(self) -> usize {
        (self.end - self.start) as usize
    }
}

/// The id of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TextId(u32);

/// The content of a value.
#[derive(Debug, Clone, Copy)]
pub(super) enum ValueContent {
    Text(TextId),
    /// A short value in compact form. It has a [`Text`] only while it is inspected, since a `Text`
    /// takes much more memory than the value.
    Short {
        start: u32,
        len: u8,
    },
}

#[derive(Debug)]
struct Text {
    span: Span,
    /// The byte values that occur in the text.
    bytes: ByteSet,
    /// A text that differs at most in case, and so contains the same literals.
    same_letters: TextId,
    /// The transformations that may change it.
    changed_by: TransformSet,
    /// The index of the latest computed transformation in [`Texts::results`].
    latest_result: Option<u32>,
    /// The index of its conditions in [`Texts::conditions`], if they are cached.
    conditions: Option<u32>,
}

/// A computed transformation of a text.
#[derive(Debug, Clone, Copy)]
struct Transformed {
    transform: Transform,
    text: TextId,
    /// The index of the previous result for the same text.
    previous: Option<u32>,
}

/// A checkpoint of [`Texts`], for dropping everything added later. It holds the lengths of the
/// arena and of the tables.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    bytes: usize,
    texts: usize,
    results: usize,
}

impl Mark {
    /// Excludes bytes from [`Texts::drop_since`], because a match or a variable refers to them.
    pub(super) fn keep_bytes(&mut self) {
        // Truncating to this length has no effect.
        self.bytes = usize::MAX;
    }
}

/// The bytes that spans refer to.
#[derive(Debug, Default)]
struct Buffer {
    arena: Vec<u8>,
    /// The names and values of the body, shared with the request. See [`ARGUMENTS_START`].
    arguments: Option<Arc<Vec<u8>>>,
}

impl Buffer {
    #[inline]
    fn get(&self, span: Span) -> &[u8] {
        let start = span.start as usize;
        let end = span.end as usize;
        let bytes = match (&self.arguments, start.checked_sub(ARGUMENTS_START)) {
            (Some(arguments), Some(offset)) => arguments.get(offset..offset + span.len()),
            _ => self.arena.get(start..end),
        };
        bytes.unwrap_or_default()
    }
}

/// The stored bytes of one request, the texts in them, and their cached transformations.
#[derive(Debug, Default)]
pub(super) struct Texts {
    buffer: Buffer,
    texts: Vec<Text>,
    /// The nodes of the linked lists of all texts.
    results: Vec<Transformed>,
    /// The cached results of the prefilter.
    conditions: Vec<ConditionSet>,
    /// The progress and output of the latest transformation. Its buffer is reused.
    conversion: Conversion,
    /// The transformation that has yielded, and its input.
    suspended_transform: Option<(TextId, Transform)>,
    /// The stored prefix of a text and its set of bytes, if [`insert`](Self::insert) has yielded.
    suspended_insert: Option<(Span, ByteSet)>,
    pub work: WorkMeter,
}

impl Texts {
    pub(super) fn new() -> Self {
        let buffer = Buffer {
            arena: Vec::with_capacity(INITIAL_BYTES),
            arguments: None,
        };
        Self {
            buffer,
            texts: Vec::with_capacity(INITIAL_TEXTS),
            ..Self::default()
        }
    }

    /// Returns an empty arena that allocates nothing, and keeps the work done so far.
    pub(super) fn without_memory(work: WorkMeter) -> Self {
        Self {
            work,
            ..Self::default()
        }
    }

    /// Makes the names and values of a body available without a copy.
    pub(super) fn share_arguments(&mut self, bytes: Arc<Vec<u8>>) {
        self.buffer.arguments = Some(bytes);
    }

    /// Copies bytes into the arena.
    pub(super) fn store(&mut self, bytes: &[u8]) -> Span {
        let arena = &mut self.buffer.arena;
        let start = arena.len();
        if bytes.len() > arena.capacity() - start {
            let additional = self
                .work
                .items_to_reserve::<u8>(start, bytes.len(), BYTE_COST);
            arena.reserve(additional);
        }
        arena.extend_from_slice(bytes);
        Span {
            start: to_u32(start),
            end: to_u32(arena.len()),
        }
    }

    pub(super) fn store_number(&mut self, number: i64) -> Span {
        self.store(number.to_string().as_bytes())
    }

    /// Stores the name of a value, such as `ARGS:comment`.
    pub(super) fn store_label(&mut self, variable: &str, name: Span) -> Span {
        let mut label = Vec::new();
        self.append_label(variable, name, &mut label);
        self.store(&label)
    }

    pub(super) fn append_label(&self, variable: &str, name: Span, output: &mut Vec<u8>) {
        output.extend(variable.as_bytes());
        if name.len() > 0 {
            output.push(b':');
            output.extend(self.bytes(name));
        }
    }

    pub(super) fn bytes(&self, span: Span) -> &[u8] {
        self.buffer.get(span)
    }

    /// Returns a text together with the work counter.
    pub(super) fn bytes_and_work(&mut self, span: Span) -> (&[u8], &mut WorkMeter) {
        (self.buffer.get(span), &mut self.work)
    }

    /// Returns a part of a stored text.
    pub(super) fn part(span: Span, range: &Range<usize>) -> Span {
        let absolute = |offset: usize| span.start.saturating_add(to_u32(offset)).min(span.end);
        Span {
            start: absolute(range.start),
            end: absolute(range.end),
        }
    }

    /// Stores and adds a text. If it yields, call it again before anything else is stored.
    #[inline]
    pub(super) fn insert(&mut self, text: &[u8]) -> Result<TextId, Yielded> {
        let (mut span, mut bytes) = match self.suspended_insert.take() {
            Some(stored) => stored,
            // Storing nothing gives an empty span at the end of the arena.
            None => (self.store(b""), ByteSet::EMPTY),
        };

        let rest = text.get(span.len()..).unwrap_or_default();
        for chunk in rest.chunks(STORED_BYTES_MAX) {
            // The first chunk is always stored, so short texts never yield.
            if span.len() > 0 && self.work.must_yield() {
                self.suspended_insert = Some((span, bytes));
                return Err(Yielded);
            }
            span.end = self.store(chunk).end;
            bytes = bytes.union(ByteSet::scan(chunk));
            self.work.add(chunk.len() * BYTE_COST);
        }
        Ok(self.push(span, bytes))
    }

    /// Discards a suspended transformation or insertion.
    pub(super) fn abandon(&mut self) {
        self.suspended_transform = None;
        self.suspended_insert = None;
    }

    /// Adds a text that is stored already.
    pub(super) fn add(&mut self, span: Span) -> TextId {
        self.work.add(span.len() * BYTE_COST);
        self.push(span, ByteSet::scan(self.bytes(span)))
    }

    /// Adds an already stored value in compact form.
    pub(super) fn add_compactly(&mut self, span: Span) -> ValueContent {
        let Ok(len) = u8::try_from(span.len()) else {
            return ValueContent::Text(self.add(span));
        };
        self.work
            .add(SHORT_COST + span.len() / SHORT_BYTES_PER_NANOSECOND);
        ValueContent::Short {
            start: span.start,
            len,
        }
    }

    /// Returns a value's text. A short value gets a temporary one, which the caller should drop.
    pub(super) fn open(&mut self, value: ValueContent) -> TextId {
        match value {
            ValueContent::Text(id) => id,
            ValueContent::Short { .. } => self.add(self.value_span(value)),
        }
    }

    pub(super) fn value_span(&self, value: ValueContent) -> Span {
        match value {
            ValueContent::Text(id) => self.span(id),
            ValueContent::Short { start, len } => Span {
                start,
                end: start.saturating_add(len.into()),
            },
        }
    }

    fn push(&mut self, span: Span, bytes: ByteSet) -> TextId {
        self.work.add(STORING_COST);
        let len = self.texts.len();
        if len == self.texts.capacity() {
            let additional = self.work.items_to_reserve::<Text>(len, 1, TEXT_COST_MIN);
            self.texts.reserve(additional);
        }

        let id = TextId(to_u32(len));
        let changed_by = TransformSet::triggered_by(bytes);
        self.texts.push(Text {
            span,
            bytes,
            same_letters: id,
            changed_by,
            latest_result: None,
            conditions: None,
        });
        id
    }

    #[inline]
    fn get(&self, id: TextId) -> Option<&Text> {
        self.texts.get(id.0 as usize)
    }

    /// Returns the bytes that occur in a text.
    pub(super) fn byte_set(&self, id: TextId) -> ByteSet {
        self.get(id).map_or(ByteSet::EMPTY, |text| text.bytes)
    }

    /// Returns the first text that differs from this one at most in case.
    pub(super) fn same_letters(&self, id: TextId) -> TextId {
        self.get(id).map_or(id, |text| text.same_letters)
    }

    pub(super) fn span(&self, id: TextId) -> Span {
        self.get(id).map_or(Span::default(), |text| text.span)
    }

    /// Returns the transformation of a text. If it yields, call it again to continue.
    #[inline]
    pub(super) fn transform(
        &mut self,
        id: TextId,
        transform: Transform,
    ) -> Result<TextId, Yielded> {
        let Some(text) = self.get(id) else {
            return Ok(id);
        };
        if !text.changed_by.contains(transform) {
            return Ok(id);
        }

        // Walk the linked list of cached results.
        let mut next = text.latest_result;
        while let Some(result) = next.and_then(|index| self.results.get(index as usize)) {
            if result.transform == transform {
                return Ok(result.text);
            }
            next = result.previous;
        }
        self.compute(id, transform)
    }

    /// Applies a transformation, and caches the result. It can yield while converting, and while
    /// storing the output. Returns `id` itself if nothing changes.
    #[inline(never)]
    fn compute(&mut self, id: TextId, transform: Transform) -> Result<TextId, Yielded> {
        let Some(text) = self.texts.get_mut(id.0 as usize) else {
            return Ok(id);
        };
        let input = self.buffer.get(text.span);
        let is_resuming = self.suspended_transform.take() == Some((id, transform));
        if !is_resuming {
            if !transform.may_change(input, text.bytes) {
                text.changed_by.remove(transform);
                return Ok(id);
            }
            // The first chunk is always converted, so short texts never yield here.
            self.conversion.clear();
            let chunk = self.conversion.step(transform.convert(), input);
            self.work.add(transform.cost(chunk));
        }

        while !self.conversion.is_complete(input) {
            if self.work.must_yield() {
                self.suspended_transform = Some((id, transform));
                return Err(Yielded);
            }
            let chunk = self.conversion.step(transform.convert(), input);
            self.work.add(transform.cost(chunk));
        }
        // If storing has begun, the output is already known to differ.
        if self.suspended_insert.is_none() && self.conversion.output == input {
            text.changed_by.remove(transform);
            return Ok(id);
        }

        // The buffer is moved out, because `insert` borrows all of `self`.
        let output = std::mem::take(&mut self.conversion.output);
        let result = self.insert(&output);
        self.conversion.output = output;
        let Ok(result) = result else {
            self.suspended_transform = Some((id, transform));
            return Err(Yielded);
        };

        self.cache_result(id, transform, result);
        Ok(result)
    }

    /// Records that a transformation turns the text `id` into `result`.
    fn cache_result(&mut self, id: TextId, transform: Transform, result: TextId) {
        let same_letters = self.same_letters(id);
        if matches!(transform, Transform::Lowercase | Transform::Uppercase)
            && let Some(changed) = self.texts.get_mut(result.0 as usize)
        {
            changed.same_letters = same_letters;
        }

        if let Some(text) = self.texts.get_mut(id.0 as usize) {
            let previous = text.latest_result.replace(to_u32(self.results.len()));
            self.results.push(Transformed {
                transform,
                text: result,
                previous,
            });
        }
    }

    /// Applies several transformations. Resuming does not repeat the finished ones.
    #[inline]
    pub(super) fn transform_all(
        &mut self,
        mut id: TextId,
        transforms: &[Transform],
    ) -> Result<TextId, Yielded> {
        let mut changed_by = self.changed_by(id);
        for transform in transforms {
            if changed_by.contains(*transform) {
                self.work.check()?;
                id = self.transform(id, *transform)?;
                changed_by = self.changed_by(id);
            }
        }
        Ok(id)
    }

    /// Returns the transformations that may change a text.
    #[inline]
    pub(super) fn changed_by(&self, id: TextId) -> TransformSet {
        self.get(id).map(|text| text.changed_by).unwrap_or_default()
    }

    /// Returns the memory for texts and their transformations, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.buffer.arena.len()
            + size_of_val(self.texts.as_slice())
            + size_of_val(self.results.as_slice())
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            bytes: self.buffer.arena.len(),
            texts: self.texts.len(),
            results: self.results.len(),
        }
    }

    /// Rolls back to a mark. Since the mark, nothing may have been added but the text `id` and its
    /// transformations.
    pub(super) fn drop_since(&mut self, mark: Mark, id: TextId) {
        self.buffer.arena.truncate(mark.bytes);
        self.texts.truncate(mark.texts);
        self.results.truncate(mark.results);
        // If the text is older than the mark, it must not refer to the dropped results.
        if let Some(text) = self.texts.get_mut(id.0 as usize) {
            text.latest_result = None;
        }
    }

    /// Caches the conditions that a text satisfies.
    pub(super) fn set_conditions(&mut self, id: TextId, met: ConditionSet) {
        if let Some(text) = self.texts.get_mut(id.0 as usize) {
            text.conditions = Some(to_u32(self.conditions.len()));
            self.conditions.push(met);
        }
    }

    /// True if the text satisfies a condition, or its conditions are not known.
    pub(super) fn may_match(&self, id: TextId, bit: usize) -> bool {
        let conditions = self
            .get(id)
            .and_then(|text| self.conditions.get(text.conditions? as usize));
        conditions.is_none_or(|met| met.contains(bit))
    }
}

/// Converts an index to `u32`. The work limit ends a request long before this overflows.
fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
