//! Shares the store of quotas among the policies. Keys that clients can invent get a limited part
//! of it, and never displace a key of another policy (docs/design/limits.md#stored-quotas).
//!
//! A policy gets a third of the store for keys that clients can invent, and never more than it
//! leaves free. Only keys of consumers displace them. The node that needs room proposes the
//! deletions, so applying the log needs only the capacity. A team with half of the store does not
//! get the last tenth, because taking room back would delete its bills.
//!
//! Why not evict keys: the store can't tell a flood from a large paid quota, so an attacker could
//! delete a bill.

use std::collections::BTreeMap;

use base::clock::Timestamp;
use limits::Period;
use model::{
    Config, Usage,
    owner::team_prefix,
    usage::{KEYS_MAX, QuotaUsage, consumer_in},
};

/// The maximum number of a policy's keys that clients can invent. A policy with that many leaves
/// room for as many of another policy.
pub(crate) const INVENTED_KEYS_MAX: usize = KEYS_MAX / 3;
/// The last free keys of the store. A team that has half of the store leaves them to other owners.
const RESERVED_KEYS: usize = KEYS_MAX / 10;

/// Decides which new keys enter the store, and which stored keys leave it for them.
pub(crate) struct Room<'u> {
    config: &'u Config,
    /// The maximum number of keys.
    capacity: usize,
    /// The number of stored keys. Resets can raise it above `capacity`.
    keys: usize,
    /// The keys that any policy may replace.
    obsolete: Vec<u64>,
    shares: BTreeMap<Owner, Share<'u>>,
    /// `None` if the clock is not reliable.
    now: Option<Timestamp>,
    deletions: Vec<u64>,
}

/// The origin and the policy of the keys in a [`Share`].
type Owner = (Origin, String);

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

/// True if the policy was deleted, or the quota was reset and not used since.
fn is_obsolete(used: &QuotaUsage, config: &Config) -> bool {
    (used.is_quota() && used.counts.is_empty()) || !has_policy(config, used.unmarked_policy())
}

fn has_policy(config: &Config, policy: &str) -> bool {
    config.policies.get(policy).is_some()
}

fn has_ended(used: &QuotaUsage, now: Option<Timestamp>) -> bool {
    now.is_some_and(|now| Timestamp::from_secs(used.ends_at_s) + Period::END_GRACE < now)
}

/// False if a [`Room`] for [`KEYS_MAX`] keys would have no full policy. Reads no key.
pub(crate) fn may_have_full_policy(usage: &Usage) -> bool {
    let keys = usage.key_count();
    let invented_max = keys - usage.consumer_key_count();
    keys >= KEYS_MAX - RESERVED_KEYS
        || invented_max >= INVENTED_KEYS_MAX
        || keys + invented_max >= KEYS_MAX
}

impl<'u> Room<'u> {
    pub(crate) fn new(
        usage: &'u Usage,
        config: &'u Config,
        capacity: usize,
        now: Option<Timestamp>,
    ) -> Self {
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
            capacity,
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
        if !has_policy(self.config, policy) {
            return false;
        }

        let owner = (Origin::from_description(by), policy.to_owned());
        if !self.may_grow(&owner) && !self.displace(&owner) {
            return false;
        }
        while self.keys >= self.capacity {
            if let Some(key) = self.obsolete.pop() {
                self.delete(key);
            } else if !self.displace(&owner) {
                return false;
            }
        }

        self.keys += 1;
        self.shares.entry(owner).or_default().added += 1;
        true
    }

    /// Returns the policies whose new keys get room only in place of other keys.
    pub(crate) fn full_policies(&self) -> impl Iterator<Item = &str> {
        let full = self.shares.keys().filter(|owner| !self.may_grow(owner));
        full.map(|(_, policy)| policy.as_str())
    }

    /// True if a share may get a further key without the loss of any usage.
    fn may_grow(&self, owner: &Owner) -> bool {
        let needed = self.keys - self.obsolete.len();
        if needed >= self.capacity || self.full_team(&owner.1).is_some() {
            return false;
        }

        // A share leaves as much room as it has, so that several floods can't fill the store either
        // (the dynamic threshold of Choudhury and Hahne, 1998).
        let own = self.shares.get(owner).map_or(0, Share::keys);
        owner.0 == Origin::Admin || (own < INVENTED_KEYS_MAX && needed + own < KEYS_MAX)
    }

    /// Returns the team of a policy, if that team may have no further keys.
    fn full_team<'p>(&self, policy: &'p str) -> Option<&'p str> {
        if self.keys - self.obsolete.len() < KEYS_MAX - RESERVED_KEYS {
            return None;
        }

        let team = self.config.owner(policy).team()?;
        let mut keys = 0;
        for origin in [Origin::Client, Origin::Admin] {
            // The slash follows the dot in ASCII.
            let policies = (origin, format!("{team}."))..(origin, format!("{team}/"));
            for (_, share) in self.shares.range(policies) {
                keys += share.keys();
            }
        }
        (keys >= KEYS_MAX / 2).then_some(team)
    }

    /// Deletes a key in favor of a new key of this share. Returns false if none may be deleted.
    fn displace(&mut self, owner: &Owner) -> bool {
        let full_team = self.full_team(&owner.1);
        let invented = self.shares.iter_mut().filter(|((origin, policy), share)| {
            let is_within_reach = full_team.is_none() || full_team == team_prefix(policy);
            owner.0 == Origin::Admin
                && *origin == Origin::Client
                && !share.stored.is_empty()
                && is_within_reach
        });
        let victim = match invented.max_by_key(|(_, share)| share.keys()) {
            Some((_, largest)) => largest.stored.pop(),
            None => self
                .shares
                .get_mut(owner)
                .and_then(|own| own.stored.pop_if(|used| has_ended(used, self.now))),
        };
        let Some(victim) = victim else {
            return false;
        };
        self.delete(victim.key);
        true
    }

    fn delete(&mut self, key: u64) {
        self.deletions.push(key);
        self.keys -= 1;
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
        Config::default().with_ops(&["free", "trial", "demo", "paid"].map(|name| Op::Put {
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

    fn of_consumer(used: QuotaUsage) -> QuotaUsage {
        QuotaUsage {
            by: "consumer acme".to_owned(),
            ..used
        }
    }

    /// Offers more invented keys than the store can hold, and returns how many get room.
    fn flood(room: &mut Room<'_>, policy: &str) -> usize {
        (0..=KEYS_MAX).filter(|_| room.take(policy, "")).count()
    }

    #[test]
    fn a_flood_takes_neither_keys_nor_room_from_a_larger_policy() {
        let mut usage = Usage::default();
        for key in 1..=30_000 {
            usage.insert(ended(key, "paid"));
            usage.insert(current(30_000 + key, "paid", 1));
        }

        let config = config();
        let mut room = Room::new(&usage, &config, KEYS_MAX, NOW);
        assert_eq!(flood(&mut room, "free"), INVENTED_KEYS_MAX);
        assert_eq!(Vec::from_iter(room.full_policies()), ["free"]);
        assert!((60_000..INVENTED_KEYS_MAX).all(|_| room.take("paid", "")));
        assert!(room.into_deletions().is_empty());
    }

    #[test]
    fn the_keys_of_many_consumers_need_no_search_for_a_full_policy() {
        let mut usage = Usage::default();
        let keys = 1..=INVENTED_KEYS_MAX as u64;
        for key in keys.clone() {
            usage.insert(current(key, "paid", 1));
        }
        assert!(may_have_full_policy(&usage));

        for key in keys.step_by(100) {
            usage.insert(of_consumer(current(key, "paid", 1)));
        }
        assert!(!may_have_full_policy(&usage));
        let config = config();
        let room = Room::new(&usage, &config, KEYS_MAX, NOW);
        assert_eq!(room.full_policies().count(), 0);
    }

    #[test]
    fn one_team_gets_all_of_the_store_except_a_reserve_for_other_owners() {
        let put = |kind, name: &str, doc: &str| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: doc.as_bytes().into(),
        };
        let config = config().with_ops(&[
            put(Kind::Team, "web", "{}"),
            put(Kind::Team, "app", "{}"),
            put(Kind::Policy, "app.a", r#"{"type":"quota"}"#),
            put(Kind::Policy, "web.a", r#"{"type":"quota"}"#),
            put(Kind::Policy, "web.b", r#"{"type":"quota"}"#),
        ]);
        let mut usage = Usage::default();
        usage.insert(current(1, "free", 1));
        usage.insert(current(2, "web.b", 1));

        let mut room = Room::new(&usage, &config, KEYS_MAX, NOW);
        let free = KEYS_MAX - RESERVED_KEYS - usage.key_count();
        assert!((0..free).all(|_| room.take("web.a", "consumer web.c")));
        assert!(room.deletions.is_empty());

        // As in a full store, a consumer replaces an invented key, but only one of its own team.
        assert!(room.take("web.a", "consumer web.c"));
        assert!(!room.take("web.b", "consumer web.c"));
        assert!(room.take("paid", "consumer acme"));
        assert!(room.take("app.a", "consumer app.c"));
        assert_eq!(room.into_deletions(), [2]);
    }

    #[test]
    fn several_floods_leave_room_for_other_policies() {
        let usage = Usage::default();
        let config = config();
        let mut room = Room::new(&usage, &config, KEYS_MAX, NOW);
        let taken = ["free", "trial", "demo", "paid"].map(|policy| flood(&mut room, policy));
        assert_eq!(taken, [100_000, 100_000, 50_000, 25_000]);
        assert!(room.take("paid", "consumer acme"));
    }

    #[test]
    fn a_full_store_loses_only_obsolete_keys_own_old_periods_or_invented_keys_to_a_consumer() {
        const CONSUMER: &str = "consumer new";
        let mut full = Usage::default();
        for key in 1..=10 {
            full.insert(current(key, "free", 2));
        }
        full.insert(current(7, "free", 1));

        let reset_rate_limit = QuotaUsage {
            period: 0,
            ..current(1, "paid", 0)
        };

        let config = config();
        for (stored, policy, by, deleted) in [
            (current(1, "paid", 1), "paid", "", None),
            (current(1, "paid", 1), "free", "", None),
            (ended(1, "paid"), "free", "", None),
            (ended(1, "free"), "paid", "", None),
            (ended(1, "free"), "free", "", Some(1)),
            (current(1, "paid", 0), "free", "", Some(1)),
            (current(1, "deleted", 9), "free", "", Some(1)),
            (current(1, "deleted", 9), "paid", CONSUMER, Some(1)),
            (current(1, "deleted", 9), "deleted", "", None),
            (of_consumer(ended(1, "paid")), "paid", "", None),
            (of_consumer(ended(1, "paid")), "paid", CONSUMER, Some(7)),
            (ended(1, "free"), "paid", CONSUMER, Some(1)),
            (current(1, "paid", 1), "paid", CONSUMER, Some(7)),
            (current(1, "paid", 1), "paid", "key k1", Some(7)),
            (current(1, "paid", 1), "paid", "x-key k1", None),
            (reset_rate_limit, "free", "", None),
        ] {
            let mut usage = full.clone();
            usage.insert(stored.clone());
            let mut room = Room::new(&usage, &config, 10, NOW);
            let is_taken = room.take(policy, by);
            assert_eq!(
                (is_taken, room.into_deletions()),
                (deleted.is_some(), Vec::from_iter(deleted)),
                "{stored:?} {policy} {by}"
            );
        }
    }

    /// Offers a new key to a store with these keys. Returns the deletions if the key gets room.
    fn offer(
        stored: &[QuotaUsage],
        capacity: usize,
        now: Option<Timestamp>,
        by: &str,
    ) -> Option<Vec<u64>> {
        let mut usage = Usage::default();
        for used in stored {
            usage.insert(used.clone());
        }
        let config = config();
        let mut room = Room::new(&usage, &config, capacity, now);
        room.take("free", by).then(|| room.into_deletions())
    }

    #[test]
    fn a_period_makes_room_only_after_its_grace_and_by_a_reliable_clock() {
        let grace_ends_at = Timestamp::from_secs(2 * 86_400) + Period::END_GRACE;
        for (now, deletions) in [
            (NOW, Some(vec![1])),
            (Some(grace_ends_at), None),
            (None, None),
        ] {
            assert_eq!(offer(&[ended(1, "free")], 1, now, ""), deletions, "{now:?}");
        }
    }

    #[test]
    fn a_consumer_displaces_no_current_key_of_a_consumer() {
        let paid = of_consumer(ended(1, "paid"));
        let free = of_consumer(current(2, "free", 1));
        assert_eq!(offer(&[paid, free], 2, NOW, "consumer new"), None);
    }

    #[test]
    fn a_store_above_its_capacity_loses_the_oldest_periods_and_then_the_least_used_parts() {
        let older = QuotaUsage {
            ends_at_s: 86_400,
            ..ended(2, "free")
        };
        let generous = QuotaUsage {
            limit: 100,
            ..current(4, "free", 5)
        };
        let stored = [ended(1, "free"), older, current(3, "free", 1), generous];
        assert_eq!(offer(&stored, 2, NOW, "consumer new"), Some(vec![2, 1, 4]));
        assert_eq!(offer(&stored, 2, NOW, ""), None);
        assert_eq!(offer(&stored, 5, NOW, ""), Some(Vec::new()));
    }

    #[test]
    fn keys_of_the_same_report_fill_the_store_and_are_not_displaced() {
        let mut usage = Usage::default();
        usage.insert(current(1, "free", 1));
        let config = config();
        let mut room = Room::new(&usage, &config, 3, NOW);
        assert!(room.take("trial", ""));
        assert_eq!(room.full_policies().count(), 0);
        assert!(room.take("trial", ""));
        assert_eq!(Vec::from_iter(room.full_policies()), ["free", "trial"]);

        assert!(room.take("paid", "consumer a"));
        assert!(!room.take("paid", "consumer b"));
        assert_eq!(room.into_deletions(), [1]);
    }
}
