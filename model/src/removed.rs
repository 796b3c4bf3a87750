//! The features that a release has removed ([ADR 0124](../../docs/adr/0124-features-can-leave.md)).
//!
//! A new object that uses one is refused. A stored object stays unchanged, and works as far as that
//! is safe.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{Kind, Name, Violation};

/// A removed field of the config, or removed values of a field.
#[derive(Debug)]
pub(crate) struct Feature {
    kind: Kind,
    /// The path of the field in its object.
    field: &'static [&'static str],
    /// True if this value of the field is a use of the feature.
    is_used: fn(&Value) -> bool,
    /// The error message, which names the feature and the remedy.
    message: &'static str,
    /// How a stored object with the feature affects clients, or `None` if it does not.
    effect: Option<&'static str>,
}

/// No release has removed a feature yet. The tests have examples of entries.
#[cfg(not(test))]
static FEATURES: &[Feature] = &[];
#[cfg(test)]
static FEATURES: &[Feature] = &tests::EXAMPLES;

impl Feature {
    /// Returns the error for the object at `path`.
    pub(crate) fn violation(&self, path: &str) -> Violation {
        Violation {
            path: format!("{path}.{}", self.field.join(".")),
            message: self.message.to_owned(),
        }
    }

    fn is_in(&self, object: &Value) -> bool {
        self.field
            .iter()
            .try_fold(object, |parent, name| parent.get(*name))
            .is_some_and(self.is_used)
    }
}

/// Returns the removed features that an object uses.
pub(crate) fn find(kind: Kind, object: &Value) -> impl Iterator<Item = &'static Feature> {
    FEATURES
        .iter()
        .filter(move |feature| feature.kind == kind && feature.is_in(object))
}

/// True if a release has removed this type of policy.
pub fn is_policy_type(name: &str) -> bool {
    find(Kind::Policy, &json!({"type": name})).next().is_some()
}

/// The use of a removed feature by a stored object.
#[derive(Debug, PartialEq)]
pub struct RemovedUse {
    /// The field, and what to change.
    pub violation: Violation,
    /// The effect on clients.
    pub effect: &'static str,
}

/// Returns the error and the effect on clients, if a stored object has a removed feature that
/// affects clients.
pub fn find_stored(kind: Kind, name: &Name, doc: &[u8]) -> Option<RemovedUse> {
    // Most documents lack the names of the fields, and need not be parsed.
    let text = std::str::from_utf8(doc).ok()?;
    let may_use_feature = FEATURES.iter().any(|feature| {
        feature.kind == kind && feature.field.iter().all(|name| text.contains(name))
    });
    if !may_use_feature {
        return None;
    }

    let object: Value = serde_json::from_str(text).ok()?;
    let (feature, effect) =
        find(kind, &object).find_map(|feature| Some((feature, feature.effect?)))?;
    Some(RemovedUse {
        violation: feature.violation(&format!("{}.{name}", kind.plural())),
        effect,
    })
}

/// Parses a stored object without the top-level field that contains a removed feature, such as
/// `hedge`. Returns `None` if there is no such field, or if the rest can't be parsed.
pub(crate) fn parse_without<T: DeserializeOwned>(kind: Kind, doc: &[u8]) -> Option<T> {
    let mut object: Value = serde_json::from_slice(doc).ok()?;
    let feature = find(kind, &object).find(|feature| feature.effect.is_some())?;
    let field = *feature.field.first()?;
    object.as_object_mut()?.remove(field);
    // `from_value` would compile a further parser for each type of object (ADR 0076).
    serde_json::from_slice(&serde_json::to_vec(&object).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Config, Op, document};

    pub(super) static EXAMPLES: [Feature; 3] = [
        Feature {
            kind: Kind::Policy,
            field: &["type"],
            is_used: |kind| *kind == "retired",
            message: "this type was removed in version 9.0.0: delete the policy",
            effect: Some("get 503 on the routes with this policy"),
        },
        Feature {
            kind: Kind::Upstream,
            field: &["hedge", "after"],
            is_used: |after| *after == "p95",
            message: "this value was removed in version 9.0.0: write a duration",
            effect: Some("are served without hedging"),
        },
        Feature {
            kind: Kind::Upstream,
            field: &["hedge", "floor"],
            is_used: |_| true,
            message: "was removed in version 9.0.0: remove this field",
            effect: None,
        },
    ];

    fn upstream(hedge: &Value) -> Value {
        json!({"targets": [{"address": "10.0.0.1:80"}], "hedge": hedge})
    }

    fn store(object: &Value) -> (Config, Name) {
        let mut config = Config::default();
        let name = Name::new("a").unwrap();
        let put = Op::Put {
            kind: Kind::Upstream,
            name: name.clone(),
            doc: document::canonical(object),
        };
        config.apply(&Change {
            base: config.revision,
            ops: vec![put],
        });
        (config, name)
    }

    #[test]
    fn a_new_object_with_a_removed_feature_gets_one_error_that_says_so() {
        for (hedge, paths) in [
            (json!({"after": "p95"}), &["u.hedge.after"][..]),
            (
                json!({"after": "p95", "floor": "1ms"}),
                &["u.hedge.after", "u.hedge.floor"][..],
            ),
            (
                json!({"after": "50ms", "floor": "1ms"}),
                &["u.hedge.floor"][..],
            ),
        ] {
            let found = document::read_object(Kind::Upstream, "u", &upstream(&hedge))
                .unwrap_err()
                .violations;
            assert_eq!(
                found
                    .iter()
                    .map(|one| one.path.as_str())
                    .collect::<Vec<_>>(),
                paths,
                "{hedge}"
            );
            assert!(
                found
                    .iter()
                    .all(|one| one.message.contains("was removed in version 9.0.0")),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_new_policy_of_a_removed_type_is_refused() {
        let policy = json!({"type": "retired", "required": true});
        let found = document::read_object(Kind::Policy, "p", &policy)
            .unwrap_err()
            .violations;
        assert_eq!((found.len(), found[0].path.as_str()), (1, "p.type"));
        assert!(is_policy_type("retired") && !is_policy_type("body-limit"));
    }

    #[test]
    fn a_stored_upstream_with_a_percentile_keeps_its_document_and_does_not_hedge() {
        let object = upstream(&json!({"after": "p95", "floor": "1ms"}));
        let (config, name) = store(&object);
        let entry = config.upstreams.get(&name).unwrap();
        assert_eq!(
            (entry.spec.targets.len(), entry.spec.hedge.is_some()),
            (1, false)
        );
        assert_eq!(entry.doc, document::canonical(&object));
        let RemovedUse { violation, .. } = find_stored(Kind::Upstream, &name, &entry.doc).unwrap();
        assert_eq!(violation.path, "upstreams.a.hedge.after");
    }

    #[test]
    fn a_stored_floor_does_not_affect_a_hedge_with_a_duration() {
        let (config, name) = store(&upstream(&json!({"after": "50ms", "floor": "1ms"})));
        let entry = config.upstreams.get(&name).unwrap();
        assert!(entry.spec.hedge.is_some());
        assert_eq!(find_stored(Kind::Upstream, &name, &entry.doc), None);
    }

    #[test]
    fn another_error_still_makes_a_stored_object_unreadable() {
        for object in [
            upstream(&json!({"after": "soon"})),
            json!({"targets": 1, "hedge": {"after": "p95"}}),
        ] {
            assert_eq!(store(&object).0.unreadable.len(), 1, "{object}");
        }
    }
}
