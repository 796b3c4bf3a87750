//! The named values of a body, in one buffer.

use std::{ops::Range, sync::Arc};

/// Above this size in bytes, the buffer reserves its maximum capacity at once.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// The capacity reserved at that point, in bytes. Unused capacity takes no physical memory, but
/// outgrown buffers do.
const RESERVED_BYTES: usize = 2 << 20;

/// An argument, header or cookie. Its name and value are decoded, and may hold any bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Field {
    /// The name.
    pub name: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
}

impl Field {
    /// Returns the name and the value.
    pub(crate) fn parts(&self) -> (&[u8], &[u8]) {
        (&self.name, &self.value)
    }
}

/// A compact list of names and values. The overhead is only 8 bytes per field, since a body can
/// have 20,000 fields.
#[derive(Debug, Clone, Default)]
pub struct Fields {
    /// Each name, and then its value. Rules read them here instead of copying them.
    bytes: Arc<Vec<u8>>,
    ends: Vec<FieldEnds>,
    /// The indexes of the fields whose names rules must see in full, in ascending order.
    whole_names: Vec<usize>,
}

/// The offsets in the buffer at which the name and the value of a field end.
#[derive(Debug, Clone, Copy)]
struct FieldEnds {
    name: u32,
    value: u32,
}

impl Fields {
    /// Adds a field.
    pub fn push(&mut self, name: &[u8], value: &[u8]) {
        let bytes = Arc::make_mut(&mut self.bytes);
        let field_len = name.len() + value.len();
        let is_large = bytes.len() + field_len > bytes.capacity().max(COPIED_BYTES_MAX);
        let spare = if is_large { RESERVED_BYTES } else { 0 };
        bytes.reserve(field_len + spare);

        bytes.extend_from_slice(name);
        let name_end = bytes.len();
        bytes.extend_from_slice(value);
        self.ends.push(FieldEnds {
            name: u32::try_from(name_end).unwrap_or(u32::MAX),
            value: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
        });
    }

    /// Adds all fields of `other`.
    pub(crate) fn append(&mut self, other: &Self) {
        let start = self.len();
        self.whole_names
            .extend(other.whole_names.iter().map(|index| start + index));
        for (name, value) in other.iter() {
            self.push(name, value);
        }
    }

    /// Makes rules see the name of the next field in full, with the parts that look like indexes.
    pub(crate) fn keep_next_name_whole(&mut self) {
        self.whole_names.push(self.ends.len());
    }

    /// Returns the indexes of the fields whose names rules must see in full, in ascending order.
    pub(crate) fn whole_names(&self) -> &[usize] {
        &self.whole_names
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// True if there are no fields.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the name and the value of a field.
    pub fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        let (name, value) = self.ranges(index)?;
        Some((self.bytes.get(name)?, self.bytes.get(value)?))
    }

    /// Returns all names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// Returns the buffer with all names and values.
    pub(crate) fn bytes(&self) -> &Arc<Vec<u8>> {
        &self.bytes
    }

    /// Returns where the name and the value of a field are in the buffer.
    pub(crate) fn ranges(&self, index: usize) -> Option<(Range<usize>, Range<usize>)> {
        let ends = self.ends.get(index)?;
        let start = match index.checked_sub(1) {
            Some(previous) => self.ends.get(previous)?.value as usize,
            None => 0,
        };
        let name_end = ends.name as usize;
        Some((start..name_end, name_end..ends.value as usize))
    }
}

impl FromIterator<Field> for Fields {
    fn from_iter<I: IntoIterator<Item = Field>>(fields: I) -> Self {
        let mut collected = Self::default();
        for field in fields {
            collected.push(&field.name, &field.value);
        }
        collected
    }
}
