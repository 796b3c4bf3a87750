//! What the config before a change did with the requests of a bypass.

use gateway_core::message::{matcher::Head, pattern::PathPattern};
use gateway_routes::{CompiledConfig, CompiledRoute};
use model::Name;

use super::Probe;
use crate::{
    protection::losses::{Selection, View},
    search::{host_match::HostMatch, upstream_mapping::UpstreamMapping},
};

/// The config before a change.
pub(super) struct Previous<'p> {
    compiled: &'p CompiledConfig,
    /// The host matches that the change removes. Their requests go to other routes.
    pub(super) gone: Vec<HostMatch<'p>>,
}

impl<'p> Previous<'p> {
    pub(super) fn new(
        compiled: &'p CompiledConfig,
        new: &View<'p>,
        selection: &Selection<'_>,
    ) -> Self {
        let mut gone = View::new(compiled, &[]).host_matches(selection);
        gone.retain(|host_match| host_match.counterpart(new.compiled).is_none());
        Self { compiled, gone }
    }

    /// Returns the path patterns that a route had.
    pub(super) fn patterns_of(&self, route: &Name) -> Vec<&'p PathPattern> {
        let route = self.compiled.routes.get(route).into_iter();
        let matches = route.flat_map(|route| route.matches.iter());
        matches.map(|matcher| &matcher.path).collect()
    }

    /// True if the request of `open` has already reached the page of `guarded`.
    pub(super) fn had_bypass(&self, guarded: &Probe<'_>, open: &Probe<'_>) -> bool {
        let same_name = self.compiled.routes.get(&guarded.matched.route.name);
        let mut guards = same_name
            .map(AsRef::as_ref)
            .into_iter()
            .chain(guarded.former);
        open.former
            .is_some_and(|former| guards.any(|guard| self.compiled.share_target(guard, former)))
    }

    /// Returns the route that has led a request to the same path of a target as `mapping` does.
    pub(super) fn former_route(
        &self,
        mapping: &UpstreamMapping<'_>,
        head: &Head<'_>,
    ) -> Option<&'p CompiledRoute> {
        let old = self.compiled.matched(head)?;
        // Invented requests lack the headers and parameters by which a gone match took its share.
        let donor = self.gone.iter().find(|gone| {
            !(gone.spec.headers.is_empty() && gone.spec.query.is_empty())
                && gone.path().matches(head.path)
                && HostMatch::list(self.compiled, old.route)
                    .any(|winner| winner.is_winner(old) && gone.may_take_from(&winner))
        });
        let old = donor.map_or(old, HostMatch::matched);
        let page = mapping.page(head.path)?;
        UpstreamMapping::pages(old, head.path)
            .contains(&page)
            .then_some(old.route)
    }
}
