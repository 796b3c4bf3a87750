//! Interns the names of `TX` variables, the per-request variables of ModSecurity rules. A request
//! then needs no lookup by name.

use ahash::AHashMap;

use super::error::RuleError;

/// The maximum number of regular expressions that select names, as in `ARGS:/^a.b/`.
const REGEXES_MAX: usize = 2_000;
/// The maximum memory of such a regular expression in a rule.
const REGEX_BYTES_MAX: usize = 32 << 10;

/// The id of a TX variable. `TX:0` to `TX:9` have the ids 0 to 9.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct TxId(u32);

impl TxId {
    /// Returns the variable for a capture group. Group 0 is the whole match.
    pub(super) fn capture(group: usize) -> Option<Self> {
        u32::try_from(group)
            .ok()
            .filter(|group| *group < CAPTURES)
            .map(Self)
    }

    pub(super) fn index(self) -> usize {
        self.0 as usize
    }
}

/// The number of capture variables, `TX:0` to `TX:9`.
pub(super) const CAPTURES: u32 = 10;

/// The names of all TX variables that a rule set mentions, in lower case, since case is ignored.
#[derive(Debug, Clone)]
pub(super) struct Names {
    ids: AHashMap<Box<[u8]>, TxId>,
    names: Vec<Box<[u8]>>,
    /// The number of regular expressions that select names.
    regex_count: usize,
    /// The maximum memory of each of them.
    pub regex_bytes_max: usize,
}

impl Default for Names {
    fn default() -> Self {
        let mut names = Self {
            ids: AHashMap::new(),
            names: Vec::new(),
            regex_count: 0,
            regex_bytes_max: REGEX_BYTES_MAX,
        };
        for group in 0..CAPTURES {
            names.intern(group.to_string().as_bytes());
        }
        names
    }
}

impl Names {
    /// Interns a name, and returns its id.
    pub(super) fn intern(&mut self, name: &[u8]) -> TxId {
        let name = name.to_ascii_lowercase().into_boxed_slice();
        if let Some(id) = self.ids.get(&name) {
            return *id;
        }
        let id = TxId(u32::try_from(self.names.len()).unwrap_or(u32::MAX));
        self.ids.insert(name.clone(), id);
        self.names.push(name);
        id
    }

    /// Counts a regular expression that selects names. Fails if there are too many.
    pub(super) fn count_regex(&mut self) -> Result<(), RuleError> {
        self.regex_count += 1;
        if self.regex_count > REGEXES_MAX {
            return Err(RuleError::new(format!(
                "at most {REGEXES_MAX} targets may have a regular expression"
            )));
        }
        Ok(())
    }

    /// Returns the id of a lower-case name.
    pub(super) fn find(&self, name: &[u8]) -> Option<TxId> {
        self.ids.get(name).copied()
    }

    pub(super) fn name(&self, id: TxId) -> &[u8] {
        self.names
            .get(id.index())
            .map(AsRef::as_ref)
            .unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.names.len()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (TxId, &[u8])> {
        (0..).map(TxId).zip(self.names.iter().map(AsRef::as_ref))
    }
}
