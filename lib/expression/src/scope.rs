//! The names that an expression may use.

use std::{collections::BTreeSet, fmt, sync::Arc};

/// A name in a [`Scope`], such as `body` or `request.method`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    text: Box<str>,
    index: usize,
    is_lookup: bool,
    pub(crate) key: Option<Box<str>>,
    pub(crate) members: BTreeSet<Box<str>>,
}

impl Name {
    /// Returns the name as expressions write it: `request.method`.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the first part of the name: `request` of `request.method`.
    pub fn root(&self) -> &str {
        self.text.split('.').next().unwrap_or_default()
    }

    /// Returns the position of the name in its scope: 0 for the name that was added first.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Returns true if the name was added with [`Scope::lookup`].
    pub fn is_lookup(&self) -> bool {
        self.is_lookup
    }

    /// Returns the entry of a lookup that an expression reads, unless the expression computes it:
    /// `accept` for `request.headers['accept']`.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// Returns the members of a value that an expression reads or tests by a fixed name: `tier` for
    /// `caller.claims.tier`.
    pub fn members(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| &**member)
    }

    /// True if both names stand for the same value, or for the same entry of a lookup.
    pub(crate) fn is_same_value(&self, other: &Self) -> bool {
        self.index == other.index && self.key == other.key
    }
}

/// The names that an expression may use. All other names are reported when the expression is
/// compiled.
///
/// ```
/// let scope = expression::Scope::new()
///     .request()
///     .value("body")
///     .value("caller.id")
///     .value("caller.claims");
/// ```
#[derive(Debug, Clone, Default)]
pub struct Scope {
    names: Arc<Vec<Name>>,
    /// `None` if `secret()` is not allowed.
    pub(crate) secrets: Option<SecretStore>,
}

type FindSecret = dyn Fn(&str) -> Option<Vec<u8>> + Send + Sync;

/// Finds the value of a secret by its name.
#[derive(Clone)]
pub(crate) struct SecretStore(pub(crate) Arc<FindSecret>);

impl fmt::Debug for SecretStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretStore")
    }
}

impl Scope {
    /// Returns a scope without names.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a name that has a value, such as `body`, `request.method` or `steps.user.status`. The
    /// value may have any members. Expressions can only use names of letters, digits and `_`, with
    /// dots between them. If `caller.id` is the only name that begins with `caller`, then
    /// `caller.name` is unknown.
    #[must_use]
    pub fn value(self, name: &str) -> Self {
        self.with(name, false)
    }

    /// Adds a name whose entries are fetched one at a time, such as `request.headers` for
    /// `request.headers['accept']`. See [`Facts::entry`](crate::Facts::entry).
    #[must_use]
    pub fn lookup(self, name: &str) -> Self {
        self.with(name, true)
    }

    /// Adds the values of `request`, such as `request.method`, and lookups for `request.query`,
    /// `headers`, `params` and `cookies`.
    #[must_use]
    pub fn request(self) -> Self {
        self.value("request.method")
            .value("request.scheme")
            .value("request.host")
            .value("request.port")
            .value("request.authority")
            .value("request.path")
            .value("request.query_string")
            .value("request.address")
            .value("request.id")
            .lookup("request.query")
            .lookup("request.headers")
            .lookup("request.params")
            .lookup("request.cookies")
    }

    /// Adds `response.status`, and a lookup for `response.headers`.
    #[must_use]
    pub fn response(self) -> Self {
        self.value("response.status").lookup("response.headers")
    }

    /// Allows `secret('NAME')`. `find` returns the value of a secret. It is called when an
    /// expression is compiled, so a new value needs a new program.
    #[must_use]
    pub fn secrets(self, find: impl Fn(&str) -> Option<Vec<u8>> + Send + Sync + 'static) -> Self {
        Self {
            secrets: Some(SecretStore(Arc::new(find))),
            ..self
        }
    }

    /// Returns the names in the order in which they were added.
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    fn with(mut self, name: &str, is_lookup: bool) -> Self {
        let index = self.names.len();
        Arc::make_mut(&mut self.names).push(Name {
            text: name.into(),
            index,
            is_lookup,
            key: None,
            members: BTreeSet::new(),
        });
        self
    }
}
