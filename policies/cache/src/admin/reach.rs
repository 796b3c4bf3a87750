//! Refuses purges that can't match a cached response, because they are probably mistyped.

use model::{
    Config, Kind, Name, Route,
    api::PurgeRequest,
    route::PathMatch,
    suggest::{most_similar, unknown_object},
};

use crate::{purges::address::PageAddress, spec::TYPE_NAME};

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
    if config
        .routes
        .values()
        .any(|route| has_cached_step(config, &route.spec))
    {
        return Ok(());
    }

    let urls = request.urls.iter().map(|url| (url, false));
    for (url, is_prefix) in urls.chain(request.prefixes.iter().map(|prefix| (prefix, true))) {
        let PageAddress { host, paths } =
            PageAddress::parse(url).map_err(|error| error.to_string())?;
        let routes = || config.routes.values().map(|entry| &*entry.spec);
        let mut of_host = routes().filter(|route| takes_host(route, &host)).peekable();
        let is_routed = of_host.peek().is_some();
        let takes_path = |route: &Route| {
            paths
                .iter()
                .any(|path| may_take_path(route, path, is_prefix))
        };
        if of_host.any(|route| takes_path(route) && has_cache(config, route)) {
            continue;
        }

        let hosts = || routes().flat_map(|route| &route.hosts).map(String::as_str);
        let similar = most_similar(&host, hosts()).filter(|similar| *similar != host);
        let advice = similar
            .map(|similar| format!(": did you mean {similar}?"))
            .unwrap_or_default();
        return Err(match is_routed {
            true => format!("no route with a `cache` policy takes {url}{advice}"),
            false => format!("no route has the host {host}{advice}"),
        });
    }
    Ok(())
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

/// False only if the route certainly takes no request for `path`, or below it with `is_prefix`.
/// The router can't decide this, because headers may choose between several routes.
fn may_take_path(route: &Route, path: &str, is_prefix: bool) -> bool {
    route.matches_or_any().any(|one| {
        let start = match &one.path {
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
        path.starts_with(start.trim_end_matches('/')) || is_prefix && start.starts_with(path)
    })
}
