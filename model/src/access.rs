//! Recognizes config operations that can only revoke access. Such an operation may be urgent. So it
//! is allowed while the config is frozen, gets no default guard (the automatic rollback after a
//! rise in errors), and waits briefly until all nodes have installed it.

mod restriction;

use std::collections::{BTreeSet, HashMap};

use base::clock::Timestamp;
use serde_json::Value;

use crate::{
    AccessList, Certificate, Config, Consumer, Kind, Name, Op, Policy, PolicyCatalog, block,
    cluster::{AdminToken, Login},
    key::KeyChange,
    objects::Diff,
    policy::NoPolicyTypes,
};

/// The maximum number of objects in a quick revocation or a restriction, apart from API keys.
const QUICK_OBJECTS_MAX: usize = 100;

impl Config {
    /// True if the `sso` of a login exists, and has not changed since. Its team must exist too.
    pub fn upholds(&self, login: &Login) -> bool {
        let sso = self.get(Kind::Sso, &login.sso);
        sso.is_some_and(|sso| sso.changed == login.sso_changed) && self.has_team_of(&login.token)
    }

    /// False if the token is limited to a team that does not exist.
    pub fn has_team_of(&self, token: &AdminToken) -> bool {
        let team = token.team.as_ref();
        team.is_none_or(|team| self.get(Kind::Team, team).is_some())
    }

    /// True if this operation creates a consumer, or is a retry of such a creation. Sign-ups get no
    /// default guard, and don't wait until another guarded change has ended.
    pub fn is_sign_up(&self, op: &Op) -> bool {
        let Op::Put {
            kind: Kind::Consumer,
            name,
            doc,
        } = op
        else {
            return false;
        };
        self.is_new_or_unchanged(Kind::Consumer, name, doc)
    }

    /// True if this operation changes only the groups of an enabled consumer. Like a sign-up, it
    /// does not wait until a guarded change has ended.
    pub fn is_plan_change(&self, op: &Op) -> bool {
        let Op::Put {
            kind: Kind::Consumer,
            name,
            doc,
        } = op
        else {
            return false;
        };
        let Some(old) = self.consumers.get(name) else {
            return false;
        };
        let Ok(mut new) = serde_json::from_slice::<Consumer>(doc) else {
            return false;
        };

        // With the old groups in place, the comparison covers all other fields.
        new.groups.clone_from(&old.spec.groups);
        !new.disabled && new == *old.spec
    }

    fn is_new_or_unchanged(&self, kind: Kind, name: &Name, doc: &[u8]) -> bool {
        self.get(kind, name).is_none_or(|old| *old.doc == *doc)
    }

    /// True if this operation is part of revoking access, and can't grant any.
    pub fn only_revokes_access(
        &self,
        op: &Op,
        catalog: &dyn PolicyCatalog,
        now: Timestamp,
    ) -> bool {
        match op {
            // Only the cluster creates rotating keys. It rotates them to invalidate tokens and
            // sessions.
            Op::Put {
                kind: Kind::RotatingKey,
                ..
            } => true,
            Op::Put { kind, name, doc } => self.put_only_revokes(*kind, name, doc, catalog),
            Op::Delete { kind, name } => self.delete_only_revokes(*kind, name, now),
            Op::SetCreated { .. } => false,
        }
    }

    /// True if the operations only revoke access, and are few and need no compilation. Such a
    /// change overtakes slower ones (docs/design/authentication.md#quick-revocations).
    pub fn is_quick_revocation(&self, ops: &[Op]) -> bool {
        let is_quick = |op: &Op| match op.kind() {
            Kind::Policy | Kind::Certificate => false,
            // At the epoch no revocation has expired, so deleting one never counts.
            _ => self.only_revokes_access(op, &NoPolicyTypes, Timestamp::EPOCH),
        };
        !ops.is_empty() && are_few(ops) && ops.iter().all(is_quick)
    }

    /// True if the object exists, and somebody loses access if it is deleted or disabled.
    pub fn grants_access(&self, kind: Kind, name: &Name) -> bool {
        match kind {
            Kind::Consumer => self
                .consumers
                .get(name)
                .is_some_and(|entry| !entry.spec.disabled),
            Kind::Key | Kind::Sso | Kind::Team => self.get(kind, name).is_some(),
            _ => false,
        }
    }

    /// Returns the objects whose revocation these operations would undo if they came after it. Each
    /// must [grant access](Self::grants_access) when the operations are committed.
    pub fn revocable_objects(&self, ops: &[Op]) -> Vec<(Kind, Name)> {
        let mut objects = Vec::new();
        for op in ops {
            let Op::Put { kind, name, doc } = op else {
                continue;
            };
            if *kind == Kind::Consumer {
                let consumers = self.revocable_consumers(name, doc).into_iter();
                objects.extend(consumers.map(|consumer| (Kind::Consumer, consumer)));
            } else if self.grants_access(*kind, name) {
                objects.push((*kind, name.clone()));
            }
        }
        // Without their team, its new objects would belong to the platform.
        if !self.is_quick_revocation(ops) {
            objects.extend(self.team_of_change(ops).map(|team| (Kind::Team, team)));
        }
        objects
    }

    /// Returns the consumers whose callers get access by the put of a consumer: it has their name
    /// or one of their aliases.
    fn revocable_consumers(&self, name: &Name, doc: &[u8]) -> BTreeSet<Name> {
        let consumer = match serde_json::from_slice::<Consumer>(doc) {
            Ok(consumer) if !consumer.disabled => consumer,
            _ => return BTreeSet::new(),
        };

        // A plan enables a blocked consumer if the block has ended since. That must not be by a
        // deletion.
        let is_revocable = |holder: &Name| {
            self.grants_access(Kind::Consumer, holder)
                || (block::is_blocked(self, holder) && !block::asks_to_enable(doc))
        };
        self.holders_of_names(name, &consumer)
            .filter(|(_, holder)| is_revocable(holder))
            .map(|(_, holder)| holder.clone())
            .collect()
    }

    /// Returns this config without the access that `newer` has revoked. Unlike
    /// [`Self::with_callers_of`], it takes no new callers, because they may need the other objects
    /// of `newer`. It takes all switches, which need no objects.
    #[must_use]
    pub fn with_revocations_of(&self, newer: &Self) -> Self {
        let mut revoked = Self {
            revocations: newer.revocations.clone(),
            switches: newer.switches.clone(),
            ..self.clone()
        };
        let mut take = |kind: Kind, name: &Name| {
            revoked.remove(kind, name);
            if let Some(stored) = newer.get(kind, name) {
                revoked.insert(kind, name.clone(), stored);
            }
        };

        for change in self.keys.changes(&newer.keys) {
            if let KeyChange::Removed(key) = change
                && !newer.grants_access(Kind::Key, &key.name())
            {
                take(Kind::Key, &key.name());
            }
        }
        for diff in self.consumers.diff(&newer.consumers) {
            let is_revoked = match diff {
                // A new consumer counts too: a token may be valid without one.
                Diff::Put(_, _, new) => new.spec.disabled,
                Diff::Removed(name, old) => {
                    !old.spec.disabled && !newer.has_successor(name, &old.spec)
                }
            };
            if is_revoked {
                take(Kind::Consumer, diff.name());
            }
        }
        for diff in self.rotating_keys.diff(&newer.rotating_keys) {
            let (Diff::Removed(name, key) | Diff::Put(name, _, key)) = diff;
            // A policy that is deleted, or gets another type, needs its keys until it is replaced.
            let policy = &key.spec.policy;
            if let Some(old) = self.policies.get(policy)
                && let Some(new) = newer.policies.get(policy)
                && old.spec.kind == new.spec.kind
            {
                take(Kind::RotatingKey, name);
            }
        }
        revoked
    }

    /// True if a deleted consumer was only renamed: an enabled one has its name or an alias of it.
    fn has_successor(&self, name: &Name, deleted: &Consumer) -> bool {
        let owner = self.owner(name.as_str());
        let aliases = deleted.aliases.iter().map(String::as_str);
        aliases
            .chain([name.as_str()])
            .filter_map(|name| self.consumer(owner, name))
            .any(|(_, successor)| !successor.disabled)
    }

    fn delete_only_revokes(&self, kind: Kind, name: &Name, now: Timestamp) -> bool {
        match kind {
            Kind::Key | Kind::Consumer | Kind::RotatingKey | Kind::Sso => true,
            // Expired revocations must be deleted, or they would use up the limit.
            Kind::Revocation => self
                .revocations
                .get(name)
                .is_some_and(|old| old.spec.has_expired(now)),
            _ => false,
        }
    }

    fn put_only_revokes(
        &self,
        kind: Kind,
        name: &Name,
        doc: &[u8],
        catalog: &dyn PolicyCatalog,
    ) -> bool {
        match kind {
            Kind::Revocation => self.is_new_or_unchanged(kind, name, doc),
            Kind::Consumer if let Some(old) = self.consumers.get(name) => {
                serde_json::from_slice::<Consumer>(doc)
                    .is_ok_and(|new| only_disables(&old.spec, &new))
            }
            Kind::Policy if let Some(old) = self.policies.get(name) => {
                serde_json::from_slice::<Policy>(doc)
                    .is_ok_and(|new| only_denies_more(&old.spec, &new, catalog))
            }
            Kind::Certificate if let Some(old) = self.certificates.get(name) => {
                serde_json::from_slice::<Certificate>(doc)
                    .is_ok_and(|new| only_updates_crls(&old.spec, new))
            }
            _ => false,
        }
    }
}

fn are_few(ops: &[Op]) -> bool {
    ops.iter().filter(|op| op.kind() != Kind::Key).count() <= QUICK_OBJECTS_MAX
}

/// True if the consumer is disabled, and gains nothing. Leaving a group is not enough, because a
/// group can also restrict its members.
fn only_disables(old: &Consumer, new: &Consumer) -> bool {
    let gains_nothing =
        is_subset(&new.groups, &old.groups) && is_subset(&new.aliases, &old.aliases);
    new.disabled && gains_nothing && new.labels == old.labels
}

/// True if the only change is additional entries in deny lists. A policy in shadow mode denies
/// nothing. A new entry must not use a secret: by watching which requests are refused, its author
/// could learn the signature of any text, digit by digit.
fn only_denies_more(old: &Policy, new: &Policy, catalog: &dyn PolicyCatalog) -> bool {
    let Some(schema) = catalog.schema(&new.kind) else {
        return false;
    };

    // Copy the extended deny lists into the old policy. Any difference that remains is another
    // change.
    let mut extended = old.clone();
    for (field, list) in &new.body {
        let is_deny_list = schema.access_list(field, list) == Some(AccessList::Deny);
        let old_list = old.body.get(field);
        if is_deny_list && old_list.is_none_or(|old_list| keeps_entries(old_list, list)) {
            extended.body.insert(field.clone(), list.clone());
        }
    }
    if extended != *new || new.is_shadow() {
        return false;
    }

    count_secrets(new, catalog).is_some_and(|count| count_secrets(old, catalog) == Some(count))
}

/// Counts a policy's references to secrets. Returns `None` if its settings can't be parsed.
fn count_secrets(policy: &Policy, catalog: &dyn PolicyCatalog) -> Option<usize> {
    let references = catalog.references(policy)?;
    let secrets = references
        .iter()
        .filter(|reference| reference.kind == Kind::Secret);
    Some(secrets.count())
}

/// True if both values are lists, and `new` has each entry at least as often as `old`.
fn keeps_entries(old: &Value, new: &Value) -> bool {
    let Value::Array(old) = old else { return false };
    let Value::Array(new) = new else { return false };

    let mut unmatched: HashMap<&Value, usize> = HashMap::new();
    for entry in new {
        *unmatched.entry(entry).or_default() += 1;
    }
    for entry in old {
        match unmatched.get_mut(entry) {
            Some(count) if *count > 0 => *count -= 1,
            _ => return false,
        }
    }
    true
}

/// True if only the revocation lists change, and are not removed. The checks of the data plane
/// refuse an older or missing list.
fn only_updates_crls(old: &Certificate, mut new: Certificate) -> bool {
    let Some(before) = &old.client else {
        return false;
    };
    let Some(after) = &mut new.client else {
        return false;
    };

    let has_crls = !after.crl.is_empty();
    // With the old CRLs in place, the comparison covers all other fields.
    after.crl.clone_from(&before.crl);
    has_crls && *old == new
}

fn is_subset<T: Ord>(part: &[T], whole: &[T]) -> bool {
    let whole: BTreeSet<&T> = whole.iter().collect();
    part.iter().all(|entry| whole.contains(entry))
}

#[cfg(test)]
mod tests {
    mod boundaries;
    mod restrictions;

    use std::sync::LazyLock;

    use schemars::json_schema;

    use super::*;
    use crate::{
        Change, Name, ObjectSchema,
        expressions::secret_references,
        policy::{CredentialUse, Reference},
    };

    /// The deny list of the type `own` is `blocked`. In all other types, it is `deny`.
    struct Types;

    impl PolicyCatalog for Types {
        fn references(&self, policy: &Policy) -> Option<Vec<Reference>> {
            Some(secret_references(
                self.schema(&policy.kind)?,
                &policy.body.clone().into(),
            ))
        }

        fn credentials(&self, _: &Name, _: &Policy) -> Option<CredentialUse> {
            None
        }

        fn schema(&self, policy_type: &str) -> Option<&ObjectSchema> {
            static OWN: LazyLock<ObjectSchema> = LazyLock::new(|| schema_with_deny_list("blocked"));
            static OTHER: LazyLock<ObjectSchema> = LazyLock::new(|| schema_with_deny_list("deny"));
            Some(if policy_type == "own" { &OWN } else { &OTHER })
        }
    }

    fn schema_with_deny_list(field: &str) -> ObjectSchema {
        ObjectSchema::new(|_| {
            json_schema!({
                "properties": {field: {"x-access": "deny"}, "allow": {"x-access": "allow"}},
            })
        })
    }

    fn put(kind: Kind, name: &str, doc: &str) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: doc.as_bytes().into(),
        }
    }

    fn delete(kind: Kind, name: &str) -> Op {
        Op::Delete {
            kind,
            name: Name::new(name).unwrap(),
        }
    }

    #[test]
    fn no_operation_that_can_grant_something_counts_as_ending_access() {
        let revocation = r#"{"issuer":"i","tokens":"all","issued_before_s":9,"ends_at_s":100}"#;
        let ops = vec![
            put(Kind::Consumer, "a", r#"{"groups":["g"]}"#),
            put(
                Kind::Policy,
                "a",
                r#"{"type":"ip","allow":["10.0.0.0/8"],"deny":["10.0.0.1"]}"#,
            ),
            put(Kind::Revocation, "a", revocation),
        ];
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops,
        });
        for op in [
            delete(Kind::Key, "a"),
            delete(Kind::Consumer, "a"),
            delete(Kind::Sso, "a"),
            put(Kind::Revocation, "a", revocation),
            put(Kind::Revocation, "b", revocation),
            put(Kind::Consumer, "a", r#"{"groups":["g"],"disabled":true}"#),
            put(
                Kind::Policy,
                "a",
                r#"{"type":"ip","allow":["10.0.0.0/8"],"deny":["10.0.0.2","10.0.0.1"]}"#,
            ),
        ] {
            assert!(
                config.only_revokes_access(&op, &Types, Timestamp::from_secs(99)),
                "{op:?}"
            );
        }

        for op in [
            put(Kind::Key, "a", "{}"),
            put(Kind::Sso, "a", "{}"),
            delete(Kind::Policy, "a"),
            // A less specific route could take the requests.
            delete(Kind::Route, "a"),
            delete(Kind::Revocation, "a"),
            put(Kind::Revocation, "a", &revocation.replace('9', "1")),
            put(Kind::Consumer, "a", r#"{"groups":["g"]}"#),
            put(
                Kind::Consumer,
                "a",
                r#"{"groups":["g","admins"],"disabled":true}"#,
            ),
            put(Kind::Consumer, "a", "{}"),
            put(Kind::Consumer, "b", r#"{"disabled":true}"#),
            put(
                Kind::Policy,
                "a",
                r#"{"type":"ip","allow":["10.0.0.0/8"],"deny":["10.0.0.2"]}"#,
            ),
            put(
                Kind::Policy,
                "a",
                r#"{"type":"ip","deny":["10.0.0.1","10.0.0.2"]}"#,
            ),
        ] {
            assert!(
                !config.only_revokes_access(&op, &Types, Timestamp::from_secs(99)),
                "{op:?}"
            );
        }
        assert!(config.only_revokes_access(
            &delete(Kind::Revocation, "a"),
            &Types,
            Timestamp::from_secs(100)
        ));
    }

    #[test]
    fn only_small_revocations_that_compile_nothing_are_quick() {
        let config = Config::default().with_ops(&[
            put(Kind::Consumer, "a", "{}"),
            put(Kind::Policy, "a", r#"{"type":"ip","deny":[]}"#),
        ]);
        let is_quick = |ops: &[Op]| config.is_quick_revocation(ops);
        assert!(is_quick(&[put(
            Kind::Consumer,
            "a",
            r#"{"disabled":true}"#
        )]));
        assert!(is_quick(&vec![
            delete(Kind::Key, "a");
            QUICK_OBJECTS_MAX + 1
        ]));

        assert!(!is_quick(&[]));
        assert!(!is_quick(&[delete(Kind::Team, "a")]));
        assert!(!is_quick(&[
            delete(Kind::Key, "a"),
            delete(Kind::Route, "a")
        ]));
        assert!(!is_quick(&[put(
            Kind::Policy,
            "a",
            r#"{"type":"ip","deny":["10.0.0.1"]}"#
        )]));
        assert!(!is_quick(&vec![
            delete(Kind::Consumer, "a");
            QUICK_OBJECTS_MAX + 1
        ]));
    }

    #[test]
    fn a_change_depends_on_its_team_and_on_the_enabled_consumers_that_it_writes() {
        let config = Config::default().with_ops(&[
            put(Kind::Team, "pay", "{}"),
            put(Kind::Consumer, "pay.on", "{}"),
            put(Kind::Consumer, "pay.off", "{\"disabled\":true}\n"),
        ]);
        let ops = ["pay.on", "pay.off", "pay.new"].map(|name| put(Kind::Consumer, name, "{}"));
        let expected = [(Kind::Consumer, "pay.on"), (Kind::Team, "pay")]
            .map(|(kind, name)| (kind, Name::new(name).unwrap()));
        assert_eq!(config.revocable_objects(&ops), expected);

        let disable = put(Kind::Consumer, "pay.on", r#"{"disabled":true}"#);
        assert!(config.revocable_objects(&[disable]).is_empty());

        let doc = r#"{"disabled":true,"labels":{"plan":"none"}}"#;
        let relabel = put(Kind::Consumer, "pay.on", doc);
        assert_eq!(config.revocable_objects(&[relabel]), expected[1..]);
    }

    #[test]
    fn a_change_depends_on_each_consumer_whose_name_or_alias_it_takes() {
        let config = Config::default().with_ops(&[
            put(Kind::Consumer, "acme", r#"{"aliases":["id-1"]}"#),
            put(Kind::Consumer, "blocked", r#"{"disabled":true}"#),
        ]);
        for (name, doc, expected) in [
            ("acme-inc", r#"{"aliases":["acme","id-1"]}"#, Some("acme")),
            ("acme-inc", r#"{"aliases":["id-1"]}"#, Some("acme")),
            ("id-1", "{}", Some("acme")),
            ("acme-inc", r#"{"aliases":["id-2"]}"#, None),
            ("acme-inc", r#"{"aliases":["acme"],"disabled":true}"#, None),
            ("blocked", "{}", Some("blocked")),
            ("blocked", r#"{"disabled":false}"#, None),
        ] {
            let objects = config.revocable_objects(&[put(Kind::Consumer, name, doc)]);
            let names: Vec<&str> = objects.iter().map(|(_, name)| name.as_str()).collect();
            assert_eq!(names, expected.as_slice(), "{name}: {doc}");
        }
    }

    #[test]
    fn an_older_config_takes_the_revocations_of_a_newer_one_but_no_grants() {
        let digest = "0".repeat(64);
        let key =
            format!(r#"{{"consumer":"a","digest":"{digest}","hint":"abcd","issued_at_s":1}}"#);
        let revocation = r#"{"issuer":"i","tokens":"all","issued_before_s":9,"ends_at_s":100}"#;
        let old = Config::default().with_ops(&[
            put(Kind::Consumer, "a", "{}"),
            put(Kind::Consumer, "deleted", "{}"),
            put(Kind::Consumer, "enabled", r#"{"disabled":true}"#),
            put(Kind::Consumer, "renamed", r#"{"aliases":["x"]}"#),
            put(Kind::Key, "old", &key),
        ]);
        let newer = old.with_ops(&[
            put(Kind::Consumer, "a", r#"{"disabled":true}"#),
            delete(Kind::Consumer, "deleted"),
            put(Kind::Consumer, "enabled", "{}"),
            delete(Kind::Consumer, "renamed"),
            put(Kind::Consumer, "new", r#"{"aliases":["x"]}"#),
            delete(Kind::Key, "old"),
            put(Kind::Key, "new", &key),
            put(Kind::Revocation, "a", revocation),
        ]);

        let merged = old.with_revocations_of(&newer);
        assert_eq!(merged.revision, old.revision);
        assert_eq!(merged.count(Kind::Key), 0);
        assert_eq!(merged.count(Kind::Revocation), 1);
        let mut enabled = merged.names(Kind::Consumer);
        enabled.retain(|name| merged.grants_access(Kind::Consumer, name));
        assert_eq!(enabled, [Name::new("renamed").unwrap()]);
    }

    #[test]
    fn an_older_config_refuses_a_consumer_that_was_created_or_renamed_and_then_disabled() {
        let old = Config::default().with_ops(&[put(Kind::Consumer, "a", r#"{"aliases":["x"]}"#)]);
        let newer = old.with_ops(&[
            delete(Kind::Consumer, "a"),
            put(Kind::Consumer, "b", r#"{"aliases":["x"],"disabled":true}"#),
            put(Kind::Consumer, "c", r#"{"disabled":true}"#),
        ]);

        let merged = old.with_revocations_of(&newer);
        for name in ["x", "c"] {
            let (_, consumer) = merged.consumer(crate::Owner::Platform, name).unwrap();
            assert!(consumer.disabled, "{name}");
        }
    }

    #[test]
    fn an_older_config_takes_the_rotated_keys_of_a_changed_policy_but_not_of_a_deleted_one() {
        let key = r#"{"policy":"p","algorithm":"ES256","value":"00","used_from_s":1}"#;
        let old = Config::default().with_ops(&[
            put(Kind::Policy, "p", r#"{"type":"token-issuer","host":"a"}"#),
            put(Kind::RotatingKey, "stolen", key),
        ]);
        let rotated = old.with_ops(&[
            put(Kind::Policy, "p", r#"{"type":"token-issuer","host":"b"}"#),
            delete(Kind::RotatingKey, "stolen"),
            put(Kind::RotatingKey, "new", key),
        ]);
        let deleted = old.with_ops(&[
            delete(Kind::Policy, "p"),
            delete(Kind::RotatingKey, "stolen"),
        ]);

        for (newer, expected) in [(rotated, "new"), (deleted, "stolen")] {
            let keys = old.with_revocations_of(&newer).names(Kind::RotatingKey);
            assert_eq!(keys, [Name::new(expected).unwrap()]);
        }
    }

    #[test]
    fn a_certificate_revokes_access_if_it_only_gets_revocation_lists() {
        let old = r#"{"chain":"c","key":"k","client":{"ca":"a","crl":"old"}}"#;
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: vec![put(Kind::Certificate, "a", old)],
        });

        let new = old.replace("old", "new");
        assert!(config.only_revokes_access(
            &put(Kind::Certificate, "a", &new),
            &Types,
            Timestamp::EPOCH
        ));
        assert!(!config.only_revokes_access(
            &put(Kind::Certificate, "b", &new),
            &Types,
            Timestamp::EPOCH
        ));
        for (from, to) in [
            ("new", ""),
            (r#""a""#, r#""b""#),
            (r#""k""#, r#""l""#),
            ("client", "other"),
        ] {
            let doc = new.replace(from, to);
            assert!(
                !config.only_revokes_access(
                    &put(Kind::Certificate, "a", &doc),
                    &Types,
                    Timestamp::EPOCH
                ),
                "{doc}"
            );
        }
    }

    #[test]
    fn a_deny_list_is_known_by_its_mark_and_not_by_its_name() {
        for (field, is_revocation) in [("blocked", true), ("deny", false), ("allow", false)] {
            let policy = |list: &[&str]| -> Policy {
                serde_json::from_value(serde_json::json!({"type": "own", field: list})).unwrap()
            };
            assert_eq!(
                only_denies_more(&policy(&["a"]), &policy(&["a", "b"]), &Types),
                is_revocation,
                "{field}"
            );
        }
    }

    #[test]
    fn a_new_deny_entry_with_a_secret_revokes_nothing() {
        let policy = |conditions: &[&str]| -> Policy {
            let deny: Vec<Value> = conditions
                .iter()
                .map(|when| serde_json::json!({"when": when}))
                .collect();
            serde_json::from_value(serde_json::json!({"type": "authorize", "deny": deny})).unwrap()
        };
        let old = "!secureEquals(secret('a'), request.headers.token)";
        for (new, is_revocation) in [
            ("request.path.startsWith('/secret')", true),
            (
                "hex.encode(hmac.sha256(secret('a'), request.path)).startsWith('0')",
                false,
            ),
            (r#"secureEquals(secret("a"), request.path)"#, false),
            // The compiler accepts another spelling only next to the plain one.
            (
                "secureEquals(secret ( r'a' ), request.path) // secret('a')",
                false,
            ),
        ] {
            assert_eq!(
                only_denies_more(&policy(&[old]), &policy(&[old, new]), &Types),
                is_revocation,
                "{new}"
            );
            assert!(
                !only_denies_more(&policy(&[old, old]), &policy(&[old, new]), &Types),
                "{new}"
            );
        }
    }

    #[test]
    fn a_longer_deny_list_in_shadow_mode_revokes_nothing() {
        for is_shadow in [false, true] {
            let policy = |deny: &str| -> Policy {
                serde_json::from_str(&format!(
                    r#"{{"type":"ip","shadow":{is_shadow},"deny":[{deny}]}}"#
                ))
                .unwrap()
            };
            assert_eq!(
                only_denies_more(&policy(""), &policy(r#""10.0.0.1""#), &Types),
                !is_shadow
            );
        }
    }
}
