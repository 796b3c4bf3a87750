//! Finds the objects that a route uses, also through other objects, and the routes that a change
//! affects.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Config, Kind, Name, PolicyCatalog, check};

/// The kinds whose references are followed. Others would reach objects that a route does not use.
/// For example, a group references each policy that it overrides.
const FOLLOWED_KINDS: [Kind; 3] = [Kind::Requirement, Kind::Policy, Kind::Upstream];

/// Follows the references in a config. It parses each policy once, however many routes use it.
pub struct Dependencies<'c> {
    config: &'c Config,
    catalog: &'c dyn PolicyCatalog,
    /// A cache of the direct references of each object.
    references: BTreeMap<(Kind, Name), Vec<(Kind, Name)>>,
}

impl<'c> Dependencies<'c> {
    /// Prepares queries on a config. It reads no object yet.
    pub fn new(config: &'c Config, catalog: &'c dyn PolicyCatalog) -> Self {
        Self {
            config,
            catalog,
            references: BTreeMap::new(),
        }
    }

    /// Returns the route, its requirements, policies and upstreams, and all objects that these
    /// reference, such as secrets. The upstreams of mirrors don't count. A deleted route has only
    /// itself.
    pub fn objects_of(&mut self, route: &str) -> Vec<(Kind, Name)> {
        Name::new(route)
            .map(|name| self.used_by(Kind::Route, &name))
            .unwrap_or_default()
    }

    /// Returns the objects of a kind that use a changed object, before or after the change.
    pub fn affected(
        kind: Kind,
        mut changed: BTreeSet<(Kind, Name)>,
        configs: [&Config; 2],
        catalog: &dyn PolicyCatalog,
    ) -> BTreeSet<Name> {
        // Routes don't reference consumers and groups. A changed consumer counts as a change of its
        // groups, and a changed group as a change of the policies that it overrides, in this order.
        for indirect_kind in [Kind::Consumer, Kind::Group] {
            for (_, name) in changed
                .clone()
                .iter()
                .filter(|(kind, _)| *kind == indirect_kind)
            {
                for config in configs {
                    changed.extend(check::references_of(config, indirect_kind, name, catalog));
                }
            }
        }

        let mut affected = BTreeSet::new();
        for config in configs {
            if kind == Kind::Route {
                // The host prefixes of a team decide which requests its routes get.
                let teams = changed.iter().filter(|(kind, _)| *kind == Kind::Team);
                let teams: BTreeSet<&Name> = teams.map(|(_, name)| name).collect();
                affected.extend(config.routes_of_teams(&teams).into_iter().cloned());
            }

            let mut dependencies = Dependencies::new(config, catalog);
            for name in find_candidates(config, kind, &changed, catalog) {
                let used = dependencies.used_by(kind, &name);
                if used.iter().any(|object| changed.contains(object)) {
                    affected.insert(name);
                }
            }
        }
        affected
    }

    /// Like [`objects_of`](Self::objects_of), for an object of any kind.
    pub fn used_by(&mut self, kind: Kind, name: &Name) -> Vec<(Kind, Name)> {
        let config = self.config;
        let catalog = self.catalog;
        let mut pending = check::references_of(config, kind, name, catalog);
        if kind == Kind::Route
            && let Some(route) = config.routes.get(name)
        {
            // Leave out the upstreams that only mirrors use.
            let is_called =
                |upstream: &Name| route.spec.calls().any(|call| call.upstream == upstream);
            pending.retain(|(kind, name)| *kind != Kind::Upstream || is_called(name));
            for requirement in &config.policies_of(name, &route.spec).requirements {
                pending.push((Kind::Requirement, requirement.name.clone()));
            }
        }

        let mut used = BTreeSet::from([(kind, name.clone())]);
        while let Some((kind, name)) = pending.pop() {
            let is_followed = FOLLOWED_KINDS.contains(&kind);
            let is_new = used.insert((kind, name.clone()));
            if is_new && is_followed {
                let references = self
                    .references
                    .entry((kind, name.clone()))
                    .or_insert_with(|| check::references_of(config, kind, &name, catalog));
                pending.extend_from_slice(references);
            }
        }
        used.into_iter().collect()
    }
}

/// Returns the objects of a kind that may use a changed object, by following references backwards.
fn find_candidates(
    config: &Config,
    wanted: Kind,
    changed: &BTreeSet<(Kind, Name)>,
    catalog: &dyn PolicyCatalog,
) -> Vec<Name> {
    let mut reached: BTreeSet<(Kind, &Name)> =
        changed.iter().map(|(kind, name)| (*kind, name)).collect();
    let mut pending = Vec::from_iter(reached.iter().copied());
    while let Some((kind, name)) = pending.pop() {
        // No route refers to the requirements that apply to it.
        if kind == Kind::Requirement && wanted == Kind::Route {
            return config.names(wanted);
        }
        for user in FOLLOWED_KINDS {
            for user_name in config.possible_users(user, [(kind, name)], catalog) {
                if reached.insert((user, user_name)) {
                    pending.push((user, user_name));
                }
            }
        }
    }

    let mut candidates = config.possible_users(wanted, reached.iter().copied(), catalog);
    for (kind, name) in reached {
        if kind == wanted && config.get(kind, name).is_some() {
            candidates.insert(name);
        }
    }
    candidates.into_iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{Change, Op, document, policy::TestCatalog};

    #[test]
    fn a_route_uses_indirect_references_but_not_its_mirrors() {
        let route = json!({
            "hosts": ["a.example"],
            "upstream": "app",
            "mirror": [{"upstream": "copy"}],
            "request": {"query": {"set": {"key": {"secret": "own"}}}},
        });
        let objects = [
            (Kind::Route, "shop", route),
            (
                Kind::Requirement,
                "all",
                json!({"policies": ["outer"], "for": ["a.example"]}),
            ),
            (
                Kind::Policy,
                "outer",
                json!({"type": "t", "policies": ["inner"]}),
            ),
            (
                Kind::Policy,
                "inner",
                json!({"type": "t", "policies": ["outer"], "secret": "idp"}),
            ),
            (
                Kind::Policy,
                "unused",
                json!({"type": "t", "secret": "other"}),
            ),
        ];
        let ops = objects.map(|(kind, name, spec)| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        });
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: ops.into(),
        });

        let mut dependencies = Dependencies::new(&config, &TestCatalog);
        let mut names = |route: &str| {
            let objects = dependencies.objects_of(route);
            let mut names: Vec<String> = objects.iter().map(|(_, name)| name.to_string()).collect();
            names.sort();
            names
        };
        assert_eq!(
            names("shop"),
            ["all", "app", "idp", "inner", "outer", "own", "shop"]
        );
        assert_eq!(names("deleted"), ["deleted"]);
    }
}
