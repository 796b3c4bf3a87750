//! Adds up the traffic of routes that are judged together.

use base::clock::Timestamp;
use model::Revision;
use traffic::{Harm, Measurement, NONE, Regression, Responses, SLICE};

use super::{ClusterTraffic, NodeTraffic};

/// How far the usual bad responses may vary, in standard deviations.
pub(super) const NOISE_Z_SCORE: f64 = 3.0;

/// Routes whose traffic is judged as a sum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteGroup {
    /// The routes that a problem lists.
    pub routes: Vec<String>,
    /// Unchanged routes, or [`NONE`], to which a change has moved requests of `routes`. They may
    /// have other owners.
    pub receivers: Vec<String>,
}

/// Sums the responses of these routes over these nodes.
pub(super) fn add_up<'a, 'r>(
    routes: impl IntoIterator<Item = &'r str>,
    nodes: impl IntoIterator<Item = &'a NodeTraffic>,
) -> Responses {
    let routes: Vec<&str> = routes.into_iter().collect();
    let mut parts = Vec::new();
    for node in nodes {
        parts.extend(routes.iter().filter_map(|route| node.get(*route)));
    }

    let mut sum = Responses::default();
    sum.merge_all(parts);
    sum
}

/// Returns the responses before a regression. The slice just before it can have the first failures.
pub(super) fn baseline(series: &Responses, regression: &Regression) -> Responses {
    series.during(Timestamp::EPOCH..regression.since - SLICE)
}

/// Returns the recent slices without the responses that are known to come from a config before
/// `revision`. A request that times out can end long after its config was replaced.
pub(super) fn served_since(responses: &Responses, revision: Revision) -> Responses {
    let mut served = Responses::default();
    let mut next = responses.first_slice_at();
    while let Some(at) = next {
        let slice = responses.during(at..at + SLICE);
        if let Some(sides) = Measurement::around(&slice, at, revision.0) {
            served.merge(&sides.after);
        }
        next = responses.since(at + SLICE).first_slice_at();
    }
    served.seconds = responses.seconds;
    served
}

/// Returns the share of the responses that have the symptom of a harm.
pub(super) fn share(responses: &Responses, harm: &Harm) -> f64 {
    let sum = responses.sum();
    let bad = sum.bad(harm.symptom);
    bad as f64 / (bad + sum.good(harm.symptom)).max(1) as f64
}

impl RouteGroup {
    /// Returns the group of these routes alone.
    pub fn without_receivers(routes: Vec<String>) -> Self {
        Self {
            routes,
            receivers: Vec::new(),
        }
    }

    /// Returns the routes, and then the receivers.
    pub fn all_routes(&self) -> impl Iterator<Item = &String> {
        self.routes.iter().chain(&self.receivers)
    }

    /// Sums the responses of the group over these nodes.
    pub fn add_up<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeTraffic>) -> Responses {
        add_up(self.all_routes().map(String::as_str), nodes)
    }

    /// Returns the usual share without the requests that have no route, which often come from
    /// scanners. Returns `None` if the group does not count such requests.
    pub(super) fn own_usual_share(
        &self,
        nodes: &ClusterTraffic,
        regression: &Regression,
    ) -> Option<f64> {
        if !self.receivers.iter().any(|route| route == NONE) {
            return None;
        }
        let routes = self.all_routes().map(String::as_str);
        let series = add_up(routes.filter(|route| *route != NONE), nodes.values());
        Some(share(&baseline(&series, regression), &regression.harm))
    }
}
