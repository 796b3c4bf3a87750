//! The validator's view of a [`Tree`]. Each access is charged to the check's budget.
//!
//! The tree is a flat list of items, addressed by index. The children of a container follow it, and
//! the value of a member follows its name, at `name + 1`.
//!
//! The [`Meter`] counts work in steps (`spend`), and memory in bytes (`reserve`). The validator's
//! traits can't return errors, so [`budget::stop`] ends a check that costs too much by unwinding.

use std::{borrow::Cow, cell::Cell, cmp::Ordering, ops::ControlFlow};

use expression::Spelling;
use jsonschema::{
    JsonType,
    json::{Array, Json, Node, NodeIdentity, Object},
};
use serde_json::{Number, Value};

use crate::{
    Unlimited,
    budget::{self, Meter},
    tree::{Item, Tree},
};

/// The memory for the errors that explain a violation, in bytes.
pub(crate) const ERRORS_BYTES_MAX: usize = 2 << 20;
/// The memory of an error per path segment, and per member name that it lists, in bytes.
const NAME_BYTES: u32 = 64;
/// Comparing or copying this many bytes is one step.
const BYTES_PER_STEP: usize = 32;
/// The same for iterating over member names. Patterns may read a name, but most are only compared.
const NAME_BYTES_PER_STEP: usize = 4;
/// The same for building an error.
const ERROR_BYTES_PER_STEP: usize = 8;
/// The validator caches results for large lists and objects if a schema is recursive. A message may
/// have this many of them, and one more for each 12 bytes.
const CACHED_RESULTS_MAX: usize = 10_000;
const MESSAGE_BYTES_PER_CACHED_RESULT: usize = 12;
/// The memory of a cached result while its table grows, in bytes.
const CACHED_RESULT_BYTES: usize = 100;
/// Sorting a longer list reserves its memory first.
const UNRESERVED_ELEMENTS_MAX: usize = 1_000;
/// Whole floats below this magnitude are compared as integers. It covers all 64-bit integers, and
/// fits into an `i128`.
const INTEGRAL_FLOAT_MAX: f64 = 1e30;

/// One check of a tree.
pub(crate) struct Check<'c> {
    pub(crate) tree: &'c Tree,
    pub(crate) meter: &'c Meter<'c>,
    /// How upstream targets compare member names.
    pub(crate) spelling: Spelling,
    /// True if a member name may be a variant spelling of a declared name.
    pub(crate) has_variants: Cell<bool>,
    /// The memory of an error without its path, in bytes.
    error_bytes: usize,
    /// The unused part of [`ERRORS_BYTES_MAX`].
    pub(crate) errors_bytes_left: Cell<usize>,
    /// True once the memory for the validator's cache of results is reserved.
    is_cache_reserved: Cell<bool>,
}

impl<'c> Check<'c> {
    pub(crate) fn new(
        tree: &'c Tree,
        meter: &'c Meter<'c>,
        spelling: Spelling,
        error_bytes: usize,
    ) -> Self {
        Self {
            tree,
            meter,
            spelling,
            has_variants: Cell::new(false),
            error_bytes,
            errors_bytes_left: Cell::new(ERRORS_BYTES_MAX),
            is_cache_reserved: Cell::new(false),
        }
    }

    /// Returns a cursor for the root value at this index.
    pub(crate) fn root(&'c self, index: u32) -> Cursor<'c> {
        Cursor {
            check: self,
            index,
            path_bytes: 0,
        }
    }

    /// Reserves the memory for the validator's cache of results, once. Stops the check if the
    /// message has too many large containers.
    fn reserve_result_cache(&self) {
        if self.is_cache_reserved.get() {
            return;
        }
        self.is_cache_reserved.set(true);

        let results_max =
            CACHED_RESULTS_MAX + self.meter.message_bytes / MESSAGE_BYTES_PER_CACHED_RESULT;
        if self.tree.large_count > results_max {
            budget::stop();
        }
        self.meter
            .reserve(self.tree.large_count * CACHED_RESULT_BYTES);
    }

    /// Returns the text at an index, and charges for comparing it.
    fn text(&self, index: u32) -> &'c str {
        let text = self.tree.text(index);
        self.meter.spend(1 + text.len() / BYTES_PER_STEP);
        text
    }

    /// Orders two values. Equality is as in JSON Schema (2020-12, section 4.2.2).
    fn compare(&self, left: u32, right: u32) -> Ordering {
        self.meter.spend(1);
        let tree = self.tree;
        match (sort_key(tree.item(left)), sort_key(tree.item(right))) {
            // A comparison ends with the shorter text, so charging for one side is enough.
            (SortKey::Text, SortKey::Text) => self.text(left).cmp(tree.text(right)),
            (SortKey::List(a), SortKey::List(b)) if a == b => {
                self.compare_pairs(tree.elements(left).zip(tree.elements(right)))
            }
            (SortKey::Object(a), SortKey::Object(b)) if a == b => {
                let names = tree.names(left).iter().zip(tree.names(right));
                // A value follows its name.
                self.compare_pairs(names.flat_map(|(a, b)| [(*a, *b), (a + 1, b + 1)]))
            }
            (a, b) => a.cmp(&b),
        }
    }

    /// Returns the order of the first pair of values that differ.
    fn compare_pairs(&self, pairs: impl Iterator<Item = (u32, u32)>) -> Ordering {
        for (left, right) in pairs {
            let order = self.compare(left, right);
            if order.is_ne() {
                return order;
            }
        }
        Ordering::Equal
    }
}

/// Orders values without reading their content. Equal numbers, such as `1` and `1.0`, have the same
/// key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Null,
    Boolean(bool),
    Integer(i128),
    /// The bits of any other number.
    Float(u64),
    Text,
    /// The number of elements.
    List(u32),
    /// The number of members.
    Object(u32),
}

fn sort_key(item: &Item) -> SortKey {
    match *item {
        Item::Null => SortKey::Null,
        Item::Boolean(value) => SortKey::Boolean(value),
        Item::Unsigned(number) => SortKey::Integer(number.into()),
        Item::Signed(number) => SortKey::Integer(number.into()),
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the number is whole, and fits"
        )]
        Item::Float(number) if number.fract() == 0.0 && number.abs() < INTEGRAL_FLOAT_MAX => {
            SortKey::Integer(number as i128)
        }
        Item::Float(number) => SortKey::Float(number.to_bits()),
        Item::Text { .. } => SortKey::Text,
        Item::List { length, .. } => SortKey::List(length),
        Item::Object { length, .. } => SortKey::Object(length),
    }
}

fn number_sort_key(number: &Number) -> Option<SortKey> {
    match number.as_i128() {
        Some(integer) => Some(SortKey::Integer(integer)),
        None => Some(sort_key(&Item::Float(number.as_f64()?))),
    }
}

/// The representation of JSON for the validator.
pub(crate) struct Metered;

impl Json for Metered {
    type Node<'a> = Cursor<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    const KEYS_PER_LOOKUP: usize = 2;
    const SORTED_MEMBERS: bool = true;
    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    // Not used for member names: see `try_for_each_name_node`.
    fn with_string_node<T>((): &mut (), text: &str, f: impl FnOnce(Cursor<'_>) -> T) -> T {
        let mut tree = Tree::default();
        let meter = Meter::new(&Unlimited, text.len());
        tree.add_value(text, &Value::Null);
        // The text was stored as a member name, which directly follows the root.
        let name_index = 1;
        let error_bytes = 0;
        f(Check::new(&tree, &meter, Spelling::Json, error_bytes).root(name_index))
    }
}

/// A value in a tree.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'c> {
    pub(crate) check: &'c Check<'c>,
    pub(crate) index: u32,
    /// The size of this value's path in an error, in bytes.
    path_bytes: u32,
}

impl<'c> Cursor<'c> {
    /// Returns the item at the cursor, and charges one step.
    #[inline]
    fn item(self) -> &'c Item {
        self.check.meter.spend(1);
        self.check.tree.item(self.index)
    }

    /// Returns a cursor for a member or an element of this value. An element has an empty `name`.
    fn child(self, index: u32, name: &str) -> Self {
        // A JSON pointer escapes `~` and `/` with two bytes each.
        let name_bytes = u32::try_from(2 * name.len()).unwrap_or(u32::MAX);
        Self {
            index,
            path_bytes: self
                .path_bytes
                .saturating_add(NAME_BYTES)
                .saturating_add(name_bytes),
            ..self
        }
    }

    fn member(self, name: &str) -> Option<Self> {
        let names = self.check.tree.names(self.index);
        self.check.meter.spend(2 + name.len() / BYTES_PER_STEP);
        let position = names
            .binary_search_by_key(&name, |index| self.check.tree.text(*index))
            .ok()?;
        Some(self.child(names[position] + 1, name))
    }
}

impl<'c> Node<'c, Metered> for Cursor<'c> {
    type Object = Self;
    type Array = Self;
    type Number = Number;

    fn as_object(&self) -> Option<Self> {
        matches!(self.item(), Item::Object { .. }).then_some(*self)
    }

    fn as_array(&self) -> Option<Self> {
        matches!(self.item(), Item::List { .. }).then_some(*self)
    }

    fn as_string(&self) -> Option<Cow<'c, str>> {
        let Item::Text { .. } = self.item() else {
            return None;
        };

        let text = self.check.tree.text(self.index);
        // Charges for the pattern or format check that reads the string.
        self.check.meter.spend(text.len());
        Some(text.into())
    }

    fn string_length(&self) -> Option<u64> {
        let Item::Text { .. } = self.item() else {
            return None;
        };
        Some(self.check.text(self.index).chars().count() as u64)
    }

    fn as_number(&self) -> Option<Number> {
        match *self.item() {
            Item::Unsigned(number) => Some(number.into()),
            Item::Signed(number) => Some(number.into()),
            Item::Float(number) => Number::from_f64(number),
            _ => None,
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        if let Item::Boolean(value) = self.item() {
            Some(*value)
        } else {
            None
        }
    }

    fn is_null(&self) -> bool {
        matches!(self.item(), Item::Null)
    }

    fn json_type(&self) -> JsonType {
        match self.item() {
            Item::Null => JsonType::Null,
            Item::Boolean(_) => JsonType::Boolean,
            Item::Unsigned(_) | Item::Signed(_) | Item::Float(_) => JsonType::Number,
            Item::Text { .. } => JsonType::String,
            Item::List { .. } => JsonType::Array,
            Item::Object { .. } => JsonType::Object,
        }
    }

    fn equals_value(&self, expected: &Value) -> bool {
        match (self.item(), expected) {
            (Item::Null, Value::Null) => true,
            (Item::Boolean(actual), Value::Bool(expected)) => actual == expected,
            (Item::Text { .. }, Value::String(expected)) => {
                self.check.tree.text(self.index) == expected
            }
            (Item::List { length, .. }, Value::Array(expected)) => {
                *length as usize == expected.len()
                    && self
                        .elements()
                        .zip(expected)
                        .all(|(actual, expected)| actual.equals_value(expected))
            }
            (Item::Object { length, .. }, Value::Object(expected)) => {
                *length as usize == expected.len()
                    && expected.iter().all(|(name, value)| {
                        self.member(name)
                            .is_some_and(|actual| actual.equals_value(value))
                    })
            }
            (item, Value::Number(expected)) => number_sort_key(expected) == Some(sort_key(item)),
            _ => false,
        }
    }

    /// The validator calls this for each error. Violations never show values, so this only counts
    /// the memory of the error.
    fn to_value(&self) -> Cow<'c, Value> {
        let Check {
            tree,
            meter,
            error_bytes,
            errors_bytes_left,
            ..
        } = self.check;
        let names = tree
            .names(self.index)
            .iter()
            .map(|name| NAME_BYTES as usize + tree.text(*name).len());
        let bytes = error_bytes + self.path_bytes as usize + names.sum::<usize>();

        let Some(bytes_left) = errors_bytes_left.get().checked_sub(bytes) else {
            budget::stop();
        };
        errors_bytes_left.set(bytes_left);
        meter.spend(bytes / ERROR_BYTES_PER_STEP);
        meter.reserve(bytes);
        Cow::Owned(Value::Null)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(std::ptr::from_ref(self.item()).addr()))
    }

    /// The validator calls this for the key in its cache of results.
    fn container_identity(&self) -> Option<NodeIdentity> {
        self.check.reserve_result_cache();

        let identity = self.identity()?;
        let is_container = matches!(self.item(), Item::List { .. } | Item::Object { .. });
        is_container.then_some(identity)
    }
}

impl<'c> Object<'c, Metered> for Cursor<'c> {
    type Node = Self;
    type MemberName = &'c str;
    type MembersIter = Members<'c>;

    fn len(&self) -> usize {
        self.check.tree.names(self.index).len()
    }

    fn get(&self, name: &String) -> Option<Self> {
        self.member(name)
    }

    fn members(&self) -> Members<'c> {
        Members {
            object: *self,
            names: self.check.tree.names(self.index).iter(),
        }
    }

    fn try_for_each_name_node<B>(
        &self,
        (): &mut (),
        mut f: impl FnMut(Cursor<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let tree = self.check.tree;
        tree.names(self.index)
            .iter()
            .try_for_each(|name| f(self.child(*name, tree.text(*name))))
    }
}

/// The members of an object, sorted by name.
pub(crate) struct Members<'c> {
    object: Cursor<'c>,
    names: std::slice::Iter<'c, u32>,
}

impl<'c> Iterator for Members<'c> {
    type Item = (&'c str, Cursor<'c>);

    fn next(&mut self) -> Option<Self::Item> {
        let index = *self.names.next()?;
        let name = self.object.check.tree.text(index);
        self.object
            .check
            .meter
            .spend(1 + name.len() / NAME_BYTES_PER_STEP);
        Some((name, self.object.child(index + 1, name)))
    }
}

impl<'c> Array<'c, Metered> for Cursor<'c> {
    type Node = Self;
    type ElementsIter = Elements<'c>;

    fn len(&self) -> usize {
        if let Item::List { length, .. } = self.item() {
            *length as usize
        } else {
            0
        }
    }

    fn elements(&self) -> Elements<'c> {
        Elements {
            next: self.child(self.index + 1, ""),
            end: self.check.tree.after(self.index),
        }
    }

    /// Finds duplicates by sorting. The validator's own hash collides for many lists.
    fn is_unique(&self) -> bool {
        let check = self.check;
        let length = Array::len(self);
        check.meter.spend(length);
        if length > UNRESERVED_ELEMENTS_MAX {
            check.meter.reserve(length * size_of::<u32>());
        }

        let mut elements = Vec::with_capacity(length);
        elements.extend(check.tree.elements(self.index));
        elements.sort_unstable_by(|left, right| check.compare(*left, *right));
        elements
            .windows(2)
            .all(|pair| check.compare(pair[0], pair[1]).is_ne())
    }
}

/// The elements of a list.
pub(crate) struct Elements<'c> {
    next: Cursor<'c>,
    end: u32,
}

impl<'c> Iterator for Elements<'c> {
    type Item = Cursor<'c>;

    fn next(&mut self) -> Option<Cursor<'c>> {
        let element = self.next;
        if element.index >= self.end {
            return None;
        }

        element.check.meter.spend(1);
        self.next.index = element.check.tree.after(element.index);
        Some(element)
    }
}
