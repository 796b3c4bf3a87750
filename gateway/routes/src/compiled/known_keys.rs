//! Finds API keys by their digests, and remembers when each key was last used.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use ahash::RandomState;
use base::clock::Timestamp;
use gateway_core::support::Map;
use model::key::{KeyChange, Keys, StoredKey};

/// The HMAC-SHA256 of an API key, with a pepper as its key.
pub(crate) type Digest = [u8; 32];

/// The value of `last_used_s` for a key that this node has never accepted.
const NEVER_USED: u32 = 0;

/// An API key of the config.
#[derive(Debug)]
pub(crate) struct KnownKey {
    /// The key as the config stores it.
    pub(crate) stored: Arc<StoredKey>,
    /// A part of the digest, stored inline so that a look-up need not load the bucket's other keys.
    tag: u32,
    /// When this node last accepted the key, in seconds since the Unix epoch, or [`NEVER_USED`].
    last_used_s: AtomicU32,
}

impl KnownKey {
    fn new(stored: &Arc<StoredKey>, last_used_s: u32) -> Self {
        Self {
            stored: stored.clone(),
            tag: tag(&stored.digest),
            last_used_s: last_used_s.into(),
        }
    }

    /// Records a use of the key. Writes at most once a second, to limit contention between workers.
    pub(crate) fn record_use(&self, now: Timestamp) {
        let now_s = u32::try_from(now.as_secs()).unwrap_or(u32::MAX);
        if self.last_used_s.load(Relaxed) != now_s {
            self.last_used_s.store(now_s, Relaxed);
        }
    }
}

/// The API keys of a config, bucketed by the first two bytes of their digests. With a million keys,
/// a bucket holds about 15. An attacker can't flood one bucket without knowing the pepper.
#[derive(Clone)]
pub(crate) struct KnownKeys(Map<u16, Arc<[KnownKey]>>);

/// A key that a new config adds or removes.
struct BucketChange<'k> {
    bucket: u16,
    is_added: bool,
    key: &'k Arc<StoredKey>,
}

fn bucket(digest: &Digest) -> u16 {
    u16::from_le_bytes([digest[0], digest[1]])
}

fn tag(digest: &Digest) -> u32 {
    u32::from_le_bytes([digest[2], digest[3], digest[4], digest[5]])
}

impl KnownKeys {
    /// Creates an empty set of keys.
    pub(crate) fn new(hasher: RandomState) -> Self {
        Self(Map::with_hasher(hasher))
    }

    /// Returns the key with this digest.
    pub(crate) fn get(&self, digest: &Digest) -> Option<&KnownKey> {
        let tag = tag(digest);
        self.0
            .get(&bucket(digest))?
            .iter()
            .find(|key| key.tag == tag && key.stored.digest == *digest)
    }

    /// Returns when this node last accepted a key, in seconds since the Unix epoch. `None` if it
    /// never did.
    pub(crate) fn last_used_s(&self, key: &StoredKey) -> Option<u64> {
        match self.get(&key.digest)?.last_used_s.load(Relaxed) {
            NEVER_USED => None,
            seconds => Some(seconds.into()),
        }
    }

    /// Replaces the keys of one config by the keys of the next. Only buckets with changes are
    /// copied.
    pub(crate) fn update(&mut self, old: &Keys, new: &Keys) {
        let mut changes = Vec::new();
        for change in old.changes(new) {
            let is_added = matches!(change, KeyChange::Added(_));
            let (KeyChange::Added(key) | KeyChange::Removed(key)) = change;
            changes.push(BucketChange {
                bucket: bucket(&key.digest),
                is_added,
                key,
            });
        }

        changes.sort_unstable_by_key(|change| (change.bucket, change.is_added));
        for changes in changes.chunk_by(|a, b| a.bucket == b.bucket) {
            self.update_bucket(changes[0].bucket, changes);
        }
    }

    /// Rebuilds one bucket. `changes` must have the removals first. A key that keeps its digest
    /// also keeps the time of its last use.
    fn update_bucket(&mut self, bucket: u16, changes: &[BucketChange<'_>]) {
        let (removed, added) = changes.split_at(changes.partition_point(|change| !change.is_added));
        let before = self.0.get(&bucket).map_or(&[][..], |keys| &keys[..]);
        // A removed key comes from the old config, whose `Arc`s the bucket shares.
        let remaining = before
            .iter()
            .map(|key| &key.stored)
            .filter(|key| !removed.iter().any(|change| Arc::ptr_eq(change.key, key)));

        let mut keys = Vec::new();
        for key in remaining.chain(added.iter().map(|change| change.key)) {
            let earlier = before.iter().find(|old| old.stored.digest == key.digest);
            let last_used_s = earlier.map_or(NEVER_USED, |old| old.last_used_s.load(Relaxed));
            keys.push(KnownKey::new(key, last_used_s));
        }

        if keys.is_empty() {
            self.0.remove(&bucket);
        } else {
            self.0.insert(bucket, keys.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use base::hex;
    use model::{Config, Kind, Name, Revision, config::StoredObject};

    use super::*;

    /// Returns digests that differ only in their last byte.
    fn digest(number: u8) -> Digest {
        let mut digest = [7; 32];
        digest[31] = number;
        digest
    }

    fn put(config: &mut Config, number: u8, issued_at_s: u64) {
        let digest = hex::encode(&digest(number));
        let doc = format!(
            r#"{{"consumer":"c","digest":"{digest}","hint":"","issued_at_s":{issued_at_s}}}"#
        );
        let stored = StoredObject::new(Kind::Key, Revision(1), Revision(1), doc.as_bytes().into());
        config.insert(Kind::Key, Name::new(&format!("k{number}")).unwrap(), stored);
    }

    #[test]
    fn keys_of_one_bucket_change_independently_and_keep_their_last_use() {
        let mut old = Config::default();
        for number in 1..=3 {
            put(&mut old, number, 1);
        }
        let mut known = KnownKeys::new(RandomState::new());
        known.update(&Keys::default(), &old.keys);
        for number in 1..=3 {
            known
                .get(&digest(number))
                .unwrap()
                .record_use(Timestamp::from_secs(number.into()))
        }

        let mut new = old.clone();
        new.remove(Kind::Key, &Name::new("k1").unwrap());
        put(&mut new, 2, 9);
        put(&mut new, 4, 1);
        known.update(&old.keys, &new.keys);
        assert!(known.get(&digest(1)).is_none());
        assert_eq!(
            *known.get(&digest(2)).unwrap().stored,
            *new.keys.get("k2").unwrap()
        );
        let uses: Vec<_> = new.keys.iter().map(|key| known.last_used_s(key)).collect();
        assert_eq!(uses, [Some(2), Some(3), None]);

        known.update(&new.keys, &Keys::default());
        assert!(known.0.is_empty());
    }
}
