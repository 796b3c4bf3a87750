//! Interns names, so that counters are keyed by id instead of by string.

use std::sync::Arc;

use ahash::HashMap;

use crate::ROWS_MAX;

/// The name of the row for requests without a route or consumer. No object can have this name.
pub const NONE: &str = "(none)";
/// The name of the row for everything beyond a limit. No object can have this name.
pub const OTHERS: &str = "(others)";
/// Stands for the groups of requests that were counted without them. No object can have this name.
pub const UNKNOWN: &str = "(unknown)";
/// The code for errors that come from a target rather than from the gateway.
pub const TARGET_ERROR: &str = "(target)";
/// The code for a status of 400 or more that the route itself answers with, by `respond`.
pub const RESPOND: &str = "(respond)";
/// The code of a request whose client is blocked.
pub(crate) const BLOCKED: &str = "address_blocked";
/// The code of a request that a maintenance has refused.
pub(crate) const MAINTENANCE: &str = "maintenance";

/// The id of [`NONE`].
pub(crate) const NONE_ID: u32 = 0;
/// The id of [`OTHERS`].
pub(crate) const OTHERS_ID: u32 = 1;

/// The number of names in a chunk of a [`NameList`].
const CHUNK_NAMES: usize = 256;

/// Names by their ids. A clone shares the chunks, and adding a name copies at most the last chunk.
#[derive(Debug, Clone, Default)]
pub(crate) struct NameList(Vec<Arc<Vec<Arc<str>>>>);

impl NameList {
    fn push(&mut self, name: Arc<str>) {
        match self.0.last_mut().filter(|chunk| chunk.len() < CHUNK_NAMES) {
            Some(chunk) => Arc::make_mut(chunk).push(name),
            None => self.0.push(Arc::new(vec![name])),
        }
    }

    pub(crate) fn get(&self, id: u32) -> Option<&Arc<str>> {
        self.0
            .get(id as usize / CHUNK_NAMES)?
            .get(id as usize % CHUNK_NAMES)
    }
}

/// A string interner. Ids are assigned in insertion order.
#[derive(Debug, Clone)]
pub(crate) struct Names {
    ids: HashMap<Arc<str>, u32>,
    pub(crate) list: NameList,
    /// False if new names get an id even though the table [is full](Self::is_full).
    is_limited: bool,
}

impl Default for Names {
    fn default() -> Self {
        let mut names = Self {
            ids: HashMap::default(),
            list: NameList::default(),
            is_limited: true,
        };
        names.intern(NONE);
        names.intern(OTHERS);
        names
    }
}

impl Names {
    /// Returns a table in which every name gets an id of its own. The caller must bound them.
    pub(crate) fn unlimited() -> Self {
        Self {
            is_limited: false,
            ..Self::default()
        }
    }

    /// Returns the id of a name, and adds the name if it is new. Returns the id of [`OTHERS`] if
    /// a limited table has [`ROWS_MAX`] names already.
    pub(crate) fn intern(&mut self, name: &str) -> u32 {
        if let Some(id) = self.ids.get(name) {
            return *id;
        }
        match u32::try_from(self.ids.len()) {
            Ok(id) if !self.is_limited || !self.is_full() => {
                let name: Arc<str> = name.into();
                self.list.push(name.clone());
                self.ids.insert(name, id);
                id
            }
            _ => OTHERS_ID,
        }
    }

    /// Returns the [id](Self::intern) of each name.
    pub(crate) fn intern_all<'n>(&mut self, names: impl Iterator<Item = &'n str>) -> Vec<u32> {
        names.map(|name| self.intern(name)).collect()
    }

    /// Returns this id, or the id of [`NONE`] if it is unknown.
    pub(crate) fn id_or_none(&self, id: u32) -> u32 {
        if (id as usize) < self.ids.len() {
            id
        } else {
            NONE_ID
        }
    }

    pub(crate) fn find(&self, name: &str) -> Option<u32> {
        self.ids.get(name).copied()
    }

    pub(crate) fn name(&self, id: u32) -> &str {
        self.list.get(id).map_or(NONE, |name| name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        self.list
            .0
            .iter()
            .flat_map(|chunk| chunk.iter())
            .map(|name| &**name)
    }

    /// True if the table has at least [`ROWS_MAX`] names.
    pub(crate) fn is_full(&self) -> bool {
        self.ids.len() >= ROWS_MAX
    }
}

/// One row per name. Trailing rows are allocated on their first write.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table<T> {
    pub(crate) names: Names,
    rows: Vec<T>,
}

impl<T: Default> Table<T> {
    /// Returns the id of the row with this name.
    pub(crate) fn intern(&mut self, name: &str) -> u32 {
        self.names.intern(name)
    }

    /// Returns the row with this id, or the row of [`NONE`] if the id is unknown.
    pub(crate) fn row(&mut self, id: u32) -> &mut T {
        let index = self.names.id_or_none(id) as usize;
        if index >= self.rows.len() {
            self.rows.resize_with(index + 1, T::default);
        }
        &mut self.rows[index]
    }

    pub(crate) fn find(&self, name: &str) -> Option<&T> {
        self.rows.get(self.names.find(name)? as usize)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.names.iter().zip(&self.rows)
    }
}
