//! Finds the objects that refer to an object, in a time that does not depend on the other objects.
//!
//! Only the type of a policy knows its references, and applying a change never depends on the
//! types. So the index has each [text that can be a name](crate::Policy::possible_names).

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use crate::{
    Config, Entry, Kind, Name, PolicyCatalog, Route, hash_index::hash_with_random_key,
    policy::Reference,
};

/// A property by which the index finds an object.
#[derive(Hash)]
enum Term<'t> {
    /// An object of the kind `user` refers to this object.
    Reference {
        user: Kind,
        kind: Kind,
        name: &'t str,
    },
    /// A policy has this text.
    PolicyText(&'t str),
    /// A policy has this type.
    PolicyType(&'t str),
}

impl Config {
    /// Returns the hashes under which the index has an object.
    pub(super) fn hash_terms(&self, kind: Kind, name: &Name) -> Vec<u64> {
        match kind {
            Kind::Key => Vec::new(),
            Kind::Policy if let Some(entry) = self.policies.get(name) => {
                let texts = entry.spec.possible_names().into_iter();
                texts
                    .map(Term::PolicyText)
                    .chain([Term::PolicyType(&entry.spec.kind)])
                    .map(|term| hash_with_random_key(&term))
                    .collect()
            }
            _ => {
                let hash = |used: &Reference| hash_reference(kind, used.kind, &used.name);
                self.references(kind, name).iter().map(hash).collect()
            }
        }
    }

    /// Returns the sorted names of the objects of the kind `user` that refer to this object. For
    /// policies, use [`Self::policies_using`] instead. API keys have
    /// [their own index](crate::key::Keys::of_consumer).
    pub fn users_of<'c>(
        &'c self,
        user: Kind,
        kind: Kind,
        name: &Name,
    ) -> impl Iterator<Item = &'c Name> + use<'c> {
        let index = if user == Kind::Consumer {
            &self.group_members
        } else {
            &self.users
        };
        index.names_with(hash_reference(user, kind, name))
    }

    /// Like [`Self::users_of`], for the users of any of these objects.
    pub fn users_of_any<'n>(
        &self,
        user: Kind,
        objects: impl IntoIterator<Item = (Kind, &'n Name)>,
    ) -> BTreeSet<&Name> {
        let mut users = BTreeSet::new();
        for (kind, name) in objects {
            users.extend(self.users_of(user, kind, name));
        }
        users
    }

    /// Like [`Self::users_of_any`], but complete for policies of all types.
    pub(crate) fn possible_users<'n>(
        &self,
        user: Kind,
        objects: impl IntoIterator<Item = (Kind, &'n Name)>,
        catalog: &dyn PolicyCatalog,
    ) -> BTreeSet<&Name> {
        let mut users = self.users_of_any(user, objects);
        if user == Kind::Policy {
            for policy_type in catalog.types_with_implied_references() {
                users.extend(self.policies_of_type(policy_type));
            }
        }
        users
    }

    /// Returns the routes that themselves refer to an object of this kind with one of these names.
    pub fn routes_using(&self, kind: Kind, names: &BTreeSet<&Name>) -> Vec<(&Name, &Entry<Route>)> {
        let objects = names.iter().map(|name| (kind, *name));
        self.routes.select(self.users_of_any(Kind::Route, objects))
    }

    /// Returns the routes whose [effective policies](Self::all_policies_of) include one of these.
    /// It visits all routes only if a requirement has such a policy.
    pub fn routes_with_policies(&self, policies: &BTreeSet<&Name>) -> Vec<(&Name, &Entry<Route>)> {
        let objects = policies.iter().map(|name| (Kind::Policy, *name));
        if self.users_of_any(Kind::Requirement, objects).is_empty() {
            return self.routes_using(Kind::Policy, policies);
        }

        let mut routes = Vec::new();
        for (name, entry) in &self.routes {
            let mut effective = self.all_policies_of(name, &entry.spec);
            if effective.any(|policy| policies.contains(policy)) {
                routes.push((name, entry));
            }
        }
        routes
    }

    /// Returns the policies that refer to one of these objects.
    pub fn policies_using(
        &self,
        objects: &BTreeSet<(Kind, &Name)>,
        catalog: &dyn PolicyCatalog,
    ) -> BTreeSet<&Name> {
        let candidates = self.possible_users(Kind::Policy, objects.iter().copied(), catalog);
        let mut policies = BTreeSet::new();
        for (name, entry) in self.policies.select(candidates) {
            let references = catalog.references(&entry.spec).unwrap_or_default();
            let is_user = references
                .iter()
                .any(|used| objects.contains(&(used.kind, &used.name)));
            if is_user {
                policies.insert(name);
            }
        }
        policies
    }

    /// Returns the sorted names of the policies of this type.
    pub fn policies_of_type<'c>(
        &'c self,
        policy_type: &str,
    ) -> impl Iterator<Item = &'c Name> + use<'c> {
        let hash = hash_with_random_key(&Term::PolicyType(policy_type));
        self.users.names_with(hash)
    }

    /// Returns the groups that override a policy, in the order of their names, with their fields.
    pub fn overrides_of<'c>(
        &'c self,
        policy: &'c Name,
    ) -> impl Iterator<Item = (&'c Name, &'c Map<String, Value>)> {
        self.users_of(Kind::Group, Kind::Policy, policy)
            .filter_map(move |group| Some((group, self.override_of(policy, group)?)))
    }

    /// Returns the fields of a policy that a group overrides.
    pub fn override_of(&self, policy: &Name, group: &Name) -> Option<&Map<String, Value>> {
        self.groups.get(group)?.spec.policies.get(policy)
    }
}

/// Returns the hash of the objects of the kind `user` that may refer to this object.
fn hash_reference(user: Kind, kind: Kind, name: &Name) -> u64 {
    let name = name.as_str();
    hash_with_random_key(&match user {
        Kind::Policy => Term::PolicyText(name),
        _ => Term::Reference { user, kind, name },
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Op, document, policy::TestCatalog};

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn put(kind: Kind, text: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: name(text),
            doc: document::canonical(spec),
        }
    }

    fn users(config: &Config, user: Kind, kind: Kind, used: &str) -> Vec<String> {
        let users = config.users_of(user, kind, &name(used));
        users.map(ToString::to_string).collect()
    }

    #[test]
    fn the_users_of_an_object_follow_edits_and_deletions() {
        let before = Config::default().with_ops(&[
            put(Kind::Route, "a", &json!({"upstream": "x"})),
            put(Kind::Route, "b", &json!({"upstream": "x"})),
            put(Kind::Route, "c", &json!({"policies": ["x"]})),
            put(Kind::Consumer, "d", &json!({"groups": ["x"]})),
        ]);
        assert_eq!(users(&before, Kind::Route, Kind::Upstream, "x"), ["a", "b"]);
        assert_eq!(users(&before, Kind::Consumer, Kind::Group, "x"), ["d"]);

        let after = before.with_ops(&[
            put(Kind::Route, "a", &json!({"upstream": "y"})),
            Op::Delete {
                kind: Kind::Route,
                name: name("b"),
            },
            put(Kind::Consumer, "d", &json!({})),
        ]);
        assert!(users(&after, Kind::Route, Kind::Upstream, "x").is_empty());
        assert_eq!(users(&after, Kind::Route, Kind::Upstream, "y"), ["a"]);

        let merged = before.with_callers_of(&after);
        assert!(users(&merged, Kind::Consumer, Kind::Group, "x").is_empty());
    }

    #[test]
    fn the_type_of_a_policy_decides_which_of_its_texts_are_references() {
        let when = json!({"type": "t", "when": ["hmac.sha1(secret('x'), 'y')"]});
        let config = Config::default().with_ops(&[
            put(Kind::Policy, "a", &json!({"type": "t", "secret": "x"})),
            put(Kind::Policy, "b", &json!({"type": "u", "upstream": "x"})),
            put(Kind::Policy, "c", &when),
        ]);
        let candidates = users(&config, Kind::Policy, Kind::Secret, "x");
        assert_eq!(candidates, ["a", "b", "c"]);

        let secret = name("x");
        let found = config.policies_using(&[(Kind::Secret, &secret)].into(), &TestCatalog);
        assert_eq!(Vec::from_iter(found), [&name("a")]);
        assert_eq!(Vec::from_iter(config.policies_of_type("u")), [&name("b")]);
    }
}
