//! Maps the matches of routes to their upstreams, and the paths of clients to those of targets.
//!
//! Paths are described by patterns of segments. A segment in braces is a variable. For example, a
//! route that rewrites the prefix `/api` to `/v1` has a mapping from `/api/{}` to `/v1/{}`.

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::{CompiledConfig, Matched};
use model::{
    Kind, Name, Route,
    route::{Match, PathMatch, PathRewrite},
    template,
};

use crate::search::invented::{ANY_VALUE, paths_with_prefix};

/// The variable for all segments after a prefix.
const REST: &str = "{}";

/// One match of a route, combined with one upstream of the route, or with its site.
pub(crate) struct UpstreamMapping<'p> {
    pub(crate) matched: Matched<'p>,
    pub(crate) spec: &'p Route,
    pub(crate) matcher: &'p Match,
    pub(crate) upstream: &'p Name,
    /// The pattern of the paths that clients send.
    pub(crate) from: String,
    /// The pattern of the paths that the upstream gets.
    pub(crate) to: String,
    /// The `Host` that the upstream gets instead of the client's.
    pub(crate) host: Option<&'p str>,
    /// False for mirrors and steps. A requirement for their route is not meant to protect their
    /// targets.
    pub(crate) is_forwarded: bool,
    /// True if the change touches the route or the upstream.
    pub(crate) is_new: bool,
}

impl<'p> UpstreamMapping<'p> {
    /// Returns the mappings of the routes to these upstreams, by their upstream.
    pub(crate) fn by_upstream(
        compiled: &'p CompiledConfig,
        upstreams: &BTreeSet<&Name>,
        is_new: &dyn Fn(Kind, &Name) -> bool,
    ) -> BTreeMap<&'p Name, Vec<Self>> {
        let mut mappings = BTreeMap::<&Name, Vec<Self>>::new();
        for (name, entry) in compiled.config.routes_using(Kind::Upstream, upstreams) {
            let Some(route) = compiled.routes.get(name) else {
                continue;
            };
            if route.site().is_some() {
                continue;
            }
            let matchers = entry.spec.matches_or_any().take(route.matches.len());
            for (index, matcher) in matchers.enumerate() {
                for mut mapping in Self::list(Matched::new(route, index), &entry.spec, matcher) {
                    mapping.is_new =
                        is_new(Kind::Route, name) || is_new(Kind::Upstream, mapping.upstream);
                    mappings.entry(mapping.upstream).or_default().push(mapping);
                }
            }
        }
        mappings
    }

    /// Returns the mappings of one match.
    fn list(matched: Matched<'p>, spec: &'p Route, matcher: &'p Match) -> Vec<Self> {
        let new_mapping = |upstream: &'p Name, rewrite: Option<&PathRewrite>| {
            let from = client_pattern(matcher, rewrite);
            let to = match rewrite {
                Some(PathRewrite::Prefix(prefix)) => prefix_pattern(prefix),
                Some(PathRewrite::Full(text)) => template::split_query(text).path.to_owned(),
                None => from.clone(),
            };
            let host = spec.request.host.as_deref();
            Self {
                matched,
                spec,
                matcher,
                upstream,
                from,
                to,
                host,
                is_forwarded: true,
                is_new: false,
            }
        };

        let rewrite = spec.request.path.as_ref();
        let main_and_canary = spec
            .upstream
            .iter()
            .chain(&spec.site)
            .chain(spec.canary.iter().map(|canary| &canary.upstream));
        let mut mappings: Vec<Self> = main_and_canary
            .map(|upstream| new_mapping(upstream, rewrite))
            .collect();
        for split in &spec.upstreams {
            let Some(upstream) = &split.upstream else {
                continue;
            };
            let mapping = new_mapping(upstream, split.request.path.as_ref().or(rewrite));
            mappings.push(Self {
                host: split.request.host.as_deref().or(mapping.host),
                ..mapping
            });
        }

        for mirror in &spec.mirror {
            mappings.push(Self {
                is_forwarded: false,
                ..new_mapping(&mirror.upstream, rewrite)
            });
        }
        if let Some(compose) = &spec.compose {
            for step in compose.steps.values() {
                let rewrite = PathRewrite::Full(step.path.clone());
                mappings.push(Self {
                    is_forwarded: false,
                    ..new_mapping(&step.upstream, Some(&rewrite))
                });
            }
        }
        mappings
    }

    /// Returns the mappings of a compiled match.
    pub(crate) fn for_match(matched: Matched<'p>) -> Vec<Self> {
        let spec = matched.route.spec();
        let matcher = spec.matches_or_any().nth(matched.index);
        matcher.map_or_else(Vec::new, |matcher| Self::list(matched, spec, matcher))
    }

    /// Returns the paths that the targets of a match get for a client's path.
    pub(crate) fn pages(matched: Matched<'p>, path: &str) -> BTreeSet<String> {
        let mappings = Self::for_match(matched);
        mappings
            .iter()
            .filter_map(|mapping| mapping.page(path))
            .collect()
    }

    /// Returns the path that the upstream gets for a client's path.
    pub(crate) fn page(&self, path: &str) -> Option<String> {
        translate(path, &self.from, &self.to)
    }

    /// Returns what the upstream gets for a prefix that is only a part of the rewritten paths.
    pub(crate) fn rewrite_inner(&self, prefix: &str) -> Option<String> {
        let start = self.from.split("/{").next().unwrap_or_default();
        let is_inner = prefix.len() > start.len() && self.from != self.to;
        is_inner.then(|| self.page(prefix))?
    }

    /// Returns the literal segments with which all paths for the upstream begin: `/v1` for
    /// `/v1/{id}`.
    pub(crate) fn start(&self) -> &str {
        self.to.split("/{").next().unwrap_or_default()
    }

    /// Returns the path that a client must send so that the upstream gets `path`.
    fn client_path(&self, path: &str) -> Option<String> {
        // `translate` completes a path that ends early, so only a complete path stays the same.
        let is_complete = translate(path, &self.to, &self.to)? == path;
        if !is_complete {
            return None;
        }

        let pattern = &self.matched.route.matches[self.matched.index].path;
        translate(path, &self.to, &self.from).filter(|sent| pattern.matches(sent))
    }

    /// Returns all paths that lead to this path of the target. With a stripped prefix, `/v1` leads
    /// to the root as `/v1/` does, and another route may take only one of them.
    pub(crate) fn client_paths(&self, path: &str) -> Vec<String> {
        let mut paths = Vec::from_iter(self.client_path(path));
        let pattern = &self.matched.route.matches[self.matched.index].path;
        if path == "/"
            && let Some(bare) = paths.first().and_then(|sent| sent.strip_suffix('/'))
            && pattern.prefix() == Some(bare)
            && !bare.is_empty()
        {
            paths.push(bare.to_owned());
        }
        paths
    }
}

/// Returns the pattern of the paths that clients send for a match.
fn client_pattern(matcher: &Match, rewrite: Option<&PathRewrite>) -> String {
    match &matcher.path {
        Some(PathMatch::Exact(path) | PathMatch::Template(path)) => path.clone(),
        Some(PathMatch::Prefix(prefix)) => prefix_pattern(prefix),
        // This guesses that a rewrite keeps the text after the literal start.
        Some(PathMatch::Regex(regex)) if rewrite.is_some() => {
            let literal_start = regex.trim_start_matches('^').split(['(', '[']).next();
            prefix_pattern(literal_start.unwrap_or_default())
        }
        _ => prefix_pattern(""),
    }
}

/// Returns the pattern of all paths below a prefix.
fn prefix_pattern(prefix: &str) -> String {
    format!("{}/{REST}", prefix.trim_end_matches('/'))
}

/// Returns the paths of a target at which the policies of requests can change: where a match or one
/// of these prefixes begins.
pub(crate) fn target_paths<'p>(
    mappings: impl Iterator<Item = &'p UpstreamMapping<'p>>,
    prefixes: &BTreeSet<&str>,
) -> BTreeSet<String> {
    // A prefix is tried both as the client's path and as the target's path.
    let patterns: BTreeSet<_> = mappings
        .flat_map(|mapping| [(&mapping.from, &mapping.to), (&mapping.to, &mapping.to)])
        .collect();

    let mut paths = BTreeSet::new();
    for (from, to) in patterns {
        for prefix in prefixes {
            if let Some(path) = translate(prefix, from, to) {
                paths.extend(paths_with_prefix(&path));
                paths.insert(path);
            }
        }
    }
    paths
}

/// Reads the variables of the pattern `from` in a path, and puts them into the pattern `to`. The
/// path may end early. Returns `None` if it contradicts `from`.
///
/// For example, `/users/7` from `/users/{id}` to `/v1/{id}` is `/v1/7`.
pub(crate) fn translate(path: &str, from: &str, to: &str) -> Option<String> {
    let mut values = Vec::new();
    // The last variable gets the whole rest of the path.
    let segments = path.splitn(from.split('/').count(), '/');
    for (part, segment) in from.split('/').zip(segments) {
        if is_variable(part) {
            values.push((part, segment));
        } else if part != segment {
            return None;
        }
    }

    // The first part is the empty text before the leading slash.
    let filled: Vec<&str> = to
        .split('/')
        .filter_map(|part| fill_segment(part, &values))
        .skip(1)
        .collect();
    Some(format!("/{}", filled.join("/")))
}

/// Returns the text for one segment of a pattern. `values` has pairs of a variable and its value.
///
/// [`REST`] fits every variable, and is left out if it has no value. Any other variable without a
/// value gets an invented one.
fn fill_segment<'a>(part: &'a str, values: &[(&str, &'a str)]) -> Option<&'a str> {
    if !is_variable(part) {
        return Some(part);
    }

    let fits =
        |name: &str| name == REST || part == REST || variable_name(name) == variable_name(part);
    match values.iter().rfind(|(name, _)| fits(name)) {
        Some((_, value)) => Some(*value),
        None if part == REST => None,
        None => Some(ANY_VALUE),
    }
}

fn is_variable(part: &str) -> bool {
    part.starts_with('{')
}

/// Returns `id` for `{id}`, `{id...}` and `{request.params.id}`.
fn variable_name(part: &str) -> Option<&str> {
    part.split(|c: char| !c.is_alphanumeric() && c != '_')
        .rfind(|word| !word.is_empty())
}
