//! Finds the requests that get past a protection. `moves` compares the routes of a request in two
//! configs. The other searches find the *gaps* of one config: requests that avoid a protection
//! which it states.

mod bypasses;
mod changed_conditions;
mod compositions;
mod conditional_refusals;
pub(crate) mod gate_rules;
mod heirs;
pub(crate) mod losses;
mod moved_members;
mod moved_paths;
mod moves;
mod new_hosts;
pub(crate) mod operations;
mod outranked;
mod passthrough;
pub(crate) mod replacements;
mod site_files;
mod wider_routes;

use std::collections::BTreeSet;

use gateway_routes::CompiledConfig;
use model::{
    Kind, Name, Op,
    api::{LossCause, LossKind, Unprotected},
};

use self::{
    gate_rules::GateRules,
    losses::{Selection, View},
    moves::Moves,
};
use crate::{errors::certificates::hosts::may_change_mtls, search::Search};

/// The result of comparing two versions of a config.
pub(crate) struct Comparison {
    /// The requests that lose a protection, and the new gaps.
    pub(crate) losses: Vec<Unprotected>,
    /// The gaps that are new, or that involve a changed route.
    pub(crate) gaps: Vec<Unprotected>,
}

/// Compares the configs before and after `ops`.
pub(crate) fn compare<'p>(old: &'p View<'p>, new: &'p View<'p>, ops: &'p [Op]) -> Comparison {
    let moves = Moves::new(old, new);
    let mut selection = new.select(ops);
    let mut others = moves.indirect_heirs();
    if new.mtls.is_some()
        && ops.iter().any(|op| op.kind() == Kind::Certificate)
        && may_change_mtls(&old.compiled.config, &new.compiled.config)
    {
        others.extend(new.compiled.config.routes.keys());
    }
    others.retain(|name| selection.insert((Kind::Route, name)));

    // The searches for overlaps and for files leave out the heirs that can show nothing new.
    let heirs = moves.heirs();
    let mut competing = selection.clone();
    let mut serving = selection.clone();
    let with_files = heirs::with_files(new, moves.gone(), &heirs);
    serving.extend(with_files.into_iter().map(|name| (Kind::Route, name)));
    let names = heirs.iter().map(|heir| &heir.route.name);
    others.extend(names.filter(|name| selection.insert((Kind::Route, *name))));
    if heirs::may_gain_overlap(new, moves.gone()) {
        competing.clone_from(&selection);
    }
    let mut gaps = new.find_gaps_among(&selection, &competing);

    // A gap that the old config had too is no loss by this change, unless it grows. A search that
    // gives up says nothing about that, however often it has given up before.
    let old_gaps = if gaps.iter().all(|gap| gap.kind == LossKind::Unknown) {
        Vec::new()
    } else {
        // A confirmed name must not hide an old gap, which would then seem new under another name.
        let rules = old.rules.map(GateRules::without_names);
        let unconfirmed = View {
            rules: rules.as_ref(),
            ..View::new(old.compiled, &[])
        };
        unconfirmed.find_gaps_among(&selection, &competing)
    };
    let is_gate = new.rules.is_some();
    let known = old_gaps.iter().flat_map(|gap| identities(gap, is_gate));
    let known: BTreeSet<_> = known.flatten().collect();
    let is_new = |gap: &Unprotected| {
        gap.kind == LossKind::Unknown
            || identities(gap, is_gate)
                .any(|aliases| aliases.iter().all(|alias| !known.contains(alias)))
    };

    let mut losses = moves.find_losses();
    losses.extend(passthrough::find(old, new, ops));
    losses.extend(find_losses_beneath_edited_answers(old, new, ops));
    losses.extend(gaps.iter().filter(|gap| is_new(gap)).cloned());

    let old_ones: Vec<&Unprotected> = gaps.iter().filter(|gap| !is_new(gap)).collect();
    let mut hidden = find_growth([old, new], &selection, &competing, &old_ones);
    if is_gate {
        let answers = moves.covering_answers();
        hidden.extend(find_losses_beneath_kept_answers([old, new], ops, &answers));
    }
    hidden.retain(|loss| {
        let mut found = losses.iter();
        !found.any(|found| found.from == loss.from && found.to == loss.to)
    });
    losses.extend(hidden);

    if is_gate {
        losses.retain(|loss| {
            let mut routes = [old, new]
                .into_iter()
                .filter_map(|view| view.compiled.routes.get(&loss.from));
            loss.kind != LossKind::Unknown || routes.any(|route| moves.touches_hosts_of(route))
        });
    }

    let mut second_ways = site_files::find(Some(old), new, &serving);
    second_ways.retain(|loss| {
        let mut found = losses.iter();
        !found.any(|found| found.from == loss.from && found.to == loss.to)
    });
    losses.extend(second_ways);

    let is_changed =
        |name: &Name| selection.contains(&(Kind::Route, name)) && !others.contains(name);
    gaps.retain(|gap| is_new(gap) || is_changed(&gap.from) || is_changed(&gap.to));
    Comparison { losses, gaps }
}

/// Finds the requests by which these gaps have grown. Both configs have the gaps.
fn find_growth<'p>(
    [old, new]: [&'p View<'p>; 2],
    selection: &Selection<'_>,
    competing: &Selection<'_>,
    gaps: &[&Unprotected],
) -> Vec<Unprotected> {
    let has = |cause| gaps.iter().any(|gap| gap.cause == cause);
    let search = Search::new(&[&new.compiled.config], new.compiled.routes.len());

    let mut losses = Vec::new();
    if has(LossCause::Bypass) {
        losses.extend(bypasses::find(new, selection, Some(old.compiled), &search));
        losses.retain(|loss| gaps.iter().any(|gap| gap.to == loss.to));
    }
    if has(LossCause::Overlap) {
        losses.extend(outranked::find(new, competing, Some(old), &search));
    }
    losses.extend(search.unfinished().iter().map(losses::unfinished));
    losses
}

/// Finds the requests that a redirect or a fixed response has answered, and that now reach a target
/// without the protection of the route beneath it. Otherwise an open `/admin/users` could be added
/// in two steps: first with a fixed response, and then with an upstream.
fn find_losses_beneath_edited_answers(
    old: &View<'_>,
    new: &View<'_>,
    ops: &[Op],
) -> Vec<Unprotected> {
    let answers: BTreeSet<&Name> = edited_answers(old, ops).collect();
    if answers.is_empty() {
        return Vec::new();
    }

    let before = without_routes(old, &answers);
    find_losses_of_targets(&old.for_routes(&before, ops), new)
}

/// Finds the losses that take effect when the maintenance page above them ends.
fn find_losses_beneath_kept_answers(
    [old, new]: [&View<'_>; 2],
    ops: &[Op],
    answers: &BTreeSet<&Name>,
) -> Vec<Unprotected> {
    if answers.is_empty() {
        return Vec::new();
    }
    let former = answers.iter().copied().chain(edited_answers(old, ops));
    let before = without_routes(old, &former.collect());
    let after = without_routes(new, answers);
    let mut losses =
        find_losses_of_targets(&old.for_routes(&before, ops), &new.for_routes(&after, ops));

    // A new answer may replace a route permanently.
    if answers
        .iter()
        .any(|name| !old.compiled.routes.contains_key(*name))
    {
        losses.retain(|loss| new.compiled.routes.contains_key(&loss.from));
    }
    losses
}

/// Returns the routes that only answer by themselves, and that `ops` change or delete.
fn edited_answers<'v>(old: &'v View<'_>, ops: &'v [Op]) -> impl Iterator<Item = &'v Name> {
    let edited = ops.iter().filter(|op| op.kind() == Kind::Route);
    let routes = edited.filter_map(|op| old.compiled.routes.get(op.name()));
    let answers = routes.filter(|route| moves::only_answers(route));
    answers.map(|route| &route.name)
}

fn without_routes(view: &View<'_>, routes: &BTreeSet<&Name>) -> CompiledConfig {
    let mut config = view.compiled.config.clone();
    for name in routes {
        config.remove(Kind::Route, name);
    }
    view.compiled.with_routes_of(&config)
}

/// Returns the losses of the requests that reach a target in `new`.
fn find_losses_of_targets(old: &View<'_>, new: &View<'_>) -> Vec<Unprotected> {
    let mut losses = Moves::new(old, new).find_losses();
    losses.retain(|loss| {
        let route = new.compiled.routes.get(&loss.to);
        loss.kind == LossKind::Unknown || route.is_some_and(|route| route.reaches_target())
    });
    losses
}

/// Identifies the lack of one protection in all configs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GapIdentity<'g> {
    kind: LossKind,
    policy: Option<&'g Name>,
    place: GapPlace<'g>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum GapPlace<'g> {
    Routes {
        from: Option<&'g Name>,
        to: &'g Name,
    },
    /// An example request stays the same if a route is renamed.
    Example(&'g str),
}

/// Returns the identities of each protection that a gap lacks. One of them is enough to know it.
/// For the gate, an overlap stays the same if the protected route gets other policies.
fn identities(gap: &Unprotected, is_gate: bool) -> impl Iterator<Item = Vec<GapIdentity<'_>>> {
    let names_policies = !is_gate || gap.cause != LossCause::Overlap;
    let policies = gap.policies.iter().filter(move |_| names_policies);
    let policies = policies.map(Some).chain([None]);
    policies.map(|policy| {
        // For a bypass, the guarded route is only an example.
        let from = (gap.cause == LossCause::Overlap).then_some(&gap.from);
        let examples = gap
            .examples
            .iter()
            .map(|example| GapPlace::Example(example));
        let places = examples.chain([GapPlace::Routes { from, to: &gap.to }]);
        places
            .map(|place| GapIdentity {
                kind: gap.kind,
                policy,
                place,
            })
            .collect()
    })
}
