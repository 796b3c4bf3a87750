//! Refuses purges that can't match a cached response, because they are probably mistyped.

use model::{
    Config, HostPattern, Kind, Name, Route, Visibility,
    api::PurgeRequest,
    requirement::RoutePolicies,
    route::PathMatch,
    suggest::{most_similar, unknown_object},
};

use crate::{purges::address::PageAddress, spec::TYPE_NAME};

/// The pages that a URL in a purge selects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Page,
    /// All pages below the path.
    Prefix,
}

/// Checks that each route in the purge has a cache, and that each URL can match such a route.
/// Hidden routes count as missing.
///
/// # Errors
/// The message for the first name that matches nothing.
pub(super) fn check(
    config: &Config,
    visibility: &Visibility,
    request: &PurgeRequest,
) -> Result<(), String> {
    for name in &request.routes {
        let route = config
            .routes
            .get(name)
            .filter(|_| visibility.includes(name.as_str()))
            .ok_or_else(|| unknown_object(config, visibility, Kind::Route, name))?;
        if !has_cache(config, &route.spec) && !has_cached_step(config, &route.spec) {
            return Err(format!("the route {name} has no `cache` policy"));
        }
    }

    // The steps of a composed route store responses under the URLs of their targets, which can have
    // any host.
    let mut routes = config.routes.values();
    if routes.any(|route| has_cached_step(config, &route.spec)) {
        return Ok(());
    }

    for url in &request.urls {
        check_url(config, url, Extent::Page)?;
    }
    for prefix in &request.prefixes {
        check_url(config, prefix, Extent::Prefix)?;
    }
    Ok(())
}

/// Checks that this URL can match a route that has a cache.
fn check_url(config: &Config, url: &str, extent: Extent) -> Result<(), String> {
    let PageAddress { host, paths } = PageAddress::parse(url).map_err(|error| error.to_string())?;

    let mut is_host_routed = false;
    for route in config.routes.values().map(|entry| &*entry.spec) {
        if !matches_host(route, &host) {
            continue;
        }
        is_host_routed = true;
        let matches_path = paths.iter().any(|path| may_match_path(route, path, extent));
        if matches_path && has_cache(config, route) {
            return Ok(());
        }
    }

    let hosts = config.routes.values().flat_map(|route| &route.spec.hosts);
    let advice = match most_similar(&host, hosts.map(String::as_str)) {
        Some(similar) if similar != host => format!(": did you mean {similar}?"),
        _ => String::new(),
    };
    if is_host_routed {
        Err(format!(
            "no route with a `cache` policy takes {url}{advice}"
        ))
    } else {
        Err(format!("no route has the host {host}{advice}"))
    }
}

fn is_cache(config: &Config, policy: &Name) -> bool {
    config
        .policies
        .get(policy)
        .is_some_and(|policy| policy.spec.kind == TYPE_NAME)
}

fn has_cache(config: &Config, route: &Route) -> bool {
    RoutePolicies::new(route, &config.requirements)
        .names()
        .into_iter()
        .any(|policy| is_cache(config, policy))
}

/// True if the route composes its response from steps, and a step has a `cache` policy.
fn has_cached_step(config: &Config, route: &Route) -> bool {
    let steps = route
        .compose
        .iter()
        .flat_map(|compose| compose.steps.values());
    steps
        .flat_map(|step| &step.policies)
        .any(|policy| is_cache(config, policy))
}

/// True if the route takes requests for this host. A route without hosts takes all of them.
fn matches_host(route: &Route, host: &str) -> bool {
    let is_match = |pattern: &String| HostPattern::new(pattern).contains(host);
    route.hosts.is_empty() || route.hosts.iter().any(is_match)
}

/// False only if the route certainly matches no request for `path`, or below it for a prefix.
/// The router can't decide this, because headers may choose between several routes.
fn may_match_path(route: &Route, path: &str, extent: Extent) -> bool {
    route.matches_or_any().any(|matcher| {
        let route_prefix = literal_prefix(matcher.path.as_ref());
        let is_below_route = path.starts_with(route_prefix.trim_end_matches('/'));
        let covers_route = extent == Extent::Prefix && route_prefix.starts_with(path);
        is_below_route || covers_route
    })
}

/// Returns the text with which all matching paths begin, such as `/users/` for `/users/{id}`.
fn literal_prefix(path: Option<&PathMatch>) -> &str {
    let prefix = match path {
        Some(PathMatch::Exact(prefix) | PathMatch::Prefix(prefix)) => prefix.as_str(),
        Some(PathMatch::Template(template)) => template.split('{').next().unwrap_or_default(),
        Some(PathMatch::Regex(_)) | None => "",
    };
    // Stop at the first character that may be written with or without percent-encoding.
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "/-._".contains(character);
    prefix
        .split(|character: char| !is_plain(character))
        .next()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_that_can_match_no_cached_route_is_refused() {
        let cached = r#"{"hosts":["a.example"],"match":[{"path":{"prefix":"/pages/all"}}],
            "policies":["pages"],"respond":{"status":200}}"#;
        let config = testkit::config(&[
            (Kind::Policy, "pages", r#"{"type":"cache"}"#),
            (Kind::Route, "cached", cached),
        ]);
        let team = Visibility::new(Name::new("pay").ok());

        for (field, name, can_match) in [
            ("routes", "cached", true),
            ("routes", "all", false),
            ("routes", "other", false),
            ("urls", "a.example/pages/all/1", true),
            ("urls", "a.example/pages/", false),
            ("urls", "b.example/pages/all/1", false),
            ("prefixes", "a.example/pages/", true),
            ("prefixes", "a.example/other/", false),
        ] {
            let request = serde_json::from_str(&format!(r#"{{"{field}":["{name}"]}}"#)).unwrap();
            let checked = check(&config, &Visibility::ALL, &request);
            assert_eq!(checked.is_ok(), can_match, "{name}: {checked:?}");
            if field == "routes" {
                assert!(check(&config, &team, &request).is_err(), "{name}");
            }
        }
    }
}
