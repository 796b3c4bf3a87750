//! Keeps the objects and requests of other owners out of the reports for a team (ADR 0150).

use ahash::RandomState;
use imbl::OrdMap;
use model::{Name, Violation};

use crate::plan::{Plan, own_routes::OwnRoutes, router::Router};

impl Plan {
    /// Returns the Plan of [`Config::part_for_team`](model::Config::part_for_team). It finds the
    /// routes of the team, but can't serve requests.
    pub(super) fn part_for_team(&self, team: &Name) -> Plan {
        let config = self.config.part_for_team(team, &self.catalog);
        let mut routes = OrdMap::new();
        let mut raw_routes = 0;
        let mut router = Router::new(RandomState::new());
        router.set_teams(&config.teams);
        for route in config
            .routes
            .keys()
            .filter_map(|name| self.routes.get(name))
        {
            routes.insert(route.name.clone(), route.clone());
            raw_routes += usize::from(route.raw_path);
            router.insert(route);
        }

        Plan {
            config,
            routes,
            raw_routes,
            router,
            own_routes: OwnRoutes::new(RandomState::new()),
            ..self.clone()
        }
    }
}

/// Returns a violation as a team may read it. `visible` are the violations of the same change in
/// the team's part of the config.
pub(super) fn redact(violation: Violation, visible: &[Violation], team: &Name) -> Violation {
    if visible.contains(&violation) {
        return violation;
    }
    if let Some(similar) = visible.iter().find(|other| other.path == violation.path) {
        return similar.clone();
    }

    if violation.path.starts_with(&format!("routes.{team}.")) {
        let message = format!(
            "conflicts with a requirement or the client certificates of the platform: limit \
             `hosts` and `match` to one entry in `owns` of team {team}, or ask the platform"
        );
        return Violation {
            path: violation.path,
            message,
        };
    }
    Violation {
        path: String::new(),
        message: "an object of the platform has an error that blocks this change: ask the \
                  platform to run `gwctl doctor`"
            .to_owned(),
    }
}
