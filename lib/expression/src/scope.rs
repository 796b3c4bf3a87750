//! The names that an expression may use.

use std::{collections::BTreeSet, fmt, sync::Arc};

/// The values that a name of a [`Scope`] can have. This affects only warnings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Domain {
    /// Values of any type.
    Any,
    /// `true` and `false`.
    Boolean,
    /// Any bytes.
    Bytes,
    /// Any number.
    Number,
    /// A TCP port.
    Port,
    /// An HTTP status code.
    Status,
    /// Any text.
    Text,
    /// A list of texts.
    Texts,
    /// The name of an object of the config.
    Name,
    /// A list of such names.
    Names,
    /// An HTTP method.
    Method,
    /// `http` or `https`.
    Scheme,
    /// A normalized host.
    Host,
    /// A host in lower case, with an optional port.
    Authority,
    /// A normalized path.
    Path,
    /// An encoded query without its `?`.
    Query,
    /// An IP address as a text.
    Address,
    /// The entries of a lookup of headers: texts, or a list for `Set-Cookie`.
    Header,
}

/// A name in a [`Scope`], such as `body` or `request.method`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    text: Box<str>,
    index: usize,
    is_lookup: bool,
    pub(crate) domain: Domain,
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
        self.value_in(name, Domain::Any)
    }

    /// Like [`value`](Self::value). A comparison with a constant outside `domain` gets a warning.
    #[must_use]
    pub fn value_in(self, name: &str, domain: Domain) -> Self {
        self.with(name, domain, false)
    }

    /// Adds a name whose entries are fetched one at a time, such as `request.headers` for
    /// `request.headers['accept']`. See [`Facts::entry`](crate::Facts::entry).
    #[must_use]
    pub fn lookup(self, name: &str) -> Self {
        self.lookup_in(name, Domain::Any)
    }

    /// Like [`lookup`](Self::lookup), for entries whose values are in `domain`.
    #[must_use]
    pub fn lookup_in(self, name: &str, domain: Domain) -> Self {
        self.with(name, domain, true)
    }

    /// Adds the values of `request`, such as `request.method`, and lookups for `request.query`,
    /// `headers`, `params` and `cookies`.
    #[must_use]
    pub fn request(self) -> Self {
        self.value_in("request.method", Domain::Method)
            .value_in("request.scheme", Domain::Scheme)
            .value_in("request.host", Domain::Host)
            .value_in("request.port", Domain::Port)
            .value_in("request.authority", Domain::Authority)
            .value_in("request.path", Domain::Path)
            .value_in("request.query_string", Domain::Query)
            .value_in("request.address", Domain::Address)
            .value_in("request.id", Domain::Text)
            .lookup_in("request.query", Domain::Text)
            .lookup_in("request.headers", Domain::Header)
            .lookup_in("request.params", Domain::Text)
            .lookup_in("request.cookies", Domain::Text)
    }

    /// Adds `response.status`, and a lookup for `response.headers`.
    #[must_use]
    pub fn response(self) -> Self {
        self.value_in("response.status", Domain::Status)
            .lookup_in("response.headers", Domain::Header)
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

    fn with(mut self, name: &str, domain: Domain, is_lookup: bool) -> Self {
        let index = self.names.len();
        Arc::make_mut(&mut self.names).push(Name {
            text: name.into(),
            index,
            is_lookup,
            domain,
            key: None,
            members: BTreeSet::new(),
        });
        self
    }
}
