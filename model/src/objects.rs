//! The objects of one kind in a [`Config`](crate::Config).

use std::{any::Any, borrow::Borrow, fmt, marker::PhantomData, ops::Bound, sync::Arc};

use imbl::{
    OrdMap,
    ordmap::{self, DiffItem},
    shared_ptr::DefaultSharedPtr,
};

use crate::{Entry, Name, Revision};

/// The objects of one kind, sorted by name. A persistent map: a clone is cheap, and shares its
/// memory with the original.
///
/// The map is type-erased to avoid monomorphization, which made the B-tree a fifth of this crate's
/// compiled code.
pub struct Objects<T> {
    map: OrdMap<Name, Arc<dyn AnyEntry>>,
    kind: PhantomData<fn() -> T>,
}

/// An [`Entry`] of any kind.
trait AnyEntry: Any + Send + Sync {
    /// Returns `created`, `changed` and `doc`, which decide whether two entries are equal.
    fn identity(&self) -> (Revision, Revision, &Arc<[u8]>);
}

impl<T: Send + Sync + 'static> AnyEntry for Entry<T> {
    fn identity(&self) -> (Revision, Revision, &Arc<[u8]>) {
        (self.created, self.changed, &self.doc)
    }
}

impl PartialEq for dyn AnyEntry {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

fn downcast<T: 'static>(entry: &Arc<dyn AnyEntry>) -> &Entry<T> {
    let entry: &dyn Any = &**entry;
    entry
        .downcast_ref()
        .expect("only `Objects::<T>::insert` adds entries")
}

/// A difference between two versions of [`Objects`].
pub enum Diff<'a, T> {
    /// The object was removed.
    Removed(&'a Name, &'a Entry<T>),
    /// The object was added or replaced: its name, the old entry and the new entry.
    Put(&'a Name, Option<&'a Entry<T>>, &'a Entry<T>),
}

impl<'a, T> Diff<'a, T> {
    /// Returns the name of the object.
    pub fn name(&self) -> &'a Name {
        match self {
            Self::Removed(name, _) | Self::Put(name, ..) => name,
        }
    }
}

impl<T: 'static> Objects<T> {
    /// Returns the selected objects. Both maps share their entries.
    #[must_use]
    pub fn filtered(&self, mut is_selected: impl FnMut(&Name, &T) -> bool) -> Self {
        let mut selected = Self::default();
        for (name, entry) in &self.map {
            if is_selected(name, &downcast::<T>(entry).spec) {
                selected.map.insert(name.clone(), entry.clone());
            }
        }
        selected
    }

    /// Returns the object with this name.
    pub fn get(&self, name: &(impl Borrow<str> + ?Sized)) -> Option<&Entry<T>> {
        self.map.get::<str>(name.borrow()).map(downcast)
    }

    /// Returns the object with this name, and the name as the map stores it.
    pub fn get_key_value(&self, name: &(impl Borrow<str> + ?Sized)) -> Option<(&Name, &Entry<T>)> {
        self.map
            .get_key_value::<str>(name.borrow())
            .map(|(name, entry)| (name, downcast(entry)))
    }

    /// Returns the existing objects with these names, in the same order.
    pub fn select<'n>(&self, names: impl IntoIterator<Item = &'n Name>) -> Vec<(&Name, &Entry<T>)> {
        names
            .into_iter()
            .filter_map(|name| self.get_key_value(name))
            .collect()
    }

    /// Returns the objects whose names begin with `prefix`.
    pub(crate) fn with_prefix(&self, prefix: &str) -> Vec<(&Name, &Entry<T>)> {
        self.map
            .range::<_, str>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(|(name, _)| name.as_str().starts_with(prefix))
            .map(|(name, entry)| (name, downcast(entry)))
            .collect()
    }

    /// True if there is an object with this name.
    pub fn contains_key(&self, name: &(impl Borrow<str> + ?Sized)) -> bool {
        self.map.contains_key::<str>(name.borrow())
    }

    /// Adds an object, or replaces the object with the same name.
    pub fn insert(&mut self, name: Name, entry: Entry<T>)
    where
        T: Send + Sync,
    {
        self.map.insert(name, Arc::new(entry));
    }

    /// Removes an object, and returns it.
    pub fn remove(&mut self, name: &Name) -> Option<Entry<T>> {
        self.map.remove(name).as_ref().map(downcast).cloned()
    }

    /// Returns the number of objects.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// True if there are no objects.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// Returns the names with their objects.
    pub fn iter(&self) -> Iter<'_, T> {
        Iter {
            entries: self.map.iter(),
            kind: PhantomData,
        }
    }

    /// Returns the objects.
    pub fn values(&self) -> impl Iterator<Item = &Entry<T>> {
        self.map.values().map(downcast)
    }

    /// Returns the names.
    pub fn keys(&self) -> impl Iterator<Item = &Name> {
        self.map.keys()
    }

    /// Returns the names that sort after `after`.
    pub(crate) fn names_after<'a>(&'a self, after: &str) -> Box<dyn Iterator<Item = Name> + 'a> {
        let range = self
            .map
            .range::<_, str>((Bound::Excluded(after), Bound::Unbounded));
        Box::new(range.map(|(name, _)| name.clone()))
    }

    /// True if one map is an unchanged clone of the other. Takes constant time.
    pub fn ptr_eq(&self, other: &Self) -> bool {
        self.map.ptr_eq(&other.map)
    }

    /// Returns the changes from this version to a newer one. If the versions share memory, the time
    /// is proportional to the number of changes.
    pub fn diff<'a>(&'a self, newer: &'a Self) -> impl Iterator<Item = Diff<'a, T>> {
        self.map.diff(&newer.map).map(|item| match item {
            DiffItem::Add(name, entry) => Diff::Put(name, None, downcast(entry)),
            DiffItem::Update {
                old: (_, old),
                new: (name, new),
            } => Diff::Put(name, Some(downcast(old)), downcast(new)),
            DiffItem::Remove(name, entry) => Diff::Removed(name, downcast(entry)),
        })
    }
}

/// An iterator over [`Objects`], in the order of their names.
pub struct Iter<'a, T> {
    entries: ordmap::Iter<'a, Name, Arc<dyn AnyEntry>, DefaultSharedPtr>,
    kind: PhantomData<fn() -> T>,
}

impl<'a, T: 'static> Iterator for Iter<'a, T> {
    type Item = (&'a Name, &'a Entry<T>);

    fn next(&mut self) -> Option<Self::Item> {
        self.entries
            .next()
            .map(|(name, entry)| (name, downcast(entry)))
    }
}

impl<'a, T: 'static> IntoIterator for &'a Objects<T> {
    type Item = (&'a Name, &'a Entry<T>);
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

impl<T> Default for Objects<T> {
    fn default() -> Self {
        Self {
            map: OrdMap::new(),
            kind: PhantomData,
        }
    }
}

impl<T> Clone for Objects<T> {
    fn clone(&self) -> Self {
        Self {
            map: self.map.clone(),
            kind: PhantomData,
        }
    }
}

impl<T> PartialEq for Objects<T> {
    fn eq(&self, other: &Self) -> bool {
        self.map == other.map
    }
}

impl<T: fmt::Debug + 'static> fmt::Debug for Objects<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(objects: &mut Objects<u64>, name: &str, revision: u64) {
        let created = Revision(1);
        let changed = Revision(revision);
        let entry = Entry {
            created,
            changed,
            doc: Arc::from(&b"{}"[..]),
            spec: Arc::new(revision),
        };
        objects.insert(name.parse().unwrap(), entry);
    }

    #[test]
    fn a_diff_has_the_added_changed_and_removed_objects_only() {
        let mut old = Objects::default();
        for name in ["changed", "removed", "rewritten", "same"] {
            put(&mut old, name, 1);
        }
        let mut new = old.clone();
        put(&mut new, "added", 2);
        put(&mut new, "changed", 3);
        put(&mut new, "rewritten", 1);
        assert_eq!(*new.remove(&"removed".parse().unwrap()).unwrap().spec, 1);

        let describe = |diff: Diff<'_, u64>| match diff {
            Diff::Removed(name, old) => (name.to_string(), Some(*old.spec), None),
            Diff::Put(name, old, new) => {
                (name.to_string(), old.map(|old| *old.spec), Some(*new.spec))
            }
        };
        let expected = [
            ("added", None, Some(2)),
            ("changed", Some(1), Some(3)),
            ("removed", Some(1), None),
        ];
        let expected = expected.map(|(name, old, new)| (name.to_owned(), old, new));
        assert_eq!(old.diff(&new).map(describe).collect::<Vec<_>>(), expected);
    }
}
