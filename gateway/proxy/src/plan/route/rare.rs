//! The rarely used parts of a compiled route.

use std::sync::Arc;

use gateway_core::{
    message::{
        changes::{self, CompiledHeaders},
        matcher::CompiledMatch,
        redirect::{CompiledRedirect, CompiledRewrite},
    },
    observe::access,
    support::violations::Violations,
};
use http::HeaderValue;
use model::{
    Route,
    route::{PathRewrite, RequestChanges, SplitUpstream},
};
use policy::facts::{self, FactSet};

use crate::plan::{new_path::NewPathTemplate, required::PartialRequirements};

/// The rarely used parts of a route, boxed to keep the route small.
#[derive(Debug, Default)]
pub(super) struct RareParts {
    /// The new path and host of forwarded requests.
    pub(super) target: NewTarget,
    /// The path of the redirect, if it has expressions or a query.
    pub(super) redirect_path: Option<NewPathTemplate>,
    /// The condition for the access log.
    pub(super) log_condition: Option<Arc<access::Condition>>,
    /// The request facts that the path and header expressions read. `None` if there are none.
    pub(super) facts: Option<FactSet>,
    /// Whether the target's URLs are rewritten in responses.
    pub(super) public_urls: Option<bool>,
    /// The per-upstream changes of a traffic split. Empty if there are none.
    pub(super) splits: Box<[SplitChanges]>,
    /// See [`CompiledRoute::version`](super::CompiledRoute::version). 0 if the route has no cache.
    pub(super) version: u64,
    /// The requirements that hold for only some requests.
    pub(super) partial: Option<PartialRequirements>,
}

/// The rewritten path and host for the upstream request.
#[derive(Debug, Default)]
pub(crate) struct NewTarget {
    pub(crate) path: Option<NewPath>,
    pub(crate) host: Option<HeaderValue>,
}

/// The new path of a request.
#[derive(Debug)]
pub(crate) enum NewPath {
    /// A fixed path or prefix.
    Rewrite(CompiledRewrite),
    /// A path with expressions or a query.
    Text(NewPathTemplate),
}

/// The changes specific to one upstream of a traffic split.
#[derive(Debug)]
pub(crate) struct SplitChanges {
    pub(crate) target: NewTarget,
    pub(crate) request: CompiledHeaders,
    pub(crate) response: CompiledHeaders,
    pub(crate) public_urls: Option<bool>,
}

impl RareParts {
    /// Compiles the rare parts. Returns `None` if the route has none.
    pub(super) fn compile(
        spec: &Route,
        path: &str,
        matches: &[CompiledMatch],
        headers: [&CompiledHeaders; 2],
        log_fields: &[access::LogField],
        violations: &mut Violations,
    ) -> Option<Box<Self>> {
        let log_condition = access::condition(
            spec.access_log.as_ref(),
            log_fields,
            &format!("{path}.access_log"),
            violations,
        );
        let by_prefix = |to: Option<&PathRewrite>| matches!(to, Some(PathRewrite::Prefix(_)));
        let redirected = spec.redirect.as_ref().and_then(|redirect| redirect.path.as_ref());
        let split_paths = spec.upstreams.iter().enumerate();
        let split_paths =
            split_paths.map(|(at, split)| (split.request.path.as_ref(), format!("upstreams[{at}].request")));
        let paths = [(spec.request.path.as_ref(), "request".to_owned()), (redirected, "redirect".to_owned())];
        for (to, field) in paths.into_iter().chain(split_paths) {
            if by_prefix(to) && matches.iter().any(|one| one.path.prefix().is_none()) {
                let message = "needs a prefix path in every match of the route";
                violations.add(format!("{path}.{field}.path.prefix"), message.to_owned());
            }
        }
        let target = NewTarget::compile(&spec.request, spec.raw_path, &format!("{path}.request"), violations);
        let redirect_path = redirected.and_then(|to| {
            let location = format!("{path}.redirect.path");
            NewPathTemplate::compile(to, spec.raw_path, facts::head_scope(), &location, violations)
        });
        let has_splits = spec.upstreams.iter().any(SplitChanges::is_needed_for);
        let splits = spec.upstreams.iter().enumerate().filter(|_| has_splits).map(|(at, split)| {
            SplitChanges::compile(split, spec.raw_path, &format!("{path}.upstreams[{at}]"), violations)
        });
        let (splits, public_urls) = (splits.collect(), spec.response.public_urls);
        let mut parts = Self { target, redirect_path, log_condition, public_urls, splits, ..Self::default() };
        let of_splits = parts.splits.iter().flat_map(|split| [&split.request, &split.response]);
        let headers: Vec<&CompiledHeaders> = headers.into_iter().chain(of_splits).collect();
        if parts.texts().next().is_some() || headers.iter().any(|changes| changes.has_expressions()) {
            let of_headers = headers.iter().flat_map(|changes| changes.names());
            let facts = FactSet::of(parts.texts().flat_map(NewPathTemplate::names).chain(of_headers));
            parts.facts = Some(facts);
        }
        let has_parts = parts.target.path.is_some()
            || parts.target.host.is_some()
            || parts.log_condition.is_some()
            || parts.facts.is_some()
            || public_urls.is_some()
            || has_splits;
        has_parts.then(|| Box::new(parts))
    }

    /// Returns all new paths that have expressions or a query.
    fn texts(&self) -> impl Iterator<Item = &NewPathTemplate> {
        let targets = self.splits.iter().map(|split| &split.target).chain([&self.target]);
        targets.filter_map(NewTarget::text).chain(&self.redirect_path)
    }

    /// True if these parts put caller-specific data into upstream requests or redirects.
    pub(super) fn has_personal_requests(&self) -> bool {
        self.texts().flat_map(NewPathTemplate::names).any(changes::is_personal)
            || self.splits.iter().any(|split| split.request.is_personal())
    }
}

impl NewTarget {
    fn compile(spec: &RequestChanges, is_raw: bool, location: &str, violations: &mut Violations) -> Self {
        let path = spec.path.as_ref().and_then(|to| {
            let location = format!("{location}.path");
            if CompiledRedirect::is_fixed(to) {
                CompiledRewrite::compile(to, is_raw, &location, violations).map(NewPath::Rewrite)
            } else {
                NewPathTemplate::compile(to, is_raw, facts::head_scope(), &location, violations)
                    .map(NewPath::Text)
            }
        });
        let host = spec.host.as_deref().and_then(|host| {
            let value =
                HeaderValue::from_str(host).ok().filter(|_| host.parse::<http::uri::Authority>().is_ok());
            if value.is_none() {
                violations.add(format!("{location}.host"), format!("{host:?} is not a valid host"));
            }
            value
        });
        Self { path, host }
    }

    fn text(&self) -> Option<&NewPathTemplate> {
        if let Some(NewPath::Text(text)) = &self.path { Some(text) } else { None }
    }
}

impl SplitChanges {
    /// True if this upstream has changes of its own.
    fn is_needed_for(spec: &SplitUpstream) -> bool {
        *spec.request != RequestChanges::default() || *spec.response != Default::default()
    }

    fn compile(spec: &SplitUpstream, is_raw: bool, location: &str, violations: &mut Violations) -> Self {
        let headers = |changes, scope, part: &str, violations: &mut Violations| {
            CompiledHeaders::compile(changes, scope, &format!("{location}.{part}.headers"), violations)
        };
        Self {
            target: NewTarget::compile(&spec.request, is_raw, &format!("{location}.request"), violations),
            request: headers(&spec.request.headers, facts::head_scope(), "request", violations),
            response: headers(&spec.response.headers, facts::response_head_scope(), "response", violations),
            public_urls: spec.response.public_urls,
        }
    }
}
