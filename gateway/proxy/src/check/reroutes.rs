//! Finds the requests that would match a different route after a config change, or that would
//! lose a protection. It compares samples of recent requests, and requests that it invents from the
//! config.

pub(super) mod invented;

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::{
    message::{matcher::Head, reading::Reading},
    observe::samples::RecentRequest,
};
use model::{
    AccessList, Config, Name, PolicyCatalog, Route, Scope,
    api::{Reroute, Unprotected},
    objects::Diff,
};
use policy::Stage;

use crate::{
    check::affected::Affected,
    plan::{Matched, Plan, route::PolicyKinds, teams::visible_name},
};

/// The maximum number of (old route, new route) pairs in each list of a report.
const PAIRS_MAX: usize = 100;
/// The maximum number of example requests for each pair.
const EXAMPLES_MAX: usize = 3;

/// What a change would do to requests. Each list has the most frequent requests first.
#[derive(Debug, Default, PartialEq)]
pub struct Effects {
    /// The recent requests that would get another route.
    pub reroutes: Vec<Reroute>,
    /// The requests that would lose a protection.
    pub unprotected: Vec<Unprotected>,
}

impl Plan {
    /// Routes these requests by both configs. Returns the requests that get another route, and the
    /// requests that lose a protection, each with the most frequent first. The second list also
    /// has invented requests for the routes that the change touches.
    ///
    /// Only access policies, and routes that differ from this Plan, are compiled. Nothing is
    /// started.
    pub fn effects(&self, before: &Config, after: &Config, requests: &[RecentRequest]) -> Effects {
        self.effects_in(&Scope::ALL, before, after, requests)
    }

    /// Like [`effects`](Self::effects), but counts only the requests in a scope, and hides the
    /// names of other routes.
    pub fn effects_in(
        &self,
        scope: &Scope,
        before: &Config,
        after: &Config,
        requests: &[RecentRequest],
    ) -> Effects {
        let has_same_policies = before.policies.ptr_eq(&after.policies);
        if has_same_policies && keeps_routing(before, after) {
            return Effects::default();
        }

        // This Plan usually has the routes of `before` or `after`, which are not compiled again.
        let mut comparison = Comparison {
            old: self.with_routes_of(before),
            new: self.with_routes_of(after),
            old_policies: Affected::new(PolicyKinds::new(&self.catalog, before), &[], None),
            new_policies: Affected::new(PolicyKinds::new(&self.catalog, after), &[], None),
            has_same_policies,
            scope,
            sampled_weight: 0.0,
            rerouted: BTreeMap::new(),
            unprotected: BTreeMap::new(),
        };
        for request in requests {
            comparison.add(request, Origin::Sampled);
        }

        // Invented requests show the hosts and paths of the objects that they are made from.
        let [old_part, new_part] = [before, after].map(|config| match scope.team() {
            Some(team) => config.part_for_team(team, &self.catalog),
            None => config.clone(),
        });
        invented::for_each(&old_part, &new_part, |request| {
            comparison.add(request, Origin::Invented)
        });
        comparison.into_effects()
    }

    /// Returns the route of a request, or `None` if it has none or is refused.
    pub(super) fn matched(&self, head: &Head<'_>) -> Option<Matched<'_>> {
        let (matched, _) = self.find(head, head.path, &mut Reading::default()).ok()?;
        Some(matched)
    }
}

/// Where a compared request comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Sampled,
    Invented,
}

/// Routes requests by two configs, and tallies the differences by old and new route.
struct Comparison<'c> {
    old: Plan,
    new: Plan,
    old_policies: Affected<'c>,
    new_policies: Affected<'c>,
    has_same_policies: bool,
    scope: &'c Scope,
    /// The weight of all requests in the scope.
    sampled_weight: f64,
    /// The requests that get another route, by old and new route. `None` stands for no route.
    rerouted: BTreeMap<(Option<Name>, Option<Name>), Tally>,
    /// The requests that lose a protection, by old and new route.
    unprotected: BTreeMap<(Name, Name), ProtectionLoss>,
}

/// Lost policies, and the requests that lose them.
#[derive(Default)]
struct ProtectionLoss {
    policies: BTreeSet<Name>,
    tally: Tally,
}

impl Comparison<'_> {
    fn add(&mut self, request: &RecentRequest, origin: Origin) {
        let scope = self.scope;
        let is_in_scope = scope.is_all()
            || request.with_head(|head| self.old.is_in_scope(head, scope)) == Some(true);
        if !is_in_scope {
            return;
        }
        self.sampled_weight += request.weight();

        let routes = request.with_head(|head| (self.old.matched(head), self.new.matched(head)));
        let Some((from, to)) = routes else { return };

        let old_name = from.map(|matched| visible_name(&matched.route.name, scope));
        let new_name = to.map(|matched| visible_name(&matched.route.name, scope));
        if origin == Origin::Sampled && old_name != new_name {
            let tally = self.rerouted.entry((old_name, new_name)).or_default();
            tally.add(request, origin);
        }

        // Only a request that has a route in both configs can lose a protection.
        let Some(from) = from else { return };
        let Some(to) = to else { return };
        if self.has_same_policies && from.policies().eq(to.policies()) {
            return;
        }

        let lost = find_lost(
            protections(&self.old_policies, from),
            &protections(&self.new_policies, to),
        );
        if !lost.is_empty() {
            let names = (
                visible_name(&from.route.name, scope),
                visible_name(&to.route.name, scope),
            );
            let loss = self.unprotected.entry(names).or_default();
            // A team knows all policies of its own routes, also the shared and required ones.
            if scope.includes(from.route.name.as_str()) {
                loss.policies.extend(lost);
            } else {
                loss.policies
                    .extend(lost.iter().map(|name| visible_name(name, scope)));
            }
            loss.tally.add(request, origin);
        }
    }

    fn into_effects(self) -> Effects {
        let total = self.sampled_weight;
        let scope = self.scope;
        let reroutes = self
            .rerouted
            .into_iter()
            .map(|((from, to), tally)| Reroute {
                samples: tally.samples,
                share: tally.share(total),
                examples: visible_examples(tally, [from.as_ref(), to.as_ref()], scope),
                from,
                to,
            });
        let unprotected = self
            .unprotected
            .into_iter()
            .map(|((from, to), loss)| Unprotected {
                policies: loss.policies.into_iter().collect(),
                share: loss.tally.share(total),
                examples: visible_examples(loss.tally, [Some(&from), Some(&to)], scope),
                from,
                to,
            });
        Effects {
            reroutes: most_frequent(reroutes.collect(), |pair| pair.share),
            unprotected: most_frequent(unprotected.collect(), |pair| pair.share),
        }
    }
}

/// Returns the examples for an old and a new route. A team gets no real requests that the route of
/// another owner may have served.
fn visible_examples(tally: Tally, routes: [Option<&Name>; 2], scope: &Scope) -> Vec<String> {
    let mut routes = routes.into_iter().flatten();
    if tally.samples > 0 && !routes.all(|route| scope.includes(route.as_str())) {
        return Vec::new();
    }
    tally.into_examples()
}

/// True if each request keeps its route, and the names of its policies.
fn keeps_routing(before: &Config, after: &Config) -> bool {
    before.requirements.ptr_eq(&after.requirements)
        && before.teams.diff(&after.teams).next().is_none()
        && before.routes.diff(&after.routes).all(|diff| match diff {
            Diff::Put(_, Some(old), new) => {
                // The age of a route breaks ties in precedence.
                old.created == new.created && routes_alike(&old.spec, &new.spec)
            }
            Diff::Put(_, None, _) | Diff::Removed(..) => false,
        })
}

/// True if two versions of a route differ only in fields that routing does not read. Any field that
/// is not listed here counts as a difference. So does the kind of action, because it decides about
/// ambiguous requests: a valid route forwards unless it has `redirect`, `respond` or `compose`.
fn routes_alike(old: &Route, new: &Route) -> bool {
    let Route {
        labels,
        access_log,
        request,
        response,
        timeout,
        upstream,
        canary,
        upstreams,
        mirror,
        ..
    } = old.clone();
    // Compare after copying the irrelevant fields from the old version into the new one.
    *old == Route {
        labels,
        access_log,
        request,
        response,
        timeout,
        upstream,
        canary,
        upstreams,
        mirror,
        ..new.clone()
    }
}

/// Returns the [`PAIRS_MAX`] entries with the largest share, in descending order.
fn most_frequent<T>(mut pairs: Vec<T>, share: fn(&T) -> f64) -> Vec<T> {
    pairs.sort_by(|a, b| share(b).total_cmp(&share(a)));
    pairs.truncate(PAIRS_MAX);
    pairs
}

/// A way to keep clients out. Policies with the same protection can replace each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protection {
    /// Anonymous requests are refused.
    Caller,
    /// A policy of this stage has entries in a list of this kind.
    List(Stage, AccessList),
    /// A policy of this stage, which controls access.
    Access(Stage),
    /// A policy of this type, which checks the content of requests.
    Content(String),
}

/// The protections of a request, each with the policies that give it.
type Protections = BTreeMap<Protection, BTreeSet<Name>>;

/// Returns the protections that the policies of a routed request give.
pub(super) fn protections(policies: &Affected<'_>, matched: Matched<'_>) -> Protections {
    let mut by_kind = Protections::new();
    for name in matched.policies() {
        let Some(stage) = policies.kinds.enforcing_stage(name) else {
            continue;
        };
        let Some(entry) = policies.kinds.config.policies.get(name) else {
            continue;
        };

        let mut add = |protection| by_kind.entry(protection).or_default().insert(name.clone());
        if stage == Stage::Inspect {
            add(Protection::Content(entry.spec.kind.as_str().to_owned()));
        } else if stage.controls_access() {
            add(Protection::Access(stage));
            // An invalid policy lets no request pass.
            let policy = policies.policy(name);
            if policy.is_none_or(|policy| policy.declaration().requires_caller()) {
                add(Protection::Caller);
            }

            let Some(schema) = policies.kinds.catalog.schema(&entry.spec.kind) else {
                continue;
            };
            for (field, value) in &entry.spec.body {
                if let Some(list) = schema.access_list(field, value) {
                    add(Protection::List(stage, list));
                }
            }
        }
    }
    by_kind
}

/// Returns the policies whose protection is lost without a replacement.
pub(super) fn find_lost(before: Protections, after: &Protections) -> Vec<Name> {
    let mut lost = Vec::new();
    for (protection, mut names) in before {
        // One policy is enough to refuse anonymous requests. Other policies need a replacement
        // each.
        let needed = if matches!(protection, Protection::Caller) {
            1
        } else {
            names.len()
        };
        if let Some(remaining) = after.get(&protection) {
            if remaining.len() >= needed {
                continue;
            }
            names.retain(|name| !remaining.contains(name));
        }
        lost.extend(names);
    }
    lost
}

/// The requests of one pair of routes.
#[derive(Default)]
struct Tally {
    /// The number of sampled requests.
    samples: usize,
    /// The total weight of the requests. Invented requests weigh nothing.
    weight: f64,
    /// The weight of each description of a request.
    descriptions: BTreeMap<String, f64>,
}

impl Tally {
    /// Adds a request. Sampled requests must be added first, so that they become the examples.
    fn add(&mut self, request: &RecentRequest, origin: Origin) {
        if origin == Origin::Sampled {
            self.samples += 1;
        }
        self.weight += request.weight();

        if origin == Origin::Sampled || self.descriptions.len() < EXAMPLES_MAX {
            // The placeholder host is not shown: `GET any.invalid/a` becomes `GET /a`.
            let any_host = format!(" {}/", invented::ANY_HOST);
            let description = request.describe().replacen(&any_host, " /", 1);
            *self.descriptions.entry(description).or_default() += request.weight();
        }
    }

    /// Returns the fraction of the weight `total` that these requests have.
    fn share(&self, total: f64) -> f64 {
        if total > 0.0 {
            self.weight / total
        } else {
            0.0
        }
    }

    /// Returns the descriptions of the most frequent requests.
    fn into_examples(self) -> Vec<String> {
        most_frequent(Vec::from_iter(self.descriptions), |(_, weight)| *weight)
            .into_iter()
            .take(EXAMPLES_MAX)
            .map(|(description, _)| description)
            .collect()
    }
}

#[cfg(test)]
mod tests;
