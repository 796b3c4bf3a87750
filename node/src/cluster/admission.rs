//! The checks that a change must pass before the leader proposes it.

mod feature_levels;

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use gateway_check::{Input, Write};
use gateway_proxy::{Catalog, CompiledConfig};
use model::{
    Change, Config, Name, Op, Owner, PolicyCatalog, Violation, ViolationKind,
    check::{NeedsAdmin, VIOLATIONS_MAX},
    feature::FeatureLevel,
    files::FILES_LEVEL,
    gate::{Intent, Losses},
    schema::Marks,
};
use raft::{Admission, Command};

use self::feature_levels::{checks_stored_lookahead, cluster_change_level, config_change_level};
use super::handle::Membership;

/// The changed config, or the violations of the change.
type CheckResult = Result<Config, Vec<Violation>>;

/// Returns the compiled config that the node serves, unless it stops.
pub(crate) type Installed = Box<dyn Fn() -> Option<Arc<CompiledConfig>> + Send + Sync>;

/// Checks changes on the leader by the rules of the model and the data plane.
pub(crate) struct Checks {
    catalog: Catalog,
    /// The feature level of each config field. Generated for the first change, so that it doesn't
    /// delay the start.
    marks: OnceLock<Marks>,
    cluster: Membership,
    /// The setting of this node.
    admin_certificate: Option<Name>,
    installed: Installed,
}

impl Checks {
    pub(crate) fn new(
        catalog: Catalog,
        cluster: Membership,
        admin_certificate: Option<Name>,
        installed: Installed,
    ) -> Self {
        Self {
            catalog,
            marks: OnceLock::new(),
            cluster,
            admin_certificate,
            installed,
        }
    }

    /// Returns the `admin_certificate` of this node, and the names that other members have
    /// announced.
    fn admin_certificates(&self) -> Vec<Name> {
        let peers = self
            .cluster
            .get()
            .map(|cluster| cluster.gossip.peers())
            .unwrap_or_default();
        let announced = peers
            .into_iter()
            .filter_map(|peer| peer.metadata?.admin_certificate);
        announced.chain(self.admin_certificate.clone()).collect()
    }
}

impl Admission for Checks {
    fn check(&self, config: &Config, change: &Change) -> CheckResult {
        check_with(&self.catalog, config, change, |after| {
            find_violations(&self.catalog, config, after, change)
        })
    }

    fn recheck(&self, config: &Config, change: &Change) -> CheckResult {
        check_model(&self.catalog, config, change)
    }

    fn check_undo(&self, config: &Config, change: &Change) -> CheckResult {
        check_with(&self.catalog, config, change, |after| {
            let model_violations = model::check::check_restored(after, change, &self.catalog);
            if !model_violations.is_empty() {
                return model_violations;
            }

            let mut violations =
                gateway_check::check_applied(&self.catalog, config, after, change, Input::Restored);
            // An undo may restore objects that a review would refuse as new. But a truncated list
            // is kept unchanged, because it may lack the errors that would prevent the
            // installation.
            if violations.len() < VIOLATIONS_MAX {
                let review = self.catalog.review_change(config, after, &change.ops);
                violations.retain(|violation| !review.refusals.contains(violation));
            }
            violations
        })
    }

    fn gate(
        &self,
        before: &Config,
        after: &Config,
        ops: &[Op],
        sender: Owner<'_>,
        intent: &Intent,
    ) -> Result<(), Losses> {
        let installed = (self.installed)()
            .unwrap_or_else(|| Arc::new(CompiledConfig::new(self.catalog.clone())));
        gateway_check::gate(
            &installed,
            Write {
                before,
                after,
                ops,
                sender,
                intent,
            },
        )
    }

    fn catalog(&self) -> &dyn PolicyCatalog {
        &self.catalog
    }

    fn authorize_operator(
        &self,
        before: &Config,
        after: &Config,
        ops: &[Op],
    ) -> Result<(), NeedsAdmin> {
        model::check::operator_edit(
            before,
            after,
            ops,
            &self.admin_certificates(),
            &self.catalog,
        )
    }

    fn feature_level(&self, command: &Command) -> FeatureLevel {
        match command {
            Command::Change(change) => {
                let marks = self
                    .marks
                    .get_or_init(|| Marks::new(&self.catalog.schemas()));
                let level = config_change_level(marks, &change.ops);
                match (self.installed)() {
                    Some(installed) if checks_stored_lookahead(&installed.config, &change.ops) => {
                        level.max(FeatureLevel::from_number(4))
                    }
                    _ => level,
                }
            }
            Command::Cluster(change) => cluster_change_level(change),
            Command::Usage(_) => FeatureLevel::base(),
            Command::Contents(..) => FeatureLevel::from_number(FILES_LEVEL.into()),
        }
    }
}

/// Returns all violations that the model and the data plane find in a change, ordered by path. A
/// violation found by the data plane is left out if the model has found one at the same path, or
/// one with the same message at a part of that path. The model may append a hint to the message.
pub(crate) fn violations(catalog: &Catalog, config: &Config, change: &Change) -> Vec<Violation> {
    let checked = check_with(catalog, config, change, |after| {
        find_violations(catalog, config, after, change)
    });
    checked.err().unwrap_or_default()
}

/// Judges the valid `ops` as the gate would if they were the first apply in a cluster. `before` has
/// only the objects that documents can't contain.
///
/// # Errors
/// The overlaps and bypasses that the apply would have to confirm.
pub(crate) fn gate_first_apply(
    catalog: &Catalog,
    before: &Config,
    ops: &[Op],
) -> Result<(), Losses> {
    panics::with_stack("check", panics::STACK_BYTES, || {
        let write = Write {
            before,
            after: &before.with_ops(ops),
            ops,
            sender: Owner::Platform,
            intent: &Intent::default(),
        };
        gateway_check::gate(&CompiledConfig::new(catalog.clone()), write)
    })
}

/// Returns the violations that stored objects would have if they were new. `change` puts these
/// objects of `config` unchanged.
pub(crate) fn stored_violations(
    catalog: &Catalog,
    config: &Config,
    change: &Change,
) -> Vec<Violation> {
    let mut before = config.clone();
    for op in &change.ops {
        let (kind, name) = op.target();
        before.remove(kind, name);
    }
    panics::with_stack("check", panics::STACK_BYTES, || {
        // These objects are already compiled for serving, so their regexes fit into the memory.
        let violations = model::check::check_applied(&before, config, change, catalog);
        with_data_plane_violations(
            catalog,
            [&before, config],
            change,
            Input::Stored,
            violations,
        )
    })
}

/// Checks a change only by the rules of the model. It compiles nothing.
pub(crate) fn check_model(catalog: &Catalog, config: &Config, change: &Change) -> CheckResult {
    check_with(catalog, config, change, |after| {
        model::check::check_applied(config, after, change, catalog)
    })
}

/// Returns the changed config, or the violations that `find` reports for it. `find` only runs if
/// all objects stay within the bounds of their owners.
///
/// The check blocks this thread, and runs on another one with a small stack.
fn check_with(
    catalog: &Catalog,
    config: &Config,
    change: &Change,
    find: impl FnOnce(&Config) -> Vec<Violation> + Send,
) -> CheckResult {
    panics::with_stack("check", panics::CHECK_STACK_BYTES, || {
        let after = config.with_ops(&change.ops);
        let mut violations = model::check::boundaries(&after, change, catalog);
        if violations.is_empty() {
            violations = find(&after);
        }
        if violations.is_empty() {
            Ok(after)
        } else {
            Err(violations)
        }
    })
}

fn find_violations(
    catalog: &Catalog,
    config: &Config,
    after: &Config,
    change: &Change,
) -> Vec<Violation> {
    let misplaced_keys = model::private_keys::check(config, change);
    if !misplaced_keys.is_empty() {
        return misplaced_keys;
    }

    let mut violations = model::check::check_applied(config, after, change, catalog);
    // The data plane would compile all regular expressions. A full list may lack that violation.
    if violations.len() >= VIOLATIONS_MAX
        || violations
            .iter()
            .any(|violation| violation.kind == ViolationKind::RegexBudget)
    {
        violations.sort();
        violations.dedup();
        return violations;
    }

    with_data_plane_violations(catalog, [config, after], change, Input::New, violations)
}

/// Compiles a change, and adds the violations that the model's `violations` lack.
fn with_data_plane_violations(
    catalog: &Catalog,
    [config, after]: [&Config; 2],
    change: &Change,
    input: Input,
    mut violations: Vec<Violation>,
) -> Vec<Violation> {
    let model_messages: BTreeSet<(String, String)> = violations
        .iter()
        .map(|violation| (violation.path.clone(), violation.message.clone()))
        .collect();

    for violation in gateway_check::check_applied(catalog, config, after, change, input) {
        if !is_duplicate(&violation, &model_messages) {
            violations.push(violation);
        }
    }
    violations.sort();
    violations.dedup();
    violations
}

/// True if `reported`, a set of paths with messages, has the path of this violation, or its message
/// at a path below. Any policy type can repeat a check of the model, so only the texts show that.
fn is_duplicate(violation: &Violation, reported: &BTreeSet<(String, String)>) -> bool {
    let nearest = reported
        .range((violation.path.clone(), String::new())..)
        .next();
    if nearest.is_some_and(|(path, _)| *path == violation.path) {
        return true;
    }

    let prefix = format!("{}.", violation.path);
    reported
        .range((prefix.clone(), String::new())..)
        .take_while(|(path, _)| path.starts_with(&prefix))
        .filter_map(|(_, message)| message.strip_prefix(violation.message.as_str()))
        .any(|hint| hint.is_empty() || hint.starts_with(": "))
}

#[cfg(test)]
mod tests {
    use gateway_proxy::CompiledConfig;
    use model::{Kind, Revision, document};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_misspelled_upstream_is_reported_once() {
        let put = |kind, name: &str, spec: serde_json::Value| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        };
        let ops = vec![
            put(
                Kind::Upstream,
                "orders",
                json!({"targets": [{"address": "10.0.0.1:80"}]}),
            ),
            put(Kind::Route, "r", json!({"upstream": "order"})),
        ];
        let found = violations(
            &policies_standard::standard(),
            &Config::default(),
            &Change {
                base: Revision(0),
                ops,
            },
        );
        let messages: Vec<&str> = found
            .iter()
            .map(|violation| violation.message.as_str())
            .collect();
        assert_eq!(
            messages,
            ["there is no upstream order: did you mean orders?"]
        );
    }

    #[test]
    fn closed_objects_block_no_other_change_and_get_no_new_users() {
        let catalog = policies_standard::standard();
        let put = |kind: Kind, name: &str, spec: serde_json::Value| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        };
        let route = |path: &str, policy: &str| {
            let matches = json!([{"path": {"exact": path}}]);
            json!({"hosts": ["h"], "match": matches, "policies": [policy], "upstream": "u"})
        };
        let sink = |when: &str| json!({"type": "syslog", "upstream": "u", "logs": {"when": when}});
        let required = |hosts: &[&str]| json!({"for": hosts, "policies": ["gone"]});
        let of_team =
            json!({"hosts": ["pay"], "policies": ["pay.keys"], "respond": {"status": 200}});
        let config = Config::default().with_ops(&[
            put(
                Kind::Upstream,
                "u",
                json!({"targets": [{"address": "a:1"}]}),
            ),
            put(Kind::Policy, "gone", json!({"type": "gone"})),
            put(Kind::Policy, "old", json!({"type": "ip", "allow": 7})),
            put(Kind::Policy, "ids", json!({"type": "request-id"})),
            put(
                Kind::Policy,
                "bad",
                json!({"type": "api-key", "in": {"header": "a b"}}),
            ),
            put(Kind::Upstream, "old", json!({"targets": 7})),
            put(
                Kind::Route,
                "old",
                json!({"hosts": ["old"], "upstream": "old"}),
            ),
            put(Kind::Route, "closed", route("/a", "gone")),
            put(Kind::Sink, "closed", sink("gone()")),
            put(Kind::Requirement, "some", required(&["a"])),
            // Only a new policy must stay within the `uses` of its team.
            put(Kind::Team, "pay", json!({"owns": ["pay"]})),
            put(
                Kind::Policy,
                "pay.keys",
                json!({"type": "api-key", "allow": {"groups": ["gold"]}}),
            ),
        ]);

        for (op, is_accepted) in [
            (put(Kind::Route, "closed", route("/b", "gone")), true),
            (put(Kind::Route, "new", route("/c", "ids")), true),
            (put(Kind::Route, "new", route("/c", "gone")), false),
            (put(Kind::Route, "closed", route("/a", "old")), false),
            (
                put(Kind::Requirement, "all", json!({"policies": ["old"]})),
                false,
            ),
            (put(Kind::Route, "new", route("/c", "bad")), false),
            (
                put(Kind::Requirement, "all", json!({"policies": ["ids"]})),
                true,
            ),
            (put(Kind::Route, "pay.new", of_team), true),
            (put(Kind::Requirement, "some", required(&["a", "b"])), true),
            (
                put(Kind::Requirement, "some", required(&["a", "old"])),
                false,
            ),
            (put(Kind::Sink, "new", sink("true")), true),
            (put(Kind::Sink, "closed", sink("true && gone()")), false),
        ] {
            let change = Change {
                base: config.revision,
                ops: vec![op],
            };
            let found = violations(&catalog, &config, &change);
            assert_eq!(found.is_empty(), is_accepted, "{change:?}: {found:?}");
        }
    }

    #[test]
    fn a_stored_object_that_cannot_be_served_is_named_and_kept_until_its_repair() {
        let catalog = policies_standard::standard();
        let compiled = CompiledConfig::new(catalog.clone());
        let name = Name::new("old").unwrap();
        let limit = |value: &str| json!({"type": "concurrency", "by": "all", "limit": 1, "on_partition": value});
        let targets = json!([{"address": "10.0.0.1:80"}]);
        let upstream = |after: &str| json!({"targets": targets, "hedge": {"after": after}});

        for (kind, unreadable, repaired) in [
            (Kind::Policy, json!({"type": "unknown"}), limit("deny")),
            (Kind::Policy, limit("unknown"), limit("deny")),
            (Kind::Upstream, upstream("unknown"), upstream("50ms")),
        ] {
            let put = |spec: &serde_json::Value| Op::Put {
                kind,
                name: name.clone(),
                doc: document::canonical(spec),
            };
            let config = Config::default().with_ops(&[put(&unreadable)]);
            let Err(error) = compiled.install(&config) else {
                panic!("{unreadable} is served");
            };
            let path = format!("{}.old", kind.plural());
            assert!(error.to_string().contains(&path), "{error}");
            let stored = config.get(kind, &name).unwrap();
            assert_eq!(stored.doc, document::canonical(&unreadable));

            let repair = Change {
                base: config.revision,
                ops: vec![put(&repaired)],
            };
            assert_eq!(violations(&catalog, &config, &repair), []);
            assert!(compiled.install(&config.with_ops(&repair.ops)).is_ok());
        }
    }

    #[test]
    fn an_undo_restores_an_object_that_is_now_refused_unless_it_can_not_be_served() {
        let checks = Checks::new(
            policies_standard::standard(),
            Membership::default(),
            None,
            Box::new(|| None),
        );
        let wildcard = json!([{"path": {"prefix": "/admin/*"}}]);
        for (kind, spec, is_restored) in [
            (
                Kind::Route,
                json!({"match": wildcard, "respond": {"status": 403}}),
                true,
            ),
            (
                Kind::Route,
                json!({"match": wildcard, "upstream": "deleted"}),
                false,
            ),
            (
                Kind::Policy,
                json!({"type": "ip", "allow": [], "deny": ["10.0.0.1"]}),
                true,
            ),
            (
                Kind::Policy,
                json!({"type": "concurrency", "limit": 1}),
                true,
            ),
            (Kind::Policy, json!({"type": "unknown"}), false),
            (Kind::Consumer, json!({"groups": ["deleted"]}), false),
        ] {
            let op = Op::Put {
                kind,
                name: Name::new("old").unwrap(),
                doc: document::canonical(&spec),
            };
            let change = Change {
                base: Revision(0),
                ops: vec![op],
            };
            assert!(checks.check(&Config::default(), &change).is_err(), "{spec}");
            assert_eq!(
                checks.check_undo(&Config::default(), &change).is_ok(),
                is_restored,
                "{spec}"
            );
        }
    }

    #[test]
    fn no_kind_of_check_lets_an_object_of_a_team_leave_its_bounds() {
        let put = |kind, name: &str, spec: serde_json::Value| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        };
        let team = put(Kind::Team, "pay", json!({"targets": ["10.2.0.0/16"]}));
        let config = Config::default().with_ops(&[team]);
        let checks = Checks::new(
            policies_standard::standard(),
            Membership::default(),
            None,
            Box::new(|| None),
        );
        for (address, is_inside) in [("10.2.0.1:80", true), ("10.3.0.1:80", false)] {
            let upstream = json!({"targets": [{"address": address}]});
            let change = Change {
                base: config.revision,
                ops: vec![put(Kind::Upstream, "pay.u", upstream)],
            };
            for check in [Checks::check, Checks::recheck, Checks::check_undo] {
                assert_eq!(check(&checks, &config, &change).is_ok(), is_inside);
            }
        }
    }

    #[test]
    fn a_violation_that_both_find_is_reported_once() {
        let spec = json!({"targets": [{"address": "10.0.0.1"}]});
        let name = Name::new("u").unwrap();
        let doc = document::canonical(&spec);
        let change = Change {
            base: Revision(0),
            ops: vec![Op::Put {
                kind: Kind::Upstream,
                name,
                doc,
            }],
        };
        let catalog = policies_standard::standard();
        assert!(!gateway_check::check(&catalog, &Config::default(), &change).is_empty());

        let found = violations(&catalog, &Config::default(), &change);
        let paths: Vec<&str> = found
            .iter()
            .map(|violation| violation.path.as_str())
            .collect();
        assert_eq!(paths, ["upstreams.u.targets[0].address"], "{found:?}");
    }
}
