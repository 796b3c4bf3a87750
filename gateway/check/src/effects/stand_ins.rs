//! Gives sampled requests stand-ins for the values that samples leave out.
//!
//! A sample has no credentials and no long values, so it would miss every route that matches one.
//! But it knows the route that has served it. A stand-in meets the conditions of a route, and is
//! only taken if the node's config sends the request to that same route with it.

use std::borrow::Cow;

use gateway_core::observe::samples::RecentRequest;
use gateway_routes::CompiledConfig;
use model::{Config, Route};

use crate::search::invented::{ConditionValues, meet_conditions};

/// Returns the requests with stand-ins. The values of changed routes come first, so a request
/// without a route counts as a request of the deleted route that it would otherwise match.
pub(super) fn fill<'r>(
    compiled: &CompiledConfig,
    [before, after]: [&CompiledConfig; 2],
    requests: &'r [RecentRequest],
) -> Vec<Cow<'r, RecentRequest>> {
    let route_in = |config: &CompiledConfig, request: &RecentRequest| {
        request.with_head(|head| Some(config.matched(head)?.route.name.clone()))?
    };
    let mut of_changed_routes = None;

    let mut filled = Vec::with_capacity(requests.len());
    for request in requests {
        if !request.lacks_values() {
            filled.push(Cow::Borrowed(request));
            continue;
        }

        let changed = of_changed_routes
            .get_or_insert_with(|| values_of_changed_routes(before.config(), after.config()));
        let routes = &compiled.config().routes;
        let served = request.route().and_then(|name| routes.get(name));
        let own = served.map_or_default(|route| values_of(&route.spec));
        let found = changed
            .iter()
            .chain(&own)
            .filter_map(|values| request.with_values(&values.headers, &values.query))
            .filter(|candidate| route_in(compiled, candidate).as_ref() == request.route())
            // Values that matter to neither config belong to another route.
            .find(|candidate| {
                let mut sides = [before, after].into_iter();
                sides.any(|side| route_in(side, candidate) != route_in(side, request))
            });
        filled.push(found.map_or(Cow::Borrowed(request), Cow::Owned));
    }
    filled
}

/// Returns values for the old matches of the routes whose matches are changed or deleted.
fn values_of_changed_routes(before: &Config, after: &Config) -> Vec<ConditionValues> {
    let mut values = Vec::new();
    for (name, old) in &before.routes {
        let is_unchanged = after.routes.get(name).is_some_and(|new| {
            new.spec.matches == old.spec.matches && new.spec.hosts == old.spec.hosts
        });
        if !is_unchanged {
            values.extend(values_of(&old.spec));
        }
    }
    values
}

fn values_of(route: &Route) -> Vec<ConditionValues> {
    let matches = route.matches.iter();
    matches
        .filter(|matcher| !matcher.headers.is_empty() || !matcher.query.is_empty())
        .filter_map(meet_conditions)
        .collect()
}
