//! A document being edited. Only the lists and objects on the path to an edit are expanded.
//!
//! All other parts are copied byte for byte, so the document keeps its formatting.

mod lookalikes;

use std::ops::Range;

use super::Step;
use crate::{
    EvalError, Value,
    cost::Cost,
    json::{RawText, View, position, write_text},
};

/// The longest list whose memory the allocator pools and reuses, in entries.
const SHORT_LIST_MAX: usize = 1_000;

/// A document with changes.
pub(super) struct Draft<'d>(Part<'d>);

enum Part<'d> {
    /// An unchanged value of the document.
    Original(View<'d>),
    /// A value that an edit has set.
    New(Value),
    /// A list or object that is split into entries, so that they can be edited.
    Opened(Box<Container<'d>>),
}

/// A list or an object, split into its entries.
struct Container<'d> {
    /// The first byte: `[` or `{`.
    start: u8,
    entries: Vec<Entry<'d>>,
    /// The white space before the closing bracket.
    space: &'d [u8],
}

/// An element or a member. Large documents have many, so it is small.
struct Entry<'d> {
    /// The text before the value, from the end of the previous one. For `b` in `{"a": 1, "b": 2}`,
    /// it is `, "b": `.
    prefix: &'d [u8],
    /// The range of the name in `prefix`, with its quotes. It is empty for elements.
    name: Range<u32>,
    /// The name of a member that was added or renamed.
    new_name: Option<Box<str>>,
    value: Part<'d>,
}

impl<'d> Draft<'d> {
    pub(super) fn new(document: &'d Value) -> Self {
        match document.view() {
            Some(view) => Self(Part::Original(view)),
            None => Self(Part::New(document.clone())),
        }
    }

    /// Removes the members at a path.
    pub(super) fn remove(&mut self, path: &[Step], cost: &mut Cost<'_>) -> Result<(), EvalError> {
        self.0.remove(path, cost)
    }

    /// Gives the members at a path a new name.
    pub(super) fn rename(
        &mut self,
        path: &[Step],
        new_name: &str,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        self.0.apply(path, cost, &mut |object, name, _| {
            if name == new_name || !object.has_member(name) {
                return Ok(());
            }
            // The renamed member replaces any member that already has the new name.
            object.entries.retain(|entry| !entry.is_named(new_name));
            for entry in object.members_named(name) {
                entry.new_name = Some(new_name.into());
            }
            Ok(())
        })
    }

    /// Sets the members at a path. Creates missing objects.
    pub(super) fn set(
        &mut self,
        path: &[Step],
        value: &Value,
        cost: &mut Cost<'_>,
    ) -> Result<(), EvalError> {
        let size = value.measure(cost)?;
        self.0.create_parents(path, cost)?;
        self.0.apply(path, cost, &mut |object, name, cost| {
            cost.spend_memory(size)?;
            let mut is_new = true;
            for entry in object.members_named(name) {
                entry.value = Part::New(value.clone());
                is_new = false;
            }
            if is_new {
                object.add(name, Part::New(value.clone()), cost)?;
            }
            Ok(())
        })
    }

    /// Appends the changed document.
    pub(super) fn write(&self, json: &mut Vec<u8>) {
        self.0.write(json);
    }
}

/// A callback that edits the members with a given name in an object.
type Change<'c, 'd> =
    dyn FnMut(&mut Container<'d>, &str, &mut Cost<'_>) -> Result<(), EvalError> + 'c;

impl<'d> Part<'d> {
    /// Removes the members at a path, wherever the document or the path has lists.
    fn remove(&mut self, path: &[Step], cost: &mut Cost<'_>) -> Result<(), EvalError> {
        let (name, rest) = match path {
            [] => return Ok(()),
            [Step::Each, rest @ ..] => return self.remove(rest, cost),
            [Step::Member(name), rest @ ..] => (name, rest),
        };
        let Some(container) = self.open(cost)? else {
            return Ok(());
        };

        if container.is_list() {
            for entry in &mut container.entries {
                cost.spend(1)?;
                entry.value.remove(path, cost)?;
            }
            return Ok(());
        }

        cost.spend_search(container.entries.len())?;
        if rest.is_empty() {
            container.entries.retain(|entry| !entry.is_named(name));
        } else {
            for entry in container.members_named(name) {
                entry.value.remove(rest, cost)?;
            }
        }
        Ok(())
    }

    /// Applies a change to each object that the path leads to. The last step is the member name.
    fn apply(
        &mut self,
        path: &[Step],
        cost: &mut Cost<'_>,
        change: &mut Change<'_, 'd>,
    ) -> Result<(), EvalError> {
        let Some((step, rest)) = path.split_first() else {
            return Ok(());
        };
        let Some(container) = self.open(cost)? else {
            return Ok(());
        };

        match step {
            Step::Member(name) if container.is_object() => {
                cost.spend_search(container.entries.len())?;
                if rest.is_empty() {
                    return change(container, name, cost);
                }
                for entry in container.members_named(name) {
                    entry.value.apply(rest, cost, change)?;
                }
            }
            Step::Each if container.is_list() => {
                for entry in &mut container.entries {
                    cost.spend(1)?;
                    entry.value.apply(rest, cost, change)?;
                }
            }
            Step::Member(_) | Step::Each => {}
        }
        Ok(())
    }

    /// Creates the objects that the path needs, except for its last step.
    fn create_parents(&mut self, path: &[Step], cost: &mut Cost<'_>) -> Result<(), EvalError> {
        let Some((step, rest)) = path.split_first() else {
            return Ok(());
        };

        let needs_list = *step == Step::Each;
        let container = self
            .open(cost)?
            .filter(|container| container.is_list() == needs_list);
        let Some(container) = container else {
            let needed = if needs_list { "a list" } else { "an object" };
            return Err(EvalError::invalid(format!(
                "a value on the path to set is not {needed}"
            )));
        };

        match step {
            Step::Each => {
                for entry in &mut container.entries {
                    cost.spend(1)?;
                    entry.value.create_parents(rest, cost)?;
                }
            }
            Step::Member(name) if !rest.is_empty() => {
                cost.spend_search(container.entries.len())?;
                // A null member counts as missing, so an object can replace it.
                container
                    .entries
                    .retain(|entry| !(entry.is_named(name) && entry.value.is_null()));
                if !container.has_member(name) {
                    // A missing list has no elements to change.
                    if rest.first() == Some(&Step::Each) {
                        return Ok(());
                    }
                    container.add(name, Part::New(Value::object::<&str>([])), cost)?;
                }
                for entry in container.members_named(name) {
                    entry.value.create_parents(rest, cost)?;
                }
            }
            Step::Member(_) => {}
        }
        Ok(())
    }

    /// Splits a list or an object into its entries. Returns `None` for other values.
    fn open(&mut self, cost: &mut Cost<'_>) -> Result<Option<&mut Container<'d>>, EvalError> {
        let opened = match self {
            Self::Original(view) if matches!(view.first_byte(), b'[' | b'{') => {
                Some(Container::from_document(*view, cost)?)
            }
            Self::New(value) => Container::from_value(value, cost)?,
            Self::Original(_) | Self::Opened(_) => None,
        };
        if let Some(opened) = opened {
            cost.spend_fixed_memory(size_of::<Container<'_>>())?;
            *self = Self::Opened(Box::new(opened));
        }

        match self {
            Self::Opened(container) => Ok(Some(container)),
            Self::Original(_) | Self::New(_) => Ok(None),
        }
    }

    fn is_null(&self) -> bool {
        match self {
            Self::Original(view) => view.first_byte() == b'n',
            Self::New(value) => value.is_null(),
            Self::Opened(_) => false,
        }
    }

    fn write(&self, json: &mut Vec<u8>) {
        match self {
            Self::Original(view) => json.extend_from_slice(view.raw()),
            Self::New(value) => value.write_json(json),
            Self::Opened(container) => {
                json.push(container.start);
                for (index, entry) in container.entries.iter().enumerate() {
                    entry.write(index == 0, json);
                }
                json.extend_from_slice(container.space);
                json.push(if container.is_list() { b']' } else { b'}' });
            }
        }
    }
}

impl<'d> Container<'d> {
    /// Splits a list or an object of the original document. The entries borrow its text.
    fn from_document(view: View<'d>, cost: &mut Cost<'_>) -> Result<Self, EvalError> {
        let start = view.first_byte();
        let document = view.document();
        let is_object = start == b'{';
        let children_per_entry = if is_object { 2 } else { 1 };
        let count = view.children().count() / children_per_entry;
        cost.spend_fixed_memory(count * size_of::<Entry<'_>>())?;

        let mut entries = Vec::with_capacity(count);
        let range = view.range();
        let mut entry_start = range.start + 1;
        let mut children = view.children();
        while let Some(child) = children.next() {
            // In an object, each name is followed by its value.
            let member_value = if is_object { children.next() } else { None };
            let name = if member_value.is_some() {
                let Range { start, end } = child.range();
                position(start - entry_start)..position(end - entry_start)
            } else {
                0..0
            };

            let value = member_value.unwrap_or(child);
            let value_range = value.range();
            entries.push(Entry {
                prefix: &document[entry_start..value_range.start],
                name,
                new_name: None,
                value: Part::Original(value),
            });
            entry_start = value_range.end;
        }

        Ok(Self {
            start,
            entries,
            space: &document[entry_start..range.end - 1],
        })
    }

    /// Splits a value that an edit has set. Returns `None` if it is neither a list nor an object.
    fn from_value(value: &Value, cost: &mut Cost<'_>) -> Result<Option<Self>, EvalError> {
        let (start, entries) = if let Some(elements) = value.list() {
            cost.spend_memory(elements.size() * size_of::<Entry<'_>>())?;
            let entry = |value| Entry {
                prefix: b"",
                name: 0..0,
                new_name: None,
                value: Part::New(value),
            };
            (b'[', elements.map(entry).collect())
        } else if let Some(members) = value.object_members() {
            cost.spend_memory(members.size() * size_of::<Entry<'_>>())?;
            let mut entries = Vec::with_capacity(members.size());
            for (key, value) in members {
                let name = key.read_plain(cost)?.unwrap_or_default();
                cost.spend_memory(name.len())?;
                entries.push(Entry::new(&name, Part::New(value), None));
            }
            (b'{', entries)
        } else {
            return Ok(None);
        };
        Ok(Some(Self {
            start,
            entries,
            space: &[],
        }))
    }

    fn is_list(&self) -> bool {
        self.start == b'['
    }

    fn is_object(&self) -> bool {
        self.start == b'{'
    }

    fn has_member(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.is_named(name))
    }

    /// Returns all members with this name. A document can have duplicates.
    fn members_named(&mut self, name: &str) -> impl Iterator<Item = &mut Entry<'d>> {
        self.entries
            .iter_mut()
            .filter(move |entry| entry.is_named(name))
    }

    /// Appends a member, indented like the first one.
    fn add(&mut self, name: &str, value: Part<'d>, cost: &mut Cost<'_>) -> Result<(), EvalError> {
        let entry = Entry::new(name, value, self.entries.first());
        // The allocator reuses the old buffer of a short list, so that copy is free.
        let copied_entries = if self.entries.len() > SHORT_LIST_MAX {
            self.entries.len()
        } else {
            0
        };
        cost.spend_fixed_memory((copied_entries + 1) * size_of::<Entry<'_>>())?;
        cost.spend_memory(name.len() + entry.prefix.len())?;
        // Grow by exactly one entry, because no more was charged.
        self.entries.reserve_exact(1);
        self.entries.push(entry);
        Ok(())
    }
}

impl<'d> Entry<'d> {
    /// Returns a new member, indented like its sibling.
    fn new(name: &str, value: Part<'d>, sibling: Option<&Self>) -> Self {
        // Borrow the sibling's text. `write` replaces the name in it with `new_name`.
        Self {
            prefix: sibling.map_or(b":".as_slice(), |sibling| sibling.prefix),
            name: sibling.map_or(0..0, |sibling| sibling.name.clone()),
            new_name: Some(name.into()),
            value,
        }
    }

    /// Returns the name as the document spells it, without its quotes.
    fn raw_name(&self) -> &[u8] {
        let quoted = &self.prefix[self.name.start as usize..self.name.end as usize];
        quoted
            .get(1..quoted.len().saturating_sub(1))
            .unwrap_or_default()
    }

    fn is_named(&self, name: &str) -> bool {
        if let Some(new_name) = &self.new_name {
            return **new_name == *name;
        }

        let raw_name = self.raw_name();
        // Skips scanning a long name for escapes if the lengths rule out a match.
        let name = RawText::plain(name.as_bytes());
        let may_have_escapes = true;
        let can_be_equal = RawText::json(raw_name, may_have_escapes).work_to_equal(name) > 0;
        if !can_be_equal {
            return false;
        }

        let has_escapes = raw_name.contains(&b'\\');
        RawText::json(raw_name, has_escapes).equals(name)
    }

    fn write(&self, is_first: bool, json: &mut Vec<u8>) {
        let name_start = self.name.start as usize;
        let name_end = self.name.end as usize;
        // Elements have no name, and only white space and a comma before them.
        let is_element = name_start == name_end && self.new_name.is_none();
        let separator = if is_element {
            self.prefix
        } else {
            &self.prefix[..name_start]
        };

        // Entries before this one may have been removed or added, so its comma may be wrong.
        match separator.iter().position(|byte| *byte == b',') {
            Some(comma) if is_first => json.extend_from_slice(&separator[comma + 1..]),
            None if !is_first => {
                json.push(b',');
                json.extend_from_slice(separator);
            }
            _ => json.extend_from_slice(separator),
        }

        if !is_element {
            match &self.new_name {
                Some(name) => write_text(name.as_bytes(), json),
                None => json.extend_from_slice(&self.prefix[name_start..name_end]),
            }
            json.extend_from_slice(&self.prefix[name_end..]);
        }
        self.value.write(json);
    }
}
