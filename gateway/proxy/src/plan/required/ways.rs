//! The ways by which the requests of a route reach upstreams, and how paths change on them.
//!
//! Paths are described by patterns of segments. A segment in braces is a variable.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Kind, Name, Route,
    route::{Match, PathMatch, PathRewrite},
    template,
};

use crate::plan::{
    Matched, Plan,
    reroutes::invented::{ANY_VALUE, paths_with_prefix},
};

/// The variable for all segments after a prefix.
const REST: &str = "{}";

/// One match of a route, with one of the route's upstreams.
pub(super) struct Way<'p> {
    pub(super) matched: Matched<'p>,
    pub(super) spec: &'p Route,
    pub(super) matcher: &'p Match,
    pub(super) upstream: &'p Name,
    /// The pattern of the paths that clients send.
    pub(super) from: String,
    /// The pattern of the paths that the upstream gets.
    pub(super) to: String,
    /// The `Host` that the upstream gets instead of the client's.
    pub(super) host: Option<&'p str>,
    /// False for mirrors and steps. A requirement for their route does not mean their targets.
    pub(super) is_forwarded: bool,
    /// True if the change touches the route or the upstream.
    pub(super) is_new: bool,
}

impl<'p> Way<'p> {
    /// Returns the ways of all routes, by their upstream.
    pub(super) fn by_upstream(
        plan: &'p Plan,
        is_new: &dyn Fn(Kind, &Name) -> bool,
    ) -> BTreeMap<&'p Name, Vec<Self>> {
        let mut ways = BTreeMap::<&Name, Vec<Self>>::new();
        for (name, entry) in &plan.config.routes {
            let Some(route) = plan.routes.get(name) else {
                continue;
            };
            for (index, matcher) in entry
                .spec
                .matches_or_any()
                .enumerate()
                .take(route.matches.len())
            {
                for mut way in Self::list(
                    Matched {
                        route,
                        index,
                        exempt: 0,
                    },
                    &entry.spec,
                    matcher,
                ) {
                    way.is_new = is_new(Kind::Route, name) || is_new(Kind::Upstream, way.upstream);
                    ways.entry(way.upstream).or_default().push(way);
                }
            }
        }
        ways
    }

    /// Returns the ways of one match.
    fn list(matched: Matched<'p>, spec: &'p Route, matcher: &'p Match) -> Vec<Self> {
        let below = |prefix: &str| format!("{}/{REST}", prefix.trim_end_matches('/'));
        let way = |upstream: &'p Name, rewrite: Option<&PathRewrite>, is_forwarded: bool| {
            let from = match &matcher.path {
                Some(PathMatch::Exact(path) | PathMatch::Template(path)) => path.clone(),
                Some(PathMatch::Prefix(prefix)) => below(prefix),
                // This guesses that a rewrite keeps what follows the literal start.
                Some(PathMatch::Regex(regex)) if rewrite.is_some() => below(
                    regex
                        .trim_start_matches('^')
                        .split(['(', '['])
                        .next()
                        .unwrap_or_default(),
                ),
                _ => below(""),
            };
            let to = match rewrite {
                Some(PathRewrite::Prefix(prefix)) => below(prefix),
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
                is_forwarded,
                is_new: false,
            }
        };
        let rewrite = spec.request.path.as_ref();
        let plain = spec
            .upstream
            .iter()
            .chain(spec.canary.iter().map(|canary| &canary.upstream));
        let mut ways: Vec<Self> = plain.map(|upstream| way(upstream, rewrite, true)).collect();
        for split in &spec.upstreams {
            let Some(upstream) = &split.upstream else {
                continue;
            };
            let way = way(upstream, split.request.path.as_ref().or(rewrite), true);
            ways.push(Self {
                host: split.request.host.as_deref().or(way.host),
                ..way
            });
        }

        ways.extend(
            spec.mirror
                .iter()
                .map(|mirror| way(&mirror.upstream, rewrite, false)),
        );
        for step in spec
            .compose
            .iter()
            .flat_map(|compose| compose.steps.values())
        {
            ways.push(way(
                &step.upstream,
                Some(&PathRewrite::Full(step.path.clone())),
                false,
            ));
        }
        ways
    }

    /// Returns the segments with which all paths for the upstream begin.
    pub(super) fn start(&self) -> &str {
        self.to.split("/{").next().unwrap_or_default()
    }

    /// Returns the path that a client must send so that the upstream gets `path`.
    pub(super) fn client_path(&self, path: &str) -> Option<String> {
        let is_whole = translate(path, &self.to, &self.to)? == path;
        let pattern = &self.matched.route.matches[self.matched.index].path;
        translate(path, &self.to, &self.from).filter(|sent| is_whole && pattern.matches(sent))
    }
}

/// Returns the paths of a target at which the policies of requests can change: where a match or one
/// of these prefixes begins.
pub(super) fn target_paths<'p>(
    ways: impl Iterator<Item = &'p Way<'p>>,
    prefixes: &BTreeSet<&str>,
) -> BTreeSet<String> {
    let patterns: BTreeSet<_> = ways
        .flat_map(|way| [(&way.from, &way.to), (&way.to, &way.to)])
        .collect();
    let paths = patterns.into_iter().flat_map(|(from, to)| {
        prefixes
            .iter()
            .filter_map(move |prefix| translate(prefix, from, to))
    });
    paths
        .flat_map(|path| paths_with_prefix(&path).into_iter().chain([path]))
        .collect()
}

/// Reads the variables of the pattern `from` in a path, and puts them into the pattern `to`. The
/// path may end early. Returns `None` if it contradicts `from`.
pub(in crate::plan) fn translate(path: &str, from: &str, to: &str) -> Option<String> {
    let mut values = Vec::new();
    for (part, segment) in from
        .split('/')
        .zip(path.splitn(from.split('/').count(), '/'))
    {
        if part.starts_with('{') {
            values.push((part, segment));
        } else if part != segment {
            return None;
        }
    }

    let filled = to.split('/').filter_map(|part| {
        let is_same = |own: &str| own == REST || part == REST || variable(own) == variable(part);
        let value = values
            .iter()
            .rfind(|(own, _)| is_same(own))
            .map(|(_, value)| *value);
        if part.starts_with('{') {
            value.or((part != REST).then_some(ANY_VALUE))
        } else {
            Some(part)
        }
    });
    Some(format!("/{}", filled.skip(1).collect::<Vec<_>>().join("/")))
}

/// Returns `id` for `{id}`, `{id...}` and `{request.params.id}`.
fn variable(part: &str) -> Option<&str> {
    part.split(|char: char| !char.is_alphanumeric() && char != '_')
        .rfind(|word| !word.is_empty())
}
