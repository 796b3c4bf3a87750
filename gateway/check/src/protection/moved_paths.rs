//! Finds the pages that a route opens when it gets other paths. If `api` strips its prefix, and
//! moves from `/api` to `/v2` without its policies, then `/v2/users` is the page of `/api/users`.

use gateway_core::message::matcher::Head;
use gateway_routes::Matched;
use model::api::{LossCause, Unprotected};

use super::losses::View;
use crate::search::{
    Attempt, Search, host_match::HostMatch, invented, path_search::Spelling,
    upstream_mapping::UpstreamMapping,
};

/// Returns an example for each `added` host match of `new` that serves a page without the
/// protection that its route has given the page in `old`.
pub(super) fn find<'p>(
    [old, new]: [&View<'p>; 2],
    added: &[HostMatch<'p>],
    search: &Search<'_>,
) -> Vec<Unprotected> {
    let mut losses = Vec::new();
    for moved in added {
        let Some(route) = old.compiled.routes.get(&moved.route.name) else {
            continue;
        };
        if old
            .compiled
            .targets_of(route)
            .is_disjoint(&new.compiled.targets_of(moved.route))
        {
            continue;
        }
        let open = new.routed(moved.host, moved.matched().stated());
        for original in HostMatch::list(old.compiled, route) {
            if search.spend(route, 1)
                && !original.path().may_overlap(moved.path())
                && old
                    .routed(original.host, original.matched().stated())
                    .loss(open)
                    .is_some()
            {
                // The former pages may be only a part of the new ones.
                let former = original.example().unwrap_or_default();
                let paths = paths_to_same_page(original.matched(), former, moved.matched());
                losses.extend(search.find(moved, Spelling::Exact, moved, |head| {
                    let try_path =
                        |path| attempt([old, new], [&original, moved], &Head { path, ..*head });
                    let mut attempts = paths.iter().map(|path| try_path(path));
                    let found = attempts.find(|attempt| matches!(attempt, Attempt::Found(_)));
                    found.unwrap_or_else(|| try_path(head.path))
                }));
            }
        }
    }
    losses
}

/// Succeeds if `moved` serves a request without the protection that its page has with `original`.
fn attempt<'p>(
    [old, new]: [&View<'p>; 2],
    [original, moved]: [&HostMatch<'p>; 2],
    head: &Head<'_>,
) -> Attempt<'p, Unprotected> {
    moved.if_winner(head, |open| {
        let host = &invented::example_host(original.host);
        let former_paths = paths_to_same_page(open, head.path, original.matched());
        let loss = former_paths.iter().find_map(|path| {
            let former = Head {
                host,
                path,
                ..*head
            };
            let guarded = old
                .compiled
                .matched(&former)
                .filter(|old| original.is_winner(*old))?;
            let loss = old
                .routed(host, guarded)
                .loss_with_example(new.routed(head.host, open), head)?;
            let message = format!(
                "route {} gets other paths, so {} is served without the protection that the same \
                 page has at {}",
                loss.to,
                loss.examples[0],
                invented::describe(&former)
            );
            Some(loss.explained(LossCause::Bypass, message, "keep the route's protection"))
        });
        loss.map_or(Attempt::Missed, Attempt::Found)
    })
}

/// Returns the paths with which `other` reaches the page that `matched` reaches with `path`.
fn paths_to_same_page(matched: Matched<'_>, path: &str, other: Matched<'_>) -> Vec<String> {
    let mappings = UpstreamMapping::for_match(other);
    let mut paths = Vec::new();
    for page in UpstreamMapping::pages(matched, path) {
        paths.extend(
            mappings
                .iter()
                .flat_map(|mapping| mapping.client_paths(&page)),
        );
    }
    paths
}
