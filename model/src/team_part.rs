//! The part of a config that the errors and warnings for a team may be about (ADR 0150).

use std::collections::BTreeSet;

use crate::{Config, Dependencies, Kind, Name, Objects, Owner, PolicyCatalog};

impl Config {
    /// Returns the config with the objects of a team, the objects in its `uses`, and the
    /// requirements for its requests. A search of the result finds no route of another owner.
    ///
    /// The kinds that checks only look up by name, such as secrets and consumers, stay complete. So
    /// never show or serve the result.
    #[must_use]
    pub fn part_for_team(&self, team: &Name, catalog: &dyn PolicyCatalog) -> Self {
        let scope = Owner::Team(team.as_str()).scope();
        let shared = self.shared_with(team, catalog);
        let is_kept = |kind: Kind, name: &Name| {
            scope.includes(name.as_str()) || shared.contains(&(kind, name.clone()))
        };
        Self {
            routes: self.routes.filtered(|name| scope.includes(name.as_str())),
            upstreams: self
                .upstreams
                .filtered(|name| is_kept(Kind::Upstream, name)),
            policies: self.policies.filtered(|name| is_kept(Kind::Policy, name)),
            groups: self.groups.filtered(|name| is_kept(Kind::Group, name)),
            requirements: self
                .requirements
                .filtered(|name| is_kept(Kind::Requirement, name)),
            certificates: Objects::default(),
            tcp_routes: Objects::default(),
            sinks: Objects::default(),
            ..self.clone()
        }
    }

    /// Returns the objects of the platform that can apply to the requests of a team, and the
    /// objects that they need to compile.
    fn shared_with(&self, team: &Name, catalog: &dyn PolicyCatalog) -> BTreeSet<(Kind, Name)> {
        let mut shared = BTreeSet::new();
        let Some(team) = self.teams.get(team).map(|entry| &entry.spec) else {
            return shared;
        };

        let mut dependencies = Dependencies::new(self, catalog);
        for kind in [Kind::Policy, Kind::Upstream] {
            for name in team.uses.get(kind) {
                shared.extend(dependencies.used_by(kind, name));
            }
        }
        for name in &team.uses.groups {
            shared.insert((Kind::Group, name.clone()));
        }
        for (name, entry) in &self.requirements {
            if team.shares().any(|share| entry.spec.concerns_share(share)) {
                shared.extend(dependencies.used_by(Kind::Requirement, name));
            }
        }
        shared
    }
}
