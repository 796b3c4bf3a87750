//! Gives sampled requests stand-ins for the values that samples leave out.
//!
//! A sample has no credentials and no long values, so it would miss every route that matches one.
//! But it knows the route that has served it. A stand-in is only taken if the node's config sends
//! the request to that same route with it.
//!
//! Several stand-ins can fit and get different routes, as when a regex is narrowed in part. Then
//! the sample counts for each of these moves, whose shares are upper bounds.

use std::{borrow::Cow, collections::BTreeMap};

use gateway_core::observe::samples::{MatchedNames, RecentRequest};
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
    /// The conditions of the changed routes, by the names whose values a request lacks.
    changed: BTreeMap<MatchedNames, Vec<Match>>,
    /// The values to try, by these names and by the route that has served the request.
    values: BTreeMap<(MatchedNames, Option<Name>), Vec<ConditionValues>>,
    /// The work of all searches for values.
    steps: usize,
}

impl<'c> StandIns<'c> {
    pub(super) fn new(served_by: &'c CompiledConfig, versions: [&'c CompiledConfig; 2]) -> Self {
        Self {
            served_by,
            versions,
            changed: BTreeMap::new(),
            values: BTreeMap::new(),
            steps: 0,
        }
    }

    /// Returns what the request may have been, once for each pair of an old and a new route. A
    /// variant that keeps its route comes first.
    pub(super) fn variants<'r>(
        &mut self,
        request: &'r RecentRequest,
    ) -> Vec<Cow<'r, RecentRequest>> {
        let unchanged = Cow::Borrowed(request);
        let names = request.names_without_values();
        if names == MatchedNames::default() {
            return vec![unchanged];
        }

        let served_by = self.served_by;
        let versions = self.versions;
        let mut filled = self
            .values_for(&names, request.route())
            .iter()
            .filter_map(|values| request.with_values(&values.headers, &values.query))
            .peekable();
        // The usual case: no route has a condition for these names.
        if filled.peek().is_none() {
            return vec![unchanged];
        }

        let mut by_routes = BTreeMap::new();
        for variant in filled.map(Cow::Owned).chain([unchanged.clone()]) {
            if route_in(served_by, &variant).as_ref() == request.route() {
                let [from, to] = versions.map(|config| route_in(config, &variant));
                by_routes.entry((from != to, from, to)).or_insert(variant);
            }
        }

        if by_routes.is_empty() {
            // An earlier config has served the request.
            return vec![unchanged];
        }
        by_routes.into_values().collect()
    }

    fn values_for(&mut self, names: &MatchedNames, route: Option<&Name>) -> &[ConditionValues] {
        let [before, after] = self.versions.map(CompiledConfig::config);
        let changed = self
            .changed
            .entry(names.clone())
            .or_insert_with(|| changed_conditions(before, after, names));
        let served = route.and_then(|name| self.served_by.config().routes.get(name));

        let key = (names.clone(), route.cloned());
        self.values.entry(key).or_insert_with(|| {
            let matches = served.map_or_default(|route| route.spec.matches.as_slice());
            let mut own = Vec::from_iter(matches.iter().map(|spec| names.select(spec)));
            if own.is_empty() {
                own.push(Match::default());
            }
            own.dedup();

            let mut all = distinguish(&own, changed, &mut self.steps);
            // The search has limits. A route that takes any value may have taken each of these.
            if own.contains(&Match::default()) {
                all.extend_from_slice(changed);
            }
            let values = own.iter().chain(&all).filter_map(meet_conditions);
            values
                .filter(|values| !values.headers.is_empty() || !values.query.is_empty())
                .collect()
        })
    }
}

fn route_in(config: &CompiledConfig, request: &RecentRequest) -> Option<Name> {
    request.with_head(|head| Some(config.matched(head)?.route.name.clone()))?
}

/// Returns the old and the new conditions for these names, of the routes whose matches differ.
fn changed_conditions(before: &Config, after: &Config, names: &MatchedNames) -> Vec<Match> {
    let mut conditions = Vec::new();
    for (config, other) in [(before, after), (after, before)] {
        for name in before.routes.diff(&after.routes).map(|diff| diff.name()) {
            let Some(route) = config.routes.get(name) else {
                continue;
            };
            let is_unchanged = other.routes.get(name).is_some_and(|other| {
                other.spec.matches == route.spec.matches && other.spec.hosts == route.spec.hosts
            });
            if is_unchanged {
                continue;
            }
            for selected in route.spec.matches.iter().map(|spec| names.select(spec)) {
                if selected != Match::default() && !conditions.contains(&selected) {
                    conditions.push(selected);
                }
            }
        }
    }
    conditions
}
