//! Gives a protected route the other spellings of its paths: in another case, and with or without
//! a slash at the end. Many targets serve the same page for all of them. See ADR 0081.

use std::{borrow::Cow, sync::Arc};

use gateway_core::message::{matcher::Head, path, pattern::PathPattern, reading::Reading};
use policy::Stage;

use crate::plan::{Action, CompiledRoute, Matched, Plan, paths::Unrouted, route::PolicyKinds};

/// The maximum number of patterns that are compared if they differ only in case.
const RESPELLINGS_MAX: usize = 4;

impl Matched<'_> {
    /// Returns the path in the route's spelling, so that its policies decide alike for all spellings.
    #[inline]
    pub(crate) fn path_for_policies(self, path: &str) -> Cow<'_, str> {
        if self.is_respelled
            && let Some(proper) = self.pattern().proper_spelling(path)
        {
            return proper.into();
        }
        path.into()
    }
}

impl Plan {
    /// Returns the route that serves a request which the router has given to `matched`. That is
    /// `matched`, unless the route of another spelling has more protections.
    ///
    /// # Errors
    /// If these routes let in different clients.
    #[inline]
    pub(super) fn choose_spelling<'p>(
        &'p self,
        head: &Head<'_>,
        matched: Matched<'p>,
        reading: &Reading,
    ) -> Result<Matched<'p>, Unrouted> {
        let matched = matched.with_exemptions(head.host, head.path)?;
        let mut guards = self.other_spellings(head, matched, reading);
        guards.retain(|other| self.has_more_protections(*other, matched));
        if guards.is_empty() {
            return Ok(matched);
        }

        for guard in &guards {
            let guard = guard.with_exemptions(head.host, head.path)?;
            let is_enough = !self.disputes(matched, guard)
                && !guards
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

    /// True if `matched` keeps out clients that `guard` lets in, or has a required policy that `guard`
    /// lacks. Its limits and inspections don't count: the guard's own spelling avoids them anyway.
    fn disputes(&self, matched: Matched<'_>, guard: Matched<'_>) -> bool {
        let kinds = PolicyKinds::new(&self.catalog, &self.config);
        let decides_access = |stage: Stage| stage.controls_access() || stage == Stage::Process;
        self.avoided(matched, guard)
            .filter_map(|lost| lost.policy)
            .any(|name| {
                kinds.enforcing_stage(name).is_some_and(decides_access)
                    || !matched.route.spec().policies.contains(name)
            })
    }

    /// Returns the path of a respelled request in the spelling of its route, or else in lower case.
    ///
    /// # Errors
    /// If the route's spelling is unknown, and a policy could decide differently without it.
    pub(super) fn proper_path(&self, served: Matched<'_>, path: &str) -> Result<String, Unrouted> {
        if let Some(proper) = served.pattern().proper_spelling(path) {
            return Ok(proper);
        }
        let mut policies = served
            .route
            .spec()
            .policies
            .iter()
            .filter_map(|name| self.policies.get(name));
        let may_read_path = policies.any(|policy| {
            let mut variables = policy.declaration().variables.iter();
            policy.declaration().reads_content
                || policy.stage == Stage::Process
                || variables.any(|name| matches!(name.as_str(), "request.path" | "request.params"))
        });
        if may_read_path {
            return Err(Unrouted::Guarded);
        }
        Ok(path.to_ascii_lowercase())
    }

    /// True if `other` states a protection that a request avoids if it is served as `served`.
    pub(super) fn has_more_protections(&self, other: Matched<'_>, served: Matched<'_>) -> bool {
        other.route.may_protect() && self.avoided(other.stated(), served).next().is_some()
    }

    /// Returns the other routes that would get a request in another spelling. A spelling does not
    /// count if the pattern of `matched` itself tells it apart.
    #[inline]
    pub(crate) fn other_spellings(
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
        let has_slash = sent.ends_with('/');
        if (has_slash || self.router.protects_final_slash())
            && let Some(path) = &path::toggle_final_slash(head.path)
        {
            let head = Head { path, ..*head };
            let mut toggled = self.other_cases(&head, matched, reading);
            toggled.extend(self.other_route(&head, matched, reading));
            if has_slash {
                toggled.extend(
                    self.route_above(&head, matched, reading)
                        .filter(|other| !other.pattern().matches_any_case(sent)),
                );
            } else {
                toggled.retain(|other| self.takes_without_slash(*other, matched, path));
            }
            others.append(&mut toggled);
        }
        others
    }

    /// Returns the route that names `/users`, if `matched` gets `/users/` only as the empty rest of
    /// a pattern such as `/users/.*`.
    fn route_above(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Option<Matched<'_>> {
        let own = matched.pattern();
        if own.ends_with_slash() || own.matches(head.path) {
            return None;
        }
        let other =
            self.route_spelling(head, reading, |pattern| pattern.matches_any_case(head.path))?;
        let is_more_specific =
            other.pattern().rank() < own.rank() && other.pattern().start().len() > 1;
        is_more_specific.then_some(other)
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
        // `/products` is often another page than `/products/.*`. It is left to a route that names
        // it, or that leads to other targets.
        let is_named = matched.pattern().prefix() == with_slash.strip_suffix('/');
        let may_be_same_page =
            || !other.route.reaches_target() || self.share_target(other.route, matched.route);
        pattern.ends_with_slash() || (!is_named && may_be_same_page())
    }

    /// True if two routes have an upstream or the first target of one in common.
    fn share_target(&self, first: &CompiledRoute, second: &CompiledRoute) -> bool {
        let target = |name| self.config.upstreams.get(name)?.spec.targets.first();
        first.upstreams().any(|ours| {
            second
                .upstreams()
                .any(|theirs| ours == theirs || target(ours) == target(theirs))
        })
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
                let is_next = |pattern: &PathPattern| {
                    pattern.matches_any_case(path)
                        && !pattern.is_respelling_of(matched.pattern())
                        && others
                            .iter()
                            .all(|other| pattern.is_respelling_of(other.pattern()))
                };
                let Some(other) = self.route_spelling(&head, reading, is_next) else {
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
        self.route_spelling(head, reading, |pattern| pattern.matches(head.path))
            .filter(|other| !Arc::ptr_eq(other.route, matched.route))
    }

    /// Returns the best match that is no redirect: `/docs` often redirects to `/docs/`.
    fn route_spelling(
        &self,
        head: &Head<'_>,
        reading: &Reading,
        matches_path: impl Fn(&PathPattern) -> bool,
    ) -> Option<Matched<'_>> {
        let (route, index) = self.router.route_by(head, reading, |route, pattern| {
            !matches!(route.action, Action::Redirect(_)) && matches_path(pattern)
        })?;
        Some(Matched::new(route, index))
    }
}
