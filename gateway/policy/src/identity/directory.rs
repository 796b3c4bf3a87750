//! Config look-ups for policies.

use base::{clock::Timestamp, hash_secret::HashSecret};
use model::{Config, Consumer, Name, Owner, Revision, key::StoredKey, route::Labels};

use super::caller::{AccessToken, Caller};

/// The keys, consumers and revocations of all owners. Policies get a [`ScopedDirectory`] instead.
pub trait Directory {
    /// The config that is served.
    fn config(&self) -> &Config;

    /// The API key with this credential.
    fn key(&self, credential: &str) -> Option<&StoredKey>;

    /// Records that a policy has accepted this API key, unless the request is only explained or
    /// tried.
    fn record_use(&self, key: &StoredKey, now: Timestamp);

    /// The API key with this id.
    fn key_named(&self, id: &str) -> Option<&StoredKey>;

    /// True if the cluster still has this key for tokens or sessions.
    fn has_rotating_key(&self, id: &str) -> bool;

    /// True if the token was revoked.
    fn is_revoked(&self, token: &AccessToken) -> bool;

    /// The consumer of this owner with this name or alias.
    fn consumer(&self, owner: Owner<'_>, name_or_alias: &str) -> Option<(&Name, &Consumer)>;

    /// The secret for hashing rate limit keys. It is the same on all nodes.
    fn rate_secret(&self) -> HashSecret;
}

/// Where an expression finds `caller.labels`. They are only looked up when they are read.
#[derive(Debug, Clone, Copy)]
pub enum LabelSource<'a> {
    /// No consumer has labels.
    None,
    /// The config, and the owner of the expression. The consumers of other owners have no labels:
    /// a team must neither read the platform's labels, nor forge labels for shared policies.
    Config(&'a Config, Owner<'a>),
    /// A copy of the caller's labels.
    Copy(&'a Labels),
}

impl<'a> LabelSource<'a> {
    /// Returns the labels of the caller's consumer.
    pub(crate) fn find(self, consumer: &Name) -> Option<&'a Labels> {
        match self {
            Self::Config(config, owner) if config.owner(consumer.as_str()) == owner => {
                Some(&config.consumers.get(consumer)?.spec.labels)
            }
            Self::Copy(labels) => Some(labels),
            Self::Config(..) | Self::None => None,
        }
    }
}

/// The directory as the running policy sees it. It has only the keys, consumers and groups of the
/// policy's owner (docs/design/config.md#owners).
#[derive(Clone, Copy)]
pub struct ScopedDirectory<'a> {
    all: &'a dyn Directory,
    /// The owner of the running policy.
    pub(crate) owner: Owner<'a>,
}

impl<'a> ScopedDirectory<'a> {
    /// Creates the directory of the platform.
    #[inline]
    pub(crate) fn new(all: &'a dyn Directory) -> Self {
        Self {
            all,
            owner: Owner::Platform,
        }
    }

    /// Returns the API key with this credential.
    #[inline]
    pub fn key(&self, credential: &str) -> Option<&'a StoredKey> {
        self.all
            .key(credential)
            .filter(|key| self.includes(&key.consumer))
    }

    /// Returns the API key with this id.
    pub fn key_named(&self, id: &str) -> Option<&'a StoredKey> {
        self.all
            .key_named(id)
            .filter(|key| self.includes(&key.consumer))
    }

    /// Returns the API keys of a consumer.
    pub fn keys_of(&self, consumer: &Name) -> Vec<&'a StoredKey> {
        if !self.includes(consumer) {
            return Vec::new();
        }
        self.all.config().keys.of_consumer(consumer).collect()
    }

    /// Returns the consumer with this name or alias.
    #[inline]
    pub fn consumer(&self, name_or_alias: &str) -> Option<(&'a Name, &'a Consumer)> {
        self.all.consumer(self.owner, name_or_alias)
    }

    /// Returns the revision that has last changed this consumer, of whichever owner.
    pub fn consumer_revision(&self, name: &Name) -> Option<Revision> {
        Some(self.all.config().consumers.get(name)?.changed)
    }

    /// Returns the labels that the expressions of this owner may read.
    pub(crate) fn labels(&self) -> LabelSource<'a> {
        LabelSource::Config(self.all.config(), self.owner)
    }

    /// Returns the name of the group with this name or alias.
    pub fn group(&self, name_or_alias: &str) -> Option<&'a Name> {
        self.all.config().group(self.owner, name_or_alias)
    }

    /// Returns the owner of the object with this name.
    pub fn owner_of<'n>(&self, name: &'n Name) -> Owner<'n> {
        self.all.config().owner(name.as_str())
    }

    /// See [`Config::team_start_s`].
    #[inline]
    pub fn team_start_s(&self, name: &Name) -> Option<u64> {
        self.all.config().team_start_s(name.as_str())
    }

    /// Returns the revision that serves the request.
    pub fn revision(&self) -> Revision {
        self.all.config().revision
    }

    /// See [`Directory::record_use`].
    #[inline]
    pub fn record_use(&self, key: &StoredKey, now: Timestamp) {
        self.all.record_use(key, now);
    }

    /// True if the token was revoked.
    #[inline]
    pub fn is_revoked(&self, token: &AccessToken) -> bool {
        self.all.is_revoked(token)
    }

    /// See [`Directory::rate_secret`].
    #[inline]
    pub fn rate_secret(&self) -> HashSecret {
        self.all.rate_secret()
    }

    /// If the caller is another owner's consumer, removes that consumer with its key and groups.
    /// Returns the original caller in this case.
    pub(crate) fn hide_foreign(&self, caller: &mut Option<Caller<'a>>) -> Option<Box<Caller<'a>>> {
        let consumer = caller.as_ref()?.consumer.as_ref()?;
        if self.includes(consumer) {
            return None;
        }

        let original = caller.take()?;
        // Only policies of the platform verify tokens.
        if original.token.is_some()
            || original
                .found_by
                .as_ref()
                .is_some_and(|policy| self.all.config().belongs_to(self.owner, policy))
        {
            let groups = original.groups.iter().filter(|group| self.includes(group));
            *caller = Some(Caller {
                consumer: None,
                key: None,
                groups: groups.cloned().collect(),
                ..original.clone()
            });
        }
        Some(Box::new(original))
    }

    #[inline]
    fn includes(&self, name: &Name) -> bool {
        self.all.config().belongs_to(self.owner, name.as_str())
    }
}
