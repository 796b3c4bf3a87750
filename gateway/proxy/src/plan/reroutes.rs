//! Finds the requests that would match a different route after a config change, or that would
//! lose a protection.

pub(super) mod invented;

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::{
    message::{matcher::Head, reading::Reading},
    observe::samples::RecentRequest,
};
use model::{
    AccessList, Config, Name, PolicyCatalog, Route,
    api::{Reroute, Unprotected},
    objects::Diff,
};
use policy::Stage;

use crate::plan::{Matched, Plan, affected::Affected, route::PolicyKinds};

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
        let has_same_policies = before.policies.ptr_eq(&after.policies);
        if has_same_policies && keeps_routing(before, after) {
            return Effects::default();
        }

        // This Plan usually has the routes of one of the configs, so only the others are compiled.
        let [old, new] = [before, after].map(|config| self.with_routes_of(config));
        let [old_policies, new_policies] = [before, after].map(|config| {
            Affected::new(
                PolicyKinds {
                    catalog: &self.catalog,
                    config,
                },
                &[],
                None,
            )
        });
        let mut moved = BTreeMap::<(Option<Name>, Option<Name>), Tally>::new();
        let mut opened = BTreeMap::<(Name, Name), (BTreeSet<Name>, Tally)>::new();
        let mut compare = |request: &RecentRequest, is_real: bool| {
            let Some((from, to)) = request.with_head(|head| (old.matched(head), new.matched(head)))
            else {
                return;
            };

            let names = (
                from.map(|one| one.route.name.clone()),
                to.map(|one| one.route.name.clone()),
            );
            if is_real && names.0 != names.1 {
                moved.entry(names).or_default().add(request, is_real);
            }

            let Some((from, to)) = from.zip(to) else {
                return;
            };
            if has_same_policies && from.policies().eq(to.policies()) {
                return;
            }

            let lost = find_lost(
                protections(&old_policies, from),
                &protections(&new_policies, to),
            );
            if !lost.is_empty() {
                let (policies, tally) = opened
                    .entry((from.route.name.clone(), to.route.name.clone()))
                    .or_default();
                policies.extend(lost);
                tally.add(request, is_real);
            }
        };
        for request in requests.iter() {
            compare(request, true);
        }
        invented::for_each(before, after, |request| compare(request, false));

        let total: f64 = requests.iter().map(RecentRequest::weight).sum();
        let reroutes = moved.into_iter().map(|((from, to), tally)| Reroute {
            from,
            to,
            samples: tally.samples,
            share: tally.share(total),
            examples: tally.examples(),
        });
        let unprotected = opened
            .into_iter()
            .map(|((from, to), (policies, tally))| Unprotected {
                from,
                to,
                policies: policies.into_iter().collect(),
                share: tally.share(total),
                examples: tally.examples(),
            });
        Effects {
            reroutes: most_frequent(reroutes.collect(), |one| one.share),
            unprotected: most_frequent(unprotected.collect(), |one| one.share),
        }
    }

    pub(super) fn matched(&self, head: &Head<'_>) -> Option<Matched<'_>> {
        self.find(head, head.path, &mut Reading::default())
            .ok()
            .map(|(matched, _)| matched)
    }
}

/// True if each request keeps its route, and the names of its policies.
fn keeps_routing(before: &Config, after: &Config) -> bool {
    before.requirements.ptr_eq(&after.requirements)
        && before.routes.diff(&after.routes).all(|diff| match diff {
            Diff::Put(_, Some(old), new) => {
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

fn most_frequent<T>(mut pairs: Vec<T>, share: fn(&T) -> f64) -> Vec<T> {
    pairs.sort_by(|one, other| share(other).total_cmp(&share(one)));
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

pub(super) fn protections(policies: &Affected<'_>, matched: Matched<'_>) -> Protections {
    let mut found = Protections::new();
    for name in matched.policies() {
        let stage = policies.kinds.enforcing_stage(name);
        let Some((stage, entry)) = stage.zip(policies.kinds.config.policies.get(name)) else {
            continue;
        };

        let mut add = |protection| found.entry(protection).or_default().insert(name.clone());
        if stage == Stage::Inspect {
            add(Protection::Content(entry.spec.kind.as_str().to_owned()));
        } else if stage.controls_access() {
            add(Protection::Access(stage));
            // An invalid policy lets no request pass.
            if policies
                .policy(name)
                .is_none_or(|policy| policy.declaration().requires_caller())
            {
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
    found
}

/// Returns the policies whose protection is lost without a replacement.
pub(super) fn find_lost(before: Protections, after: &Protections) -> Vec<Name> {
    let lost = before.into_iter().flat_map(|(protection, mut names)| {
        let needed = if matches!(protection, Protection::Caller) {
            1
        } else {
            names.len()
        };
        if let Some(kept) = after.get(&protection) {
            names.retain(|name| kept.len() < needed && !kept.contains(name));
        }
        names
    });
    lost.collect()
}

/// The requests of one pair of routes.
#[derive(Default)]
struct Tally {
    samples: usize,
    weight: f64,
    /// The weight of each description of a request.
    descriptions: BTreeMap<String, f64>,
}

impl Tally {
    /// Adds a request. Real requests must be added first, so that they become the examples.
    fn add(&mut self, request: &RecentRequest, is_real: bool) {
        self.samples += usize::from(is_real);
        self.weight += request.weight();
        if is_real || self.descriptions.len() < EXAMPLES_MAX {
            let description =
                request
                    .describe()
                    .replacen(&format!(" {}/", invented::ANY_HOST), " /", 1);
            *self.descriptions.entry(description).or_default() += request.weight();
        }
    }

    fn share(&self, total: f64) -> f64 {
        if total > 0.0 {
            self.weight / total
        } else {
            0.0
        }
    }

    fn examples(self) -> Vec<String> {
        let sorted = most_frequent(Vec::from_iter(self.descriptions), |one| one.1);
        sorted
            .into_iter()
            .take(EXAMPLES_MAX)
            .map(|(description, _)| description)
            .collect()
    }
}

#[cfg(test)]
mod tests;
