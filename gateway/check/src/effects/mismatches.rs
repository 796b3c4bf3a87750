//! Finds the recent requests that pass before a change, and that a schema refuses after it.
//!
//! A sample has no body, and lacks most headers and query parameters. So only its method and its
//! path are judged.

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::{
    message::{matcher::Head, reading::Reading},
    observe::samples::RecentRequest,
};
use gateway_routes::teams::visible_name;
use http::Method;
use model::{Kind, Name, Visibility};
use policy::Mismatch;

use super::most_frequent;
use crate::protection::losses::View;

/// The maximum number of kinds of requests that are named. It leaves room for other warnings.
const NAMED_MAX: usize = 5;

/// What the schemas of one config say about a request.
enum Judgement<'v> {
    /// No policy with a schema runs for the request.
    Unchecked,
    Accepted,
    /// The policy with this name refuses the request.
    Refused(&'v Name, Mismatch),
}

/// One version of the config, with its policies that enforce a schema.
struct Judge<'v> {
    view: &'v View<'v>,
    policies: BTreeSet<&'v Name>,
}

impl<'v> Judge<'v> {
    fn new(view: &'v View<'v>) -> Self {
        let compiled = view.compiled;
        let config = &compiled.config;
        let schemas = config.schemas.keys().map(|name| (Kind::Schema, name));
        let mut policies = config.policies_using(&schemas.collect(), &compiled.catalog);
        policies.retain(|name| {
            let entry = config.policies.get(*name);
            entry.is_some_and(|entry| !entry.spec.is_shadow())
        });
        Self { view, policies }
    }

    /// Returns `None` if the request fails anyway, or if a policy can't be compiled.
    fn judge(&self, head: &Head<'_>) -> Option<Judgement<'v>> {
        let compiled = self.view.compiled;
        let (matched, path) = compiled
            .find(head, head.path, &mut Reading::default())
            .ok()?;
        if matched.route.fixed_error().is_some() {
            return None;
        }

        let path = matched.path_for_policies(&path);
        let mut judgement = Judgement::Unchecked;
        for name in matched
            .policies()
            .filter(|name| self.policies.contains(*name))
        {
            // This compiles a policy whose schema has changed.
            let grouped = self.view.affected.policy(name)?;
            let policy = grouped.for_groups(&[]).inner();
            if let Some(mismatch) = policy.find_mismatch(head.method, &path) {
                return Some(Judgement::Refused(name, mismatch));
            }
            judgement = Judgement::Accepted;
        }
        Some(judgement)
    }
}

/// The newly refused requests.
pub(super) struct Mismatches<'v> {
    /// The old and the new config.
    judges: [Judge<'v>; 2],
    /// The weight of the requests, by their description with the problem, and by the policy.
    weights: BTreeMap<(String, &'v Name), f64>,
}

impl<'v> Mismatches<'v> {
    /// Returns `None` if no policy of the new config enforces a schema.
    pub(super) fn new([old, new]: [&'v View<'v>; 2]) -> Option<Self> {
        if new.compiled.config.schemas.is_empty() {
            return None;
        }
        let new = Judge::new(new);
        (!new.policies.is_empty()).then(|| Self {
            judges: [Judge::new(old), new],
            weights: BTreeMap::new(),
        })
    }

    /// Counts the request if only the new config refuses it.
    pub(super) fn add(&mut self, head: &Head<'_>, request: &RecentRequest) {
        // An earlier policy answers a preflight, and a sample lacks the headers that mark one.
        if *head.method == Method::OPTIONS {
            return;
        }
        let [old, new] = &self.judges;
        let Some(Judgement::Refused(policy, mismatch)) = new.judge(head) else {
            return;
        };

        let problem = match (old.judge(head), mismatch) {
            (None | Some(Judgement::Refused(..)), _) => return,
            (Some(Judgement::Accepted), Mismatch::UnknownOperation) => "is removed",
            (Some(Judgement::Unchecked), Mismatch::UnknownOperation) => "is not in the schema",
            (Some(_), Mismatch::PathParameter) => "has an invalid path parameter",
        };
        let subject = format!("{} {problem}", request.describe());
        *self.weights.entry((subject, policy)).or_default() += request.weight();
    }

    /// Returns the warnings, the most frequent requests first. `total` is the weight of all visible
    /// requests.
    pub(super) fn into_warnings(self, total: f64, visibility: &Visibility) -> Vec<String> {
        let count = self.weights.len();
        let mut unnamed_weight: f64 = self.weights.values().sum();
        let frequent = most_frequent(Vec::from_iter(self.weights), |(_, weight)| *weight);

        let mut warnings = Vec::new();
        for ((subject, policy), weight) in frequent.into_iter().take(NAMED_MAX) {
            unnamed_weight -= weight;
            warnings.push(format!(
                "{subject}: {} of recent requests, which policy {} would refuse",
                format_share(weight, total),
                visible_name(policy, visibility)
            ));
        }
        if count > NAMED_MAX {
            warnings.push(format!(
                "schemas would also refuse other requests: {} of recent requests",
                format_share(unnamed_weight, total)
            ));
        }
        warnings
    }
}

/// Samples that are older than two hours have no weight, so `total` can be 0.
fn format_share(weight: f64, total: f64) -> String {
    if total > 0.0 && weight * 100.0 >= total {
        format!("{:.0} %", weight * 100.0 / total)
    } else {
        "less than 1 %".to_owned()
    }
}

#[cfg(test)]
mod tests;
