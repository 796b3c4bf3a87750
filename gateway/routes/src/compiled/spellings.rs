//! Gives a protected route the other spellings of its paths: in another case, and with or without a
//! slash at the end. Many targets serve the same page for all of them. See
//! docs/design/http.md#equivalent-paths. `suffixes.rs` adds paths such as `/users.json`, and
//! `site/guards.rs` paths such as `/admin/index.html`.
//!
//! - The whole route serves the request. Its policies may read its path variables, and only its
//!   target should get the credential.
//! - Policies see the route's spelling. Otherwise `/API/admin` would pass a rule against
//!   `/api/admin`, and a rewrite of the prefix would produce the forbidden path.
//! - The target gets the path as sent, or a redirect from `/login` to `/login/` would loop. Only a
//!   target that this spelling would not have reached gets the route's case, because nobody has
//!   published its `/PUBLIC`.
//!
//! The client gets 400 if no route can safely take the spelling:
//!
//! - Two routes claim it, and each has a protection that the other lacks.
//! - The route for the client's spelling decides about access by the path, as `forward-auth` does.
//! - A redirect or a fixed response takes the protected route's own spelling.
//! - The path differs from a regex outside its literal segments, and a policy reads the path.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use gateway_core::message::{matcher::Head, path, pattern::PathPattern, reading::Reading};
use model::{HostPattern, Name};
use policy::Stage;

use crate::compiled::{
    Action, CompiledConfig, CompiledRoute, Matched, paths::Unrouted, route::PolicyKinds,
    site::paths_of_same_file,
};

/// The maximum number of patterns that are compared if they differ only in case.
const RESPELLINGS_MAX: usize = 4;
/// A segment that only a wildcard matches.
const RARE_SEGMENT: &str = "zq";

/// The fields of a target that say which servers it is, unlike its weight or its zone. A site is
/// a target too.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TargetIdentity<'t> {
    address: Option<&'t str>,
    registry: Option<&'t Name>,
    service: Option<&'t str>,
    port: Option<&'t str>,
    registered: &'t [String],
    site: Option<&'t Name>,
}

impl Matched<'_> {
    /// Returns the path in the route's spelling, so that its policies decide alike for all spellings.
    #[inline]
    pub fn path_for_policies(self, path: &str) -> Cow<'_, str> {
        if self.is_respelled
            && let Some(proper) = self.proper_spelling(path)
        {
            return proper.into();
        }
        path.into()
    }

    /// Returns a path in the route's spelling, and without a suffix that the route does not match.
    fn proper_spelling(self, path: &str) -> Option<String> {
        let mut paths = [path].into_iter().chain(path::stems(path));
        let proper = paths.find_map(|path| self.pattern().proper_spelling(path));
        if proper.is_some() || self.route.site().is_none() {
            return proper;
        }
        let mut others = paths_of_same_file(path).into_iter();
        others.find(|other| self.pattern().matches(other))
    }
}

impl CompiledConfig {
    /// Returns the route that serves a request which the router has given to `matched`. That is
    /// `matched`, unless the route of another spelling has more protections, or is kept from teams.
    ///
    /// # Errors
    /// If none of these routes has the protections of all others.
    #[inline]
    pub(super) fn choose_spelling<'p>(
        &'p self,
        head: &Head<'_>,
        matched: Matched<'p>,
        reading: &Reading,
    ) -> Result<Matched<'p>, Unrouted> {
        let matched = matched.with_exemptions(head.host, head.path)?;
        let others = self.competing_spellings(head, matched, reading);
        let mut guards = others
            .iter()
            .filter(|other| {
                self.has_more_protections(**other, matched)
                    || self.keeps_spelling_from_team(**other, matched, head.path)
            })
            .peekable();
        if guards.peek().is_none() {
            return Ok(matched);
        }

        for guard in guards {
            let guard = guard.with_exemptions(head.host, head.path)?;
            let is_enough = !self.needs_own_route(matched, guard)
                && !others
                    .iter()
                    .any(|other| self.has_more_protections(*other, guard));
            if is_enough {
                return Ok(Matched {
                    is_respelled: true,
                    ..guard
                });
            }
        }
        Err(Unrouted::Guarded)
    }

    /// True if `path` is another spelling of a protected page of the platform, and `matched` is a
    /// team's wider route that does not tell them apart. Even with the same policies, the team's
    /// target must not get the credentials that clients send to that page.
    fn keeps_spelling_from_team(
        &self,
        other: Matched<'_>,
        matched: Matched<'_>,
        path: &str,
    ) -> bool {
        matched.route.team().is_some()
            && self.is_kept_from_teams(other)
            && !self.share_target(other.route, matched.route)
            && other
                .proper_spelling(path)
                .is_some_and(|page| matched.pattern().matches(&page))
    }

    /// True if a request would get past a protection of `matched` on the route `guard`. For a strict
    /// target, the two spellings are different pages. Only the limits and response headers of
    /// `guard` may replace the limits and headers of `matched`, unless these are required.
    fn needs_own_route(&self, matched: Matched<'_>, guard: Matched<'_>) -> bool {
        let kinds = PolicyKinds::new(&self.catalog, &self.config);
        let is_replaceable = |name: &Name| {
            let is_limit = matches!(
                kinds.enforcing_stage(name),
                Some(Stage::Limit | Stage::Forward)
            );
            let mut requirements = self.config.requirements.values();
            (is_limit || self.only_sets_response_headers(name))
                && !requirements.any(|required| required.spec.policies.contains(name))
        };
        let mut lost = self.avoided(matched, guard).filter_map(|lost| lost.policy);
        // On the guard's route, such a policy would see another path than the target.
        let decides_by_path = |name| self.decides_access(name) && self.may_read_path(name);
        lost.any(|name| !is_replaceable(name))
            || (guard.route.reaches_target() && matched.policies().any(decides_by_path))
    }

    /// True if the policy decides who has access, and is not in shadow mode.
    pub fn decides_access(&self, policy: &Name) -> bool {
        PolicyKinds::new(&self.catalog, &self.config)
            .enforcing_stage(policy)
            .is_some_and(Stage::decides_access)
    }

    /// True if a policy neither refuses nor hides anything.
    fn only_sets_response_headers(&self, name: &Name) -> bool {
        let kind = PolicyKinds::new(&self.catalog, &self.config).get(name);
        let Some((kind, policy)) = kind.zip(self.policies.get(name)) else {
            return false;
        };
        let declaration = policy.declaration();
        let mut removed = declaration.removed_response_headers.iter();
        !kind.protects
            && !declaration.response_headers.is_empty()
            && !declaration.reads_content
            && !declaration.changes_response_body
            && !declaration.changes_status
            && removed.all(|header| declaration.response_headers.contains(header))
    }

    fn may_read_path(&self, policy: &Name) -> bool {
        self.policies.get(policy).is_some_and(|policy| {
            let declaration = policy.declaration();
            let mut variables = declaration.variables.iter();
            (declaration.reads_content && !declaration.reads_path_only_in_expressions)
                || declaration.delegates_authentication
                || policy.stage == Stage::Process
                || variables.any(|name| matches!(name.as_str(), "request.path" | "request.params"))
        })
    }

    /// Returns the path of a respelled request in the case of its route, if it goes to other
    /// targets than `matched` has. Nobody has published their `/PUBLIC`, but only `/public`.
    pub(super) fn path_for_other_target(
        &self,
        matched: Matched<'_>,
        served: Matched<'_>,
        sent: &str,
    ) -> Option<String> {
        if self.share_target(matched.route, served.route) {
            return None;
        }
        let proper = served.pattern().proper_spelling(sent)?;
        if proper.len() == sent.len() {
            return Some(proper);
        }
        path::toggle_final_slash(&proper)
    }

    /// Returns the path of a respelled request in the spelling of its route, or else in lower case.
    ///
    /// # Errors
    /// If the route's spelling is unknown, and a policy could decide differently without it.
    pub(super) fn proper_path(&self, served: Matched<'_>, path: &str) -> Result<String, Unrouted> {
        if let Some(proper) = served.proper_spelling(path) {
            return Ok(proper);
        }
        let mut policies = served.route.spec().policies.iter();
        if policies.any(|name| self.may_read_path(name)) {
            return Err(Unrouted::Guarded);
        }
        Ok(path.to_ascii_lowercase())
    }

    /// True if `other` states a protection that a request avoids if it is served as `served`.
    pub(super) fn has_more_protections(&self, other: Matched<'_>, served: Matched<'_>) -> bool {
        other.route.may_protect() && self.avoided(other.stated(), served).next().is_some()
    }

    /// Returns the routes of other spellings whose protections count for a request.
    #[inline]
    pub fn competing_spellings(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let mut others = self.other_spellings(head, matched, reading);
        others.append(&mut self.guards_of_stems(head, matched, reading));
        others.append(&mut self.guards_of_file(head, matched, reading));
        others.retain(|other| !self.is_separate_page_of_team(*other, matched));
        others
    }

    /// True if a team's `/billing/Pay` is another page than `/billing/pay` of a protected route of
    /// the platform: the config itself has an unusual spelling, and the targets differ. The team's
    /// target must not get the credentials that clients send to the platform.
    fn is_separate_page_of_team(&self, other: Matched<'_>, matched: Matched<'_>) -> bool {
        let is_unusual =
            |pattern: &PathPattern| pattern.has_capitals() || pattern.ends_with_slash();
        other.route.team().is_some()
            && other.route.fixed_error().is_none()
            && (is_unusual(other.pattern()) || is_unusual(matched.pattern()))
            && self.is_kept_from_teams(matched)
            && !self.share_target(other.route, matched.route)
    }

    /// Returns the other routes that would get a request in another spelling. If the pattern of
    /// `matched` itself tells a spelling apart, only a more specific route counts.
    #[inline]
    pub fn other_spellings(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let may_differ = self.router.has_capitals()
            || self.router.protects_final_slash()
            || path::has_loose_readings(head.path);
        if !may_differ || !matched.route.reaches_target() {
            return Vec::new();
        }

        let mut others = self.other_cases(head, matched, reading);
        let sent = head.path;
        // A route that could get this very spelling has lost it by its priority.
        let needs_other_spelling = |other: &Matched<'_>| {
            !other.pattern().matches(sent)
                || !other.route.serves(self.router.owner_of(head.host, sent))
        };
        others.retain(needs_other_spelling);
        others.extend(self.more_specific_cases(head, matched, reading));

        let has_slash = sent.ends_with('/');
        if (has_slash || self.router.protects_final_slash())
            && let Some(path) = &path::toggle_final_slash(head.path)
        {
            let head = Head { path, ..*head };
            let mut toggled = self.other_cases(&head, matched, reading);
            toggled.retain(needs_other_spelling);
            if let Some(other) = self.other_route(&head, matched, reading) {
                toggled.push(other);
                toggled.extend(self.more_specific_cases(&head, other, reading));
            }
            let mut specific = self.more_specific_routes(&head, matched, reading);
            // In lower case, the path may belong to another team.
            specific.extend(self.more_specific_cases(&head, matched, reading));
            toggled.extend(
                specific
                    .into_iter()
                    .filter(|other| !other.pattern().matches_any_case(sent)),
            );
            if !has_slash {
                toggled.retain(|other| self.takes_without_slash(*other, matched, path));
            }
            others.append(&mut toggled);
        }
        others.retain(|other| !self.belongs_to_other_team(head, other.route));
        others
    }

    /// True if a team owns this very spelling, as with the host prefix `/Pay`, and the route is
    /// another's.
    fn belongs_to_other_team(&self, head: &Head<'_>, route: &CompiledRoute) -> bool {
        let owner = self.router.owner_of(head.host, head.path);
        let team = owner.team().and_then(|name| self.config.teams.get(name));
        let mut host_prefixes = team.into_iter().flat_map(|team| team.spec.host_prefixes());
        !route.serves(owner)
            && host_prefixes.any(|host_prefix| {
                path::has_capitals(host_prefix.prefix)
                    && head.path.starts_with(host_prefix.prefix)
                    && HostPattern::new(host_prefix.host).contains(head.host)
            })
    }

    /// Returns the [`Self::more_specific_routes`] of the path in lower case.
    fn more_specific_cases(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let Some(path) = &path::to_lower_case(head.path) else {
            return Vec::new();
        };
        let mut others = self.more_specific_routes(&Head { path, ..*head }, matched, reading);
        others.retain(|other| !other.pattern().matches(head.path));
        others
    }

    /// Returns the routes that name a spelling which the more general pattern of `matched` lacks.
    /// For example, `/{slug}/` and `/users/.*` get `/users/`, and the result is for `/users`.
    fn more_specific_routes(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let own = matched.pattern();
        let path = head.path;
        if matches!(own, PathPattern::Exact(_) | PathPattern::Prefix(_)) || own.matches(path) {
            return Vec::new();
        }

        let mut others = Vec::from_iter(
            self.route_spelling(head, matched, reading, |_, other| other.matches(path)),
        );
        if self.router.has_capitals() || path::has_capitals(path) {
            others.extend(self.route_spelling(head, matched, reading, |_, other| {
                other.matches_any_case(path)
            }));
        }

        let has_empty_rest =
            !own.ends_with_slash() && !path.ends_with('/') && !own.matches_any_case(path);
        others.retain(|other| {
            let pattern = other.pattern();
            pattern.word_count() > own.word_count()
                || (has_empty_rest && pattern.rank() < own.rank() && pattern.start().len() > 1)
        });
        others
    }

    /// True if `other`, which gets `with_slash`, also takes that path without its last slash.
    fn takes_without_slash(
        &self,
        other: Matched<'_>,
        matched: Matched<'_>,
        with_slash: &str,
    ) -> bool {
        let pattern = other.pattern();
        if !pattern.names_final_slash() {
            return false;
        }

        // A pattern for directories, such as `/files/.*/`, is not meant for files.
        let child = format!("{with_slash}{RARE_SEGMENT}");
        if pattern.matches_any_case(&format!("{child}/")) && !pattern.matches_any_case(&child) {
            return false;
        }
        let path = with_slash.trim_end_matches('/');
        let (parent, _) = path.rsplit_once('/').unwrap_or_default();
        let is_answered = !other.route.reaches_target();
        if is_answered && pattern.matches_any_case(&format!("{parent}/{RARE_SEGMENT}/")) {
            return false;
        }

        // `/products` is often another page than `/products/.*`.
        let is_named = matched.pattern().prefix() == Some(path);
        pattern.ends_with_slash()
            || (!is_named && (is_answered || self.guards_same_target(other.route, matched)))
    }

    /// True if `route` keeps clients from a target that `matched` lets them reach. Only then does it
    /// take a path that may well be another page.
    fn guards_same_target(&self, route: &CompiledRoute, matched: Matched<'_>) -> bool {
        let mut policies = route.spec().policies.iter();
        self.share_target(route, matched.route)
            && policies.any(|name| !matched.runs(name) && self.decides_access(name))
    }

    /// True if two routes have an upstream, a target or a site in common.
    pub fn share_target(&self, first: &CompiledRoute, second: &CompiledRoute) -> bool {
        let mut upstreams = first.upstreams();
        upstreams.any(|ours| second.upstreams().any(|theirs| ours == theirs))
            || !self.targets_of(first).is_disjoint(&self.targets_of(second))
    }

    /// Returns the targets of a route's upstreams, or its site.
    pub fn targets_of(&self, route: &CompiledRoute) -> BTreeSet<TargetIdentity<'_>> {
        if let Some(site) = route.site() {
            let stored = self.config.sites.get_key_value(site);
            return BTreeSet::from_iter(stored.map(|(name, _)| TargetIdentity {
                site: Some(name),
                ..TargetIdentity::default()
            }));
        }

        let upstreams = route.upstreams();
        let entries = upstreams.filter_map(|name| self.config.upstreams.get(name));
        let targets = entries.flat_map(|entry| &entry.spec.targets);
        targets
            .map(|target| TargetIdentity {
                address: target.address.as_deref(),
                registry: target.registry.as_ref(),
                service: target.service.as_deref(),
                port: target.port.as_deref(),
                registered: &target.registered,
                site: None,
            })
            .collect()
    }

    /// Returns the other routes that would get a request if case did not matter.
    fn other_cases(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let lower = path::to_lower_case(head.path);
        let path = lower.as_deref().unwrap_or(head.path);
        let head = Head { path, ..*head };

        let mut others: Vec<Matched<'_>> = Vec::new();
        if self.router.has_capitals() && matched.pattern().matches_any_case(path) {
            // The best pattern comes first. Then its respellings follow, which have the same rank.
            while others.len() < RESPELLINGS_MAX {
                let is_next = |_: &CompiledRoute, pattern: &PathPattern| {
                    pattern.matches_any_case(path)
                        && !pattern.is_respelling_of(matched.pattern())
                        && others
                            .iter()
                            .all(|other| pattern.is_respelling_of(other.pattern()))
                };
                let Some(other) = self.route_spelling(&head, matched, reading, is_next) else {
                    break;
                };
                if Arc::ptr_eq(other.route, matched.route) {
                    break;
                }
                others.push(other);
            }
        }
        if lower.is_some() {
            others.extend(self.other_route(&head, matched, reading));
        }
        others
    }

    /// Returns the route that takes this spelling from `matched`.
    fn other_route(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Option<Matched<'_>> {
        if !matched.pattern().matches(head.path) {
            return None;
        }
        self.route_spelling(head, matched, reading, |_, pattern| {
            pattern.matches(head.path)
        })
        .filter(|other| !Arc::ptr_eq(other.route, matched.route))
    }

    /// Returns the best match that is no redirect: `/docs` often redirects to `/docs/`.
    pub(super) fn route_spelling(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
        is_wanted: impl Fn(&CompiledRoute, &PathPattern) -> bool,
    ) -> Option<Matched<'_>> {
        let (route, index) = self.router.route_by(head, reading, |route, pattern| {
            if matches!(route.action, Action::Redirect(_)) || !is_wanted(route, pattern) {
                return false;
            }
            // An open route makes no exception if its own spelling lies outside its team's host
            // prefixes.
            if !route.belongs_to_platform()
                && let Some(proper) = pattern.proper_spelling(head.path)
                && !route.serves(self.router.owner_of(head.host, &proper))
                && !self.has_more_protections(Matched::new(route, 0), matched)
            {
                return false;
            }
            // `/orders/new` is often another page than `/orders/[A-Z]+`.
            !pattern.has_capitals_only_in_classes()
                || pattern.matches(head.path)
                || self.guards_same_target(route, matched)
        })?;
        Some(Matched::new(route, index))
    }
}
