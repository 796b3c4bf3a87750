//! Keeps the objects of controllers apart from all others (ADR 0149).

use super::Violations;
use crate::{Change, Config, Kind, Name, Op, Violation, controller::NAME_PREFIX};

/// Returns a violation for each operation on an object that the author does not own. `controller`
/// is the registry whose controller is the author, or `None` for any other author.
pub fn ownership(ops: &[Op], controller: Option<&str>) -> Vec<Violation> {
    let mut violations = Violations::default();
    for (kind, name) in ops.iter().map(Op::target) {
        if name.controller() == controller {
            continue;
        }

        let message = match controller {
            Some(registry) => {
                format!(
                    "this controller may only change names that begin with \
                     `{NAME_PREFIX}{registry}.`"
                )
            }
            None => format!(
                "names that begin with `{NAME_PREFIX}` belong to controllers: make the change in \
                 Kubernetes, or choose another name"
            ),
        };
        violations.set_object(kind, name);
        violations.add("", message);
    }
    violations.list
}

/// Fails if the object `user` names an object of a controller that does not own `user`. The
/// controller must be able to delete its objects at any time.
pub(super) fn check_reference(user: &Name, target: &Name) -> Result<(), String> {
    if target.belongs_to_controller() && target.controller() != user.controller() {
        return Err(format!(
            "{target} belongs to a controller, which can delete it at any time: create an object \
             of your own"
        ));
    }
    Ok(())
}

/// Checks the names in the `uses` of registries. They are no references, because the objects need
/// not exist.
pub(super) fn check_uses(after: &Config, change: &Change, violations: &mut Violations) {
    for name in change.put_names(Kind::Registry) {
        let Some(registry) = after.registries.get(name) else {
            continue;
        };
        let Some(api) = &registry.spec.gateway_api else {
            continue;
        };

        violations.set_object(Kind::Registry, name);
        let uses = &api.uses;
        for (field, names) in [("policies", &uses.policies), ("upstreams", &uses.upstreams)] {
            for (index, used) in names.iter().enumerate() {
                violations.report(
                    format_args!("gateway_api.uses.{field}[{index}]"),
                    check_reference(name, used),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        document::{Document, canonical},
        policy::TestCatalog,
    };

    fn put(kind: Kind, name: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: canonical(spec),
        }
    }

    fn generated() -> Config {
        let upstream = json!({"targets": [{"address": "10.0.0.1:80"}]});
        Config::default().with_ops(&[put(Kind::Upstream, "k8s.prod.a", &upstream)])
    }

    #[test]
    fn each_author_may_only_change_its_own_names() {
        for (name, controller, is_allowed) in [
            ("orders", None, true),
            ("k8s-orders", None, true),
            ("k8s.orders", None, false),
            ("k8s.prod.a", None, false),
            ("k8s.prod.a", Some("prod"), true),
            ("k8s.prod2.a", Some("prod"), false),
            ("orders", Some("prod"), false),
        ] {
            let delete = Op::Delete {
                kind: Kind::Secret,
                name: Name::new(name).unwrap(),
            };
            for op in [put(Kind::Route, name, &json!({})), delete] {
                assert_eq!(
                    ownership(&[op], controller).is_empty(),
                    is_allowed,
                    "{name} by {controller:?}"
                );
            }
        }
    }

    #[test]
    fn only_objects_of_the_same_controller_may_name_a_generated_object() {
        let config = generated();
        for (route, is_allowed) in [
            ("orders", false),
            ("k8s.east.b", false),
            ("k8s.prod.b", true),
        ] {
            let ops = vec![put(Kind::Route, route, &json!({"upstream": "k8s.prod.a"}))];
            let found = crate::check::check(
                &config,
                &Change {
                    base: config.revision,
                    ops,
                },
                &TestCatalog,
            );
            let is_refused = found
                .iter()
                .any(|one| one.message.contains("belongs to a controller"));
            assert_eq!(is_refused, !is_allowed, "{route}: {found:?}");
        }
    }

    #[test]
    fn export_and_prune_skip_generated_objects() {
        let config = generated();
        assert_eq!(Document::export(&config), json!({"version": 1}));
        assert!(Document::default().change(&config, true).ops.is_empty());
    }
}
