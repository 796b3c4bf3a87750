//! Routes requests by one config, and finds the requests that get past a stated protection.

use std::collections::BTreeMap;

use gateway_core::message::{
    matcher::{Arrival, Head},
    reading::Reading,
};
use gateway_routes::{CompiledConfig, paths::Unrouted};
use http::{HeaderMap, HeaderValue};
use model::route::Listener;

use super::router;
use super::world::{
    CERTIFICATE, CREDENTIAL, IMPOSSIBLE, Needs, PATHS, Request, Rule, WITHIN_LIMIT, World,
};

pub(super) const HOST_PREFIXES_RESPECT_CASE: &str = "the host prefixes of teams respect case";
pub(super) const SLASH_MATTERS: &str =
    "a route for just this spelling says that the last slash matters";
pub(super) const PARENT_DIFFERS: &str = "/a/.* leaves /a to another upstream, and so does a limit. Closing all directories closes no file";
pub(super) const OUTRANKED: &str =
    "a route that loses its own spelling of a path has no claim to the others";
pub(super) const OUTSIDE_HOST_PREFIXES: &str =
    "`apply` refuses a team's route that lies outside the team's host prefixes";
pub(super) const LIMITS_STAY: &str =
    "another spelling gets the limits of the protected route, like its own";
pub(super) const SEPARATE_PAGE: &str =
    "a team takes no spelling from a protected route of the platform with another target";
pub(super) const REDIRECTS_KEEP_SPELLING: &str =
    "a redirect often leads to another spelling of its own path";

/// A config, and its compiled form.
#[derive(Clone)]
pub(super) struct State {
    pub(super) world: World,
    pub(super) compiled: CompiledConfig,
}

/// What the gateway does with a request.
#[derive(Clone, Copy)]
pub(super) struct Outcome<'s> {
    pub(super) rule: &'s Rule,
    pub(super) needs: Needs,
    pub(super) reaches_target: bool,
    /// True if the route matches the path only in another spelling.
    pub(super) is_respelled: bool,
}

/// A route that protects a request, and the route that serves it without that protection. For a
/// path in another spelling, the second is unknown: a report about the proper spelling is enough.
pub(super) type Gap<'s> = (&'s str, Option<&'s str>);

impl State {
    pub(super) fn send(&self, request: Request<'_>) -> Result<Outcome<'_>, Unrouted> {
        let (matched, _) = with_head(request, |head| {
            self.compiled
                .find(head, request.path, &mut Reading::default())
        })?;

        let rule = self.rule(matched.route.name.as_str()).unwrap();
        let mut needs = self.world.stated_needs(rule) & IMPOSSIBLE;
        for policy in matched.policies() {
            needs |= self.world.policy_needs(policy.as_str());
        }
        if self.world.has_mtls(request.host) {
            needs |= CERTIFICATE;
        }
        Ok(Outcome {
            rule,
            needs,
            reaches_target: rule.status == 200,
            is_respelled: !self.fits(rule, request),
        })
    }

    /// Repeats the requests that went to routes from Kubernetes over plain HTTP, where they go to
    /// other routes. A host with mTLS refuses them.
    pub(super) fn send_plain<'r>(
        &self,
        sent: &[(Request<'r>, Outcome<'_>)],
    ) -> Vec<(Request<'r>, Outcome<'_>)> {
        let mut outcomes = Vec::new();
        for &(request, outcome) in sent {
            if outcome.rule.owner() == "k8s" && !self.world.has_mtls(request.host) {
                let request = Request {
                    is_plain: true,
                    ..request
                };
                outcomes.extend(self.send(request).map(|outcome| (request, outcome)));
            }
        }
        outcomes
    }

    pub(super) fn rule(&self, name: &str) -> Option<&Rule> {
        self.world.rules.iter().find(|rule| rule.name == name)
    }

    pub(super) fn fits(&self, rule: &Rule, request: Request<'_>) -> bool {
        self.world.admits(rule, request) && rule.path.exact_case.is_match(request.path)
    }

    /// True if the request fits a route for a target that ignores case and a slash at the end.
    pub(super) fn fits_any_spelling(&self, rule: &Rule, request: Request<'_>) -> bool {
        let path = &request.path.to_lowercase();
        let is_admitted = self.world.admits(rule, request)
            || self.world.admits(rule, Request { path, ..request });
        let matches = |path: &str| rule.path.any_case.is_match(path);
        is_admitted && (matches(path) || matches(&toggle_slash(path)))
    }

    /// Like [`Self::fits_any_spelling`], for a target that also ignores a suffix.
    pub(super) fn fits_any_page(&self, rule: &Rule, request: Request<'_>) -> bool {
        self.fits_any_spelling(rule, request)
            || stem_of(request).is_some_and(|stem| self.fits_any_spelling(rule, stem))
    }

    /// True if a path differs from the paths of `rule` by its last slash, and a route tells them apart.
    pub(super) fn has_route_for_slash(&self, rule: &Rule, request: Request<'_>) -> bool {
        let tells_apart = |other: &Rule| {
            other.path.text == request.path
                || (other.path.words >= rule.path.words
                    && !other.path.any_case.is_match(&toggle_slash(request.path)))
        };
        let mut others = self.world.rules.iter();
        !rule.path.any_case.is_match(request.path)
            && others.any(|other| self.fits(other, request) && tells_apart(other))
    }

    /// True if `rule` needs a further slash, and is not meant for a request that `winner` serves.
    pub(super) fn leaves_parent(
        &self,
        rule: &Rule,
        request: Request<'_>,
        winner: Outcome<'_>,
    ) -> bool {
        let has_other_target = rule.status == 200 && rule.upstream != winner.rule.upstream;
        let is_other_page = (self.world.stated_needs(rule) & !winner.needs == WITHIN_LIMIT
            || has_other_target)
            && !rule.path.text.ends_with('/');
        let closes_directories = rule.status == 403 && rule.path.text.ends_with("{p}/");
        !request.path.ends_with('/')
            && !rule.path.any_case.is_match(request.path)
            && (is_other_page || closes_directories)
    }

    /// True if the host prefixes of the teams give `rule` no path in its own spelling.
    pub(super) fn has_no_own_path(&self, rule: &Rule, request: Request<'_>) -> bool {
        let mut paths = PATHS.iter();
        paths.all(|path| !self.fits(rule, Request { path, ..request }))
    }

    /// True if `rule` is a team's, and the platform has its own page in the spelling of a request.
    pub(super) fn is_separate_page(
        &self,
        rule: &Rule,
        request: Request<'_>,
        winner: Outcome<'_>,
    ) -> bool {
        let mut paths = [rule.path, winner.rule.path].into_iter();
        ["web", "pay"].contains(&rule.team())
            && !self.fits(rule, request)
            && winner.rule.owner().is_empty()
            && self.world.stated_needs(winner.rule) != 0
            && rule.upstream != winner.rule.upstream
            && paths.any(|path| path.has_capitals() || path.text.ends_with('/'))
    }

    /// True if other routes get this path in the closest spellings that `rule` matches.
    pub(super) fn loses_own_spelling(&self, rule: &Rule, request: Request<'_>) -> bool {
        let mut own = Vec::from_iter(spellings_of(request.path));
        own.retain(|path| rule.path.exact_case.is_match(path));
        let has_same_slash = |path: &&str| path.len() == request.path.len();
        if own.iter().any(has_same_slash) {
            own.retain(has_same_slash);
        }
        !own.is_empty()
            && own.into_iter().all(|path| {
                let request = Request { path, ..request };
                let winner = router::route(&self.world, request, |_| true);
                winner.is_some_and(|winner| winner.name != rule.name)
                    || self.send(request).is_ok_and(|other| other.is_respelled)
            })
    }

    /// Returns why a request may be served without the protection that `rule` states.
    fn accepted_difference(
        &self,
        rule: &Rule,
        request: Request<'_>,
        winner: Outcome<'_>,
    ) -> Option<&'static str> {
        if rule.is_fallback() && self.world.stated_needs(rule) & !winner.needs == IMPOSSIBLE {
            return Some("a fallback refuses only what no other route takes");
        }
        if rule.status == 302 && !self.fits(rule, request) {
            return Some(REDIRECTS_KEEP_SPELLING);
        }
        let path = &request.path.to_lowercase();
        let is_outside_host_prefix = !self.world.admits(rule, Request { path, ..request });
        if self.world.has_two_owners(request)
            && !self.fits(rule, request)
            && (is_outside_host_prefix
                || rule.path.has_capitals()
                || winner.rule.path.has_capitals())
        {
            return Some(HOST_PREFIXES_RESPECT_CASE);
        }
        if self.has_route_for_slash(rule, request) {
            return Some(SLASH_MATTERS);
        }
        if self.is_separate_page(rule, request, winner) {
            return Some(SEPARATE_PAGE);
        }
        if self.leaves_parent(rule, request, winner) {
            return Some(PARENT_DIFFERS);
        }
        if winner.is_respelled
            && self.fits(rule, request)
            && self.world.stated_needs(rule) & !winner.needs == WITHIN_LIMIT
        {
            return Some(LIMITS_STAY);
        }
        if self.has_no_own_path(rule, request) {
            return Some(OUTSIDE_HOST_PREFIXES);
        }
        let mut others = self.world.rules.iter();
        if others.any(|other| self.fits_any_spelling(other, request) && other.is_exception_to(rule))
        {
            return Some("an exception, such as an open /admin/health");
        }
        (!self.fits(rule, request) && self.loses_own_spelling(rule, request)).then_some(OUTRANKED)
    }

    /// Returns the requests that get past a protection which a route states, or past the mTLS of
    /// another host of their route.
    pub(super) fn gaps<'r>(
        &self,
        sent: &[(Request<'r>, Outcome<'_>)],
    ) -> BTreeMap<Gap<'_>, Request<'r>> {
        let mut gaps = BTreeMap::new();
        for &(request, winner) in sent.iter().filter(|(_, winner)| winner.reaches_target) {
            let name = self.rule(&winner.rule.name).map(|rule| &*rule.name);
            for rule in &self.world.rules {
                if self.world.stated_needs(rule) & !winner.needs == 0
                    || gaps.contains_key(&(&*rule.name, name))
                    || !self.fits_any_spelling(rule, request)
                    || self.accepted_difference(rule, request, winner).is_some()
                {
                    continue;
                }
                let is_proper = self.fits(rule, request) && !winner.is_respelled;
                gaps.insert((&*rule.name, name.filter(|_| is_proper)), request);
            }
        }

        for rule in &self.world.rules {
            let mut served = sent.iter().filter(|(_, winner)| {
                winner.rule.name == rule.name && winner.reaches_target && !winner.is_respelled
            });
            // Accepted: a host that has routes of its own does not rely on a wider route.
            let relies_on_mtls = served.clone().any(|(request, winner)| {
                let mut others = self.world.rules.iter();
                let has_own_route = others.any(|other| {
                    other.host == Some(request.host)
                        || (other.host == self.world.mtls && other.host != rule.host)
                });
                winner.needs & CERTIFICATE != 0 && !has_own_route
            });
            let open = served.find(|(_, winner)| winner.needs & (CERTIFICATE | CREDENTIAL) == 0);
            if relies_on_mtls && let Some((request, _)) = open {
                gaps.insert((&*rule.name, Some(&*rule.name)), *request);
            }
        }
        gaps
    }

    /// Returns the routes that reach a page of a target without the required policy that another
    /// request for this page needs. An example is given only if a rewrite is involved.
    pub(super) fn bypasses<'s, 'r>(
        &self,
        sent: &[(Request<'r>, Outcome<'s>)],
    ) -> BTreeMap<&'s str, Option<Request<'r>>> {
        let mut by_page = BTreeMap::<_, Vec<_>>::new();
        for &(request, outcome) in sent {
            if outcome.reaches_target && !outcome.is_respelled && self.world.requirement.is_some() {
                let page = (
                    outcome.rule.upstream,
                    outcome.rule.target_path(request.path),
                );
                by_page.entry(page).or_default().push((request, outcome));
            }
        }

        let mut bypasses = BTreeMap::new();
        for requests in by_page.values() {
            for &(guarded_request, guarded) in requests {
                let required = self.world.required_needs(guarded_request);
                for &(request, open) in requests
                    .iter()
                    .filter(|(_, open)| required & !open.needs != 0)
                {
                    // Accepted: the docs name these as what the check leaves out.
                    let rules = [guarded.rule, open.rule];
                    let is_checked = rules.iter().any(|rule| rule.strips_prefix())
                        && rules.iter().all(|rule| rule.path.kind != "regex")
                        && request.method == guarded_request.method
                        && [request, guarded_request]
                            .iter()
                            .all(|request| !request.path.contains('A'));
                    let example: &mut Option<_> = bypasses.entry(&*open.rule.name).or_default();
                    *example = example.or(is_checked.then_some(request));
                }
            }
        }
        bypasses
    }
}

/// Returns the request without the suffix of its path, if it has one.
pub(super) fn stem_of(request: Request<'_>) -> Option<Request<'_>> {
    let last = request.path.trim_end_matches('/').strip_suffix(".css")?;
    let stem = format!(
        "{last}{}",
        if request.path.ends_with('/') { "/" } else { "" }
    );
    let path = PATHS.iter().find(|path| **path == stem)?;
    Some(Request { path, ..request })
}

fn with_head<T>(request: Request<'_>, action: impl FnOnce(&Head<'_>) -> T) -> T {
    let mut headers = HeaderMap::new();
    if request.has_header {
        headers.insert("x-h", HeaderValue::from_static("1"));
    }
    let head = Head {
        method: &request.method.parse().unwrap(),
        host: request.host,
        path: request.path,
        query: None,
        headers: &headers,
        arrival: Arrival {
            listener: if request.is_plain {
                Listener::Proxy
            } else {
                Listener::ProxyTls
            },
            ..Arrival::PLAIN
        },
    };
    action(&head)
}

/// Returns the paths of the alphabet that differ from this one only in case and the last slash.
pub(super) fn spellings_of(path: &str) -> impl Iterator<Item = &'static str> {
    let page = path.trim_end_matches('/');
    let paths = PATHS.iter().map(String::as_str);
    paths.filter(move |other| other.trim_end_matches('/').eq_ignore_ascii_case(page))
}

pub(super) fn toggle_slash(path: &str) -> String {
    match path.strip_suffix('/') {
        Some("") => path.to_owned(),
        Some(rest) => rest.to_owned(),
        None => format!("{path}/"),
    }
}
