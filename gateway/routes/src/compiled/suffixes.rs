//! Gives `/users.json` the protection of `/users`. Many frameworks serve the same data for both.
//! See docs/design/http.md#equivalent-paths.
//!
//! A suffix is weaker evidence than another case: `/app.js` is often a public file beside a
//! protected `/app`. So only fixed errors and protections of access count, and a match that names
//! the suffix keeps its path. On another target, a policy counts only for the formats of data. It
//! must count for these, or a blue-green release would open `/users.json`.
//!
//! A team or namespace guards the suffix of another owner only on the same target. A requirement
//! with a policy of access or a `transform` covers a suffix too, unless it is in `except`.

use gateway_core::message::{matcher::Head, path, pattern::PathPattern, reading::Reading};
use http::Method;
use model::route::PathRewrite;

use crate::compiled::{CompiledConfig, Matched};

/// The suffixes with which frameworks serve the data of a page, also the empty one. Their protection
/// outlasts a blue-green release, in which two targets run the same application.
const DATA_FORMATS: [&str; 7] = ["", "api", "csv", "json", "xml", "yaml", "yml"];

impl CompiledConfig {
    /// Returns the routes that protect the path of a request without its suffix.
    #[inline]
    pub(super) fn guards_of_stems(
        &self,
        head: &Head<'_>,
        matched: Matched<'_>,
        reading: &Reading,
    ) -> Vec<Matched<'_>> {
        let mut guards = Vec::new();
        if !self.router.protects_paths() || !matched.route.reaches_target() {
            return guards;
        }

        let final_slash = if head.path.ends_with('/') { "/" } else { "" };
        for stem in path::stems(head.path) {
            let stem = &[stem.strip_suffix(final_slash).unwrap_or(stem), final_slash].concat();
            if names_suffix(matched.pattern(), stem) {
                continue;
            }
            let without_suffix = Head {
                path: stem,
                ..*head
            };
            // A fixed success leaves the page to the route beneath it, except for CORS preflights.
            let winner = self.route_spelling(&without_suffix, matched, reading, |route, own| {
                let is_page = route.reaches_target() || route.fixed_error().is_some();
                (is_page || *head.method == Method::OPTIONS) && own.matches(stem)
            });
            let mut candidates =
                self.other_spellings(&without_suffix, winner.unwrap_or(matched), reading);
            candidates.extend(winner);
            // A route that matches the suffix too is judged like any other spelling.
            candidates.retain(|guard| {
                let pattern = guard.pattern();
                self.guards_page(*guard, matched, head, stem)
                    && !pattern.matches_any_case(head.path)
                    && pattern.proper_spelling(head.path).is_none()
            });
            guards.append(&mut candidates);
        }
        guards
    }

    /// True if `guard` keeps clients from the page that `matched` would let them reach.
    fn guards_page(
        &self,
        guard: Matched<'_>,
        matched: Matched<'_>,
        head: &Head<'_>,
        stem: &str,
    ) -> bool {
        let route = guard.route;
        if let Some(status) = route.fixed_error() {
            // A maintenance page covers the suffixes too. An invalid rule of Kubernetes does not.
            return (status.is_client_error() || route.namespace().is_none())
                && !guard.has_all_paths()
                && (route.team().is_none() || !self.is_kept_from_teams(matched))
                && route.serves(self.router.owner_of(head.host, head.path));
        }

        let mut policies = route.spec().policies.iter();
        let hides_data = policies.any(|name| {
            let removes_members = || {
                let policy = self.policies.get(name);
                policy.is_some_and(|policy| policy.declaration().removes_members)
            };
            !matched.runs(name) && (self.decides_access(name) || removes_members())
        });
        let name = stem.trim_end_matches('/').rsplit('/').next();
        let keeps_name = match &route.spec().request.path {
            Some(PathRewrite::Full(new) | PathRewrite::Prefix(new)) => {
                new.trim_end_matches('/').rsplit('/').next() == name
            }
            None => true,
        };
        let refuses = route.conditional_refusals().next().is_some();
        // No team or namespace takes a path from the target of another owner.
        let may_take = route.belongs_to_platform()
            || (route.team() == matched.route.team()
                && route.namespace() == matched.route.namespace());
        let is_data = hides_data && may_take && has_data_format(head.path);
        keeps_name
            && (is_data || ((hides_data || refuses) && self.share_target(route, matched.route)))
    }
}

fn has_data_format(path: &str) -> bool {
    let parts = path.trim_end_matches('/').rsplit_once('.');
    parts.is_some_and(|(_, suffix)| {
        DATA_FORMATS
            .iter()
            .any(|format| suffix.eq_ignore_ascii_case(format))
    })
}

/// True if a pattern spells out the suffix after `stem`, as `/app.js` does, and `.*\.js` does not.
fn names_suffix(pattern: &PathPattern, stem: &str) -> bool {
    match pattern {
        PathPattern::Regex(_) => pattern.start().len() > stem.trim_end_matches('/').len() + 1,
        _ => !pattern.matches(stem),
    }
}
