//! Gives sampled requests stand-ins for the values that samples leave out.
//!
//! A sample has no credentials and no long values, so it would miss every route that matches one.
//! But it knows the route that has served it. A stand-in is only taken if the node's config sends
//! the request to that same route with it.
//!
//! Several stand-ins can fit and get different routes, as when a regex is narrowed in part. Then
//! the sample counts for each of these moves, whose shares are upper bounds.

use std::{borrow::Cow, collections::BTreeMap};

use gateway_core::observe::samples::RecentRequest;
use gateway_routes::CompiledConfig;
use model::{Config, Name, route::Match};

use crate::search::{
    conditions::distinguish,
    invented::{ConditionValues, meet_conditions},
};

/// The stand-ins for the requests that one config has served.
pub(super) struct StandIns<'c> {
    served_by: &'c CompiledConfig,
    /// The old and the new config.
    versions: [&'c CompiledConfig; 2],
    /// The matches with conditions of the routes that have changed, in both versions.
    changed: Option<Vec<&'c Match>>,
    /// The values to try, by the route that has served a request.
    values: BTreeMap<Option<Name>, Vec<ConditionValues>>,
}

impl<'c> StandIns<'c> {
    pub(super) fn new(served_by: &'c CompiledConfig, versions: [&'c CompiledConfig; 2]) -> Self {
        Self {
            served_by,
            versions,
            changed: None,
            values: BTreeMap::new(),
        }
    }

    /// Returns what the request may have been, once for each pair of an old and a new route.
    pub(super) fn variants<'r>(
        &mut self,
        request: &'r RecentRequest,
    ) -> Vec<Cow<'r, RecentRequest>> {
        let unchanged = Cow::Borrowed(request);
        if !request.lacks_values() {
            return vec![unchanged];
        }

        let served_by = self.served_by;
        let versions = self.versions;
        let filled = self
            .values_for(request.route())
            .iter()
            .filter_map(|values| request.with_values(&values.headers, &values.query));
        let mut by_routes = BTreeMap::new();
        for variant in filled.map(Cow::Owned).chain([unchanged.clone()]) {
            if route_in(served_by, &variant).as_ref() == request.route() {
                let routes = versions.map(|config| route_in(config, &variant));
                by_routes.entry(routes).or_insert(variant);
            }
        }

        if by_routes.is_empty() {
            // An earlier config has served the request.
            return vec![unchanged];
        }
        by_routes.into_values().collect()
    }

    fn values_for(&mut self, route: Option<&Name>) -> &[ConditionValues] {
        let [before, after] = self.versions.map(CompiledConfig::config);
        let changed = self
            .changed
            .get_or_insert_with(|| changed_matches(before, after));
        let served = route.and_then(|name| self.served_by.config().routes.get(name));

        self.values.entry(route.cloned()).or_insert_with(|| {
            let any = Match::default();
            let matches = served.map_or_default(|route| route.spec.matches.as_slice());
            let mut own = Vec::from_iter(matches.iter().filter(|spec| has_conditions(spec)));
            if own.is_empty() || own.len() < matches.len() {
                own.push(&any);
            }

            let parts = distinguish(&own, changed);
            let all = own.iter().chain(changed.iter()).copied().chain(&parts);
            all.filter_map(meet_conditions).collect()
        })
    }
}

fn route_in(config: &CompiledConfig, request: &RecentRequest) -> Option<Name> {
    request.with_head(|head| Some(config.matched(head)?.route.name.clone()))?
}

fn has_conditions(spec: &Match) -> bool {
    !spec.headers.is_empty() || !spec.query.is_empty()
}

fn changed_matches<'c>(before: &'c Config, after: &'c Config) -> Vec<&'c Match> {
    let mut matches = Vec::new();
    for (config, other) in [(before, after), (after, before)] {
        for (name, route) in &config.routes {
            let is_unchanged = other.routes.get(name).is_some_and(|other| {
                other.spec.matches == route.spec.matches && other.spec.hosts == route.spec.hosts
            });
            if !is_unchanged {
                matches.extend(
                    route
                        .spec
                        .matches
                        .iter()
                        .filter(|spec| has_conditions(spec)),
                );
            }
        }
    }
    matches
}
