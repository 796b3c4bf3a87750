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

/// An API key of the config.
#[derive(Debug)]
pub(crate) struct KnownKey {
    /// The key as the config stores it.
    pub(crate) stored: Arc<StoredKey>,
    /// A part of the digest, stored inline so that a look-up need not load the bucket's other keys.
    tag: u32,
    /// When this node last accepted the key, in seconds since the Unix epoch; 0 if it never did.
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
        Some(self.get(&key.digest)?.last_used_s.load(Relaxed).into()).filter(|at_s| *at_s > 0)
    }

    /// Replaces the keys of one config by the keys of the next. Only buckets with changes are
    /// copied.
    pub(crate) fn update(&mut self, old: &Keys, new: &Keys) {
        let with_bucket = |change| match change {
            KeyChange::Removed(key) => (bucket(&key.digest), false, key),
            KeyChange::Added(key) => (bucket(&key.digest), true, key),
        };
        let mut changes: Vec<(u16, bool, &Arc<StoredKey>)> =
            old.changes(new).map(with_bucket).collect();
        changes.sort_unstable_by_key(|(bucket, is_added, _)| (*bucket, *is_added));
        for changes in changes.chunk_by(|one, next| one.0 == next.0) {
            let bucket = changes[0].0;
            let (removed, added) =
                changes.split_at(changes.partition_point(|(_, is_added, _)| !is_added));
            let before = self.0.get(&bucket).map_or(&[][..], |keys| &keys[..]);
            let kept = before.iter().map(|key| &key.stored);
            let kept = kept.filter(|key| !removed.iter().any(|(.., gone)| Arc::ptr_eq(gone, key)));
            let known = |key: &Arc<StoredKey>| {
                let earlier = before
                    .iter()
                    .find(|earlier| earlier.stored.digest == key.digest);
                KnownKey::new(
                    key,
                    earlier.map_or(0, |earlier| earlier.last_used_s.load(Relaxed)),
                )
            };
            let keys: Arc<[KnownKey]> = kept
                .chain(added.iter().map(|(.., key)| *key))
                .map(known)
                .collect();
            match keys.is_empty() {
                true => self.0.remove(&bucket),
                false => self.0.insert(bucket, keys),
            };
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
        let stored = StoredObject {
            created: Revision(1),
            changed: Revision(1),
            doc: doc.as_bytes().into(),
        };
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
