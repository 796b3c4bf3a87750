//! Decides when the cluster creates and deletes [`RotatingKey`](crate::RotatingKey)s.

use std::collections::BTreeMap;

use base::clock::Timestamp;

use crate::{Config, Kind, Name, PolicyCatalog, rotating_key::KeyAlgorithm};

/// A key that must be created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewKey {
    /// The policy that uses the key.
    pub policy: Name,
    /// The algorithm of the key.
    pub algorithm: KeyAlgorithm,
    /// When the key becomes active.
    pub used_from: Timestamp,
}

/// The keys that the leader must create and delete.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Due {
    /// The keys to create.
    pub create: Vec<NewKey>,
    /// The keys to delete.
    pub delete: Vec<Name>,
}

/// The metadata of a stored key.
struct ExistingKey<'c> {
    id: &'c Name,
    algorithm: KeyAlgorithm,
    used_from_s: u64,
}

/// Returns the key changes that are due at `now`.
pub fn due(config: &Config, now: Timestamp, catalog: &dyn PolicyCatalog) -> Due {
    let mut by_policy: BTreeMap<&Name, Vec<ExistingKey<'_>>> = BTreeMap::new();
    for (id, entry) in &config.rotating_keys {
        let key = ExistingKey {
            id,
            algorithm: entry.spec.algorithm,
            used_from_s: entry.spec.used_from_s,
        };
        by_policy.entry(&entry.spec.policy).or_default().push(key);
    }

    let mut due = Due::default();
    for (name, entry) in &config.policies {
        let Some(declared) = catalog.credentials(name, &entry.spec) else {
            // Keep the keys of an unknown policy: other nodes may understand it.
            by_policy.remove(name);
            continue;
        };
        if let Some(algorithm) = declared.rotating_keys {
            let keys = by_policy.remove(name).unwrap_or_default();
            due.add_policy(name, algorithm, keys, now.as_secs());
        }
    }

    // No policy needs the remaining keys.
    for key in by_policy.into_values().flatten() {
        due.delete.push(key.id.clone());
    }
    due
}

impl Due {
    /// Adds the changes for the keys of one policy.
    fn add_policy(
        &mut self,
        policy: &Name,
        algorithm: KeyAlgorithm,
        mut keys: Vec<ExistingKey<'_>>,
        now_s: u64,
    ) {
        keys.sort_by_key(|key| key.used_from_s);

        // Keys for another algorithm predate a policy change. They can go if they never became
        // active.
        let unused = keys.extract_if(.., |key| {
            key.algorithm != algorithm && key.used_from_s > now_s
        });
        self.delete.extend(unused.map(|key| key.id.clone()));

        if let Some(used_from) = next_activation(&keys, algorithm, now_s) {
            self.create.push(NewKey {
                policy: policy.clone(),
                algorithm,
                used_from,
            });
        }

        // A key is active until its successor becomes active.
        for (key, successor) in keys.iter().zip(keys.iter().skip(1)) {
            let retired_at_s = successor.used_from_s;
            if retired_at_s.saturating_add(algorithm.retention_s()) <= now_s {
                self.delete.push(key.id.clone());
            }
        }
    }
}

/// Returns when a new key becomes active, or `None` if it is too early to create one. `keys` is
/// sorted by activation.
fn next_activation(
    keys: &[ExistingKey<'_>],
    algorithm: KeyAlgorithm,
    now_s: u64,
) -> Option<Timestamp> {
    let has_active_key = keys
        .iter()
        .any(|key| key.algorithm == algorithm && key.used_from_s <= now_s);
    if !has_active_key {
        return Some(Timestamp::from_secs(now_s));
    }

    let newest = keys.iter().rfind(|key| key.algorithm == algorithm)?;
    let rotate_at_s = newest.used_from_s.saturating_add(algorithm.period_s());
    let notice_s = algorithm.notice().as_secs();
    if now_s < rotate_at_s.saturating_sub(notice_s) {
        return None;
    }
    // Even an overdue key is published before it becomes active.
    Some(Timestamp::from_secs(rotate_at_s.max(now_s + notice_s)))
}

/// Ends all login sessions by deleting their encryption keys. The leader creates new keys.
pub fn end_sessions(config: &mut Config) {
    let session_keys: Vec<Name> = config
        .rotating_keys
        .iter()
        .filter(|(_, key)| key.spec.algorithm == KeyAlgorithm::Session)
        .map(|(name, _)| name.clone())
        .collect();
    for name in session_keys {
        config.remove(Kind::RotatingKey, &name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Op, policy::TestCatalog};

    const DAY_S: u64 = 86_400;

    fn due(config: &Config, now_s: u64) -> Due {
        super::due(config, Timestamp::from_secs(now_s), &TestCatalog)
    }

    fn put(config: &mut Config, kind: Kind, name: &str, doc: &str) {
        let op = Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: doc.as_bytes().into(),
        };
        config.apply(&Change {
            base: config.revision,
            ops: vec![op],
        });
        assert!(config.unreadable.is_empty());
    }

    fn put_key(config: &mut Config, name: &str, policy: &str, algorithm: &str, used_from_s: u64) {
        let doc = format!(
            r#"{{"policy":"{policy}","algorithm":"{algorithm}","value":"x","used_from_s":{used_from_s}}}"#
        );
        put(config, Kind::RotatingKey, name, &doc);
    }

    #[test]
    fn keys_are_announced_before_their_first_use_and_deleted_after_the_last_token() {
        let name = |text: &str| Name::new(text).unwrap();
        let mut config = Config::default();
        let now_s = 1_000 * DAY_S;
        assert_eq!(due(&config, now_s), Due::default());
        put(
            &mut config,
            Kind::Policy,
            "tokens",
            r#"{"type":"t","signs":"ES256"}"#,
        );
        let first = NewKey {
            policy: name("tokens"),
            algorithm: KeyAlgorithm::ES256,
            used_from: Timestamp::from_secs(now_s),
        };
        assert_eq!(due(&config, now_s).create, [first]);

        put_key(&mut config, "a", "tokens", "ES256", now_s);
        assert_eq!(due(&config, now_s + 29 * DAY_S - 1), Due::default());
        let second = NewKey {
            policy: name("tokens"),
            algorithm: KeyAlgorithm::ES256,
            used_from: Timestamp::from_secs(now_s + 30 * DAY_S),
        };
        assert_eq!(due(&config, now_s + 29 * DAY_S).create, [second]);

        put_key(&mut config, "b", "tokens", "ES256", now_s + 30 * DAY_S);
        assert_eq!(due(&config, now_s + 31 * DAY_S), Due::default());
        assert_eq!(due(&config, now_s + 31 * DAY_S + 3_600).delete, [name("a")]);
    }

    #[test]
    fn a_session_key_is_used_for_a_day_and_outlasts_the_longest_idle_time() {
        let mut config = Config::default();
        let doc = r#"{"type":"t","signs":"session"}"#;
        put(&mut config, Kind::Policy, "login", doc);
        let retired_s = 1_000 * DAY_S;
        put_key(&mut config, "a", "login", "session", retired_s - DAY_S);
        assert!(due(&config, retired_s - 61).create.is_empty());
        assert_eq!(due(&config, retired_s - 60).create.len(), 1);

        put_key(&mut config, "b", "login", "session", retired_s);
        let deleted_s = retired_s + 30 * DAY_S + 3_600;
        assert!(due(&config, deleted_s - 1).delete.is_empty());
        assert_eq!(due(&config, deleted_s).delete, [Name::new("a").unwrap()]);
    }

    #[test]
    fn only_the_keys_of_sessions_are_deleted_to_end_them() {
        let mut config = Config::default();
        put_key(&mut config, "a", "tokens", "ES256", 1);
        put_key(&mut config, "b", "shop", "session", 1);
        end_sessions(&mut config);
        assert_eq!(
            config
                .rotating_keys
                .keys()
                .map(Name::as_str)
                .collect::<Vec<_>>(),
            ["a"]
        );
    }

    #[test]
    fn the_keys_of_a_policy_that_can_not_be_parsed_are_kept() {
        let mut config = Config::default();
        put(&mut config, Kind::Policy, "tokens", r#"{"type":"unknown"}"#);
        put_key(&mut config, "a", "tokens", "ES256", 1);
        assert_eq!(due(&config, 1_000 * DAY_S), Due::default());
    }

    #[test]
    fn keys_without_a_use_are_deleted() {
        let mut config = Config::default();
        put(
            &mut config,
            Kind::Policy,
            "tokens",
            r#"{"type":"t","signs":"RS256"}"#,
        );
        put_key(&mut config, "of-a-deleted-policy", "gone", "ES256", 1);
        put_key(&mut config, "of-another-algorithm", "tokens", "ES256", 1);
        put_key(&mut config, "never-used", "tokens", "ES256", DAY_S + 1);

        let Due { create, mut delete } = due(&config, DAY_S);
        delete.sort();
        assert_eq!(
            create,
            [NewKey {
                policy: Name::new("tokens").unwrap(),
                algorithm: KeyAlgorithm::RS256,
                used_from: Timestamp::from_secs(DAY_S),
            }]
        );
        assert_eq!(
            delete.iter().map(Name::as_str).collect::<Vec<_>>(),
            ["never-used", "of-a-deleted-policy"]
        );

        // Tokens that were signed with the old key stay valid until they expire.
        put_key(&mut config, "new", "tokens", "RS256", DAY_S);
        let deleted = due(&config, 2 * DAY_S + 3_600).delete;
        assert!(
            deleted.contains(&Name::new("of-another-algorithm").unwrap()),
            "{deleted:?}"
        );
    }
}
