//! Finds the pages that a route opens when it gains a host. If `site` gets the alias `example.com`,
//! it serves `example.com/admin`, although another route protects `www.example.com/admin`.
//!
//! Only the change is reported, because a host may lack a protection on purpose.

use std::collections::BTreeMap;

use gateway_core::message::matcher::Head;
use gateway_routes::CompiledConfig;
use model::{
    HostPattern, Name,
    api::{LossCause, Unprotected},
};

use super::losses::View;
use crate::search::{
    Attempt, Search, host_match::HostMatch, invented::example_host, overlaps::HostMatchIndex,
    path_search::Spelling,
};

/// Returns an example for each protected host match of `old` that an `added` host match of `new`
/// gets around.
pub(crate) fn find<'p>(
    [old, new]: [&View<'p>; 2],
    added: &[HostMatch<'p>],
    gone: &[HostMatch<'p>],
    search: &Search<'_>,
) -> Vec<Unprotected> {
    // A new route counts as renamed if a deleted route had its path and its upstreams.
    let mut deleted = BTreeMap::new();
    for former in gone {
        if !new.compiled.routes.contains_key(&former.route.name) {
            deleted.insert(page_key(former, Some(former.host)), former.route);
            deleted.insert(page_key(former, None), former.route);
        }
    }
    let predecessor = |alias: &HostMatch<'p>| {
        let mut hosts = alias.route.hosts().map(Some).chain([None]);
        hosts.find_map(|host| deleted.get(&page_key(alias, host)).copied())
    };

    let mut originals = Vec::new();
    let mut aliases = Vec::new();
    for alias in added
        .iter()
        .filter(|host_match| host_match.route.reaches_target())
    {
        let same_name = old.compiled.routes.get(&alias.route.name);
        let Some(route) = same_name.or_else(|| predecessor(alias)) else {
            continue;
        };
        let Some(host) = alias.common_hosts(alias).into_iter().find(|host| {
            let mut known = route.hosts();
            !known.any(|known| HostPattern::new(known).contains(host))
        }) else {
            continue;
        };
        for original in HostMatch::list(old.compiled, route) {
            if search.spend(route, 1) && original.path().may_overlap(alias.path()) {
                originals.push(original);
                aliases.push((alias, example_host(host)));
            }
        }
    }

    let index = HostMatchIndex::near(old.compiled, &originals, |route| {
        old.mtls.is_some() || !route.policies.is_empty() || route.may_protect()
    });
    let mut losses = Vec::new();
    for (original, (alias, host)) in originals.iter().zip(aliases) {
        let guards = index.overlapping(original);
        if !search.spend(alias.route, guards.len()) {
            continue;
        }
        for guard in guards {
            let guarded = old.routed(guard.host, guard.matched());
            let open = new.routed(&host, alias.matched().stated());
            if guards_target(old.compiled, guard, original)
                && !follows(new.compiled, guard, alias)
                && guarded.loss(open).is_some()
            {
                losses.extend(search.find(guard, Spelling::Exact, original, |head| {
                    attempt([old, new], [guard, alias], head, &host)
                }));
            }
        }
    }
    losses
}

/// Identifies the pages that a host match serves, on one host or on any.
fn page_key<'p>(
    host_match: &HostMatch<'p>,
    host: Option<&'p str>,
) -> (Option<&'p str>, &'p str, Vec<&'p Name>) {
    let route = host_match.route;
    let destinations = route.upstreams().chain(route.site()).collect();
    (host, host_match.path().text(), destinations)
}

/// True if `guard` may get requests with which `original` would reach the same target.
fn guards_target(
    compiled: &CompiledConfig,
    guard: &HostMatch<'_>,
    original: &HostMatch<'_>,
) -> bool {
    let is_ahead = guard.is_winner(original.matched()) || guard.may_take_from(original);
    is_ahead
        && (guard.route.fixed_error().is_some()
            || compiled.share_target(guard.route, original.route))
}

/// True if the route of `guard` has its match on the new host too, ahead of `alias`.
fn follows(compiled: &CompiledConfig, guard: &HostMatch<'_>, alias: &HostMatch<'_>) -> bool {
    let Some(route) = compiled.routes.get(&guard.route.name) else {
        return false;
    };
    HostMatch::list(compiled, route).any(|host_match| {
        host_match.host == alias.host
            && host_match.spec == guard.spec
            && route.team() == alias.route.team()
            && route.kubernetes().is_none()
            && host_match.may_take_from(alias)
    })
}

/// Succeeds if `guard` has protected a request, and `alias` serves it on `host` without that.
fn attempt<'p>(
    [old, new]: [&View<'p>; 2],
    [guard, alias]: [&HostMatch<'p>; 2],
    head: &Head<'_>,
    host: &str,
) -> Attempt<'p, Unprotected> {
    let on_new_host = &Head { host, ..*head };
    guard.if_winner(head, |guarded| {
        alias.if_winner(on_new_host, |open| {
            let Some(loss) = old
                .routed(head.host, guarded)
                .loss_with_example(new.routed(host, open), on_new_host)
            else {
                return Attempt::Missed;
            };
            let message = format!(
                "route {} gains a host, so {} is served without the protection that route {} gives \
                 it on {}",
                loss.to, loss.examples[0], loss.from, head.host
            );
            let advice = "add the host to the protected route or the mTLS certificate too";
            Attempt::Found(loss.explained(LossCause::Bypass, message, advice))
        })
    })
}
