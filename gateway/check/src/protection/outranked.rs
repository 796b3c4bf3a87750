//! Finds the requests that fit a protected route, but go to a route without its protection.
//!
//! A [`HostMatch`] is one match of a route on one of its hosts. Its competitors are the host
//! matches that may match the same requests.
//!
//! A route for a part of the protected requests is an exception, and no overlap: a longer path, or
//! the same path with fewer methods, one host or one port. A header, a query parameter or a scheme
//! makes no exception, because any client can choose them. Nor does a regex beside a protected
//! prefix.

mod growth;

use std::collections::BTreeMap;

use gateway_core::message::{matcher::Head, path};
use gateway_routes::Matched;
use model::{
    Kind, Name, Owner,
    api::{LossCause, LossKind, Unprotected},
};

use self::growth::Growth;
use super::losses::{Selection, View};
use crate::search::{
    Attempt, Search, host_match::HostMatch, overlaps::HostMatchIndex, path_search::Spelling,
};

/// The cost of comparing the protections and the paths of two host matches, in the steps of a
/// [`Search`].
const STEPS_PER_PAIR: usize = 20;

/// Returns one example for each pair of routes of which one is selected. With `previous`, only the
/// requests count that were not part of the overlap in that config.
pub(crate) fn find<'p>(
    view: &'p View<'p>,
    selection: &Selection<'_>,
    previous: Option<&'p View<'p>>,
    search: &Search<'_>,
) -> Vec<Unprotected> {
    let mut losses = BTreeMap::new();
    let selected = view.host_matches(selection);
    let is_selected =
        |host_match: &HostMatch<'_>| selection.contains(&(Kind::Route, &host_match.route.name));
    let index = HostMatchIndex::near(view.compiled, &selected, |_| true);
    let growth = previous.map(|previous| Growth::new([previous, view], &selected));

    // The host matches of a group have the same competitors, so each group needs only one look-up.
    let mut groups = BTreeMap::<_, Vec<&HostMatch<'_>>>::new();
    for host_match in index
        .host_matches()
        .filter(|host_match| host_match.route.may_protect())
    {
        let route = host_match.route;
        let key = (
            host_match.host,
            host_match.path().start(),
            &route.spec().policies,
            route.fixed_error().is_some() || route.conditional_refusals().next().is_some(),
            route.team(),
        );
        groups.entry(key).or_default().push(host_match);
    }

    for ((_, _, policies, refuses, team), group) in groups {
        let mut competitors = index.overlapping(group[0]);
        if !search.spend(group[0].route, competitors.len()) {
            continue;
        }
        competitors.retain(|HostMatch { route, .. }| {
            (refuses || route.spec().policies != *policies)
                && (team.is_none() || route.serves(Owner::from_team(team)))
        });
        let has_selected_competitor = competitors.iter().copied().any(is_selected);

        for host_match in group {
            if !(has_selected_competitor || is_selected(host_match))
                || !search.spend(host_match.route, competitors.len())
            {
                continue;
            }
            let open = competitors.iter().copied().filter(|competitor| {
                competitor.may_take_from(host_match)
                    && search.spend(host_match.route, STEPS_PER_PAIR)
                    && lacks_protection(view, host_match, competitor)
            });
            // An exception, such as `/admin/health` below `/admin`, is taken to be public on purpose.
            let (exceptions, others): (Vec<_>, Vec<_>) =
                open.partition(|competitor| competitor.is_exception_to(host_match));
            let find_exception = |head: &Head<'_>| {
                search.spend(host_match.route, exceptions.len());
                let exception = exceptions.iter().find(|exception| exception.fits(head))?;
                Some(exception.matched())
            };

            for competitor in others {
                let names = (host_match.route.name.clone(), competitor.route.name.clone());
                if losses.contains_key(&names)
                    || !(is_selected(host_match) || is_selected(competitor))
                {
                    continue;
                }
                let pair = [host_match, competitor];
                let loss = match &growth {
                    None => find_example(view, pair, None, &find_exception, search),
                    Some(growth) => growth
                        .parts(host_match, competitor)
                        .iter()
                        .find_map(|part| {
                            let exclude = |head: &Head<'_>| {
                                find_exception(head)
                                    .or_else(|| growth.exclude(part, host_match, head))
                            };
                            find_example(view, pair, part.donor(), &exclude, search)
                        }),
                };
                if let Some(loss) = loss {
                    losses
                        .entry((loss.from.clone(), loss.to.clone()))
                        .or_insert(loss);
                }
            }
        }
    }
    losses.into_values().collect()
}

/// True if the route of `competitor` lacks a protection that the route of `guard` states.
pub(super) fn lacks_protection(
    view: &View<'_>,
    guard: &HostMatch<'_>,
    competitor: &HostMatch<'_>,
) -> bool {
    let guarded = view.routed(guard.host, guard.matched().stated());
    let open = view.routed(guard.host, competitor.matched().stated());
    guarded.loss(open).is_some()
}

/// Searches for a request that `competitor` takes from `host_match`, if given among the requests of
/// `within`. `exclude` returns the match that rules a request out.
fn find_example<'p>(
    view: &View<'p>,
    [host_match, competitor]: [&HostMatch<'p>; 2],
    within: Option<&HostMatch<'p>>,
    exclude: &dyn Fn(&Head<'_>) -> Option<Matched<'p>>,
    search: &Search<'_>,
) -> Option<Unprotected> {
    let spelling = if competitor.route.reaches_target() {
        Spelling::AnyCase
    } else {
        Spelling::Exact
    };
    // A third route may serve the competitor's requests as other spellings of its own paths.
    let mut respelled = None;
    let mut try_request = |head: &Head<'_>| {
        if let Some(other) = exclude(head) {
            return Attempt::TakenBy(other);
        }
        let attempt = competitor.if_winner(head, |winner| {
            describe(view, host_match, winner, head).map_or(Attempt::Missed, Attempt::Found)
        });
        if let Attempt::TakenBy(third) = attempt
            && third.is_respelled
            && respelled.is_none()
            && !HostMatch::list(view.compiled, third.route)
                .any(|other| other.is_exception_to(host_match))
        {
            respelled = describe(view, host_match, third, head);
        }
        // A redirect takes only its own spelling of a page, and may leave the other to the competitor.
        if let Attempt::TakenBy(third) = attempt
            && !third.route.reaches_target()
            && competitor.route.reaches_target()
            && respelled.is_none()
            && let Some(path) = &path::toggle_final_slash(head.path)
            && let toggled = &(Head { path, ..*head })
            && let Some(winner) = view.compiled.matched(toggled)
            && competitor.is_winner(winner)
            && exclude(toggled).is_none()
        {
            respelled = describe(view, host_match, winner, toggled);
        }
        attempt
    };
    let found = match within {
        Some(third) => {
            search.find_within(host_match, spelling, competitor, third, &mut try_request)
        }
        None => search.find(host_match, spelling, competitor, try_request),
    };
    found.or(respelled)
}

/// Returns the loss if `winner` serves a request of `host_match` without its protection.
fn describe(
    view: &View<'_>,
    host_match: &HostMatch<'_>,
    winner: Matched<'_>,
    head: &Head<'_>,
) -> Option<Unprotected> {
    let guarded = view.routed(head.host, host_match.matched().stated());
    let loss = guarded.loss_with_example(view.routed(head.host, winner), head)?;
    let spelling = describe_spelling(host_match, head)?;
    let competitor =
        HostMatch::list(view.compiled, winner.route).find(|other| other.is_winner(winner))?;

    let policies: Vec<&str> = loss.policies.iter().map(Name::as_str).collect();
    let (lack, advice) = match loss.kind {
        LossKind::Policy => (
            format!("lacks policy {}", policies.join(" and policy ")),
            "add the policy there, or make the protected route more specific. For an \
                 exception, use an exact path or a longer prefix",
        ),
        _ => (
            "does not refuse it".to_owned(),
            "make the refusing route more specific, or narrow the other route. To close paths on \
             all routes, require a policy of type authorize",
        ),
    };
    let advice = if host_match.host.is_empty() && !competitor.host.is_empty() {
        &format!("give route {} its hosts, or {advice}", loss.from)
    } else {
        advice
    };
    let request = &loss.examples[0];
    let message =
        format!("{request} fits {host_match}{spelling}, but goes to {competitor}, which {lack}");
    Some(loss.explained(LossCause::Overlap, message, advice))
}

/// Returns the condition under which a request fits a host match, or `None` if it never does.
fn describe_spelling(host_match: &HostMatch<'_>, head: &Head<'_>) -> Option<&'static str> {
    if !host_match.fits(head) {
        let path = &path::toggle_final_slash(head.path)?;
        let fits_toggled = host_match.fits(&Head { path, ..*head });
        return fits_toggled.then_some(" if the target ignores case and a final slash");
    }
    if host_match.path().matches(head.path) {
        return Some("");
    }
    Some(" if the target ignores case")
}

#[cfg(test)]
mod tests;
