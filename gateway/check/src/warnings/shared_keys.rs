//! Warns about API keys that are valid for more policies than their issuer may expect.

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::route::PolicyKinds;
use model::{Config, Dependencies, Kind, Name, PolicyCatalog, policy::CredentialUse};
use policy::{Catalog, Stage};

/// Returns a warning for each policy that also accepts the API keys meant for another policy.
/// `changed` are the objects of the change, and `after` is the config with the change applied.
pub(crate) fn warnings(
    catalog: &Catalog,
    after: &Config,
    changed: &BTreeSet<(Kind, &Name)>,
) -> Vec<String> {
    let changed_key_policy = changed
        .iter()
        .find(|(kind, name)| *kind == Kind::Policy && key_use(catalog, after, name).is_some());
    let Some((_, changed_policy)) = changed_key_policy else {
        return Vec::new();
    };

    // A policy accepts only the keys of its owner's consumers.
    let owner = after.owner(changed_policy.as_str());
    let key_policies: Vec<(&Name, CredentialUse)> = after
        .policies
        .keys()
        .filter(|name| after.owner(name.as_str()) == owner)
        .filter_map(|name| Some((name, key_use(catalog, after, name)?)))
        .collect();
    let is_guarded = guarded_policies(catalog, after);

    let mut warnings = Vec::new();
    for (name, declared) in &key_policies {
        let is_open = declared.accepts_all_consumers && is_guarded.get(*name) != Some(&true);
        if is_open && let Some((other, _)) = key_policies.iter().find(|(other, _)| other != name) {
            warnings.push(format!(
                "policy {name} accepts the API keys of all consumers, also the keys meant for \
                 policy {other}: name its callers in `allow`"
            ));
        }
    }
    warnings
}

/// Returns how a policy uses credentials, if the policy itself checks API keys.
fn key_use(catalog: &Catalog, config: &Config, policy: &Name) -> Option<CredentialUse> {
    let spec = &config.policies.get(policy)?.spec;
    let declared = catalog.credentials(policy, spec)?;
    if !declared.accepts_api_keys {
        return None;
    }

    // A policy that combines other policies, such as `any-of`, leaves the check of a key to them.
    let mut references = catalog.references(spec).into_iter().flatten();
    let has_members = references.any(|reference| reference.kind == Kind::Policy);
    (!has_members).then_some(declared)
}

/// Maps each policy in use to `true` if all its routes also have an authorization policy.
fn guarded_policies(catalog: &Catalog, config: &Config) -> BTreeMap<Name, bool> {
    let kinds = PolicyKinds::new(catalog, config);
    let authorizes = |name: &Name| kinds.enforcing_stage(name) == Some(Stage::Authorize);

    let mut is_guarded: BTreeMap<Name, bool> = BTreeMap::new();
    let mut dependencies = Dependencies::new(config, catalog);
    for (route, entry) in &config.routes {
        let policies = config.policies_of(route, &entry.spec);
        let has_authorization = policies
            .names()
            .into_iter()
            .any(|name| authorizes(name) && policies.always_runs(name));
        for (kind, name) in dependencies.objects_of(route.as_str()) {
            if kind == Kind::Policy {
                *is_guarded.entry(name).or_insert(true) &= has_authorization;
            }
        }
    }
    is_guarded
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
