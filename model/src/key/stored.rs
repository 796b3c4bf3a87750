//! API keys in memory. A config can have a million of them, so they have a smaller form than other
//! objects. A node should need at most 340 MB for them, which `cargo xtask bench keys` measures.
//!
//! A key is one allocation of 128 bytes, which the config and the data plane share. All keys of a
//! consumer share its name, and a label or a rotation needs more allocations. Each index adds a
//! pointer. Times have 32 bits, so a key that expires does so in the year 2106 at the latest.
//!
//! The JSON document is regenerated for snapshots and the admin API. It is kept only if that would
//! give other bytes, because nodes compare bytes (docs/design/config.md#objects-as-bytes).
//!
//! Keys don't stay on disk behind a cache: an attacker could cause a read with each unknown key.

use std::{borrow::Borrow, cmp::Ordering, fmt, num::NonZeroU32, ops::Bound, sync::Arc};

use base::clock::Timestamp;
use compact_str::CompactString;
use imbl::{OrdMap, OrdSet, ordmap::DiffItem};
use serde::Serialize;

use super::{Key, KeyOrigin};
use crate::{Name, Revision, entry::StoredObject};

/// An API key in compact form. Its JSON document is regenerated from these fields on demand.
#[derive(PartialEq, Eq)]
pub struct StoredKey {
    /// The public id, which is also the name of the config object.
    name: CompactString,
    /// The consumer that the key belongs to.
    pub consumer: Name,
    /// See [`Key::digest`].
    pub digest: [u8; 32],
    /// See [`Key::pepper`]. 16 bits leave room for the origin.
    pepper: u16,
    origin: Option<KeyOrigin>,
    created: Revision,
    changed: Revision,
    /// Seconds since the Unix epoch.
    issued_at_s: u32,
    /// Seconds since the Unix epoch. `None` if the key never expires.
    expires_at_s: Option<NonZeroU32>,
    /// The last characters of the credential, or zeros if the key has no hint.
    hint: [u8; 4],
    extra: Option<Box<Extra>>,
}

/// The fields that only some keys have.
#[derive(Default, PartialEq, Eq)]
struct Extra {
    label: CompactString,
    links: Option<Box<Links>>,
    /// The original document, if regenerating it would give different bytes, for example because a
    /// newer version added fields.
    document: Option<Arc<[u8]>>,
}

/// The neighbours of a key that has taken part in a rotation.
#[derive(PartialEq, Eq)]
struct Links {
    replaces: Option<Name>,
    replaced_by: Option<Name>,
}

/// The fields of a [`Key`], in the order of canonical JSON.
#[derive(Serialize)]
struct Document<'k> {
    consumer: &'k Name,
    #[serde(with = "crate::hexadecimal")]
    digest: [u8; 32],
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_s: Option<NonZeroU32>,
    hint: &'k str,
    issued_at_s: u32,
    #[serde(skip_serializing_if = "str::is_empty")]
    label: &'k str,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<KeyOrigin>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pepper: Option<NonZeroU32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced_by: Option<&'k Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaces: Option<&'k Name>,
}

impl StoredKey {
    /// Creates the compact form of an object. `key` is its parsed document.
    pub(crate) fn new(name: &Name, key: Key, stored: &StoredObject) -> Self {
        // 32 bits last until the year 2106.
        let saturate = |at_s: u64| u32::try_from(at_s).unwrap_or(u32::MAX);
        let mut compact = Self {
            name: name.as_str().into(),
            consumer: key.consumer,
            digest: key.digest,
            pepper: u16::try_from(key.pepper).unwrap_or(u16::MAX),
            origin: key.origin,
            created: stored.created,
            changed: stored.changed,
            issued_at_s: saturate(key.issued_at_s),
            // An expiry of 0 becomes 1, because it must not turn into `None`, which never expires.
            expires_at_s: key
                .expires_at_s
                .and_then(|at_s| NonZeroU32::new(saturate(at_s).max(1))),
            hint: key.hint.as_bytes().try_into().unwrap_or_default(),
            extra: None,
        };

        if !key.label.is_empty() {
            compact.extra.get_or_insert_default().label = key.label;
        }
        if key.replaces.is_some() || key.replaced_by.is_some() {
            compact.extra.get_or_insert_default().links = Some(Box::new(Links {
                replaces: key.replaces,
                replaced_by: key.replaced_by,
            }));
        }

        // Documents are compared as bytes, so keep the original if the fields can't reproduce it.
        if compact.document() != stored.doc {
            compact.extra.get_or_insert_default().document = Some(stored.doc.clone());
        }
        compact
    }

    /// Returns a bound for a search in an index. Its id is empty, so it sorts before all keys with
    /// this consumer, and before all keys with this digest.
    fn lower_bound(consumer: Name, digest: [u8; 32]) -> Arc<Self> {
        Arc::new(Self {
            name: CompactString::default(),
            consumer,
            digest,
            pepper: 0,
            origin: None,
            created: Revision::default(),
            changed: Revision::default(),
            issued_at_s: 0,
            expires_at_s: None,
            hint: [0; 4],
            extra: None,
        })
    }

    /// Returns the public id of the key.
    pub fn id(&self) -> &str {
        &self.name
    }

    /// Returns the public id of the key as the name of an object.
    pub fn name(&self) -> Name {
        Name::new(&self.name).expect("the id is the copy of a name")
    }

    /// Returns the label that the operator has chosen. It can be empty.
    pub fn label(&self) -> &str {
        self.extra.as_ref().map_or("", |extra| extra.label.as_str())
    }

    /// Returns the last four characters of the credential, or an empty string if they are unknown.
    pub fn hint(&self) -> &str {
        std::str::from_utf8(&self.hint)
            .unwrap_or_default()
            .trim_end_matches('\0')
    }

    /// Returns the number of the pepper that the digest uses.
    pub fn pepper(&self) -> u32 {
        self.pepper.into()
    }

    /// Returns where the key came from, or `None` if it was stored below feature level 4.
    pub fn origin(&self) -> Option<KeyOrigin> {
        self.origin
    }

    fn links(&self) -> Option<&Links> {
        self.extra.as_ref()?.links.as_deref()
    }

    /// Returns the id of the key that the last rotation of this key has made.
    pub(super) fn replaced_by(&self) -> Option<&Name> {
        self.links()?.replaced_by.as_ref()
    }

    /// Returns the revision that last changed the key.
    pub fn changed(&self) -> Revision {
        self.changed
    }

    /// True if the key was rotated. Nothing else changes a key.
    pub fn is_rotated(&self) -> bool {
        self.changed > self.created
    }

    /// Returns when the key was issued.
    pub fn issued_at(&self) -> Timestamp {
        Timestamp::from_secs(self.issued_at_s.into())
    }

    /// Returns when the key expires.
    pub fn expires_at(&self) -> Option<Timestamp> {
        self.expires_at_s
            .map(|at_s| Timestamp::from_secs(at_s.get().into()))
    }

    /// Returns true if the key has expired at `now`.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at()
            .is_some_and(|expires_at| expires_at <= now)
    }

    /// Returns the fields of the document.
    pub(super) fn to_key(&self) -> Key {
        serde_json::from_slice(&self.document()).expect("the key was made from this document")
    }

    /// Returns the object, with exactly the document that it was created from.
    pub(crate) fn object(&self) -> StoredObject {
        StoredObject {
            created: self.created,
            changed: self.changed,
            doc: self.document(),
            outdated: None,
        }
    }

    /// Returns the original JSON document if it was kept, and otherwise regenerates it.
    fn document(&self) -> Arc<[u8]> {
        if let Some(document) = self.extra.as_ref().and_then(|extra| extra.document.clone()) {
            return document;
        }

        let document = Document {
            consumer: &self.consumer,
            digest: self.digest,
            expires_at_s: self.expires_at_s,
            hint: self.hint(),
            issued_at_s: self.issued_at_s,
            label: self.label(),
            origin: self.origin,
            pepper: NonZeroU32::new(self.pepper()),
            replaced_by: self.replaced_by(),
            replaces: self.links().and_then(|links| links.replaces.as_ref()),
        };
        serde_json::to_vec(&document)
            .expect("texts and numbers are plain JSON")
            .into()
    }
}

// The digest is left out because it is a secret.
impl fmt::Debug for StoredKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredKey")
            .field("name", &self.name)
            .field("consumer", &self.consumer)
            .field("changed", &self.changed)
            .finish_non_exhaustive()
    }
}

/// The API keys of a config, in the order of their ids. Cheap to clone.
#[derive(Clone, Default)]
pub struct Keys {
    /// The map's key and value point to the same [`StoredKey`]. The key orders the map, and the
    /// value lets a diff detect that an entry was replaced.
    ids: OrdMap<ById, ByAddress>,
    consumers: OrdSet<Indexed<Consumers>>,
    digests: OrdSet<Indexed<Digests>>,
}

/// The order of an index.
trait Order {
    fn compare(&self, left: &StoredKey, right: &StoredKey) -> Ordering;
}

#[derive(Clone)]
struct Consumers;

impl Order for Consumers {
    fn compare(&self, left: &StoredKey, right: &StoredKey) -> Ordering {
        left.consumer.cmp(&right.consumer)
    }
}

#[derive(Clone)]
struct Digests;

impl Order for Digests {
    fn compare(&self, left: &StoredKey, right: &StoredKey) -> Ordering {
        left.digest.cmp(&right.digest)
    }
}

/// An entry of an index. Keys that are equal in the order `O` are sorted by their ids.
#[derive(Clone)]
struct Indexed<O>(Arc<StoredKey>, O);

impl<O: Order> Ord for Indexed<O> {
    fn cmp(&self, other: &Self) -> Ordering {
        let ordering = self.1.compare(&self.0, &other.0);
        ordering.then_with(|| self.0.id().cmp(other.0.id()))
    }
}

impl<O: Order> PartialOrd for Indexed<O> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<O: Order> PartialEq for Indexed<O> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<O: Order> Eq for Indexed<O> {}

/// Compares keys by their ids, so that the map needs no copy of them.
#[derive(Clone)]
struct ById(Arc<StoredKey>);

impl Borrow<str> for ById {
    fn borrow(&self) -> &str {
        self.0.id()
    }
}

impl Ord for ById {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.id().cmp(other.0.id())
    }
}

impl PartialOrd for ById {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ById {
    fn eq(&self, other: &Self) -> bool {
        self.0.id() == other.0.id()
    }
}

impl Eq for ById {}

/// Compares keys by pointer. That makes [`Keys::changes`] fast, and lets it report reloaded keys.
#[derive(Clone)]
struct ByAddress(Arc<StoredKey>);

impl PartialEq for ByAddress {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A difference between two sets of keys.
#[derive(Debug, Clone, Copy)]
pub enum KeyChange<'k> {
    /// Only the older set has this key.
    Removed(&'k Arc<StoredKey>),
    /// Only the newer set has this key.
    Added(&'k Arc<StoredKey>),
}

impl Keys {
    /// Returns the key with this id.
    pub fn get(&self, id: &str) -> Option<&StoredKey> {
        self.ids.get(id).map(|key| &*key.0)
    }

    /// Returns the keys of a consumer, in the order of their ids. Reads no other keys.
    pub fn of_consumer<'k>(
        &'k self,
        consumer: &Name,
    ) -> impl Iterator<Item = &'k StoredKey> + use<'k> {
        let consumer = consumer.clone();
        let first = Indexed(StoredKey::lower_bound(consumer.clone(), [0; 32]), Consumers);
        self.consumers
            .range::<_, Indexed<Consumers>>(first..)
            .map(|key| &*key.0)
            .take_while(move |key| key.consumer == consumer)
    }

    /// Returns a key with this digest. It takes no constant time, so it must not authenticate.
    pub fn by_digest(&self, digest: &[u8; 32]) -> Option<&StoredKey> {
        let first = Indexed(StoredKey::lower_bound(Name::min(), *digest), Digests);
        let key = &*self.digests.get_next(&first)?.0;
        (key.digest == *digest).then_some(key)
    }

    /// Returns all keys.
    pub fn iter(&self) -> impl Iterator<Item = &StoredKey> {
        self.ids.values().map(|key| &*key.0)
    }

    /// Returns the keys whose ids are between these bounds.
    pub fn range<'k>(
        &'k self,
        ids: (Bound<&str>, Bound<&str>),
    ) -> impl Iterator<Item = &'k StoredKey> + use<'k> {
        self.ids.range::<_, str>(ids).map(|(_, key)| &*key.0)
    }

    /// Returns the number of keys.
    pub fn count(&self) -> usize {
        self.ids.len()
    }

    /// True if this is an unchanged clone of `other`.
    pub fn ptr_eq(&self, other: &Self) -> bool {
        self.ids.ptr_eq(&other.ids)
    }

    /// Returns the differences to a newer set, in time proportional to their number. A changed key
    /// appears as removed and added. So does an equal key that was reloaded from a snapshot, which
    /// lets the old copy be freed.
    pub fn changes<'k>(&'k self, newer: &'k Self) -> impl Iterator<Item = KeyChange<'k>> {
        let changes = self.ids.diff(&newer.ids).flat_map(|item| match item {
            DiffItem::Add(_, new) => [None, Some(KeyChange::Added(&new.0))],
            DiffItem::Remove(_, old) => [Some(KeyChange::Removed(&old.0)), None],
            DiffItem::Update {
                old: (_, old),
                new: (_, new),
            } => [
                Some(KeyChange::Removed(&old.0)),
                Some(KeyChange::Added(&new.0)),
            ],
        });
        changes.flatten()
    }

    /// Adds a key. An earlier key with its id must have been removed.
    pub(crate) fn insert(&mut self, key: StoredKey) {
        let key = Arc::new(key);
        self.consumers.insert(Indexed(key.clone(), Consumers));
        self.digests.insert(Indexed(key.clone(), Digests));
        self.ids.insert(ById(key.clone()), ByAddress(key));
    }

    /// Removes a key. Returns true if it existed.
    pub(crate) fn remove(&mut self, id: &str) -> bool {
        let Some(ByAddress(key)) = self.ids.remove(id) else {
            return false;
        };
        self.consumers.remove(&Indexed(key.clone(), Consumers));
        self.digests.remove(&Indexed(key, Digests));
        true
    }
}

impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        self.ptr_eq(other) || self.iter().eq(other.iter())
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Config, Kind, document};

    fn put(config: &mut Config, id: &str, doc: Arc<[u8]>) -> StoredObject {
        let stored = StoredObject::new(Kind::Key, Revision(3), Revision(4), doc);
        config.insert(Kind::Key, Name::new(id).unwrap(), stored.clone());
        stored
    }

    fn document_with(more: &str) -> Arc<[u8]> {
        format!(
            r#"{{"consumer":"c","digest":"{}",{more}}}"#,
            "ab".repeat(32)
        )
        .as_bytes()
        .into()
    }

    #[test]
    fn a_key_and_its_reference_counts_fit_into_128_bytes() {
        assert!(size_of::<StoredKey>() + 2 * size_of::<usize>() <= 128);
    }

    proptest! {
        #[test]
        fn the_document_of_an_issued_key_is_not_kept_in_memory(
            hint in "([!-~]{4})?", label in ".{0,40}", digest: [u8; 32], pepper in 0_u32..3,
            issued_at_s: u32, expires_at_s in prop::option::of(1..=u64::from(u32::MAX)),
            is_rotated: bool,
        ) {
            let consumer = Name::new("c").unwrap();
            let issued_at_s = issued_at_s.into();
            let hint = hint.into();
            let label = label.into();
            let key = Key {
                consumer,
                digest,
                pepper,
                hint,
                label,
                issued_at_s,
                expires_at_s,
                origin: is_rotated.then_some(KeyOrigin::SelfService),
                replaces: is_rotated.then(Name::min),
                replaced_by: is_rotated.then(Name::min),
            };
            let mut config = Config::default();
            let doc = document::canonical(&serde_json::to_value(&key).unwrap());
            let stored = put(&mut config, "k1", doc);
            prop_assert_eq!(Arc::strong_count(&stored.doc), 1);
            prop_assert_eq!(config.keys.get("k1").unwrap().object(), stored);
        }

        #[test]
        fn the_indexes_find_what_a_scan_finds(
            writes in prop::collection::vec(
                (0_u8..60, prop::option::of((0_u8..4, 0_u8..40))),
                0..150,
            ),
        ) {
            let mut config = Config::default();
            for (id, fields) in writes {
                let id = format!("k{id}");
                let Some((consumer, digest)) = fields else {
                    config.remove(Kind::Key, &Name::new(&id).unwrap());
                    continue;
                };
                let doc = serde_json::json!({
                    "consumer": format!("c{consumer}"),
                    "digest": base::hex::encode(&[digest; 32]),
                    "hint": "",
                    "issued_at_s": 1,
                });
                put(&mut config, &id, document::canonical(&doc));
            }

            let keys = &config.keys;
            for consumer in ["c", "c0", "c1", "c2", "c3", "c4"] {
                let consumer = Name::new(consumer).unwrap();
                let scanned = keys.iter().filter(|key| key.consumer == consumer);
                prop_assert!(keys.of_consumer(&consumer).eq(scanned));
            }
            for digest in 0..=40 {
                let scanned = keys.iter().find(|key| key.digest == [digest; 32]);
                prop_assert_eq!(keys.by_digest(&[digest; 32]), scanned);
            }
        }
    }

    #[test]
    fn unusual_documents_stay_the_same_byte_for_byte() {
        for (fields, is_expired) in [
            (r#""hint":"abcd","issued_at_s":1,"scopes":["new"]"#, false),
            (r#""issued_at_s":1, "hint":"abcd""#, false),
            (r#""hint":"a longer one","issued_at_s":99999999999"#, false),
            (r#""expires_at_s":0,"hint":"","issued_at_s":1"#, true),
            (
                r#""expires_at_s":4294967297,"hint":"","issued_at_s":1"#,
                false,
            ),
        ] {
            let mut config = Config::default();
            let stored = put(&mut config, "k1", document_with(fields));
            let key = config.keys.get("k1").unwrap();
            assert_eq!(
                (key.object(), key.is_expired(Timestamp::from_secs(1_000))),
                (stored, is_expired),
                "{fields}"
            );
        }
    }

    #[test]
    fn a_key_that_is_read_again_counts_as_a_change() {
        let doc = document_with(r#""hint":"","issued_at_s":1"#);
        let mut old = Config::default();
        for id in ["k1", "k2", "k3"] {
            put(&mut old, id, doc.clone());
        }
        let mut new = old.clone();
        put(&mut new, "k2", doc);
        assert_eq!(old, new);
        new.remove(Kind::Key, &Name::new("k3").unwrap());
        assert_ne!(old.keys, new.keys);
        let changes = old.keys.changes(&new.keys).map(|change| match change {
            KeyChange::Removed(key) => format!("-{}", key.id()),
            KeyChange::Added(key) => format!("+{}", key.id()),
        });
        assert_eq!(changes.collect::<Vec<_>>(), ["-k2", "+k2", "-k3"]);
    }
}
