//! Collects members of a JSON object. Members with the same name become one list.

use std::{borrow::Cow, collections::HashMap};

use expression::write_json_text;
use smallvec::SmallVec;

use crate::shape::Shape;

/// Members in the order in which their names first occur, with all values of each name.
#[derive(Debug)]
pub(crate) struct Members<'a, V> {
    groups: Vec<(Cow<'a, str>, SmallVec<V, 1>)>,
    /// The group index by name. Empty while there are few groups.
    indexes: HashMap<Cow<'a, str>, usize>,
}

/// The memory for a member with a new name, and for a further value of a name, in bytes. Both
/// include the copies of growing lists.
pub(crate) const NAME_BYTES: usize = 256;
pub(crate) const VALUE_BYTES: usize = 64;

/// Up to this many names, a linear search is faster than hashing.
const LINEAR_SEARCH_MAX: usize = 8;

impl<'a, V> Members<'a, V> {
    pub(crate) fn new() -> Self {
        Self {
            groups: Vec::new(),
            indexes: HashMap::new(),
        }
    }

    /// Adds a value at the end of the list of its name.
    pub(crate) fn add(&mut self, name: Cow<'a, str>, value: V) {
        if let Some(index) = self.find(&name) {
            let (_, values) = &mut self.groups[index];
            values.push(value);
            return;
        }

        self.groups.push((name, SmallVec::from([value])));
        if self.groups.len() > LINEAR_SEARCH_MAX {
            let indexed_count = self.indexes.len();
            let unindexed = self.groups.iter().enumerate().skip(indexed_count);
            self.indexes
                .extend(unindexed.map(|(index, (name, _))| (name.clone(), index)));
        }
    }

    fn find(&self, name: &str) -> Option<usize> {
        // Fast path: values with the same name are usually adjacent.
        let (last_name, _) = self.groups.last()?;
        if last_name == name {
            return Some(self.groups.len() - 1);
        }

        if self.groups.len() <= LINEAR_SEARCH_MAX {
            return self
                .groups
                .iter()
                .position(|(candidate, _)| candidate == name);
        }
        self.indexes.get(name).copied()
    }

    /// Returns the names in their order, each with all of its values.
    pub(crate) fn into_groups(self) -> impl Iterator<Item = (Cow<'a, str>, SmallVec<V, 1>)> {
        self.groups.into_iter()
    }

    /// Appends a JSON object. `write` appends one value. Its flag is true for a list element.
    pub(crate) fn write<E>(
        self,
        shape: &Shape,
        json: &mut Vec<u8>,
        mut write: impl FnMut(V, &Shape, bool, &mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        json.push(b'{');
        for (index, (name, values)) in self.into_groups().enumerate() {
            if index > 0 {
                json.push(b',');
            }
            write_json_text(&name, json);
            json.push(b':');

            let shape = shape.member(&name);
            let is_list = shape.is_list || values.len() > 1;
            if is_list {
                json.push(b'[');
            }
            for (index, value) in values.into_iter().enumerate() {
                if index > 0 {
                    json.push(b',');
                }
                write(value, shape, is_list, json)?;
            }
            if is_list {
                json.push(b']');
            }
        }
        json.push(b'}');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_names_are_found_again() {
        for count in [1, LINEAR_SEARCH_MAX, LINEAR_SEARCH_MAX + 1, 1_000] {
            let mut members = Members::new();
            for round in 0..2 {
                for number in 0..count {
                    members.add(Cow::Owned(format!("n{number}")), (round, number));
                }
            }
            let groups: Vec<_> = members.into_groups().collect();
            assert_eq!(groups.len(), count);
            for (number, (name, values)) in groups.iter().enumerate() {
                assert_eq!(
                    (&**name, &**values),
                    (&*format!("n{number}"), &[(0, number), (1, number)][..])
                );
            }
        }
    }
}
