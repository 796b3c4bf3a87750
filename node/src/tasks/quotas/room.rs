//! Shares a full store of quotas among the policies, by the rule of the limiter's table: the policy
//! with the most keys loses its least used ones. The keys of consumers go last, because clients
//! can't invent them. See ADR 0015.

use std::{cmp::Reverse, collections::BTreeMap};

use base::clock::Timestamp;
use limits::Period;
use model::{
    Config, Usage,
    usage::{KEYS_MAX, QuotaUsage, consumer_in},
};

/// Decides which new keys enter the store, and which stored keys leave it for them.
pub(super) struct Room<'u> {
    config: &'u Config,
    /// The number of stored keys. Resets can raise it above [`KEYS_MAX`].
    keys: usize,
    /// The keys that any policy may replace.
    obsolete: Vec<u64>,
    shares: BTreeMap<(Origin, String), Share<'u>>,
    /// `None` if the clock is not reliable.
    now: Option<Timestamp>,
    deletions: Vec<u64>,
}

/// Who decides that a key exists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// The key may be invented, such as an address or a header.
    Client,
    /// The key has a consumer or an API key.
    Admin,
}

impl Origin {
    fn from_description(by: &str) -> Self {
        if consumer_in(by).is_some() || by.starts_with("key ") {
            Self::Admin
        } else {
            Self::Client
        }
    }
}

/// The keys of one policy with one origin.
#[derive(Default)]
struct Share<'u> {
    /// The least valuable key is the last.
    stored: Vec<&'u QuotaUsage>,
    added: usize,
}

impl Share<'_> {
    fn keys(&self) -> usize {
        self.stored.len() + self.added
    }
}

/// True if the store has no room for a new key of the policy with the most keys.
pub(crate) fn is_full(usage: &Usage, config: &Config) -> bool {
    let needed = || usage.iter().filter(|used| !is_obsolete(used, config));
    usage.key_count() >= KEYS_MAX && needed().count() >= KEYS_MAX
}

/// True if the policy was deleted, or the quota was reset and not used since.
fn is_obsolete(used: &QuotaUsage, config: &Config) -> bool {
    (used.is_quota() && used.counts.is_empty()) || !has_policy(config, &used.policy)
}

fn has_policy(config: &Config, policy: &str) -> bool {
    config.policies.get(policy).is_some()
}

fn has_ended(used: &QuotaUsage, now: Option<Timestamp>) -> bool {
    now.is_some_and(|now| Timestamp::from_secs(used.ends_at_s) + Period::END_GRACE < now)
}

impl<'u> Room<'u> {
    pub(super) fn new(usage: &'u Usage, config: &'u Config, now: Option<Timestamp>) -> Self {
        let mut obsolete = Vec::new();
        let mut by_policy = BTreeMap::<_, Vec<&QuotaUsage>>::new();
        for used in usage.iter() {
            if is_obsolete(used, config) {
                obsolete.push(used.key);
            } else {
                let owner = (Origin::from_description(&used.by), &used.policy);
                by_policy.entry(owner).or_default().push(used);
            }
        }

        let mut shares = BTreeMap::new();
        for ((origin, policy), mut stored) in by_policy {
            // Old periods go first, and then the least used part of a quota, in millionths.
            stored.sort_by_cached_key(|used| {
                let part = used.total().saturating_mul(1_000_000) / used.limit.max(1);
                let is_current = !has_ended(used, now);
                (if is_current { u64::MAX } else { used.ends_at_s }, part)
            });
            stored.reverse();
            shares.insert((origin, policy.clone()), Share { stored, added: 0 });
        }
        Self {
            config,
            keys: usage.key_count(),
            obsolete,
            shares,
            now,
            deletions: Vec::new(),
        }
    }

    /// Takes the room for a new key of a policy, such as `consumer acme`. Returns false if it gets
    /// none.
    pub(super) fn take(&mut self, policy: &str, by: &str) -> bool {
        let owner = (Origin::from_description(by), policy.to_owned());
        while self.keys >= KEYS_MAX {
            let Some(key) = self.find_victim(&owner) else {
                return false;
            };
            self.deletions.push(key);
            self.keys -= 1;
        }
        self.keys += 1;
        self.shares.entry(owner).or_default().added += 1;
        true
    }

    /// Removes and returns the stored key that makes room for a key of this share.
    fn find_victim(&mut self, owner: &(Origin, String)) -> Option<u64> {
        let (origin, policy) = owner;
        if !has_policy(self.config, policy) {
            return None;
        }
        if let Some(key) = self.obsolete.pop() {
            return Some(key);
        }

        let own_keys = self.shares.get(owner).map_or(0, Share::keys);
        let candidates = self.shares.iter_mut().filter(|((other, _), share)| {
            let is_larger = other == origin && share.keys() > own_keys + 1;
            !share.stored.is_empty() && (other < origin || is_larger)
        });
        let victim =
            match candidates.max_by_key(|((other, _), share)| (Reverse(*other), share.keys())) {
                Some((_, share)) => share.stored.pop(),
                None => {
                    let own = &mut self.shares.get_mut(owner)?.stored;
                    own.pop_if(|used| has_ended(used, self.now))
                }
            };
        victim.map(|used| used.key)
    }

    /// Returns the stored keys that must be deleted before the new ones are reported.
    pub(super) fn into_deletions(self) -> Vec<u64> {
        self.deletions
    }
}

#[cfg(test)]
mod tests {
    use model::{
        Kind, Name, NodeId, Op,
        usage::{Count, NodeProcess},
    };

    use super::*;

    const NOW: Option<Timestamp> = Some(Timestamp::from_micros(10 * 86_400_000_000));

    fn config() -> Config {
        Config::default().with_ops(&["free", "paid"].map(|name| Op::Put {
            kind: Kind::Policy,
            name: Name::new(name).unwrap(),
            doc: br#"{"type":"quota"}"#.as_slice().into(),
        }))
    }

    /// Returns the usage of a key in the current period, or with `used` 0 after a reset.
    fn current(key: u64, policy: &str, used: u64) -> QuotaUsage {
        let process = NodeProcess {
            node: NodeId(1),
            at_ms: 1,
        };
        let count = (used > 0).then_some((process, Count { refunds: 0, used }));
        QuotaUsage {
            key,
            period: 24,
            ends_at_s: 31 * 86_400,
            policy: policy.to_owned(),
            limit: 10,
            counts: count.into_iter().collect(),
            ..QuotaUsage::default()
        }
    }

    fn ended(key: u64, policy: &str) -> QuotaUsage {
        QuotaUsage {
            ends_at_s: 2 * 86_400,
            ..current(key, policy, 9)
        }
    }

    #[test]
    fn a_full_store_loses_its_least_valuable_key_and_never_one_of_a_smaller_policy() {
        let mut flooded = Usage::default();
        for key in 1..=KEYS_MAX as u64 {
            flooded.insert(current(key, "free", 2));
        }
        flooded.insert(current(7, "free", 1));

        let config = config();
        for (stored, policy, deleted) in [
            (current(1, "paid", 1), "paid", Some(7)),
            (current(1, "paid", 1), "free", None),
            (ended(1, "paid"), "free", None),
            (ended(1, "paid"), "paid", Some(7)),
            (ended(1, "free"), "paid", Some(1)),
            (ended(1, "free"), "free", Some(1)),
            (current(1, "paid", 0), "free", Some(1)),
            (current(1, "deleted", 9), "free", Some(1)),
            (current(1, "paid", 1), "deleted", None),
        ] {
            let mut usage = flooded.clone();
            usage.insert(stored.clone());
            let mut room = Room::new(&usage, &config, NOW);
            assert_eq!(
                room.take(policy, ""),
                deleted.is_some(),
                "{stored:?} {policy}"
            );
            assert_eq!(
                room.into_deletions(),
                deleted.as_slice(),
                "{stored:?} {policy}"
            );
        }

        let mut room = Room::new(&flooded, &config, NOW);
        let taken = (0..KEYS_MAX).filter(|_| room.take("paid", "")).count();
        assert_eq!(taken, KEYS_MAX / 2);
        assert!(is_full(&flooded, &config) && !is_full(&flooded, &Config::default()));
    }

    #[test]
    fn invented_keys_take_no_room_from_consumers_however_many_there_are() {
        let mut usage = Usage::default();
        for key in 1..=KEYS_MAX as u64 {
            usage.insert(QuotaUsage {
                by: format!("consumer c{key}"),
                ..current(key, "paid", 1)
            });
        }
        usage.insert(current(7, "free", 9));

        let config = config();
        let mut room = Room::new(&usage, &config, NOW);
        assert!(!room.take("free", "address 192.0.2.1"));
        assert!(room.take("paid", "consumer new"));
        assert_eq!(room.into_deletions(), [7]);
    }
}
