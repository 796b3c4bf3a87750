//! Which requests the routes of each owner may take (ADR 0150).

use model::Name;

use super::CompiledRoute;

impl CompiledRoute {
    /// Returns the team that owns the route, or that has its namespace in Kubernetes.
    #[inline]
    pub(crate) fn team(&self) -> Option<&Name> {
        self.rare.as_ref()?.team.as_ref()
    }

    /// True if the route is neither from a team nor from Kubernetes.
    #[inline]
    pub(crate) fn belongs_to_platform(&self) -> bool {
        self.rare
            .as_ref()
            .is_none_or(|rare| rare.team.is_none() && !rare.is_generated)
    }

    /// True if the route may take the requests of this team, or the requests of no team for `None`.
    #[inline]
    pub(crate) fn serves(&self, team: Option<&Name>) -> bool {
        self.belongs_to_platform() || self.team() == team
    }
}
