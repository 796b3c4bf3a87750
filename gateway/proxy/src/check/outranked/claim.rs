//! One match of a route on one host: its example requests, and how it relates to other matches.

use std::{cell::OnceCell, collections::BTreeMap, fmt, sync::Arc};

use gateway_core::message::{
    matcher::{Arrival, CompiledMatch, Head},
    pattern::PathPattern,
    reading::Reading,
};
use http::Method;
use model::{
    HostPattern,
    cluster::Role,
    route::{Listener, Match, PathMatch, ValueMatch},
};

use crate::{
    check::reroutes::invented::{
        ConditionValues, example_host, meet_conditions, varied_paths, with_rare_values,
    },
    plan::{Action, CompiledRoute, Matched, router},
};

/// The methods that are tried for a match without methods. `TRACE` stands for all others.
static EXAMPLE_METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::DELETE,
    Method::TRACE,
];

/// One match of a route, combined with one host of the route.
pub(super) struct Claim<'p> {
    pub(super) route: &'p Arc<CompiledRoute>,
    /// The index of the match in its route.
    pub(super) index: usize,
    pub(super) spec: &'p Match,
    /// An exact name, a wildcard, or empty for all hosts.
    pub(super) host: &'p str,
    /// True if problems that involve this route should be reported.
    pub(super) is_selected: bool,
    /// The cached result of [`Self::paths`].
    paths: OnceCell<Vec<String>>,
}

impl<'p> Claim<'p> {
    /// Returns all claims of a route whose problems should be reported.
    pub(super) fn selected(route: &'p Arc<CompiledRoute>) -> impl Iterator<Item = Self> {
        Self::list(route, true)
    }

    /// Returns all claims of a route that only matters as a competitor of selected routes.
    pub(super) fn unselected(route: &'p Arc<CompiledRoute>) -> impl Iterator<Item = Self> {
        Self::list(route, false)
    }

    fn list(route: &'p Arc<CompiledRoute>, is_selected: bool) -> impl Iterator<Item = Self> {
        let matches = route.spec().matches_or_any().enumerate();
        matches.flat_map(move |(index, spec)| {
            route.hosts().map(move |host| Self {
                route,
                index,
                spec,
                host,
                is_selected,
                paths: OnceCell::new(),
            })
        })
    }

    pub(super) fn matched(&self) -> Matched<'p> {
        Matched::new(self.route, self.index)
    }

    fn matcher(&self) -> &'p CompiledMatch {
        &self.route.matches[self.index]
    }

    pub(super) fn path(&self) -> &'p PathPattern {
        &self.matcher().path
    }

    /// Returns the regular expression for the path, if the match has one.
    pub(super) fn regex(&self) -> Option<&'p str> {
        match &self.spec.path {
            Some(PathMatch::Regex(regex)) => Some(regex),
            _ => None,
        }
    }

    /// True if the route closes these paths with a fixed 4xx response. A fallback route doesn't
    /// count.
    pub(super) fn denies(&self) -> bool {
        matches!(&self.route.action, Action::Respond(fixed) if fixed.status.is_client_error())
            && !self.path().matches("/")
    }

    /// True if the route may refuse requests. Required policies don't count, because they follow a
    /// request to any route.
    pub(super) fn may_protect(&self) -> bool {
        !self.route.spec().policies.is_empty() || self.denies()
    }

    /// True if this route may serve a request that `protected` would refuse.
    pub(super) fn may_expose(&self, protected: &Claim<'_>) -> bool {
        let serves = match &self.route.action {
            Action::Respond(fixed) => fixed.status.is_success(),
            Action::Redirect(_) => false,
            Action::Forward(_) | Action::Compose(_) => true,
        };
        serves && (protected.denies() || protected.route.has_more_policies_than(self.route))
    }

    /// False if the claims have no request in common, or if `other` has precedence.
    pub(super) fn may_take_from(&self, other: &Claim<'_>) -> bool {
        if !HostPattern::new(other.host).contains(self.host)
            || !self.path().may_overlap(other.path())
        {
            return false;
        }
        // If the hosts differ, this claim has the more specific one, which always wins.
        self.host != other.host
            || router::precedence((self.route, self.index), (other.route, other.index)).is_lt()
    }

    /// True if this claim names a part of the requests of `wider`, as `/admin/health` does for
    /// `/admin`. Then its author knew which requests it takes.
    pub(super) fn is_exception_to(&self, wider: &Claim<'_>) -> bool {
        let is_inside = |path: &String| wider.path().matches(path);
        let is_path_inside = match self.path() {
            PathPattern::Regex(_) if self.regex_may_win_by_accident(wider) => false,
            PathPattern::Regex(_) => self.paths().iter().all(is_inside),
            // An exact path inside a wider pattern is always deliberate.
            PathPattern::Exact(_) if !matches!(wider.path(), PathPattern::Exact(_)) => return true,
            _ => self.paths().first().is_some_and(is_inside),
        };
        if !is_path_inside || !self.repeats_conditions_of(wider) {
            return false;
        }

        // A header, a parameter or a scheme makes no exception, because any client can choose them.
        let has_fewer_methods = wider
            .methods()
            .iter()
            .any(|method| *method != Method::TRACE && !self.allows(method));
        self.has_fewer_paths_than(wider)
            || has_fewer_methods
            || self.host != wider.host
            || self.spec.port != wider.spec.port
    }

    /// True if the author of this claim's regex may not expect it to outrank `wider`. That holds if
    /// `wider` is a prefix, or another regex of the same host that is at least as long.
    fn regex_may_win_by_accident(&self, wider: &Claim<'_>) -> bool {
        match self.regex().zip(wider.regex()) {
            Some((ours, theirs)) => {
                self.host == wider.host && ours != theirs && ours.len() <= theirs.len()
            }
            None => wider.path().prefix().is_some(),
        }
    }

    /// False if this claim adds no literal to the paths of `wider`. `/admin/{id}` adds none to the
    /// prefix `/admin`, and `/staff` takes a whole alternative of `/(admin|staff).*`.
    fn has_fewer_paths_than(&self, wider: &Claim<'_>) -> bool {
        // The rare values rule out that a literal of this claim matches an invented value by
        // chance.
        let takes_whole_example = wider
            .paths()
            .iter()
            .any(|path| self.path().matches(path) && self.path().matches(&with_rare_values(path)));
        !takes_whole_example
    }

    /// False if `wider` selects requests by a method, header, parameter or port that this claim
    /// ignores.
    fn repeats_conditions_of(&self, wider: &Claim<'_>) -> bool {
        let has_header = |name: &String| {
            self.spec
                .headers
                .keys()
                .any(|header| header.eq_ignore_ascii_case(name))
        };
        let has_parameter = |name: &String| self.spec.query.contains_key(name);
        let ignores_method = !wider.allows(&Method::GET) && self.spec.methods.is_empty();
        let ignores_port = wider.spec.port.is_some() && self.spec.port.is_none();
        if ignores_method || ignores_port {
            return false;
        }
        wider.spec.headers.keys().all(has_header) && wider.spec.query.keys().all(has_parameter)
    }

    /// True if `winner` accepts all headers and queries of this claim, and not only the invented
    /// ones.
    pub(super) fn implies_conditions_of(&self, winner: Matched<'_>) -> bool {
        let mut specs = winner.route.spec().matches_or_any();
        specs.nth(winner.index).is_some_and(|spec| {
            implies(&self.spec.headers, &spec.headers) && implies(&self.spec.query, &spec.query)
        })
    }

    /// Returns the methods of the match, or examples if it allows all methods.
    fn methods(&self) -> &'p [Method] {
        if self.spec.methods.is_empty() {
            &EXAMPLE_METHODS
        } else {
            self.matcher().methods()
        }
    }

    fn allows(&self, method: &Method) -> bool {
        self.spec.methods.is_empty() || self.methods().contains(method)
    }

    /// True if the claim would get this request if there were no other routes.
    pub(super) fn matches(&self, head: &Head<'_>) -> bool {
        HostPattern::new(self.host).contains(head.host)
            && self.path().matches(head.path)
            && self.route.is_attached(head)
            && self
                .matcher()
                .matches_other_conditions(head, &Reading::default())
    }

    /// Returns examples of the claim's paths, the simplest first.
    pub(super) fn paths(&self) -> &[String] {
        self.paths.get_or_init(|| {
            let mut paths = varied_paths(self.spec.path.as_ref());
            paths.retain(|path| self.path().matches(path));
            paths
        })
    }

    /// Returns examples of the paths that both claims match, the shortest first.
    pub(super) fn shared_paths(&self, other: &Claim<'_>) -> Vec<String> {
        let mut paths = [self.paths(), other.paths()].concat();
        // Mix the examples, because a shared path may need the literals of both patterns.
        for ours in self.paths() {
            for theirs in other.paths() {
                paths.extend([overlay(ours, theirs), overlay(theirs, ours)]);
                paths.extend([join(ours, theirs), join(theirs, ours)]);
            }
        }

        paths.retain(|path| self.path().matches(path) && other.path().matches(path));
        // The router never sees dot segments (RFC 3986, section 5.2.4).
        paths.retain(|path| !path.split('/').any(|segment| matches!(segment, "." | "..")));
        paths.sort_by_key(String::len);
        paths.dedup();
        paths
    }

    /// Calls `visit` with requests for these paths that both claims match, until it returns a
    /// value.
    pub(super) fn find_request<T>(
        &self,
        competitor: &Claim<'_>,
        paths: &[String],
        mut visit: impl FnMut(&Head<'_>) -> Option<T>,
    ) -> Option<T> {
        let conditions = Match {
            scheme: self.spec.scheme.or(competitor.spec.scheme),
            port: self.spec.port.or(competitor.spec.port),
            headers: merge(&self.spec.headers, &competitor.spec.headers),
            query: merge(&self.spec.query, &competitor.spec.query),
            ..Match::default()
        };
        let ConditionValues {
            headers,
            query,
            arrival,
        } = meet_conditions(&conditions)?;
        let host = example_host(competitor.host);
        let methods = if competitor.spec.methods.is_empty() {
            self.methods()
        } else {
            competitor.methods()
        };

        for listener in [Listener::ProxyTls, Listener::Proxy] {
            let arrival = Arrival {
                listener,
                ..arrival
            };
            for method in methods {
                for path in paths {
                    let head = Head {
                        method,
                        host: &host,
                        path,
                        query: Some(&query),
                        headers: &headers,
                        arrival,
                    };
                    if self.matches(&head)
                        && competitor.matches(&head)
                        && let Some(found) = visit(&head)
                    {
                        return Some(found);
                    }
                }
            }
        }
        None
    }
}

impl fmt::Display for Claim<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "route {} ({})",
            self.route.name,
            self.matcher().describe(Role::Viewer)
        )
    }
}

/// The conditions for headers or query parameters, by name.
type Conditions = BTreeMap<String, ValueMatch>;

/// True if all values that meet `premises` also meet `conclusions`, given that one example does.
fn implies(premises: &Conditions, conclusions: &Conditions) -> bool {
    conclusions.iter().all(|(name, conclusion)| {
        let premise = premises.get(name);
        match (premise, conclusion) {
            // An exact premise allows only the example's value.
            (Some(ValueMatch::Exact(_)), _) | (Some(_), ValueMatch::Present(true)) => true,
            _ => premise == Some(conclusion),
        }
    })
}

/// Returns the conditions of both maps. For the same name, it prefers an exact value.
fn merge(first: &Conditions, second: &Conditions) -> Conditions {
    let exact = first
        .iter()
        .filter(|(_, value)| matches!(value, ValueMatch::Exact(_)));
    // Later entries replace earlier ones, so the exact values are added again at the end.
    first
        .iter()
        .chain(second)
        .chain(exact)
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

fn join(path: &str, rest: &str) -> String {
    format!("{}{rest}", path.trim_end_matches('/'))
}

/// Replaces the placeholders in `path` with the segments of `other`, and appends the rest of
/// `other`. A placeholder is a segment with at most one character. For example, `/1/users` and
/// `/v2/1/admin` give `/v2/users/admin`.
fn overlay(path: &str, other: &str) -> String {
    let mut others = other.split('/');
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match others.next() {
            Some(replacement) if segment.len() <= 1 => segments.push(replacement),
            _ => segments.push(segment),
        }
    }
    segments.extend(others);
    segments.join("/")
}
