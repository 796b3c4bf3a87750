//! One match of a route on one host: its example requests, and how it relates to other matches.

use std::{cell::OnceCell, fmt, sync::Arc};

use gateway_core::message::{
    matcher::{CompiledMatch, Head},
    pattern::PathPattern,
    reading::Reading,
};
use gateway_routes::{CompiledConfig, CompiledRoute, Matched, router};
use http::Method;
use model::{
    HostPattern,
    cluster::Role,
    route::{Match, PathMatch},
};

use super::{
    Attempt,
    invented::{example_path, with_other_segments},
    path_search,
};

/// The methods that are tried for a match without methods, the most common first. `TRACE` stands
/// for all others.
static EXAMPLE_METHODS: [Method; 7] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::DELETE,
    Method::PATCH,
    Method::OPTIONS,
    Method::TRACE,
];
/// The number of methods at the start of that list which a route must narrow to be an exception.
const COMMON_METHODS: usize = 4;

/// One match of a route, combined with one host of the route.
#[derive(Clone)]
pub(crate) struct HostMatch<'p> {
    compiled: &'p CompiledConfig,
    pub(crate) route: &'p Arc<CompiledRoute>,
    /// The index of the match in its route.
    pub(crate) index: usize,
    pub(crate) spec: &'p Match,
    /// An exact name, a wildcard, or empty for all hosts.
    pub(crate) host: &'p str,
    /// The cached result of [`Self::example`].
    example: OnceCell<Option<String>>,
}

impl<'p> HostMatch<'p> {
    /// Returns all host matches of a route.
    pub(crate) fn list(
        compiled: &'p CompiledConfig,
        route: &'p Arc<CompiledRoute>,
    ) -> impl Iterator<Item = Self> {
        let matches = route.spec().matches_or_any().enumerate();
        matches.flat_map(move |(index, spec)| {
            route.hosts().map(move |host| Self {
                compiled,
                route,
                index,
                spec,
                host,
                example: OnceCell::new(),
            })
        })
    }

    /// Returns the part of the host match on these hosts.
    pub(crate) fn on_hosts(&self, pattern: &'p str) -> Option<Self> {
        Some(Self {
            host: HostPattern::new(self.host).intersection(pattern)?,
            ..self.clone()
        })
    }

    /// Returns at least the host matches that may overlap with this one, and none on other paths.
    pub(crate) fn rivals(&self) -> impl Iterator<Item = Self> {
        let routes = self
            .compiled
            .routes_near([(self.host, self.path().start())]);
        routes
            .into_iter()
            .flat_map(|route| Self::list(self.compiled, route))
            .filter(|other| other.path().may_overlap(self.path()))
    }

    /// True if a request was routed to this match.
    pub(crate) fn is_winner(&self, matched: Matched<'_>) -> bool {
        Arc::ptr_eq(self.route, matched.route) && self.index == matched.index
    }

    /// Routes a request, and continues with `then` if this match gets it.
    pub(crate) fn if_winner<T>(
        &self,
        head: &Head<'_>,
        then: impl FnOnce(Matched<'p>) -> Attempt<'p, T>,
    ) -> Attempt<'p, T> {
        match self.compiled.matched(head) {
            Some(winner) if self.is_winner(winner) => then(winner),
            Some(winner) => Attempt::TakenBy(winner),
            None => self.rival(head).map_or(Attempt::Missed, Attempt::TakenBy),
        }
    }

    /// Returns another match that wants a disputed request.
    fn rival(&self, head: &Head<'_>) -> Option<Matched<'p>> {
        let compiled = self.compiled;
        let winner = compiled.route(head)?;
        let mut rivals = compiled.competing_spellings(head, winner.stated(), &Reading::default());
        rivals.retain(|other| other.route.may_protect());
        [winner]
            .into_iter()
            .chain(rivals)
            .find(|other| !self.is_winner(*other))
    }

    /// Returns the host match in another compiled config that has the same requests and the same
    /// precedence.
    pub(crate) fn counterpart(&self, compiled: &'p CompiledConfig) -> Option<Self> {
        let route = compiled.routes.get(&self.route.name)?;
        let is_alike = route.created == self.route.created
            && route.raw_path == self.route.raw_path
            && route.https_redirect == self.route.https_redirect
            && route.team() == self.route.team()
            && route.kubernetes() == self.route.kubernetes();
        Self::list(compiled, route)
            .find(|other| is_alike && other.host == self.host && other.spec == self.spec)
    }

    pub(crate) fn matched(&self) -> Matched<'p> {
        Matched::new(self.route, self.index)
    }

    fn matcher(&self) -> &'p CompiledMatch {
        &self.route.matches[self.index]
    }

    pub(crate) fn path(&self) -> &'p PathPattern {
        &self.matcher().path
    }

    /// Returns the regular expression for the path, if the match has one.
    pub(crate) fn regex(&self) -> Option<&'p str> {
        match &self.spec.path {
            Some(PathMatch::Regex(regex)) => Some(regex),
            _ => None,
        }
    }

    /// True if the host match is for `/` and all paths below it.
    pub(crate) fn has_all_paths(&self) -> bool {
        self.matched().has_all_paths()
    }

    /// True if the host match is for all requests of its hosts that no other route takes.
    pub(crate) fn is_fallback(&self) -> bool {
        let Match {
            methods,
            headers,
            query,
            ..
        } = self.spec;
        methods.is_empty() && headers.is_empty() && query.is_empty() && self.has_all_paths()
    }

    /// False if the host prefixes of the teams keep the requests for this host and path from the
    /// route.
    pub(crate) fn serves(&self, host: &str, path: &str) -> bool {
        self.route.serves(self.compiled.router.owner_of(host, path))
    }

    /// Returns the hosts on which both host matches may get requests.
    pub(crate) fn common_hosts(&self, other: &Self) -> Vec<&'p str> {
        let Some(host) = HostPattern::new(self.host).intersection(other.host) else {
            return Vec::new();
        };
        let team = |host_match: &Self| {
            host_match
                .compiled
                .config
                .teams
                .get(host_match.route.team()?)
        };
        let Some(team) = team(self).or_else(|| team(other)) else {
            return vec![host];
        };
        let host_prefixes = team.spec.host_prefixes();
        let mut hosts: Vec<&str> = host_prefixes
            .filter_map(|host_prefix| HostPattern::new(host).intersection(host_prefix.host))
            .collect();
        hosts.dedup();
        hosts
    }

    /// False if the host matches have no request in common, in any spelling.
    pub(crate) fn may_overlap(&self, other: &HostMatch<'_>) -> bool {
        self.path().may_overlap(other.path()) && HostPattern::new(self.host).overlaps(other.host)
    }

    /// False if the host matches have no request in common, or if `other` has precedence.
    pub(crate) fn may_take_from(&self, other: &HostMatch<'_>) -> bool {
        // If the hosts differ, the more specific one always wins.
        let has_precedence = || {
            HostPattern::new(other.host).contains(self.host)
                && (self.host != other.host
                    || router::precedence((self.route, self.index), (other.route, other.index))
                        .is_lt())
        };
        // A route for GET gets HEAD only from the routes that allow both.
        let takes_head = || {
            self.allows(&Method::HEAD) && !self.allows(&Method::GET) && !other.allows(&Method::HEAD)
        };
        self.may_overlap(other)
            && (has_precedence() || takes_head() || self.path().is_respelling_of(other.path()))
    }

    /// True if the host matches may have requests in common, and `other` gets none of these.
    pub(crate) fn outranks(&self, other: &HostMatch<'_>) -> bool {
        self.may_take_from(other) && !other.may_take_from(self)
    }

    /// Like [`Self::may_take_from`], but also for the other spellings that `other` serves.
    pub(crate) fn may_take_spelling_from(&self, other: &HostMatch<'_>) -> bool {
        let may_name_spelling = self.path().prefix().is_none()
            || self.path().has_capitals()
            || other.path().names_final_slash();
        self.may_take_from(other) || (may_name_spelling && self.may_overlap(other))
    }

    /// True if this host match names a part of the requests of `wider`, as `/admin/health` does for
    /// `/admin`. Then its author knew which requests it takes.
    pub(crate) fn is_exception_to(&self, wider: &HostMatch<'_>) -> bool {
        let is_inside = |path: &str| wider.path().matches_any_case(path);
        let is_path_inside = match self.path() {
            PathPattern::Regex(_) if self.regex_may_win_by_accident(wider) => false,
            PathPattern::Regex(_) => {
                self.example().is_none_or(is_inside)
                    && path_search::is_subset(self.path(), wider.path()) == Ok(true)
            }
            // An exact path inside a wider pattern is always deliberate.
            PathPattern::Exact(_) if !matches!(wider.path(), PathPattern::Exact(_)) => return true,
            _ => self.example().is_some_and(is_inside),
        };
        if !is_path_inside || !self.repeats_conditions_of(wider) {
            return false;
        }

        // A header, a parameter or a scheme makes no exception, because any client can choose them.
        let has_fewer_methods = wider.methods().iter().any(|method| {
            (!wider.spec.methods.is_empty() || EXAMPLE_METHODS[..COMMON_METHODS].contains(method))
                && !self.allows(method)
        });
        self.has_fewer_paths_than(wider)
            || has_fewer_methods
            || !HostPattern::new(self.host).contains(wider.host)
            || self.spec.port != wider.spec.port
    }

    /// True if the author of this host match's regex may not expect it to outrank `wider`. That
    /// holds if `wider` is a prefix, or another regex of the same host that is at least as long.
    fn regex_may_win_by_accident(&self, wider: &HostMatch<'_>) -> bool {
        match self.regex().zip(wider.regex()) {
            Some((ours, theirs)) => {
                self.host == wider.host && ours != theirs && ours.len() <= theirs.len()
            }
            None => wider.path().prefix().is_some(),
        }
    }

    /// False if this host match adds no literal to the paths of `wider`. `/admin/{id}` adds none to
    /// the prefix `/admin`, and `/staff` takes a whole alternative of `/(admin|staff).*`.
    fn has_fewer_paths_than(&self, wider: &HostMatch<'_>) -> bool {
        with_other_segments(self.example().unwrap_or_default())
            .any(|path| wider.path().matches_any_case(&path) && !self.path().matches(&path))
    }

    /// False if `wider` selects requests by a method, header, parameter or port that this host
    /// match ignores.
    fn repeats_conditions_of(&self, wider: &HostMatch<'_>) -> bool {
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

    /// Returns the methods of the match, or examples if it allows all methods.
    pub(crate) fn methods(&self) -> &'p [Method] {
        if self.spec.methods.is_empty() {
            &EXAMPLE_METHODS
        } else {
            self.matcher().methods()
        }
    }

    pub(super) fn allows(&self, method: &Method) -> bool {
        self.spec.methods.is_empty() || self.methods().contains(method)
    }

    /// Returns the methods to try for requests of both host matches.
    pub(crate) fn methods_with(&self, other: &Self) -> &'p [Method] {
        if self.spec.methods.is_empty() {
            other.methods()
        } else {
            self.methods()
        }
    }

    /// True if a request meets all conditions but the path.
    pub(crate) fn meets_conditions(&self, head: &Head<'_>) -> bool {
        // A protected route for GET also gets HEAD.
        if *head.method == Method::HEAD && !self.allows(head.method) {
            return self.meets_conditions(&Head {
                method: &Method::GET,
                ..*head
            });
        }
        HostPattern::new(self.host).contains(head.host)
            && self.route.is_attached(head)
            && self
                .matcher()
                .matches_other_conditions(head, &Reading::default())
    }

    /// True if the host match would get this request if there were no other routes, and case did
    /// not matter.
    pub(crate) fn fits(&self, head: &Head<'_>) -> bool {
        self.path().matches_any_case(head.path)
            && self.meets_conditions(head)
            && self.serves(head.host, head.path)
    }

    /// Returns a simple path of the host match.
    pub(crate) fn example(&self) -> Option<&str> {
        let invent = || example_path(self.path()).filter(|path| self.path().matches(path));
        self.example.get_or_init(invent).as_deref()
    }
}

impl fmt::Display for HostMatch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "route {} ({})",
            self.route.name,
            self.matcher().describe(Role::Viewer)
        )
    }
}
