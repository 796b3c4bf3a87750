//! Refuses purges that can't match a cached response, because they are probably mistyped.

use model::{
    Config, Kind, Name, Route,
    api::PurgeRequest,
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

/// Checks that each route of the request has a cache, and that such a route can take each URL.
///
/// # Errors
/// The message for the first name that matches nothing.
pub(super) fn check(config: &Config, request: &PurgeRequest) -> Result<(), String> {
    for name in &request.routes {
        let route = config
            .routes
            .get(name)
            .ok_or_else(|| unknown_object(config, Kind::Route, name))?;
        if !has_cache(config, &route.spec) && !has_cached_step(config, &route.spec) {
            return Err(format!("the route {name} has no `cache` policy"));
        }
    }

    // Steps store responses under the URLs of their targets, which can have any host.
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

/// Checks that a route with a cache can take this URL.
fn check_url(config: &Config, url: &str, extent: Extent) -> Result<(), String> {
    let PageAddress { host, paths } = PageAddress::parse(url).map_err(|error| error.to_string())?;

    let mut is_host_routed = false;
    for route in config.routes.values().map(|entry| &*entry.spec) {
        if !takes_host(route, &host) {
            continue;
        }
        is_host_routed = true;
        let takes_path = paths.iter().any(|path| may_take_path(route, path, extent));
        if takes_path && has_cache(config, route) {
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
    config
        .policies_of(route)
        .names()
        .into_iter()
        .any(|policy| is_cache(config, policy))
}

fn has_cached_step(config: &Config, route: &Route) -> bool {
    let steps = route
        .compose
        .iter()
        .flat_map(|compose| compose.steps.values());
    steps
        .flat_map(|step| &step.policies)
        .any(|policy| is_cache(config, policy))
}

fn takes_host(route: &Route, host: &str) -> bool {
    let is_match = |pattern: &String| match pattern.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => pattern == host,
    };
    route.hosts.is_empty() || route.hosts.iter().any(is_match)
}

/// False only if the route certainly takes no request for `path`, or below it for a prefix.
/// The router can't decide this, because headers may choose between several routes.
fn may_take_path(route: &Route, path: &str, extent: Extent) -> bool {
    route.matches_or_any().any(|matcher| {
        let start = match &matcher.path {
            Some(PathMatch::Exact(start) | PathMatch::Prefix(start)) => start.as_str(),
            Some(PathMatch::Template(template)) => template.split('{').next().unwrap_or_default(),
            Some(PathMatch::Regex(_)) | None => "",
        };
        // Other characters may be written with or without percent-encoding.
        let is_plain = |char: char| char.is_ascii_alphanumeric() || "/-._".contains(char);
        let start = start
            .split(|char: char| !is_plain(char))
            .next()
            .unwrap_or_default();
        path.starts_with(start.trim_end_matches('/'))
            || (extent == Extent::Prefix && start.starts_with(path))
    })
}
