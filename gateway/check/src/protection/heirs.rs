//! Decides which searches an *heir* needs: an unchanged route that may get the requests of a gone
//! host match. A fallback is the heir of each deleted route, and it is near all routes and files.
//! But only the requests of the gone host match get another route, so each new gap has one.

use std::collections::{BTreeMap, BTreeSet};

use model::{HostPattern, Name};

use super::{losses::View, outranked::lacks_protection};
use crate::search::{host_match::HostMatch, invented::RARE_VALUE};

/// With more host matches, it is cheaper to search than to rule the search out.
const COMPARED_MAX: usize = 64;

/// False if the requests of `gone` can't be part of an overlap. Both host matches of that overlap
/// would be near them.
pub(super) fn may_gain_overlap(view: &View<'_>, gone: &[HostMatch<'_>]) -> bool {
    let is_overlap = |guard: &HostMatch<'_>, competitor: &HostMatch<'_>| {
        competitor.may_take_from(guard)
            && lacks_protection(view, guard, competitor)
            && !competitor.is_exception_to(guard)
    };
    let has_overlap = |gone: &HostMatch<'_>| {
        let routes = view.compiled.routes_near([(gone.host, stem(gone))]);
        let near: Vec<HostMatch<'_>> = routes
            .into_iter()
            .flat_map(|route| HostMatch::list(view.compiled, route))
            .filter(|other| is_near(gone, other))
            .take(COMPARED_MAX + 1)
            .collect();
        let mut guards = near.iter().filter(|guard| guard.route.may_protect());
        near.len() > COMPARED_MAX
            || guards.any(|guard| near.iter().any(|competitor| is_overlap(guard, competitor)))
    };
    gone.len() > COMPARED_MAX || gone.iter().any(has_overlap)
}

/// Returns the `heirs` whose sites need a search. The others get no request of `gone` that the
/// search of a site invents: one for a file, or for the rare path that stands for all other paths.
pub(super) fn with_files<'p>(
    view: &View<'_>,
    gone: &[HostMatch<'_>],
    heirs: &[&HostMatch<'p>],
) -> BTreeSet<&'p Name> {
    // The gone way to a site may have protected a file at another path.
    let needs_all = gone.len() > COMPARED_MAX || gone.iter().any(|own| own.route.site().is_some());
    // Without their leading slashes, as in the list of a site's files.
    let stems: Vec<&str> = gone
        .iter()
        .map(|own| stem(own).trim_start_matches('/'))
        .collect();
    let is_inherited = |path: &str| {
        let path = path.trim_start_matches('/');
        let mut stems = stems.iter();
        stems.any(|stem| path.len() >= stem.len() && begin_alike(stem, path))
    };
    let has_inherited_file = |site: &Name| {
        let site = view.compiled.site(site);
        site.is_none_or(|site| site.files().any(|file| is_inherited(&file.path)))
    };

    let mut by_site = BTreeMap::new();
    let mut names = BTreeSet::new();
    for heir in heirs {
        let route = heir.route;
        let Some(site) = route.site() else {
            continue;
        };
        let prefix = heir.path().prefix();
        let is_needed = needs_all
            || route.spec().request.path.is_some()
            || prefix.is_none_or(|prefix| is_inherited(&format!("{prefix}/{RARE_VALUE}")))
            || *by_site
                .entry(site)
                .or_insert_with(|| has_inherited_file(site));
        if is_needed {
            names.insert(&route.name);
        }
    }
    names
}

/// False if `gone` can't have decided about a request of `other`. It decides also about paths with
/// a suffix, parameters or escapes, which only a pattern with special characters tells apart.
fn is_near(gone: &HostMatch<'_>, other: &HostMatch<'_>) -> bool {
    let is_plain = |host_match: &HostMatch<'_>| {
        let mut characters = host_match.path().text().chars();
        characters.all(|c| c.is_ascii_alphanumeric() || "/-_{}".contains(c))
    };
    if is_plain(gone) && is_plain(other) {
        return gone.may_overlap(other);
    }
    HostPattern::new(gone.host).overlaps(other.host)
        && begin_alike(stem(gone), other.path().start())
}

/// Returns the text with which the paths of a host match begin, also with a suffix or an escape.
fn stem<'p>(host_match: &HostMatch<'p>) -> &'p str {
    let is_special = |c: char| !c.is_ascii_alphanumeric() && !"/-_.".contains(c);
    let mut parts = host_match.path().start().split(is_special);
    parts.next().unwrap_or_default().trim_end_matches('/')
}

/// True if one text begins with the other, in any case.
fn begin_alike(first: &str, second: &str) -> bool {
    let mut pairs = first.bytes().zip(second.bytes());
    pairs.all(|(a, b)| a.eq_ignore_ascii_case(&b))
}

#[cfg(test)]
mod tests {
    use gateway_routes::CompiledConfig;
    use model::{Config, Kind, Op};
    use serde_json::{Value, json};
    use testkit::put;

    use super::*;

    fn route(name: &str, prefix: &str, mut spec: Value) -> Op {
        spec["match"] = json!([{"path": {"prefix": prefix}}]);
        if spec["site"].is_null() {
            spec["respond"] = json!({"status": 200});
        }
        put(Kind::Route, name, &spec)
    }

    /// Returns whether overlaps and the site need a search if a route for this prefix is deleted.
    /// The site has all paths of its host, and so outranks the protected routes.
    fn searches_after_deleting(prefix: &str) -> [bool; 2] {
        let mut config = Config::default();
        let site = testkit::site(&mut config, "s", json!({}), &[("docs/a.html", "a")]);
        let config = config.with_ops(&[
            put(Kind::Site, "s", &site),
            put(Kind::Policy, "keys", &json!({"type": "api-key"})),
            route("admin", "/admin", json!({"policies": ["keys"]})),
            route("export", "/users.json", json!({"policies": ["keys"]})),
            route("fallback", "/", json!({"hosts": ["a"], "site": "s"})),
        ]);
        let new = CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .unwrap();
        let before = config.with_ops(&[route("gone", prefix, json!({"hosts": ["a"]}))]);
        let old = new.with_routes_of(&before);

        let gone = old.routes.get(&Name::new("gone").unwrap()).unwrap();
        let gone = Vec::from_iter(HostMatch::list(&old, gone));
        let fallback = new.routes.get(&Name::new("fallback").unwrap()).unwrap();
        let heir = HostMatch::list(&new, fallback).next().unwrap();
        let view = View::new(&new, &[]);
        [
            may_gain_overlap(&view, &gone),
            !with_files(&view, &gone, &[&heir]).is_empty(),
        ]
    }

    #[test]
    fn an_heir_is_searched_only_for_what_lies_near_the_gone_route() {
        for (prefix, expected) in [
            ("/api", [false, false]),
            ("/admins", [false, false]),
            ("/ADMIN/users", [true, false]),
            ("/users", [true, false]),
            ("/docs", [false, true]),
            ("/docs/a", [false, true]),
            ("/docs/b", [false, false]),
        ] {
            assert_eq!(searches_after_deleting(prefix), expected, "{prefix}");
        }
    }
}
