//! Says what a change would do: which recent requests get another route, which requests lose a
//! protection, which requests a schema refuses, and what else deserves a warning.

mod mismatches;
mod stand_ins;

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::{message::matcher::Head, observe::samples::RecentRequest};
use gateway_routes::{CompiledConfig, Matched, teams::visible_name};
use model::{
    Config, Kind, Name, Op, Visibility,
    api::{LossKind, Reroute, Unprotected},
};

use self::mismatches::Mismatches;
use self::stand_ins::StandIns;
use crate::{
    gate::{halved_lists, only_revokes_access},
    protection::{
        self, Comparison,
        losses::{self, PAIRS_MAX, View},
        replacements,
    },
    tunings, warnings,
};

/// The maximum number of example requests for each pair.
const EXAMPLES_MAX: usize = 3;

/// What a change would do. The lists of requests have the most frequent first.
#[derive(Debug, Default, PartialEq)]
pub struct Effects {
    /// The recent requests that would get another route.
    pub reroutes: Vec<Reroute>,
    /// The requests that would lose a protection.
    pub unprotected: Vec<Unprotected>,
    /// The warnings, the most important first.
    pub warnings: Vec<String>,
}

/// Returns the effects of the valid `ops`, which turn `before` into `after`. It counts only the
/// visible recent `requests`, and hides the names of other objects.
///
/// Only the routes and policies that differ from this compiled config are compiled. Nothing is
/// started.
pub fn effects(
    compiled: &CompiledConfig,
    visibility: &Visibility,
    before: &Config,
    after: &Config,
    ops: &[Op],
    requests: &[RecentRequest],
) -> Effects {
    let [old_compiled, new_compiled] =
        [before, after].map(|config| compiled.with_routes_of(config));
    // Even a new number can open a gap, if an equal policy has stood in for the edited one.
    let mut tuned = tunings::find(&compiled.catalog, [before, after], ops);
    tuned.retain(|&(kind, name)| {
        kind != Kind::Policy || !replacements::may_have_equal(&compiled.catalog, before, name)
    });
    let route_ops = tunings::other_ops(ops, &tuned);
    // A revocation opens nothing, and may be urgent. So it selects no route for the searches.
    let searched = if only_revokes_access(compiled, before, ops) {
        &[]
    } else {
        route_ops.as_slice()
    };
    let old = View::new(&old_compiled, searched);
    let mut new = View::new(&new_compiled, searched);
    new.affected = new.affected.with_routes_moved_by_teams(before);
    let Comparison { losses, gaps } = protection::compare(&old, &new, searched);

    let configs = [&old_compiled, &new_compiled];
    let mut report = Report::new(compiled, visibility, configs, Some([&old, &new]), requests);
    for loss in losses {
        report.add_loss(loss, None);
    }
    let mut effects = report.into_effects();
    // A halved list explains the losses, so it comes first.
    let halved = halved_lists::find(&compiled.catalog, [before, after], ops);
    let halved: BTreeSet<String> = halved.into_values().collect();
    effects.warnings.splice(..0, halved);
    let others = warnings::all_warnings(compiled, &new, ops, &route_ops, gaps, visibility);
    effects.warnings.extend(others);
    effects
}

/// Returns the requests that have different routes before and after a change. The cost follows the
/// requests, and the routes that differ from the compiled config.
pub fn reroutes(
    compiled: &CompiledConfig,
    before: &Config,
    after: &Config,
    requests: &[RecentRequest],
) -> Vec<Reroute> {
    let versions = [before, after].map(|config| compiled.with_routes_of(config));
    Report::new(
        compiled,
        &Visibility::ALL,
        versions.each_ref(),
        None,
        requests,
    )
    .into_effects()
    .reroutes
}

/// Returns the requests that a change has moved since it was made, at this second since the Unix
/// epoch. A move that is only possible does not count if its old route was idle.
pub fn reroutes_since(
    compiled: &CompiledConfig,
    [before, after]: [&Config; 2],
    mut requests: Vec<RecentRequest>,
    start_s: u64,
) -> Vec<Reroute> {
    let counted = requests.iter().filter(|request| request.weight() > 0.0);
    let in_use = BTreeSet::from_iter(counted.map(|request| request.route().cloned()));
    requests.retain(|request| request.is_since(start_s));

    let mut moves = reroutes(compiled, before, after, &requests);
    moves.retain(|moved| !moved.is_upper_bound || in_use.contains(&moved.from));
    moves
}

/// The differences between two configs, by old and new route.
struct Report<'s> {
    visibility: &'s Visibility,
    /// The weight of all visible requests.
    sampled_weight: f64,
    /// `None` stands for no route.
    rerouted: BTreeMap<(Option<Name>, Option<Name>), Tally>,
    unprotected: BTreeMap<(Name, Name, LossKind), (Unprotected, Tally)>,
    mismatches: Option<Mismatches<'s>>,
}

impl<'s> Report<'s> {
    /// Routes the recent requests by the old and the new config. With the `views` of these, it also
    /// finds lost protections, and the requests that a schema newly refuses.
    fn new(
        served_by: &CompiledConfig,
        visibility: &'s Visibility,
        configs: [&CompiledConfig; 2],
        views: Option<[&'s View<'s>; 2]>,
        requests: &[RecentRequest],
    ) -> Self {
        let mut report = Self {
            visibility,
            sampled_weight: 0.0,
            rerouted: BTreeMap::new(),
            unprotected: BTreeMap::new(),
            mismatches: views
                .filter(|_| !requests.is_empty())
                .and_then(Mismatches::new),
        };
        let [old, _] = configs;
        let mut stand_ins = StandIns::new(served_by, configs);
        for request in requests {
            let mut variants = stand_ins.variants(request);
            let is_certain = variants.len() == 1;
            if !visibility.is_all() {
                variants.retain(|variant| {
                    variant.with_head(|head| old.is_visible(head, visibility)) == Some(true)
                });
            }
            let Some(likeliest) = variants.first() else {
                continue;
            };

            report.sampled_weight += request.weight();
            if report.mismatches.is_some() {
                likeliest.with_head(|head| report.add_mismatch(configs, head, request));
            }
            for variant in &variants {
                variant.with_head(|head| report.compare(configs, views, head, request, is_certain));
            }
        }
        report
    }

    /// False for a team if the route of another owner may have served the request.
    fn is_shown(&self, routes: [Option<Matched<'_>>; 2]) -> bool {
        let mut routes = routes.iter().flatten();
        routes.all(|matched| self.visibility.includes(matched.route.name.as_str()))
    }

    fn add_mismatch(
        &mut self,
        configs: [&CompiledConfig; 2],
        head: &Head<'_>,
        request: &RecentRequest,
    ) {
        if self.is_shown(configs.map(|config| config.matched(head)))
            && let Some(mismatches) = &mut self.mismatches
        {
            mismatches.add(head, request);
        }
    }

    /// Compares the routes of `head`. Unless it `is_certain`, the request may have been another.
    fn compare(
        &mut self,
        configs: [&CompiledConfig; 2],
        views: Option<[&View<'_>; 2]>,
        head: &Head<'_>,
        request: &RecentRequest,
        is_certain: bool,
    ) {
        let routes = configs.map(|config| config.matched(head));
        let is_shown = self.is_shown(routes);
        let sample = Sample { request, is_shown };

        let [from, to] =
            routes.map(|matched| Some(visible_name(&matched?.route.name, self.visibility)));
        if from != to {
            let tally = self.rerouted.entry((from, to)).or_default();
            tally.add(sample);
            tally.is_upper_bound |= !is_certain;
        }

        // The search finds the losses of uncertain requests too, without a share.
        if is_certain
            && let Some([old, new]) = views
            && let [Some(from), Some(to)] = routes
            && let Some(mut loss) = old
                .routed(head.host, from)
                .loss_with_example(new.routed(head.host, to), head)
        {
            loss.examples.clear();
            self.add_loss(loss, Some(sample));
        }
    }

    fn add_loss(&mut self, loss: Unprotected, sample: Option<Sample<'_>>) {
        let Some(loss) = losses::visible(loss, self.visibility) else {
            return;
        };
        let key = (loss.from.clone(), loss.to.clone(), loss.kind);
        let (merged, tally) = self
            .unprotected
            .entry(key)
            .or_insert_with(|| (loss.clone(), Tally::default()));
        if merged.cause == loss.cause && merged.advice == loss.advice {
            merged.policies.extend(loss.policies);
            merged.policies.sort();
            merged.policies.dedup();
            merged.examples.extend(loss.examples);
            merged.examples.dedup();
        }
        if let Some(sample) = sample {
            tally.add(sample);
        }
    }

    fn into_effects(self) -> Effects {
        let total = self.sampled_weight;
        let reroutes = self
            .rerouted
            .into_iter()
            .map(|((from, to), tally)| Reroute {
                samples: tally.samples,
                share: tally.share(total),
                is_upper_bound: tally.is_upper_bound,
                examples: tally.into_examples(Vec::new()),
                from,
                to,
            });
        let all = self
            .unprotected
            .into_values()
            .map(|(loss, tally)| Unprotected {
                share: tally.share(total),
                examples: tally.into_examples(loss.examples),
                ..loss
            });
        // No limit may hide that a search is incomplete.
        let (unknown, found): (Vec<_>, _) = all.partition(|loss| loss.kind == LossKind::Unknown);
        let mut unprotected = most_frequent(found, |pair| pair.share);
        unprotected.extend(unknown.into_iter().take(PAIRS_MAX));
        Effects {
            reroutes: most_frequent(reroutes.collect(), |pair| pair.share),
            unprotected,
            warnings: self
                .mismatches
                .map_or_default(|found| found.into_warnings(total, self.visibility)),
        }
    }
}

/// Returns the [`PAIRS_MAX`] entries with the largest share, in descending order.
fn most_frequent<T>(mut pairs: Vec<T>, share: fn(&T) -> f64) -> Vec<T> {
    pairs.sort_by(|a, b| share(b).total_cmp(&share(a)));
    pairs.truncate(PAIRS_MAX);
    pairs
}

#[derive(Clone, Copy)]
struct Sample<'r> {
    request: &'r RecentRequest,
    /// True if the request may serve as an example.
    is_shown: bool,
}

/// The recent requests of one pair of routes.
#[derive(Default)]
struct Tally {
    samples: usize,
    weight: f64,
    /// True if some of the requests may belong to another pair.
    is_upper_bound: bool,
    /// The weight of each description of a request.
    descriptions: BTreeMap<String, f64>,
}

impl Tally {
    fn add(&mut self, Sample { request, is_shown }: Sample<'_>) {
        self.samples += 1;
        self.weight += request.weight();
        if is_shown {
            *self.descriptions.entry(request.describe()).or_default() += request.weight();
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

    /// Returns the descriptions of the most frequent requests, and then the invented ones.
    fn into_examples(self, mut invented: Vec<String>) -> Vec<String> {
        invented.retain(|example| !self.descriptions.contains_key(example));
        most_frequent(Vec::from_iter(self.descriptions), |(_, weight)| *weight)
            .into_iter()
            .map(|(description, _)| description)
            .chain(invented)
            .take(EXAMPLES_MAX)
            .collect()
    }
}

#[cfg(test)]
mod tests;
