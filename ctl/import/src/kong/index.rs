//! Finds the objects of a config by name, so that the work for one does not grow with the others.
//!
//! Each part is built at its first use, because reading a field keeps it from being reported.

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeSet, HashMap},
};

use super::{NAME_FIELDS, reference};
use crate::node::Node;

/// Indexes in a list, by name.
type ByName<'k> = HashMap<&'k str, Vec<usize>>;

/// The lists at the top level of a config.
pub(super) struct Index<'k> {
    root: &'k Node,
    /// For each list, its items by the object that they refer to.
    referrers: RefCell<HashMap<String, ByName<'k>>>,
    consumers: OnceCell<HashMap<&'k str, &'k Node>>,
    /// By their name in lower case.
    pools: OnceCell<HashMap<String, &'k Node>>,
}

/// Returns the names and the id by which other objects can refer to an object.
pub(super) fn names_of(object: &Node) -> impl Iterator<Item = &str> {
    NAME_FIELDS
        .into_iter()
        .filter_map(move |key| object.text(key))
}

impl<'k> Index<'k> {
    pub(super) fn new(root: &'k Node) -> Self {
        Self {
            root,
            referrers: RefCell::default(),
            consumers: OnceCell::new(),
            pools: OnceCell::new(),
        }
    }

    /// Returns the items of a list whose `field` refers to `object`, in their order. A list must
    /// always be searched by the same field.
    pub(super) fn referrers(&self, list: &str, field: &str, object: &Node) -> Vec<&'k Node> {
        let items: &'k [Node] = self.root.list(list);
        if items.is_empty() {
            return Vec::new();
        }

        let mut referrers = self.referrers.borrow_mut();
        let by_name = referrers.entry(list.to_owned()).or_insert_with(|| {
            let mut by_name = ByName::new();
            for (index, item) in items.iter().enumerate() {
                if let Some(name) = reference(item, field) {
                    by_name.entry(name).or_default().push(index);
                }
            }
            by_name
        });
        let mut indexes = BTreeSet::<usize>::new();
        for name in names_of(object) {
            indexes.extend(by_name.get(name).into_iter().flatten());
        }
        indexes.into_iter().map(|index| &items[index]).collect()
    }

    /// Returns the first consumer with this name or id.
    pub(super) fn consumer(&self, name: &str) -> Option<&'k Node> {
        let root = self.root;
        let consumers = self.consumers.get_or_init(|| {
            let mut by_name = HashMap::new();
            for consumer in root.list("consumers") {
                for name in names_of(consumer) {
                    by_name.entry(name).or_insert(consumer);
                }
            }
            by_name
        });
        consumers.get(name).copied()
    }

    /// Returns the first pool with this name. The name is a host name, so its case is ignored.
    pub(super) fn pool(&self, name: &str) -> Option<&'k Node> {
        let root = self.root;
        let pools = self.pools.get_or_init(|| {
            let mut by_name = HashMap::new();
            for pool in root.list("upstreams") {
                if let Some(name) = pool.text("name") {
                    by_name.entry(name.to_ascii_lowercase()).or_insert(pool);
                }
            }
            by_name
        });
        pools.get(&name.to_ascii_lowercase()).copied()
    }
}
