//! Warns about API keys that are valid for more policies than their issuer may expect.

use std::collections::{BTreeMap, BTreeSet};

use model::{Config, Dependencies, Kind, Name, PolicyCatalog, policy::CredentialUse};
use policy::{Catalog, Stage};

use crate::plan::route::PolicyKinds;

/// Returns a warning for each policy that also accepts the API keys meant for another policy.
/// `changed` are the objects of the change, and `after` is the config with the change applied.
pub(super) fn warnings(
    catalog: &Catalog,
    after: &Config,
    changed: &BTreeSet<(Kind, &Name)>,
) -> Vec<String> {
    let members = |name: &Name| -> Vec<Name> {
        let references = after
            .policies
            .get(name)
            .and_then(|entry| catalog.references(&entry.spec));
        references
            .into_iter()
            .flatten()
            .filter(|one| one.kind == Kind::Policy)
            .map(|one| one.name)
            .collect()
    };

    // A policy with members leaves the check of a key to them.
    let key_use = |name: &Name| -> Option<CredentialUse> {
        let declared = catalog.credentials(name, &after.policies.get(name)?.spec)?;
        (declared.accepts_api_keys && members(name).is_empty()).then_some(declared)
    };
    if !changed
        .iter()
        .any(|(kind, name)| *kind == Kind::Policy && key_use(name).is_some())
    {
        return Vec::new();
    }

    let accepting: Vec<(&Name, CredentialUse)> = after
        .policies
        .keys()
        .filter_map(|name| Some((name, key_use(name)?)))
        .collect();
    let kinds = PolicyKinds {
        catalog,
        config: after,
    };
    let authorizes = |name: &Name| kinds.enforcing_stage(name) == Some(Stage::Authorize);

    // For each policy of a route: true if all its routes also decide which callers may pass.
    let mut is_guarded: BTreeMap<Name, bool> = BTreeMap::new();
    let mut dependencies = Dependencies::new(after, catalog);
    for (route, entry) in &after.routes {
        let policies = after.policies_of(&entry.spec);
        let has_rules = policies
            .names()
            .into_iter()
            .any(|name| authorizes(name) && policies.always_runs(name));
        let objects = dependencies.objects_of(route.as_str());
        for (_, name) in objects
            .into_iter()
            .filter(|(kind, _)| *kind == Kind::Policy)
        {
            *is_guarded.entry(name).or_insert(true) &= has_rules;
        }
    }

    let open = accepting.iter().filter(|(name, declared)| {
        declared.accepts_all_consumers && is_guarded.get(*name) != Some(&true)
    });
    open.filter_map(|(name, _)| {
        let (other, _) = accepting.iter().find(|(other, _)| other != name)?;
        Some(format!(
            "policy {name} accepts the API keys of all consumers, also the keys meant for policy \
             {other}: name its callers in `allow`"
        ))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use model::{Change, Op};

    use super::*;

    #[test]
    fn a_second_policy_for_keys_causes_a_warning_unless_the_callers_are_limited() {
        let open = r#"{"type":"api-key"}"#;
        let named = r#"{"type":"api-key","allow":{"groups":["g"]}}"#;
        let staff = r#"{"type":"basic","allow":{"groups":["staff"]}}"#;
        for (keys, site, route, count) in [
            (open, r#"{"type":"basic"}"#, r#"["keys"]"#, 2),
            (open, staff, r#"["keys"]"#, 1),
            (open, staff, r#"["keys","may"]"#, 0),
            (open, staff, r#"["keys","soon"]"#, 1),
            (named, staff, r#"["keys"]"#, 0),
            (open, staff, r#"["keys"],"hosts":["ruled.example"]"#, 0),
            (
                open,
                r#"{"type":"basic","users":{"secret":"s"}}"#,
                r#"["keys"]"#,
                0,
            ),
        ] {
            let route = format!(r#"{{"policies":{route},"respond":{{"status":200}}}}"#);
            let objects = [
                (Kind::Policy, "keys", keys),
                (Kind::Policy, "site", site),
                (
                    Kind::Policy,
                    "may",
                    r#"{"type":"authorize","allow":[{"groups":["g"]}]}"#,
                ),
                (
                    Kind::Policy,
                    "soon",
                    r#"{"type":"authorize","allow":[{"groups":["g"]}],"shadow":true}"#,
                ),
                (
                    Kind::Requirement,
                    "rules",
                    r#"{"policies":["may"],"for":["ruled.example"]}"#,
                ),
                (Kind::Route, "api", route.as_str()),
            ];
            let ops = objects.map(|(kind, name, doc)| Op::Put {
                kind,
                name: Name::new(name).unwrap(),
                doc: doc.as_bytes().into(),
            });
            let mut config = Config::default();
            config.apply(&Change {
                base: config.revision,
                ops: ops.to_vec(),
            });

            let found = warnings(
                &policies_standard::standard(),
                &config,
                &ops.iter().map(Op::target).collect(),
            );
            assert_eq!(found.len(), count, "{found:?}");
        }
    }
}
