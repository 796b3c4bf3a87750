//! An index of the keys whose names have a consumer, so that a report on one reads no other keys.

use std::collections::BTreeSet;

use base::{limit_key::consumer_in, random::mix_bits};
use parking_lot::{Mutex, MutexGuard};

use crate::{Key, KeyName};

/// The number of locks, so that workers rarely wait for each other.
const STRIPES: u8 = 32;

/// Keys, each after the [`digest`] of its consumer.
type Stripe = BTreeSet<(u64, Key)>;

/// Change a key's entry only while the key's shard is locked.
#[derive(Debug, Default)]
pub(crate) struct ConsumerIndex([Mutex<Stripe>; STRIPES as usize]);

/// Stands for the name of a consumer, so that the index needs no copy of it.
fn digest(consumer: &str) -> u64 {
    let bytes = consumer.bytes();
    bytes.fold(1, |digest, byte| mix_bits(digest ^ u64::from(byte)))
}

fn digest_in(name: Option<&KeyName>) -> Option<u64> {
    consumer_in(&name?.by).map(digest)
}

impl ConsumerIndex {
    fn lock(&self, digest: u64) -> MutexGuard<'_, Stripe> {
        let [low_byte, ..] = digest.to_le_bytes();
        self.0[usize::from(low_byte % STRIPES)].lock()
    }

    pub(crate) fn insert(&self, key: Key, name: &KeyName) {
        if let Some(digest) = digest_in(Some(name)) {
            self.lock(digest).insert((digest, key));
        }
    }

    pub(crate) fn remove(&self, key: Key, name: Option<&KeyName>) {
        if let Some(digest) = digest_in(name) {
            self.lock(digest).remove(&(digest, key));
        }
    }

    pub(crate) fn find(&self, consumer: &str) -> Vec<Key> {
        let digest = digest(consumer);
        let stripe = self.lock(digest);
        let entries = stripe.range((digest, Key::MIN)..=(digest, Key::MAX));
        entries.map(|(_, key)| *key).collect()
    }
}
