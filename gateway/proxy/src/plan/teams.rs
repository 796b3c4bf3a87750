//! Keeps the objects and requests of other owners out of the reports for a team (ADR 0150).

use ahash::RandomState;
use gateway_core::message::{matcher::Head, path};
use imbl::OrdMap;
use model::{Name, Scope, Violation, api::ExplainRequest};

use crate::plan::{Plan, explain::ParsedRequest, own_routes::OwnRoutes, router::Router};

impl Plan {
    /// False if the scope is a team, and the request has another owner. An invalid request has no
    /// owner.
    pub fn may_explain(&self, request: &ExplainRequest, scope: &Scope) -> bool {
        let parsed = ParsedRequest::read(request, &self.limits).ok();
        parsed.is_none_or(|parsed| self.is_in_scope(&parsed.head(), scope))
    }

    /// True if a caller with this scope may see the request. Its path is as the client sent it.
    pub(crate) fn is_in_scope(&self, head: &Head<'_>, scope: &Scope) -> bool {
        let normalised = path::normalise(head.path);
        let path = normalised.as_deref().unwrap_or(head.path);
        scope.is_all() || self.router.team_of(head.host, path) == scope.team()
    }

    /// Returns the Plan of [`Config::part_for_team`](model::Config::part_for_team). It finds the
    /// routes of the team, but can't serve requests.
    pub(crate) fn part_for_team(&self, team: &Name) -> Plan {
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

/// Returns the name of an object, or `platform` or `kubernetes` if it is outside the scope. No
/// object of a team can have these names, because they have no dot.
pub(crate) fn visible_name(name: &Name, scope: &Scope) -> Name {
    if scope.includes(name.as_str()) {
        return name.clone();
    }
    let owner = if name.belongs_to_controller() {
        "kubernetes"
    } else {
        "platform"
    };
    Name::new(owner).expect("is a valid name")
}

/// Returns a violation as a team may read it. `visible` are the violations of the same change in
/// the team's part of the config.
pub(crate) fn redact(violation: Violation, visible: &[Violation], team: &Name) -> Violation {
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

#[cfg(test)]
mod tests;
