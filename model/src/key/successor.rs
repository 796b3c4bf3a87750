//! Rotation by self-service, and the chains of keys that it makes.
//!
//! A thief can rotate a stolen key too, so the revocation of a key must find its successors. The id
//! of a key from self-service is the id of the first key of its chain, with a number: `k1` is
//! followed by `k1-r1` and `k1-r2`. So an id is enough to find the later keys, also after the
//! earlier ones are deleted.
//!
//! Why no list of ancestors in each key: it would grow with each rotation.

use std::{ops::Bound, time::Duration};

use super::{Key, KeyOrigin, Keys, StoredKey};
use crate::{Name, Revision};

/// What precedes the number in the id of a key from self-service.
const NUMBER_PREFIX: &str = "-r";
/// How long a repeated call replaces the successor, for a client that has lost the response.
const REPEAT_WINDOW_S: u64 = 60;

/// The position of a key in its chain.
struct Position<'i> {
    /// The id of the first key.
    first: &'i str,
    /// 0 for the first key.
    number: u64,
}

impl<'i> Position<'i> {
    fn from_id(id: &'i str) -> Self {
        if let Some((first, digits)) = id.rsplit_once(NUMBER_PREFIX)
            && let Ok(number) = digits.parse()
        {
            return Self { first, number };
        }
        Self {
            first: id,
            number: 0,
        }
    }

    fn next_id(&self) -> Option<Name> {
        let number = self.number.checked_add(1)?;
        Name::new(&format!("{}{NUMBER_PREFIX}{number}", self.first)).ok()
    }
}

/// A rotation by self-service. One change must write all of it.
#[derive(Debug)]
pub struct Succession {
    /// The id of the new key.
    pub id: Name,
    /// The new key. It has the expiry that the old key had before its overlap.
    pub new: Key,
    /// The new document of the old key, which expires at the end of the overlap.
    pub old: Key,
    /// The successor from an earlier call, which the change must delete.
    pub superseded: Option<Name>,
    /// The keys that the change must expect at these revisions. Otherwise it could undo a
    /// revocation, or make a second successor.
    pub expected: Vec<(Name, Revision)>,
}

/// Why a key can't be rotated by self-service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SuccessionError {
    /// The key is deleted, or has expired.
    #[error("the key is no longer valid")]
    Invalid,
    /// The key has a successor that may not be replaced, or has had one.
    #[error("the key was rotated before: use its successor")]
    Rotated,
}

impl Keys {
    /// Returns the later keys from self-service in the chain of this id, the oldest first. The key
    /// with this id, and the keys between, need not exist any more.
    pub fn successors(&self, id: &str) -> Vec<&StoredKey> {
        let position = Position::from_id(id);
        let prefix = format!("{}{NUMBER_PREFIX}", position.first);
        let number = |key: &StoredKey| Position::from_id(key.id()).number;

        let mut successors: Vec<&StoredKey> = self
            .range((Bound::Excluded(prefix.as_str()), Bound::Unbounded))
            .take_while(|key| key.id().starts_with(&prefix))
            .filter(|key| key.origin() == Some(KeyOrigin::SelfService))
            .filter(|key| number(key) > position.number)
            .collect();
        successors.sort_by_key(|key| number(key));
        successors
    }

    /// Plans the rotation of the key `old_id` by its holder. `issued` provides the digest, the
    /// pepper and the hint of the new credential, and the current time as `issued_at_s`.
    ///
    /// # Errors
    /// Fails if the key is not valid, or was rotated before. But a successor from self-service is
    /// replaced within a minute of the first call, unless it was rotated too.
    pub fn plan_succession(
        &self,
        old_id: &str,
        issued: Key,
        overlap: Duration,
    ) -> Result<Succession, SuccessionError> {
        let now_s = issued.issued_at_s;
        let stored = self.get(old_id).ok_or(SuccessionError::Invalid)?;
        let mut old = stored.to_key();
        if old.expires_at_s.is_some_and(|at_s| at_s <= now_s) {
            return Err(SuccessionError::Invalid);
        }

        let mut new = Key {
            consumer: old.consumer.clone(),
            label: old.label.clone(),
            expires_at_s: old.expires_at_s,
            origin: Some(KeyOrigin::SelfService),
            replaces: Some(stored.name()),
            replaced_by: None,
            ..issued
        };
        let mut expected = vec![(stored.name(), stored.changed())];
        let mut superseded = None;
        if stored.is_rotated() {
            let successor = self.find_replaceable(stored, now_s);
            let successor = successor.ok_or(SuccessionError::Rotated)?;
            let earlier = successor.to_key();
            new.expires_at_s = earlier.expires_at_s;
            // Otherwise repeated calls would keep the window open.
            new.issued_at_s = earlier.issued_at_s;
            expected.push((successor.name(), successor.changed()));
            superseded = Some(successor.name());
        }

        let last_id = superseded.as_ref().map_or(old_id, Name::as_str);
        let id = Position::from_id(last_id).next_id();
        let id = id.ok_or(SuccessionError::Rotated)?;
        old.end_after(now_s.saturating_add(overlap.as_secs()));
        old.replaced_by = Some(id.clone());
        Ok(Succession {
            id,
            new,
            old,
            superseded,
            expected,
        })
    }

    /// Returns the successor of a rotated key, if a repeated call may replace it.
    fn find_replaceable(&self, old: &StoredKey, now_s: u64) -> Option<&StoredKey> {
        let successor = self.get(old.replaced_by()?.as_str())?;
        let age_s = now_s.saturating_sub(successor.issued_at().as_secs());
        let is_replaceable = successor.origin() == Some(KeyOrigin::SelfService)
            && !successor.is_rotated()
            && age_s < REPEAT_WINDOW_S;
        is_replaceable.then_some(successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, Kind, Op, document};

    const OVERLAP: Duration = Duration::from_secs(500);

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn issue(now_s: u64) -> Key {
        let doc = serde_json::json!({
            "consumer": "c",
            "digest": "0".repeat(64),
            "hint": "",
            "issued_at_s": now_s,
        });
        serde_json::from_value(doc).unwrap()
    }

    fn put(id: &str, key: &Key) -> Op {
        Op::Put {
            kind: Kind::Key,
            name: name(id),
            doc: document::canonical(&serde_json::json!(key)),
        }
    }

    fn delete(id: &str) -> Op {
        Op::Delete {
            kind: Kind::Key,
            name: name(id),
        }
    }

    /// Returns a config with the key `k1`.
    fn with_key(expires_at_s: Option<u64>) -> Config {
        let key = Key {
            expires_at_s,
            ..issue(1)
        };
        Config::default().with_ops(&[put("k1", &key)])
    }

    fn rotate(config: &mut Config, id: &str, now_s: u64) -> Result<Succession, SuccessionError> {
        let plan = config.keys.plan_succession(id, issue(now_s), OVERLAP)?;
        let mut ops = vec![put(plan.id.as_str(), &plan.new), put(id, &plan.old)];
        ops.extend(plan.superseded.iter().map(|id| delete(id.as_str())));
        *config = config.with_ops(&ops);
        Ok(plan)
    }

    fn successors<'c>(config: &'c Config, id: &str) -> Vec<&'c str> {
        let keys = config.keys.successors(id);
        keys.into_iter().map(StoredKey::id).collect()
    }

    #[test]
    fn a_successor_has_the_expiry_from_before_the_overlap() {
        for (original, shortened) in [(None, 600), (Some(9_000), 600), (Some(300), 300)] {
            let mut config = with_key(original);
            for now_s in [100, 130] {
                let plan = rotate(&mut config, "k1", now_s).unwrap();
                assert_eq!(plan.new.expires_at_s, original);
                assert_eq!(plan.old.expires_at_s, Some(shortened));
            }
        }
    }

    #[test]
    fn a_successor_is_replaced_only_within_a_minute_of_the_first_call() {
        let mut config = with_key(None);
        rotate(&mut config, "k1", 100).unwrap();
        let repeated = rotate(&mut config, "k1", 159).unwrap();
        assert_eq!(repeated.expected.len(), 2);
        assert_eq!(successors(&config, "k1"), ["k1-r2"]);

        let late = rotate(&mut config, "k1", 160);
        assert_eq!(late.unwrap_err(), SuccessionError::Rotated);
    }

    #[test]
    fn a_successor_that_is_rotated_deleted_or_from_an_operator_is_not_replaced() {
        let mut once = with_key(Some(300));
        rotate(&mut once, "k1", 100).unwrap();
        let mut twice = once.clone();
        rotate(&mut twice, "k1-r1", 101).unwrap();

        let by_operator = |replaced_by: Option<Name>| {
            let old = Key {
                expires_at_s: Some(700),
                replaced_by,
                ..issue(1)
            };
            with_key(None).with_ops(&[put("k1", &old), put("k2", &issue(100))])
        };
        for mut config in [
            twice,
            once.with_ops(&[delete("k1-r1")]),
            by_operator(Some(name("k2"))),
            by_operator(None),
        ] {
            let refused = rotate(&mut config, "k1", 102);
            assert_eq!(refused.unwrap_err(), SuccessionError::Rotated);
        }
    }

    #[test]
    fn an_expired_or_deleted_key_gets_no_successor() {
        for id in ["k1", "k2"] {
            let refused = rotate(&mut with_key(Some(100)), id, 100);
            assert_eq!(refused.unwrap_err(), SuccessionError::Invalid);
        }
    }

    #[test]
    fn successors_are_found_after_the_keys_before_them_are_deleted() {
        let mut config = with_key(None).with_ops(&[put("k10", &issue(1))]);
        rotate(&mut config, "k10", 100).unwrap();
        let mut newest = name("k1");
        for _ in 0..11 {
            newest = rotate(&mut config, newest.as_str(), 100).unwrap().id;
        }

        let mut swept = vec![delete("k1")];
        swept.extend((1..9).map(|number| delete(&format!("k1-r{number}"))));
        let config = config.with_ops(&swept);
        for id in ["k1", "k1-r4"] {
            assert_eq!(successors(&config, id), ["k1-r9", "k1-r10", "k1-r11"]);
        }
        assert_eq!(successors(&config, "k1-r10"), ["k1-r11"]);
        assert!(successors(&config, "k1-r11").is_empty());
    }
}
