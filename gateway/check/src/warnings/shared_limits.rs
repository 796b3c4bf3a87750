//! Warns about limits that all clients share, but that seem to be meant for each caller.

use std::collections::BTreeSet;

use model::{Kind, Name};

use crate::affected::Affected;

/// Returns a warning for each shared limit that is on a route, or that a group overrides.
/// `changed` are the objects of the change.
pub(crate) fn warnings(
    affected: &Affected<'_>,
    changed: &BTreeSet<(Kind, &Name)>,
) -> BTreeSet<String> {
    let config = affected.kinds.config;
    let mut warnings = BTreeSet::new();
    let is_shared = |name: &Name| {
        affected
            .policy(name)
            .is_some_and(|policy| policy.declaration().is_shared_limit)
    };

    // One route is enough as an example for each limit.
    let mut reported = BTreeSet::new();
    for &(route, entry) in &affected.routes {
        for name in config.all_policies_of(route, &entry.spec) {
            if is_shared(name) && reported.insert(name) {
                warnings.insert(format!(
                    "policy {name} has no `by`, so one caller of route {route} can use up the \
                     limit of all: set `by: address` or `by: consumer`, or `by: route` if that is \
                     intended"
                ));
            }
        }
    }

    for (group, entry) in &config.groups {
        for name in entry.spec.policies.keys() {
            let is_changed =
                changed.contains(&(Kind::Group, group)) || changed.contains(&(Kind::Policy, name));
            if is_changed && is_shared(name) {
                warnings.insert(format!(
                    "policy {name} has no `by`, so all members of group {group} share one limit: \
                     set `by: consumer`, or `by: group` if that is intended"
                ));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use gateway_routes::CompiledConfig;
    use model::{Change, Config, Op};

    use super::*;

    #[test]
    fn a_limit_without_by_causes_a_warning() {
        let rate = r#"{"type":"rate-limit","limit":{"requests":1,"per":"1s"}}"#;
        let quota = r#"{"type":"quota","limit":{"requests":1,"per":"month"}}"#;
        let total = r#"{"type":"rate-limit","by":"route","limit":{"requests":1,"per":"1s"}}"#;
        let tier = r#"{"policies":{"limit":{"limit":{"requests":9,"per":"1s"}}}}"#;
        for (limit, policies, group, expected) in [
            (rate, r#"["keys","limit"]"#, "{}", "one caller of route api"),
            (
                quota,
                r#"["keys","limit"]"#,
                "{}",
                "one caller of route api",
            ),
            (rate, "[]", tier, "all members of group gold"),
            (rate, r#"["limit"]"#, "{}", "by: address"),
            (rate, "[]", "{}", ""),
            (total, r#"["keys","limit"]"#, tier, ""),
        ] {
            let route = format!(r#"{{"policies":{policies},"respond":{{"status":200}}}}"#);
            let objects = [
                (Kind::Policy, "keys", r#"{"type":"api-key"}"#),
                (Kind::Policy, "limit", limit),
                (Kind::Group, "gold", group),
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

            let found = crate::warnings(
                &CompiledConfig::new(policies_standard::standard()),
                &config,
                &ops,
            )
            .concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{limit}: {found}"
            );
        }
    }
}
