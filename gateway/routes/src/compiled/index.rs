//! Finds the routes that may overlap a pattern, for the checks of a change. The router can't: it
//! finds a pattern only by the hash of a path that matches it. No request uses this index.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use compact_str::CompactString;
use gateway_core::message::host;
use imbl::OrdSet;
use model::{HostPattern, Name, Route, route::PathMatch};
use siphasher::sip::SipHasher13;

use super::{CompiledConfig, CompiledRoute, endpoints::host_patterns};

/// Visiting a route in order is about this many times faster than a look-up of its name.
const LOOKUP_COST: usize = 8;
/// This many routes are looked up in a config of any size.
const LOOKUPS_MIN: usize = 64;

/// The routes of a config. Clones share their data.
#[derive(Clone, Default)]
pub(super) struct RouteIndex {
    places: OrdSet<Place>,
    /// The routes that serve a site.
    with_site: OrdSet<Name>,
    /// The routes with a [fixed error](CompiledRoute::fixed_error).
    with_fixed_error: OrdSet<Name>,
    /// The number of routes for which [`may_alias_pages`] is true.
    aliasing_count: usize,
}

/// One match of a route on one host.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The literal beginning of the paths, in lower case.
    start: CompactString,
    /// The hash of the host pattern.
    host: u64,
    /// `None` only in the lower bound of a range.
    route: Option<Name>,
}

impl RouteIndex {
    pub(super) fn insert(&mut self, route: &CompiledRoute) {
        for place in places_of(route) {
            self.places.insert(place);
        }
        if route.site().is_some() {
            self.with_site.insert(route.name.clone());
        }
        if route.fixed_error().is_some() {
            self.with_fixed_error.insert(route.name.clone());
        }
        self.aliasing_count += usize::from(may_alias_pages(route.spec()));
    }

    pub(super) fn remove(&mut self, route: &CompiledRoute) {
        for place in places_of(route) {
            self.places.remove(&place);
        }
        if route.site().is_some() {
            self.with_site.remove(&route.name);
        }
        if route.fixed_error().is_some() {
            self.with_fixed_error.remove(&route.name);
        }
        self.aliasing_count -= usize::from(may_alias_pages(route.spec()));
    }

    /// Returns the places on these hosts whose beginning is a prefix of `start`, or continues it.
    fn near<'i>(
        &'i self,
        hosts: &[RangeInclusive<u64>],
        start: &str,
    ) -> impl Iterator<Item = &'i Place> {
        let prefixes = (0..=start.len()).filter_map(move |len| start.get(..len));
        let used = prefixes.filter(move |prefix| {
            let first = self.places_from(prefix, 0).next();
            first.is_some_and(|place| place.start.as_str() == *prefix)
        });
        let shorter = used.flat_map(move |prefix| {
            hosts.iter().flat_map(move |range| {
                self.places_from(prefix, *range.start())
                    .take_while(move |place| {
                        place.start.as_str() == prefix && range.contains(&place.host)
                    })
            })
        });
        let longer = self
            .places_from(start, u64::MAX)
            .take_while(move |place| place.start.starts_with(start))
            .filter(move |place| hosts.iter().any(|range| range.contains(&place.host)));
        shorter.chain(longer)
    }

    fn places_from<'i>(
        &'i self,
        start: &str,
        host: u64,
    ) -> impl Iterator<Item = &'i Place> + use<'i> {
        let first = Place {
            start: start.into(),
            host,
            route: None,
        };
        self.places.range::<_, Place>(first..)
    }
}

impl CompiledConfig {
    /// Returns at least the routes that may overlap one of these pairs of a host pattern and the
    /// literal beginning of a path, in any case. They are sorted by name.
    pub fn routes_near<'t>(
        &self,
        pairs: impl IntoIterator<Item = (&'t str, &'t str)>,
    ) -> Vec<&Arc<CompiledRoute>> {
        // The hashes don't tell which hosts lie below a wildcard, so it counts as all hosts.
        let queries: BTreeSet<(Option<&str>, String)> = pairs
            .into_iter()
            .map(|(host, start)| {
                let exact = HostPattern::new(host).is_exact().then_some(host);
                (exact, start.to_ascii_lowercase())
            })
            .collect();

        let names_max = LOOKUPS_MIN + self.routes.len() / LOOKUP_COST;
        let mut names: Vec<&Name> = Vec::new();
        for (exact, start) in queries {
            let hosts = hashes_of_patterns(exact);
            let places = self.index.near(&hosts, &start).take(names_max);
            names.extend(places.filter_map(|place| place.route.as_ref()));
            if names.len() >= names_max {
                return self.routes.values().collect();
            }
        }
        names.sort_unstable();
        names.dedup();
        let routes = names.into_iter().filter_map(|name| self.routes.get(name));
        routes.collect()
    }

    /// Returns the routes that serve a site, sorted by name.
    pub fn routes_with_site(&self) -> impl Iterator<Item = &Arc<CompiledRoute>> {
        let names = self.index.with_site.iter();
        names.filter_map(|name| self.routes.get(name))
    }

    /// Returns the routes with a [fixed error](CompiledRoute::fixed_error).
    pub fn routes_with_fixed_error(&self) -> impl Iterator<Item = &Arc<CompiledRoute>> {
        let names = self.index.with_fixed_error.iter();
        names.filter_map(|name| self.routes.get(name))
    }

    /// False if [`may_alias_pages`] is false for all routes.
    pub fn has_aliasing_routes(&self) -> bool {
        // A closed route is compiled without its upstreams.
        self.index.aliasing_count > 0 || !self.closed.is_empty()
    }
}

/// False if a request of the route needs the same required policies as each request for the same
/// path of an upstream, on the same host. That holds unless the route changes the path, or names a
/// suffix: a match for `/app.js` lies outside a requirement for `/app`, which other routes apply to
/// that path.
pub fn may_alias_pages(route: &Route) -> bool {
    let names_suffix = |path: &PathMatch| match path {
        PathMatch::Exact(text) | PathMatch::Prefix(text) | PathMatch::Template(text) => {
            text.contains('.')
        }
        // A regex counts as partly inside each requirement of its hosts.
        PathMatch::Regex(_) => false,
    };
    let mut paths = route.matches.iter().filter_map(|spec| spec.path.as_ref());
    let mut splits = route.upstreams.iter();
    route.all_upstreams().next().is_some()
        && (route.request.path.is_some()
            || route.compose.is_some()
            || splits.any(|split| split.request.path.is_some())
            || paths.any(names_suffix))
}

fn places_of(route: &CompiledRoute) -> impl Iterator<Item = Place> {
    route.hosts().map(hash_host).flat_map(move |host| {
        route.matches.iter().map(move |matcher| Place {
            start: matcher.path.start().to_ascii_lowercase().as_str().into(),
            host,
            route: Some(route.name.clone()),
        })
    })
}

/// Returns the hashes of the patterns that contain an exact host. `None` stands for all hosts.
fn hashes_of_patterns(exact: Option<&str>) -> Vec<RangeInclusive<u64>> {
    let Some(exact) = exact else {
        return Vec::from([RangeInclusive::new(0, u64::MAX)]);
    };
    let patterns = host_patterns(exact);
    let hashes = patterns.iter().map(|pattern| hash_host(pattern));
    hashes.map(|hash| hash..=hash).collect()
}

fn hash_host(pattern: &str) -> u64 {
    // Both spellings stand for all hosts.
    let pattern = if pattern == "*" { "" } else { pattern };
    SipHasher13::new().hash(host::pattern(pattern).as_bytes())
}

#[cfg(test)]
mod tests {
    use model::{Config, Kind, Op};
    use serde_json::json;
    use testkit::put;

    use super::*;

    fn route(name: &str, host: &str, prefix: &str) -> Op {
        let mut spec = json!({"match": [{"path": {"prefix": prefix}}], "respond": {"status": 200}});
        if !host.is_empty() {
            spec["hosts"] = json!([host]);
        }
        put(Kind::Route, name, &spec)
    }

    fn near(compiled: &CompiledConfig, host: &str, start: &str) -> String {
        let routes = compiled.routes_near([(host, start)]);
        let names: Vec<&str> = routes.iter().map(|route| route.name.as_str()).collect();
        names.join(" ")
    }

    #[test]
    fn routes_are_near_if_their_hosts_and_the_beginnings_of_their_paths_fit() {
        let config = Config::default().with_ops(&[
            route("all", "", "/"),
            route("api", "a.example", "/API"),
            route("other", "b.example", "/api"),
            route("shop", "a.example", "/shop"),
            route("users", "*.example", "/api/users"),
        ]);
        let compiled = CompiledConfig::empty().install(&config).unwrap();
        for (host, start, expected) in [
            ("a.example", "/api", "all api users"),
            ("a.example", "/Api/orders", "all api"),
            ("a.example", "", "all api shop users"),
            ("a.test", "/api", "all"),
            ("*.example", "/api/users/1", "all api other users"),
            ("", "/shop", "all shop"),
        ] {
            assert_eq!(near(&compiled, host, start), expected, "{host}{start}");
        }

        let moved = config.with_ops(&[route("api", "b.example", "/api")]);
        let compiled = compiled.with_routes_of(&moved);
        assert_eq!(near(&compiled, "a.example", "/api"), "all users");
    }

    #[test]
    fn a_route_is_listed_only_while_it_has_a_site_or_a_fixed_error() {
        let mut config = Config::default();
        let site = testkit::site(&mut config, "s", json!({}), &[("index.html", "a")]);
        config = config.with_ops(&[put(Kind::Site, "s", &site)]);
        let mut compiled = CompiledConfig::empty();
        for (spec, expected) in [
            (json!({"site": "s"}), [1, 0]),
            (json!({"respond": {"status": 403}}), [0, 1]),
            (json!({"respond": {"status": 200}}), [0, 0]),
        ] {
            config = config.with_ops(&[put(Kind::Route, "r", &spec)]);
            compiled = compiled.with_routes_of(&config);
            let counts = [
                compiled.routes_with_site().count(),
                compiled.routes_with_fixed_error().count(),
            ];
            assert_eq!(counts, expected, "{spec}");
        }
    }

    #[test]
    fn no_route_is_missing_if_many_are_near() {
        let routes: Vec<Op> = (0..2 * LOOKUPS_MIN)
            .map(|number| route(&format!("r{number}"), &format!("h{number}.example"), "/"))
            .collect();
        let config = Config::default().with_ops(&routes);
        let compiled = CompiledConfig::empty().install(&config).unwrap();
        assert_eq!(compiled.routes_near([("", "/a")]).len(), routes.len());
        assert_eq!(near(&compiled, "h7.example", ""), "r7");
    }
}
