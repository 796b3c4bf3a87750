//! Gives sampled requests stand-ins for the values that samples leave out.
//!
//! A sample has no credentials and no long values, so it would miss every route that matches one.
//! But it knows the route that has served it. A stand-in meets the conditions of a route, and is
//! only taken if the node's config sends the request to that same route with it.
//!
//! One stand-in can't tell which part of a regex a value has matched. So a plan counts all or none
//! of the requests of a narrowed regex. After the change, each sample shows where it has gone.

use std::borrow::Cow;

use gateway_core::observe::samples::RecentRequest;
use gateway_routes::CompiledConfig;
use model::{Config, Name, Route};

use crate::search::invented::{ConditionValues, meet_conditions};

/// The config that has served the sampled requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ServedBy {
    Old,
    New,
}

/// A sampled request, as the old and the new config are to route it.
pub(super) type Filled<'r> = [Cow<'r, RecentRequest>; 2];

fn route_in(config: &CompiledConfig, request: &RecentRequest) -> Option<Name> {
    request.with_head(|head| Some(config.matched(head)?.route.name.clone()))?
}

/// Returns the requests with stand-ins. The values of changed routes come first, so a request
/// without a route counts as a request of the deleted route that it would otherwise match.
pub(super) fn fill<'r>(
    compiled: &CompiledConfig,
    [before, after]: [&CompiledConfig; 2],
    requests: &'r [RecentRequest],
    served_by: ServedBy,
) -> Vec<Filled<'r>> {
    let mut of_changed_routes = None;
    let mut filled = Vec::with_capacity(requests.len());
    for request in requests {
        let unchanged = Cow::Borrowed(request);
        if !request.lacks_values() {
            filled.push([unchanged.clone(), unchanged]);
            continue;
        }

        let changed = of_changed_routes
            .get_or_insert_with(|| values_of_changed_routes(before.config(), after.config()));
        let routes = &compiled.config().routes;
        let served = request.route().and_then(|name| routes.get(name));
        let own = served.map_or_default(|route| values_of(&route.spec));
        let candidates = || {
            let values = changed.iter().chain(&own);
            values.filter_map(|values| request.with_values(&values.headers, &values.query))
        };
        let has_its_route =
            |one: &RecentRequest| route_in(compiled, one).as_ref() == request.route();
        // Values that matter to neither config belong to another route.
        let matters_to = |side, one: &RecentRequest| route_in(side, one) != route_in(side, request);

        let mut fitting = candidates().filter(has_its_route);
        if let Some(found) = fitting.find(|one| matters_to(before, one) || matters_to(after, one)) {
            filled.push([Cow::Owned(found.clone()), Cow::Owned(found)]);
        } else if served_by == ServedBy::New
            && has_its_route(request)
            && let Some(found) = candidates().find(|one| matters_to(before, one))
        {
            // The stand-in meets the narrowed condition too, but the real value has not.
            filled.push([Cow::Owned(found), unchanged]);
        } else {
            filled.push([unchanged.clone(), unchanged]);
        }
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
