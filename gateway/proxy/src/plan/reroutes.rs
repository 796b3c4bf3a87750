//! Finds the requests that would match a different route after a config change.

use std::{cmp::Reverse, collections::BTreeMap};

use gateway_core::{
    message::{matcher::Head, reading::Reading},
    observe::samples::RecentRequest,
};
use model::{Config, Name, api::Reroute};

use crate::plan::Plan;

/// The maximum number of (old route, new route) pairs in a report.
const REROUTES_MAX: usize = 100;
/// The maximum number of example requests for each pair.
const EXAMPLES_MAX: usize = 3;

impl Plan {
    /// Routes these requests by both configs, and returns the differences, the most frequent first.
    /// Only routes that differ from this Plan are compiled, and nothing is started.
    pub fn reroutes(&self, before: &Config, after: &Config, requests: &[RecentRequest]) -> Vec<Reroute> {
        let before = self.with_routes_of(before);
        let after = before.with_routes_of(after);
        let mut found = BTreeMap::<(Option<Name>, Option<Name>), Vec<String>>::new();
        for request in requests {
            let routes = request.with_head(|head| (before.route_name(head), after.route_name(head)));
            if let Some(routes) = routes.filter(|(from, to)| from != to) {
                found.entry(routes).or_default().push(request.describe());
            }
        }
        let mut reroutes = Vec::new();
        for ((from, to), mut examples) in found {
            let samples = examples.len();
            examples.sort_unstable();
            examples.dedup();
            examples.truncate(EXAMPLES_MAX);
            reroutes.push(Reroute { from, to, samples, examples });
        }
        reroutes.sort_by_key(|reroute| Reverse(reroute.samples));
        reroutes.truncate(REROUTES_MAX);
        reroutes
    }

    fn route_name(&self, head: &Head<'_>) -> Option<Name> {
        self.find(head, head.path, &mut Reading::default())
            .ok()
            .map(|(matched, _)| matched.route.name.clone())
    }
}
