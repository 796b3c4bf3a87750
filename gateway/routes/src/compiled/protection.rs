//! Says what protects a routed request. The data plane and all checks use this definition.

use http::StatusCode;
use model::{Kind, Name};
use policy::Stage;

use crate::compiled::{Action, CompiledConfig, CompiledRoute, Matched, required::RequirementSet};

/// A path that only a pattern for all paths matches.
const RARE_PATH: &str = "/x-1.y/x-1.y/x-1.y";

/// Something that stands between a request and its target.
#[derive(Clone, Copy)]
pub struct Protection<'p> {
    /// `None` stands for the fixed error of a route, also one with a condition.
    pub policy: Option<&'p Name>,
    /// False if the config does not show that this is meant as a protection: a `transform` may
    /// hide data, and a fixed 503 may close a path. No spelling of a path gets around it, but its
    /// loss is not reported.
    pub is_certain: bool,
}

impl CompiledConfig {
    /// Returns the protections of a request.
    pub fn protections<'p>(&self, matched: Matched<'p>) -> impl Iterator<Item = Protection<'p>> {
        let status = matched.route.fixed_error();
        let refuses = status.is_some() || matched.route.conditional_refusals().next().is_some();
        let error = refuses.then(|| Protection {
            policy: None,
            is_certain: status.is_some_and(|status| status.is_client_error()),
        });
        let policies = matched.policies().filter_map(move |name| {
            let spec = &self.config.policies.get(name)?.spec;
            // A policy of an unknown type closes its routes.
            let kind = self.catalog.get(&spec.kind);
            let protects = kind.is_some_and(|kind| kind.protects);
            // A client gains nothing if it avoids a cache or compression.
            let is_service = !protects
                && kind.is_some_and(|kind| matches!(kind.stage, Stage::Edge | Stage::Cache));
            let is_required = !matched.route.spec().policies.contains(name);
            (!is_service && !spec.is_shadow()).then_some(Protection {
                policy: Some(name),
                is_certain: protects || is_required,
            })
        });
        error.into_iter().chain(policies)
    }

    /// Returns the protections of `guarded` that a request avoids if it is served as `open`.
    pub(crate) fn avoided<'p>(
        &self,
        guarded: Matched<'p>,
        open: Matched<'_>,
    ) -> impl Iterator<Item = Protection<'p>> {
        let has_same_refusals = move || {
            let refusals = guarded.route.conditional_refusals();
            guarded.route.fixed_error().is_none() && refusals.eq(open.route.conditional_refusals())
        };
        self.protections(guarded).filter(move |protection| {
            open.route.fixed_error().is_none()
                && protection
                    .policy
                    .map_or_else(|| !has_same_refusals(), |name| !open.runs(name))
        })
    }

    /// True for a match of the platform whose route itself states a protection. Required policies
    /// follow a request to a team's route, and a fallback for `/` is meant to lose.
    pub fn is_kept_from_teams(&self, matched: Matched<'_>) -> bool {
        let listed = &matched.route.spec().policies;
        let mut protections = self.protections(matched);
        matched.route.belongs_to_platform()
            && !matched.has_all_paths()
            && (self.has_unknown_protection(matched.route)
                || protections.any(|own| {
                    own.is_certain && own.policy.is_none_or(|name| listed.contains(name))
                }))
    }

    /// True if the route is closed in a way that hides whether it states a protection.
    fn has_unknown_protection(&self, route: &CompiledRoute) -> bool {
        let has_unknown_type = |name: &Name| {
            let policy = self.config.policies.get(name);
            policy.is_some_and(|policy| self.catalog.get(&policy.spec.kind).is_none())
        };
        let key = (Kind::Route, route.name.clone());
        self.closed.contains_key(&key)
            || self.config.unreadable.contains_key(&key)
            || route.spec().policies.iter().any(has_unknown_type)
    }
}

impl Matched<'_> {
    /// Returns the match with only the policies that run for all requests of its route. The others
    /// are required, so they follow a request to any route.
    pub fn stated(self) -> Self {
        Self {
            exempt: RequirementSet::MAX,
            ..self
        }
    }

    /// True if the match is for `/` and all paths below it.
    pub fn has_all_paths(self) -> bool {
        self.pattern().matches("/") && self.pattern().matches(RARE_PATH)
    }

    /// True if the policy runs for the request.
    pub fn runs(self, policy: &Name) -> bool {
        self.policies().any(|name| name == policy)
    }
}

impl CompiledRoute {
    /// False if the route answers by itself. A site counts as a target, because it has content.
    #[inline]
    pub fn reaches_target(&self) -> bool {
        match &self.action {
            Action::Forward(weighted) => weighted.upstreams().next().is_some(),
            Action::Compose(_) | Action::Site(_) => true,
            Action::Respond(_) | Action::Redirect(_) => false,
        }
    }

    /// Returns the status if the route answers all requests with 4xx or 5xx.
    pub fn fixed_error(&self) -> Option<StatusCode> {
        self.fixed_status().filter(|status| status.as_u16() >= 400)
    }

    /// Returns the lowest status if all requests get fixed responses, also by entries of `upstreams`.
    pub fn fixed_status(&self) -> Option<StatusCode> {
        match &self.action {
            Action::Respond(fixed) => Some(fixed.status),
            Action::Forward(_) if !self.reaches_target() => {
                let splits = self.spec().upstreams.iter();
                let responses = splits
                    .filter(|split| split.weight > 0)
                    .filter_map(|split| split.respond.as_ref());
                StatusCode::from_u16(responses.map(|fixed| fixed.status).min()?).ok()
            }
            _ => None,
        }
    }

    /// False if the route itself states no protection. This is a quick test that needs no compiled
    /// config.
    pub fn may_protect(&self) -> bool {
        !self.spec().policies.is_empty()
            || self.fixed_error().is_some()
            || self.conditional_refusals().next().is_some()
    }

    /// Returns the `when` of each entry in `upstreams` with which the route refuses some of its
    /// requests. `None` stands for the requests that no condition takes.
    pub fn conditional_refusals(&self) -> impl Iterator<Item = Option<&str>> {
        let entries = &self.spec().upstreams;
        let has_conditions = entries.iter().any(|entry| entry.when.is_some());
        let refusals = entries.iter().filter(move |entry| {
            let status = entry.respond.as_ref().map(|fixed| fixed.status);
            has_conditions && entry.weight > 0 && matches!(status, Some(400..500))
        });
        refusals.map(|entry| entry.when.as_deref())
    }
}
