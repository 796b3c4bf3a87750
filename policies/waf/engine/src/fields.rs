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
    /// The end of each name, and of its value.
    ends: Vec<(u32, u32)>,
}

impl Fields {
    /// Adds a field.
    pub fn push(&mut self, name: &[u8], value: &[u8]) {
        let bytes = Arc::make_mut(&mut self.bytes);
        let more = name.len() + value.len();
        let is_large = bytes.len() + more > bytes.capacity().max(COPIED_BYTES_MAX);
        bytes.reserve(if is_large {
            more + RESERVED_BYTES
        } else {
            more
        });
        let mut append = |text: &[u8]| {
            bytes.extend_from_slice(text);
            u32::try_from(bytes.len()).unwrap_or(u32::MAX)
        };
        self.ends.push((append(name), append(value)));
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
        let (name_end, end) = *self.ends.get(index)?;
        let start = index
            .checked_sub(1)
            .and_then(|before| self.ends.get(before))
            .map_or(0, |ends| ends.1);
        Some((
            start as usize..name_end as usize,
            name_end as usize..end as usize,
        ))
    }
}

impl FromIterator<Field> for Fields {
    fn from_iter<I: IntoIterator<Item = Field>>(fields: I) -> Self {
        let mut all = Self::default();
        for field in fields {
            all.push(&field.name, &field.value);
        }
        all
    }
}
