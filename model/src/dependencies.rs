//! Finds the objects that a route uses, also through other objects, and the routes that a change
//! affects.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Config, Kind, Name, PolicyCatalog, check};

/// Follows the references in a config. It parses each policy once, however many routes use it.
pub struct Dependencies<'c> {
    config: &'c Config,
    catalog: &'c dyn PolicyCatalog,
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
        // A consumer acts through its groups, and a group through the policies that it overrides.
        for acting in [Kind::Consumer, Kind::Group] {
            for (_, name) in changed.clone().iter().filter(|(kind, _)| *kind == acting) {
                changed.extend(
                    configs
                        .iter()
                        .flat_map(|one| check::references_of(one, acting, name, catalog)),
                );
            }
        }

        let mut affected = BTreeSet::new();
        for config in configs {
            let mut dependencies = Dependencies::new(config, catalog);
            let is_affected = |name: &Name| {
                dependencies
                    .used_by(kind, name)
                    .iter()
                    .any(|object| changed.contains(object))
            };
            affected.extend(config.names(kind).into_iter().filter(is_affected));
        }
        affected
    }

    /// Like [`objects_of`](Self::objects_of), for an object of any kind.
    pub fn used_by(&mut self, kind: Kind, name: &Name) -> Vec<(Kind, Name)> {
        let config = self.config;
        let catalog = self.catalog;
        let mut open = check::references_of(config, kind, name, catalog);
        if let Some(route) = config.routes.get(name).filter(|_| kind == Kind::Route) {
            let is_called =
                |upstream: &Name| route.spec.calls().any(|(_, called)| called == upstream);
            open.retain(|(kind, name)| *kind != Kind::Upstream || is_called(name));
            let requirements = config.policies_of(&route.spec).requirements;
            open.extend(
                requirements
                    .iter()
                    .map(|one| (Kind::Requirement, one.name.clone())),
            );
        }

        let mut found = BTreeSet::from([(kind, name.clone())]);
        while let Some((kind, name)) = open.pop() {
            // Other kinds lead away from the route: a group references each policy that it
            // overrides.
            let is_followed = matches!(kind, Kind::Requirement | Kind::Policy | Kind::Upstream);
            if found.insert((kind, name.clone())) && is_followed {
                let read = || check::references_of(config, kind, &name, catalog);
                open.extend_from_slice(
                    self.references
                        .entry((kind, name.clone()))
                        .or_insert_with(read),
                );
            }
        }
        found.into_iter().collect()
    }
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
