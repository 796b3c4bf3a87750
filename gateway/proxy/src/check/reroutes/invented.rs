//! Invents requests for the routes that a change touches. With them, a plan finds lost protection
//! on paths that nobody has called.
//!
//! A [`Share`] is a host and a path prefix that a requirement or a team lists.

use std::collections::BTreeSet;

use base::percent::encode_component;
use gateway_core::{
    message::{
        forwarded::X_FORWARDED_PROTO,
        matcher::{Arrival, Head},
    },
    observe::samples::RecentRequest,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use model::{
    Config, Name, Route,
    requirement::Share,
    route::{Listener, Match, PathMatch, Scheme, ValueMatch, class_contains},
};
use regex_syntax::hir::{Hir, HirKind};

use crate::{check::ways::translate, plan::required};

/// The host of requests for routes without hosts (RFC 6761, section 6.4).
pub(in crate::check) const ANY_HOST: &str = "any.invalid";
/// The value of path variables, and of headers and parameters that only need to be present.
pub(in crate::check) const ANY_VALUE: &str = "1";
/// The maximum number of (route, share of a requirement) pairs that get requests.
const SHARES_MAX: usize = 10_000;
/// The maximum size of the text for a repetition in a regular expression.
const EXAMPLE_BYTES_MAX: usize = 1_024;
/// The number of different examples that are made from a regular expression.
const VARIANTS: usize = 12;
/// A path segment that no config is likely to name.
const RARE_VALUE: &str = "x-1.y";

/// Calls `visit` with requests for each match of each touched route, old and new. Their weight
/// is 0.
pub(super) fn for_each(before: &Config, after: &Config, mut visit: impl FnMut(&RecentRequest)) {
    let routes = touched_routes(before, after);
    // Both versions of a route usually get the same requests.
    let has_same_requests = |(_, a): &(&Name, &Route), (_, b): &(&Name, &Route)| {
        a.hosts == b.hosts && a.matches_or_any().eq(b.matches_or_any())
    };
    for versions in routes.chunk_by(has_same_requests) {
        let (_, route) = versions[0];
        visit_route(route, None, None, &mut visit);
    }

    // The policies of a route change at the borders of its partial requirements. The route of a
    // team may get requests for only a part of its hosts and paths.
    let shares = routes.iter().flat_map(|&(name, route)| {
        let shares = partial_shares(name, route, [before, after]);
        shares.into_iter().map(move |share| (route, share))
    });
    for (route, Share { host, prefix }) in shares.take(SHARES_MAX) {
        let host = (!host.is_empty()).then_some(host);
        // Try the share itself, its host with the route's paths, and its prefix on the route's
        // hosts.
        for (host, prefix) in [(host, Some(prefix)), (host, None), (None, Some(prefix))] {
            visit_route(route, host, prefix, &mut visit);
        }
    }
}

/// Returns the shares of the route's team, and of the requirements that cover only a part of the
/// route, in either config.
fn partial_shares<'c>(
    name: &Name,
    route: &'c Route,
    configs: [&'c Config; 2],
) -> BTreeSet<Share<'c>> {
    let mut shares = BTreeSet::new();
    for config in configs {
        if let Some(team) = config.team_of_route(name, route.kubernetes.as_deref())
            && let Some(entry) = config.teams.get(team)
        {
            shares.extend(entry.spec.shares());
        }
        for required in config.policies_of(name, route).requirements {
            if required.is_partial {
                shares.extend(required.spec.listed_shares());
            }
        }
    }
    shares
}

/// Returns both versions of the changed routes, and the routes with changed teams, policies or
/// requirements.
fn touched_routes<'c>(before: &'c Config, after: &'c Config) -> Vec<(&'c Name, &'c Route)> {
    let mut names: BTreeSet<&Name> = before
        .routes
        .diff(&after.routes)
        .map(|diff| diff.name())
        .collect();
    let changed_teams: BTreeSet<&Name> = before
        .teams
        .diff(&after.teams)
        .map(|diff| diff.name())
        .collect();
    for config in [before, after] {
        names.extend(config.routes_of_teams(|team| changed_teams.contains(team)));
    }

    let changed_policies: BTreeSet<&Name> = before
        .policies
        .diff(&after.policies)
        .map(|diff| diff.name())
        .collect();
    let changed_requirements = required::changed(before, after);
    if !changed_policies.is_empty() || !changed_requirements.is_empty() {
        for (name, entry) in &before.routes {
            let used = before.policies_of(name, &entry.spec).names();
            let has_changed_policy = used
                .into_iter()
                .any(|policy| changed_policies.contains(policy));
            if has_changed_policy
                || changed_requirements
                    .iter()
                    .any(|spec| spec.concerns(&entry.spec))
            {
                names.insert(name);
            }
        }
    }

    let mut routes = Vec::new();
    for name in names {
        let old = before.routes.get(name).map(|entry| &*entry.spec);
        let new = after.routes.get(name).map(|entry| &*entry.spec);
        routes.extend(old.map(|route| (name, route)));
        if new != old {
            routes.extend(new.map(|route| (name, route)));
        }
    }
    routes
}

/// Invents the requests of one route. `host` and `prefix` replace the route's hosts and paths.
fn visit_route(
    route: &Route,
    host: Option<&str>,
    prefix: Option<&str>,
    visit: &mut impl FnMut(&RecentRequest),
) {
    let hosts: Vec<String> = match host {
        Some(host) => vec![example_host(host)],
        None if route.hosts.is_empty() => vec![ANY_HOST.to_owned()],
        None => route.hosts.iter().map(|host| example_host(host)).collect(),
    };

    for matcher in route.matches_or_any() {
        let Some(ConditionValues {
            headers,
            query,
            arrival,
        }) = meet_conditions(matcher)
        else {
            continue;
        };
        let paths = match prefix {
            Some(prefix) => paths_with_prefix(prefix),
            None => matching_paths(matcher.path.as_ref()),
        };
        let methods = matcher
            .methods
            .iter()
            .filter_map(|method| Method::from_bytes(method.as_bytes()).ok());
        let default_method = matcher.methods.is_empty().then_some(Method::GET);

        for method in methods.chain(default_method) {
            for host in &hosts {
                for path in &paths {
                    let head = Head {
                        method: &method,
                        host,
                        path,
                        query: Some(&query),
                        headers: &headers,
                        arrival,
                    };
                    visit(&RecentRequest::invented(&head));
                }
            }
        }
    }
}

/// Returns a host that fits an exact name, a wildcard, or the empty pattern for all hosts.
pub(in crate::check) fn example_host(pattern: &str) -> String {
    if pattern.is_empty() {
        ANY_HOST.to_owned()
    } else {
        pattern.replace('*', "any").to_ascii_lowercase()
    }
}

/// Returns paths that meet a condition.
fn matching_paths(condition: Option<&PathMatch>) -> Vec<String> {
    match condition {
        None => paths_with_prefix(""),
        Some(PathMatch::Prefix(prefix)) => paths_with_prefix(prefix),
        Some(PathMatch::Exact(path)) => vec![path.clone()],
        // Translating an empty path fills every variable with `ANY_VALUE`.
        Some(PathMatch::Template(template)) => Vec::from_iter(translate("", template, template)),
        Some(PathMatch::Regex(regex)) => regex_paths(regex, 1),
    }
}

/// Returns paths that differ as much as a condition allows. Some may not meet the condition.
pub(in crate::check) fn varied_paths(condition: Option<&PathMatch>) -> Vec<String> {
    let mut paths = match condition {
        Some(PathMatch::Regex(regex)) => regex_paths(regex, VARIANTS),
        _ => matching_paths(condition),
    };
    if let Some(first) = paths.first() {
        let rare = with_rare_values(first);
        let deep = format!("{}/{RARE_VALUE}/{RARE_VALUE}", first.trim_end_matches('/'));
        paths.extend([rare, deep]);
    }

    let mut distinct = Vec::new();
    for path in paths {
        if !distinct.contains(&path) {
            distinct.push(path);
        }
    }
    distinct
}

/// Replaces the invented values in a path, which can collide with the literals of a route.
pub(in crate::check) fn with_rare_values(path: &str) -> String {
    let segments = path.split('/').map(|segment| {
        if segment == ANY_VALUE {
            RARE_VALUE
        } else {
            segment
        }
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Returns up to `variants` example paths for a regular expression.
fn regex_paths(regex: &str, variants: usize) -> Vec<String> {
    let Ok(hir) = base::regex::parse(regex) else {
        return Vec::new();
    };
    let texts = (0..variants).filter_map(|variant| example(&hir, variant));
    // A leading `.*` must match the first slash.
    texts
        .map(|text| {
            if text.starts_with('/') {
                text
            } else {
                format!("/{text}")
            }
        })
        .collect()
}

/// Returns the prefix and a path below it, because an exact route may take the prefix itself.
pub(in crate::check) fn paths_with_prefix(prefix: &str) -> Vec<String> {
    let prefix = prefix.trim_end_matches('/');
    let itself = if prefix.is_empty() { "/" } else { prefix };
    vec![itself.to_owned(), format!("{prefix}/{ANY_VALUE}")]
}

/// The parts of a request, besides its method, host and path, that a match can have conditions for.
pub(in crate::check) struct ConditionValues {
    pub(in crate::check) headers: HeaderMap,
    pub(in crate::check) query: String,
    pub(in crate::check) arrival: Arrival,
}

/// Returns values that meet the conditions of a match, or `None` if no value is found for one.
pub(in crate::check) fn meet_conditions(matcher: &Match) -> Option<ConditionValues> {
    let mut headers = HeaderMap::new();
    for (name, condition) in &matcher.headers {
        if let ExampleValue::Present(value) = matching_value(condition)? {
            let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
            let value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
            headers.try_append(name, value).ok()?;
        }
    }

    let mut pairs = Vec::new();
    for (name, condition) in &matcher.query {
        if let ExampleValue::Present(value) = matching_value(condition)? {
            let name = encode_component(name);
            pairs.push(format!("{name}={}", encode_component(&value)));
        }
    }

    let listener = match matcher.listener {
        Some(listener) => listener,
        None if matcher.scheme == Some(Scheme::Http) => Listener::Proxy,
        None => Listener::ProxyTls,
    };

    // With a trusted proxy, each scheme is possible on each listener.
    if let Some(scheme) = matcher.scheme {
        headers
            .try_insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme.as_str()))
            .ok()?;
    }

    let arrival = Arrival {
        listener,
        port: matcher.port.unwrap_or_default(),
        is_trusted: true,
    };
    Some(ConditionValues {
        headers,
        query: pairs.join("&"),
        arrival,
    })
}

/// How a header or query parameter meets its condition.
enum ExampleValue {
    Present(String),
    Absent,
}

/// Returns a value that meets a condition, or `None` if none is found.
fn matching_value(condition: &ValueMatch) -> Option<ExampleValue> {
    match condition {
        ValueMatch::Exact(value) => Some(ExampleValue::Present(value.clone())),
        ValueMatch::Present(true) => Some(ExampleValue::Present(ANY_VALUE.to_owned())),
        ValueMatch::Present(false) => Some(ExampleValue::Absent),
        ValueMatch::Regex(regex) => matching_text(regex).map(ExampleValue::Present),
    }
}

/// Returns a short text that a regular expression matches, apart from assertions such as `\b`.
fn matching_text(regex: &str) -> Option<String> {
    example(&base::regex::parse(regex).ok()?, 0)
}

/// Returns a text that a parsed regular expression matches. Each `variant` chooses other
/// characters, alternatives and numbers of repetitions.
fn example(hir: &Hir, variant: usize) -> Option<String> {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(String::new()),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(class) => {
            let contains = |byte: &u8| class_contains(class, *byte);
            // The first variants get characters of different kinds. Any printable one is the
            // fallback.
            let bytes = b"a0Z-"
                .iter()
                .copied()
                .chain(b'b'..=b'z')
                .chain(b'!'..=b'~');
            bytes
                .filter(contains)
                .cycle()
                .nth(variant)
                .map(|byte| char::from(byte).to_string())
        }
        HirKind::Repetition(repetition) => {
            let text = example(&repetition.sub, variant)?;
            // The variants alternate between one repetition, the minimum, and a few more.
            let counts = [
                repetition.min.max(1),
                repetition.min,
                repetition.min.saturating_add(2),
            ];
            let count_max = repetition.max.unwrap_or(u32::MAX);
            let count = counts[variant % counts.len()].min(count_max) as usize;
            (text.len().saturating_mul(count) <= EXAMPLE_BYTES_MAX).then(|| text.repeat(count))
        }
        HirKind::Capture(capture) => example(&capture.sub, variant),
        HirKind::Concat(parts) => parts.iter().map(|part| example(part, variant)).collect(),
        HirKind::Alternation(choices) => {
            let mut rotated = choices.iter().cycle().skip(variant).take(choices.len());
            rotated.find_map(|choice| example(choice, variant))
        }
    }
}
