//! The rarely used parts of a compiled route. A *split* is one entry of the route's `upstreams`.

use std::sync::{Arc, LazyLock};

use expression::{Name, Scope};
use gateway_core::{
    message::{
        changes::{CompiledHeaders, Dependence},
        query_changes::CompiledQuery,
        redirect::{CompiledRedirect, CompiledRewrite},
        secrets::{AddedSecrets, Secrets},
    },
    observe::access,
    support::violations::Violations,
};
use http::HeaderValue;
use model::{
    Route,
    route::{PathRewrite, RequestChanges, ResponseChanges, SplitUpstream},
};
use policy::facts::{self, FactSet};

use super::{
    CompiledResponse, PolicyKinds, canary::CompiledCanary, conditions::UpstreamConditions,
    fixed::adds_type,
};
use crate::compiled::{new_path::NewPathTemplate, required::PartialRequirements};

/// The variables for the headers of a response.
pub static RESPONSE_SCOPE: LazyLock<Scope> =
    LazyLock::new(|| facts::head_scope().clone().response());

/// The rarely used parts of a route, boxed to keep the route small.
#[derive(Debug, Default)]
pub(super) struct RareParts {
    /// The new path, query and host of forwarded requests.
    pub(super) target: NewTarget,
    /// The path of the redirect, if it has expressions or a query.
    pub(super) redirect_path: Option<NewPathTemplate>,
    /// The condition for the access log.
    pub(super) log_condition: Option<Arc<access::Condition>>,
    /// The request facts that the path and header expressions read. `None` if there are none.
    pub(super) facts: Option<FactSet>,
    /// The dependence of all expressions, except the expressions of mirrors.
    pub(super) dependence: Dependence,
    /// See [`CompiledRoute::selects_by_request`](super::CompiledRoute::selects_by_request).
    pub(super) selects_by_request: bool,
    /// Whether the target's URLs are rewritten in responses.
    pub(super) public_urls: Option<bool>,
    /// The per-upstream changes of a traffic split. Empty if there are none.
    pub(super) splits: Box<[SplitChanges]>,
    /// The conditions of the upstreams, if any upstream has one.
    pub(super) conditions: Option<UpstreamConditions>,
    /// The new version to which the route moves in steps.
    pub(super) canary: Option<Box<CompiledCanary>>,
    /// The header changes of each mirror. Empty if there are none.
    pub(super) mirrors: Box<[CompiledHeaders]>,
    /// Where the route and its splits add secrets.
    pub(super) secrets: AddedSecrets,
    /// See [`CompiledRoute::version`](super::CompiledRoute::version). 0 if the route has no cache.
    pub(super) version: u64,
    /// True if a policy needs the request as the client has sent it.
    pub(super) keeps_received_request: bool,
    /// True if the spec has `kubernetes`.
    pub(super) is_generated: bool,
    /// See [`CompiledRoute::team`](super::CompiledRoute::team).
    pub(super) team: Option<model::Name>,
    /// The requirements that hold for only some requests.
    pub(super) partial: Option<PartialRequirements>,
    /// The policies that have endpoints on the route.
    pub(super) endpoint_policies: Box<[model::Name]>,
    /// The policies that don't run for the requests to these endpoints.
    pub(super) skipped_for_endpoints: Box<[model::Name]>,
}

/// The rewritten path, query and host for the upstream request.
#[derive(Debug, Default)]
pub struct NewTarget {
    /// `None` keeps the client's path.
    pub path: Option<NewPath>,
    /// The changes to the client's query.
    pub query: CompiledQuery,
    /// `None` keeps the client's `Host`.
    pub host: Option<HeaderValue>,
}

/// The new path of a request.
#[derive(Debug)]
pub enum NewPath {
    /// A fixed path or prefix.
    Rewrite(CompiledRewrite),
    /// A path with expressions or a query.
    Template(NewPathTemplate),
}

/// The changes specific to one upstream of a traffic split.
#[derive(Debug)]
pub struct SplitChanges {
    /// The changes to the path, query and host.
    pub target: NewTarget,
    /// The changes to the request's headers.
    pub request: CompiledHeaders,
    /// The changes to the response's headers.
    pub response: CompiledHeaders,
    /// Whether the target's URLs in responses are rewritten. `None` leaves that to the route.
    pub public_urls: Option<bool>,
    /// The response, if the entry has no upstream.
    pub respond: Option<CompiledResponse>,
}

impl RareParts {
    /// Compiles the rare parts. Returns `None` if the route has none. `headers` are the route's
    /// changes to request headers and to response headers.
    pub(super) fn compile(
        spec: &Route,
        path: &str,
        headers: [&CompiledHeaders; 2],
        kinds: &PolicyKinds<'_>,
        violations: &mut Violations,
    ) -> Option<Box<Self>> {
        let secrets = &kinds.config.secrets;
        let log_condition = access::condition(
            spec.access_log.as_ref(),
            kinds.catalog.log_fields(),
            &format!("{path}.access_log"),
            violations,
        );
        let request_location = format!("{path}.request");
        let mut parts = Self {
            log_condition,
            target: NewTarget::compile(
                &spec.request,
                spec.raw_path,
                secrets,
                &request_location,
                violations,
            ),
            redirect_path: compile_redirect_path(spec, path, violations),
            splits: compile_splits(spec, secrets, path, violations),
            mirrors: compile_mirrors(spec, secrets, path, violations),
            conditions: UpstreamConditions::compile(spec, path, violations),
            public_urls: spec.response.public_urls,
            ..Self::default()
        };

        parts.facts = parts.facts_read(headers);
        parts.dependence = Dependence::from_names(parts.variables(headers));
        // The route's own header changes select nothing, so they are left out here.
        let no_changes = CompiledHeaders::default();
        parts.selects_by_request =
            Dependence::from_names(parts.variables([&no_changes; 2])) == Dependence::Request;

        let [request, _] = headers;
        parts.secrets.record(request, &parts.target.query);
        for split in &parts.splits {
            parts.secrets.record(&split.request, &split.target.query);
        }

        parts.is_needed().then(|| Box::new(parts))
    }

    /// True if any field that [`Self::compile`] sets is in use.
    fn is_needed(&self) -> bool {
        let target = &self.target;
        let changes_target =
            target.path.is_some() || target.host.is_some() || !target.query.is_empty();
        let has_expressions =
            self.log_condition.is_some() || self.facts.is_some() || self.conditions.is_some();
        let differs_by_upstream = !self.splits.is_empty() || !self.mirrors.is_empty();
        // Added secrets are removed from the URLs in responses.
        let changes_response_urls = !self.secrets.is_empty() || self.public_urls.is_some();
        changes_target || has_expressions || differs_by_upstream || changes_response_urls
    }

    /// Returns the request facts that the expressions read, or `None` if there are no expressions.
    /// `headers` are the route's own changes.
    fn facts_read(&self, headers: [&CompiledHeaders; 2]) -> Option<FactSet> {
        let headers: Vec<&CompiledHeaders> = headers
            .into_iter()
            .chain(self.split_headers())
            .chain(self.mirrors.iter())
            .collect();
        let has_expressions = self.path_templates().next().is_some()
            || self.url_variables().next().is_some()
            || headers.iter().any(|changes| changes.has_expressions());
        let header_variables = headers.iter().flat_map(|changes| changes.names());
        has_expressions.then(|| FactSet::of(self.url_variables().chain(header_variables)))
    }

    /// Returns the variables that the expressions read, except in mirrors. `headers` are the
    /// route's own changes.
    pub(super) fn variables<'r>(
        &'r self,
        headers: [&'r CompiledHeaders; 2],
    ) -> impl Iterator<Item = &'r Name> {
        let header_variables = headers
            .into_iter()
            .chain(self.split_headers())
            .flat_map(CompiledHeaders::names);
        let condition_variables = self.conditions.iter().flat_map(UpstreamConditions::names);
        self.url_variables()
            .chain(header_variables)
            .chain(condition_variables)
    }

    /// Returns the changes of all splits to request headers and to response headers.
    fn split_headers(&self) -> impl Iterator<Item = &CompiledHeaders> {
        self.splits
            .iter()
            .flat_map(|split| [&split.request, &split.response])
    }

    /// Returns the rewrites of all splits, and of the route itself.
    fn targets(&self) -> impl Iterator<Item = &NewTarget> {
        self.splits
            .iter()
            .map(|split| &split.target)
            .chain([&self.target])
    }

    /// Returns all new paths that have expressions or a query.
    fn path_templates(&self) -> impl Iterator<Item = &NewPathTemplate> {
        self.targets()
            .filter_map(NewTarget::template)
            .chain(&self.redirect_path)
    }

    /// Returns the variables that the expressions in paths and queries read.
    fn url_variables(&self) -> impl Iterator<Item = &Name> {
        let query_variables = self.targets().flat_map(|target| target.query.names());
        self.path_templates()
            .flat_map(NewPathTemplate::names)
            .chain(query_variables)
    }
}

fn compile_redirect_path(
    spec: &Route,
    path: &str,
    violations: &mut Violations,
) -> Option<NewPathTemplate> {
    let rewrite = spec.redirect.as_ref()?.path.as_ref()?;
    let location = format!("{path}.redirect.path");
    let scope = facts::head_scope();
    NewPathTemplate::compile(rewrite, spec.raw_path, scope, &location, violations)
}

/// Returns the changes of each entry of `upstreams`, or an empty list if no entry has any.
fn compile_splits(
    spec: &Route,
    secrets: &Secrets,
    path: &str,
    violations: &mut Violations,
) -> Box<[SplitChanges]> {
    if !spec.upstreams.iter().any(SplitChanges::is_needed_for) {
        return Box::default();
    }

    let mut splits = Vec::with_capacity(spec.upstreams.len());
    for (index, split) in spec.upstreams.iter().enumerate() {
        let location = format!("{path}.upstreams[{index}]");
        let changes = SplitChanges::compile(split, spec, secrets, &location, violations);
        splits.push(changes);
    }
    splits.into()
}

/// Returns the header changes of each mirror, or an empty list if no mirror has any.
fn compile_mirrors(
    spec: &Route,
    secrets: &Secrets,
    path: &str,
    violations: &mut Violations,
) -> Box<[CompiledHeaders]> {
    let has_changes = spec
        .mirror
        .iter()
        .any(|mirror| mirror.request != Default::default());
    if !has_changes {
        return Box::default();
    }

    let mut mirrors = Vec::with_capacity(spec.mirror.len());
    for (index, mirror) in spec.mirror.iter().enumerate() {
        mirrors.push(CompiledHeaders::compile(
            &mirror.request.headers,
            facts::head_scope(),
            Some(secrets),
            &format!("{path}.mirror[{index}].request.headers"),
            violations,
        ));
    }
    mirrors.into()
}

fn compile_host(host: &str, location: &str, violations: &mut Violations) -> Option<HeaderValue> {
    if host.parse::<http::uri::Authority>().is_ok()
        && let Ok(value) = base::header_value::from_text(host)
    {
        return Some(value);
    }
    let message = format!("{host:?} is not a valid host");
    violations.add(format!("{location}.host"), message);
    None
}

/// Compiles the changes to request headers and to response headers of the route or split at
/// `location`.
pub(super) fn compile_headers(
    request: &RequestChanges,
    response: &ResponseChanges,
    secrets: &Secrets,
    location: &str,
    violations: &mut Violations,
) -> [CompiledHeaders; 2] {
    let request = CompiledHeaders::compile(
        &request.headers,
        facts::head_scope(),
        Some(secrets),
        &format!("{location}.request.headers"),
        violations,
    );
    let response = CompiledHeaders::compile(
        &response.headers,
        &RESPONSE_SCOPE,
        // Secrets must not reach clients.
        None,
        &format!("{location}.response.headers"),
        violations,
    );
    [request, response]
}

impl NewPath {
    fn compile(
        rewrite: &PathRewrite,
        is_raw: bool,
        location: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        if CompiledRedirect::is_fixed(rewrite) {
            CompiledRewrite::compile(rewrite, is_raw, location, violations).map(Self::Rewrite)
        } else {
            let scope = facts::head_scope();
            NewPathTemplate::compile(rewrite, is_raw, scope, location, violations)
                .map(Self::Template)
        }
    }
}

impl NewTarget {
    fn compile(
        spec: &RequestChanges,
        is_raw: bool,
        secrets: &Secrets,
        location: &str,
        violations: &mut Violations,
    ) -> Self {
        let path = spec.path.as_ref().and_then(|rewrite| {
            NewPath::compile(rewrite, is_raw, &format!("{location}.path"), violations)
        });
        let host = spec
            .host
            .as_deref()
            .and_then(|host| compile_host(host, location, violations));
        let query = CompiledQuery::compile(
            &spec.query,
            facts::head_scope(),
            secrets,
            &format!("{location}.query"),
            violations,
        );
        Self { path, query, host }
    }

    fn template(&self) -> Option<&NewPathTemplate> {
        if let Some(NewPath::Template(template)) = &self.path {
            Some(template)
        } else {
            None
        }
    }
}

impl SplitChanges {
    /// True if this upstream has changes of its own, or is a fixed response.
    fn is_needed_for(spec: &SplitUpstream) -> bool {
        *spec.request != RequestChanges::default()
            || *spec.response != Default::default()
            || spec.respond.is_some()
    }

    fn compile(
        spec: &SplitUpstream,
        route: &Route,
        secrets: &Secrets,
        location: &str,
        violations: &mut Violations,
    ) -> Self {
        let target = NewTarget::compile(
            &spec.request,
            route.raw_path,
            secrets,
            &format!("{location}.request"),
            violations,
        );
        let [request, response] =
            compile_headers(&spec.request, &spec.response, secrets, location, violations);
        let is_type_added = adds_type(&spec.response) || adds_type(&route.response);
        let respond = spec.respond.as_ref().and_then(|fixed| {
            CompiledResponse::compile(fixed, is_type_added, location, violations)
        });
        Self {
            target,
            request,
            response,
            public_urls: spec.response.public_urls,
            respond,
        }
    }
}
