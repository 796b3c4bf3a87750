//! Finds the team that a request belongs to.
//!
//! The router then skips the routes of other teams. Why not check only when a route is written:
//! `/`, templates and regexes overlap other host prefixes.

use std::sync::Arc;

use gateway_core::message::path;
use model::{Config, Owner};

use super::Router;

impl Router {
    /// Replaces the host prefixes of all teams.
    pub(crate) fn set_teams(&mut self, config: &Config) {
        self.host_prefixes = (!config.teams.is_empty()).then(|| Arc::clone(config.host_prefixes()));
    }

    /// Returns the team of a request, or else the platform. `path` has no dot segments.
    ///
    /// All readings of a path have the same team. Otherwise a route with `raw_path` could take
    /// `//pay` or `/pay%2Fcards` from the team that owns `/pay`.
    #[inline]
    pub fn owner_of(&self, host: &str, path: &str) -> Owner<'_> {
        let Some(host_prefixes) = &self.host_prefixes else {
            return Owner::Platform;
        };
        if path::has_readings(host_prefixes.deciding_part(path)) {
            return Owner::from_team(host_prefixes.team_of(host, &path::fully_decoded(path)));
        }
        Owner::from_team(host_prefixes.team_of(host, path))
    }

    /// True if all requests for a host belong to this owner.
    pub(crate) fn has_whole_host(&self, owner: Owner<'_>, host: &str) -> bool {
        self.host_prefixes
            .as_ref()
            .is_none_or(|host_prefixes| host_prefixes.has_whole_host(owner, host))
    }
}
