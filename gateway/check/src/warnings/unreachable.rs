//! Warns about routes that don't get the requests that they seem to match.

use std::collections::{BTreeMap, BTreeSet};

use gateway_core::message::matcher::Head;
use gateway_routes::CompiledConfig;
use model::{Kind, Name, Visibility, check::foreign_syntax};

use crate::{
    protection::losses::{Selection, View, describe_route},
    search::{
        Attempt, Search, host_match::HostMatch, invented, overlaps::HostMatchIndex,
        path_search::Spelling,
    },
};

/// At most this many unchanged routes are tested for whether they still get any request.
const UNCHANGED_ROUTES_MAX: usize = 100;
/// What to do about a regex that seems to be meant as a prefix.
const REGEX_END_ADVICE: &str = "append `.*` to take longer paths too, or `$` if the path ends here";

/// Returns a warning for each of these routes that loses requests to another route, or takes
/// requests from a protected route.
pub fn lost_requests<'n>(
    compiled: &CompiledConfig,
    routes: impl Iterator<Item = &'n Name>,
) -> BTreeMap<Name, String> {
    let view = View::new(compiled, &[]);
    let selection = routes.map(|name| (Kind::Route, name)).collect();
    let mut warnings = BTreeMap::from_iter(find(&view, &selection, &Visibility::ALL));
    for loss in view.find_gaps(&selection) {
        warnings.insert(loss.from.clone(), loss.warning());
        warnings.insert(loss.to.clone(), loss.warning());
    }
    warnings
}

/// Returns the warnings that involve a selected route, each with the route that loses requests.
pub(crate) fn find(
    view: &View<'_>,
    selection: &Selection<'_>,
    visibility: &Visibility,
) -> Vec<(Name, String)> {
    let compiled = view.compiled;
    let search = Search::new(&[&compiled.config], selection.len());
    let mut host_matches = view.host_matches(selection);
    let mut warnings = Vec::new();
    for host_match in &host_matches {
        let found = find_plain_regex(host_match)
            .or_else(|| find_open_subpath(view, host_match, visibility, &search));
        let warning = found.map(|problem| format!("{problem}: {REGEX_END_ADVICE}"));
        warnings.extend(warning.map(|text| (host_match.route.name.clone(), text)));
    }
    // A route with several hosts has each finding once for each host.
    warnings.dedup();

    let is_selected = |name: &Name| selection.contains(&(Kind::Route, name));
    let others = HostMatchIndex::near(compiled, &host_matches, |route| {
        !is_selected(&route.name) && visibility.includes(route.name.as_str())
    });
    let outranked = others.host_matches().filter(|other| {
        host_matches.len() > UNCHANGED_ROUTES_MAX
            || host_matches
                .iter()
                .any(|host_match| host_match.may_take_from(other))
    });
    let outranked: BTreeSet<_> = outranked
        .take(UNCHANGED_ROUTES_MAX)
        .map(|host_match| (Kind::Route, &host_match.route.name))
        .collect();
    host_matches.extend(view.host_matches(&outranked));

    // The host matches of one route are adjacent.
    for host_matches in host_matches.chunk_by(|a, b| a.route.name == b.route.name) {
        let name = &host_matches[0].route.name;
        let mut example = None;
        let is_reached = host_matches.iter().any(|host_match| {
            let reached = search.find(
                host_match,
                Spelling::Exact,
                host_match,
                |head| match compiled.route(head) {
                    Some(winner) if winner.route.name != *name => {
                        let other = &winner.route.name;
                        if example.is_none()
                            && host_match.fits(head)
                            && (is_selected(name) || is_selected(other))
                        {
                            example =
                                Some((invented::describe(head), describe_route(other, visibility)));
                        }
                        Attempt::TakenBy(winner)
                    }
                    _ => Attempt::Found(()),
                },
            );
            reached.is_some() || !search.unfinished().is_empty()
        });
        if !is_reached && let Some((request, winner)) = example {
            let warning = format!(
                "route {name} gets no requests. For example, {request} goes to {winner}: \
                 narrow that route, or delete one of the two"
            );
            warnings.push((name.clone(), warning));
        }
    }
    warnings
}

/// Reports a protected regex that ends with a word, such as `/v[0-9]+/admin`, if the paths below it
/// go to a route without its protection. In other proxies, it would match them too.
fn find_open_subpath(
    view: &View<'_>,
    host_match: &HostMatch<'_>,
    visibility: &Visibility,
    search: &Search<'_>,
) -> Option<String> {
    let regex = host_match.regex()?;
    if !host_match.route.may_protect() || !foreign_syntax::ends_with_word(regex) {
        return None;
    }

    let describe = |head: &Head<'_>| {
        let path = &format!("{}/1", head.path.trim_end_matches('/'));
        if host_match.path().matches(path) || !host_match.serves(head.host, path) {
            return None;
        }
        let winner = view.compiled.matched(&Head { path, ..*head })?;
        let guarded = view.routed(head.host, host_match.matched().stated());
        let loss = guarded.loss(view.routed(head.host, winner))?;
        let policy = loss.policies.first()?;
        let route = describe_route(&loss.to, visibility);
        Some(format!(
            "{host_match} does not get {path}, and {route} lacks policy {policy}"
        ))
    };
    search.find(host_match, Spelling::Exact, host_match, |head| {
        Attempt::Found(describe(head))
    })?
}

/// Reports a regex without operators, such as `/admin`. In nginx, Kong and Traefik, it also matches
/// longer paths. It is valid, unlike `^/admin`, whose lone anchor shows that a prefix is meant.
fn find_plain_regex(host_match: &HostMatch<'_>) -> Option<String> {
    let regex = host_match.regex()?;
    // Neither the flag that ignores case nor an escaped dot counts as an operator.
    let path = regex.trim_start_matches("(?i)").replace(r"\.", ".");
    let is_literal = |c: char| c.is_ascii_alphanumeric() || "/-_.".contains(c);
    if !path.chars().all(is_literal) {
        return None;
    }

    Some(format!(
        "{host_match} does not get {path}/1, because a regex must match the whole path"
    ))
}
