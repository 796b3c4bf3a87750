//! Compiles a route into the form that requests use: its matches, its policies in their order, its
//! header changes and its action.

mod canary;
mod conditions;
mod endpoints;
mod fixed;
mod generated;
mod kinds;
mod rare;
mod team;
mod weighted;

use std::sync::Arc;

use gateway_core::{
    message::{
        changes::{CompiledHeaders, Dependence},
        matcher::CompiledMatch,
        redirect::CompiledRedirect,
        secrets::{self, AddedSecrets},
    },
    observe::access::{Condition, LogRule},
    support::violations::Violations,
};
use http::HeaderName;
use model::{
    Config, Entry, Name, Objects, Rare, Requirement, Revision, Route, Violation,
    api::ExplainedStep,
    cluster::Role,
    requirement::RoutePolicies,
    route::{Mirror, RequestChanges, ResponseChanges, RouteTimeout},
};
use policy::{Stage, facts::FactSet};
use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use crate::compiled::{
    compose::{Composition, PlannedStep},
    metrics::CounterIndex,
    new_path::NewPathTemplate,
    required::{PartialRequirements, RequirementSet},
};
pub(crate) use canary::CompiledCanary;
pub use conditions::UpstreamConditions;
pub use fixed::CompiledResponse;
pub use kinds::PolicyKinds;
pub use rare::{NewPath, NewTarget, RESPONSE_SCOPE, SplitChanges};
use rare::{RareParts, compile_headers};
pub use weighted::{Candidates, Weighted};

/// A compiled route. It refers to policies and upstreams by name, so it need not be recompiled when
/// they change.
#[derive(Debug)]
pub struct CompiledRoute {
    /// The name of the route.
    pub name: Name,
    /// The destination of requests.
    pub action: Action,
    /// Changes to the request headers.
    pub request: CompiledHeaders,
    /// Changes to the response headers.
    pub response: CompiledHeaders,
    /// True if plain HTTP requests are redirected to HTTPS.
    pub https_redirect: bool,
    /// True if the route matches the raw path instead of the normalised one: it has `raw_path`, or
    /// comes from Kubernetes.
    pub raw_path: bool,
    /// Which requests appear in the access log.
    pub access_log: LogRule,
    /// The revision that created the route. Among equally specific routes, the oldest wins.
    pub created: Revision,
    /// The policies that run for any request, also the required ones. For one request, see
    /// [`Matched::policies`](super::Matched::policies).
    pub policies: Box<[Name]>,
    // Among 100,000 routes, a route is usually not in the CPU cache. So the data that most requests
    // need is stored inline and not behind pointers, and rare data is boxed. The whole route fits
    // into three cache lines.
    /// The matches in the order of the config. There is at least one.
    pub matches: SmallVec<CompiledMatch, 1>,
    /// The parts that most routes don't have.
    rare: Option<Box<RareParts>>,
    timeout: Rare<RouteTimeout>,
    /// True if the spec has mirrors. The flag saves a cache miss on `spec`.
    is_mirrored: bool,
    /// The index of the route's counters.
    pub(crate) counter_index: CounterIndex,
    spec: Arc<Route>,
}

/// The size of a CPU cache line in bytes.
const CACHE_LINE_BYTES: usize = 64;
/// The size of the reference counts in an [`Arc`], in bytes.
const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();
const _: () = assert!(
    ARC_HEADER_BYTES + size_of::<CompiledRoute>() <= 3 * CACHE_LINE_BYTES,
    "a route must fit into three cache lines"
);

/// The destination of a route.
#[derive(Debug)]
pub enum Action {
    /// Forward the request to an upstream.
    Forward(Weighted),
    /// Respond with a redirect.
    Redirect(Box<CompiledRedirect>),
    /// Respond with a fixed response.
    Respond(Box<CompiledResponse>),
    /// Send requests to several upstreams, and combine their responses.
    Compose(Box<Composition>),
    /// Serve a file of the site with this name. The box keeps routes small.
    Site(Box<Name>),
}

impl CompiledRoute {
    /// Compiles a route, with the policies of those `requirements` that concern it.
    ///
    /// # Errors
    /// All violations in the route.
    pub fn compile(
        name: &Name,
        entry: &Entry<Route>,
        requirements: &Objects<Requirement>,
        kinds: &PolicyKinds<'_>,
    ) -> Result<Self, Vec<Violation>> {
        let spec = &entry.spec;
        let path = format!("routes.{name}");
        let mut violations = Violations::default();
        let matches = compile_matches(spec, &path, &mut violations);

        let secrets = &kinds.config.secrets;
        let [request, response] = compile_headers(
            &spec.request,
            &spec.response,
            secrets,
            &path,
            &mut violations,
        );
        let mut rare =
            RareParts::compile(spec, &path, [&request, &response], kinds, &mut violations);

        let route_policies = RoutePolicies::new(spec, requirements);
        kinds.check_list(&spec.policies, &format!("{path}.policies"), &mut violations);
        let policies = kinds.sort(route_policies.names());
        let partial =
            PartialRequirements::compile(&route_policies, name, spec, kinds, &mut violations);

        // `rare` is allocated only if the route needs one of its fields.
        let policy_types = || policies.iter().filter_map(|name| kinds.get(name));
        if policy_types().any(|kind| kind.stage == Stage::Cache) {
            rare.get_or_insert_default().version =
                hash_response_config(spec, &route_policies, kinds.config);
        }
        if policy_types().any(|kind| kind.reads_received_request) {
            rare.get_or_insert_default().keeps_received_request = true;
        }
        endpoints::compile(name, &policies, kinds, &mut rare);
        if spec.kubernetes.is_some() {
            rare.get_or_insert_default().is_generated = true;
        }
        if let Some(team) = kinds.config.team_of_route(name, spec.kubernetes.as_deref()) {
            rare.get_or_insert_default().team = Some(team.clone());
        }
        if partial.is_some() {
            rare.get_or_insert_default().partial = partial;
        }
        if let Some(canary) = &spec.canary {
            rare.get_or_insert_default().canary =
                CompiledCanary::compile(name, spec.upstream.clone(), canary, &mut violations)
                    .map(Box::new);
        }

        let action = Action::compile(spec, &path, kinds, &mut violations);
        match action {
            Some(action) if violations.is_empty() => Ok(Self {
                name: name.clone(),
                action,
                request,
                response,
                https_redirect: spec.https_redirect,
                raw_path: spec.raw_path || spec.kubernetes.is_some(),
                access_log: spec.access_log.as_ref().into(),
                created: entry.created,
                policies,
                matches,
                rare,
                timeout: spec.timeout.clone(),
                is_mirrored: !spec.mirror.is_empty(),
                counter_index: CounterIndex::default(),
                spec: spec.clone(),
            }),
            _ => Err(violations.into_vec()),
        }
    }

    /// Returns the input, besides the URL, on which the route's expressions depend.
    pub fn dependence(&self) -> Dependence {
        let changes_dependence = match &self.rare {
            Some(rare) => rare.dependence,
            None => Dependence::None,
        };
        match &self.action {
            Action::Compose(composition) => composition.dependence.max(changes_dependence),
            _ => changes_dependence,
        }
    }

    /// Returns the variables of the request and its caller that the route's expressions read.
    pub fn variables(&self) -> impl Iterator<Item = &expression::Name> {
        let in_route = self
            .rare
            .iter()
            .flat_map(|rare| rare.variables([&self.request, &self.response]));
        let in_mirrors = self
            .rare
            .iter()
            .flat_map(|rare| &rare.mirrors)
            .flat_map(CompiledHeaders::names);
        let in_steps = if let Action::Compose(composition) = &self.action {
            &*composition.reads
        } else {
            &[]
        };
        in_route.chain(in_mirrors).chain(in_steps)
    }

    /// True if the headers or the address of a request select its upstream, its path, its query, or
    /// the changes for one upstream. A target's `Cache-Control: public` then does not hold for the
    /// client's URL.
    pub fn selects_by_request(&self) -> bool {
        self.rare
            .as_ref()
            .is_some_and(|rare| rare.selects_by_request)
    }

    /// True if a policy needs the request as the client has sent it.
    pub fn keeps_received_request(&self) -> bool {
        self.rare
            .as_ref()
            .is_some_and(|rare| rare.keeps_received_request)
    }

    /// Returns the new path, query and host of forwarded requests.
    pub fn new_target(&self) -> Option<&NewTarget> {
        Some(&self.rare.as_ref()?.target)
    }

    /// Returns the route's own rewrite of the path.
    pub fn new_path(&self) -> Option<&NewPath> {
        self.new_target()?.path.as_ref()
    }

    /// Returns the name of the site whose files the route serves.
    #[inline]
    pub fn site(&self) -> Option<&Name> {
        if let Action::Site(name) = &self.action {
            Some(&**name)
        } else {
            None
        }
    }

    /// True if both routes have the same upstreams, or the same site.
    pub fn has_destinations_of(&self, other: &Self) -> bool {
        self.site() == other.site() && self.upstreams().eq(other.upstreams())
    }

    /// Returns the path of the redirect, if it has expressions or a query.
    pub fn redirect_path(&self) -> Option<&NewPathTemplate> {
        self.rare.as_ref()?.redirect_path.as_ref()
    }

    /// Returns whether the target's URLs are rewritten in responses, or `None` if the route does
    /// not say.
    pub fn public_urls(&self) -> Option<bool> {
        self.rare.as_ref()?.public_urls
    }

    /// Returns the canary of the route.
    #[inline]
    pub fn canary(&self) -> Option<&CompiledCanary> {
        self.rare.as_ref()?.canary.as_deref()
    }

    /// Returns the changes that apply only to the entry of `upstreams` with this index.
    pub fn split_changes(&self, index: usize) -> Option<&SplitChanges> {
        self.rare.as_ref()?.splits.get(index)
    }

    /// Returns the prefix of this match without a trailing slash, or `None` for other patterns.
    pub fn prefix(&self, index: usize) -> Option<&str> {
        self.matches.get(index)?.path.prefix()
    }

    /// Returns the config from which the route was compiled.
    pub fn spec(&self) -> &Route {
        &self.spec
    }

    /// Returns the hosts as configured. If there are none, returns one empty pattern, which matches
    /// all hosts.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        let any = self.spec.hosts.is_empty().then_some("");
        self.spec.hosts.iter().map(String::as_str).chain(any)
    }

    /// Returns a version that changes whenever the config changes the upstream request or the
    /// response. It is 0 if the route has no policy in [`Stage::Cache`].
    pub(crate) fn version(&self) -> u64 {
        self.rare.as_ref().map_or(0, |rare| rare.version)
    }

    /// Returns the requirements that hold for only some requests of the route.
    #[inline]
    pub(crate) fn partial_requirements(&self) -> Option<&PartialRequirements> {
        self.rare.as_ref()?.partial.as_ref()
    }

    /// Returns the partial requirements that make a policy of the route run, or `None` if it always
    /// runs.
    pub(crate) fn requiring(&self, policy: &Name) -> Option<RequirementSet> {
        self.partial_requirements()?.requiring(policy)
    }

    /// Returns the condition that a request must fulfil to appear in the access log.
    pub fn log_condition(&self) -> Option<&Arc<Condition>> {
        self.rare.as_ref()?.log_condition.as_ref()
    }

    /// Returns the request facts that the path and header expressions read, or `None` if there are
    /// no expressions.
    pub fn expression_facts(&self) -> Option<FactSet> {
        self.rare.as_ref()?.facts
    }

    /// Describes the steps of a composition, in an order in which they can run.
    pub(crate) fn explain_steps(&self, role: Role) -> Vec<ExplainedStep> {
        match (&self.action, &self.spec.compose) {
            (Action::Compose(composition), Some(spec)) => composition.explain(spec, role),
            _ => Vec::new(),
        }
    }

    /// Returns the steps of the composition. Other routes have none.
    pub fn steps(&self) -> &[PlannedStep] {
        if let Action::Compose(composition) = &self.action {
            &composition.steps
        } else {
            &[]
        }
    }

    /// True if a match has a condition for this request header, a step sends it, or it is the
    /// key of the canary.
    pub(crate) fn names_header(&self, name: &HeaderName) -> bool {
        let mut condition_headers = self
            .spec
            .matches
            .iter()
            .flat_map(|matcher| matcher.headers.keys());
        condition_headers.any(|text| text.eq_ignore_ascii_case(name.as_str()))
            || self.canary().is_some_and(|canary| canary.is_keyed_by(name))
            || self.steps().iter().any(|step| step.send.contains(name))
    }

    /// Returns the timeouts that replace the upstream's timeouts.
    pub fn timeout(&self) -> &RouteTimeout {
        &self.timeout
    }

    /// Returns the upstreams that get copies of requests.
    pub fn mirrors(&self) -> &[Mirror] {
        if self.is_mirrored {
            &self.spec.mirror
        } else {
            &[]
        }
    }

    /// Returns the header changes of the mirror with this index.
    pub fn mirror_headers(&self, index: usize) -> Option<&CompiledHeaders> {
        self.rare.as_ref()?.mirrors.get(index)
    }

    /// Returns where the route adds secrets to forwarded requests.
    pub fn secrets(&self) -> Option<&AddedSecrets> {
        Some(&self.rare.as_ref()?.secrets)
    }

    /// Returns all upstreams to which the route refers.
    pub fn upstreams(&self) -> impl Iterator<Item = &Name> {
        let weighted = if let Action::Forward(weighted) = &self.action {
            Some(weighted)
        } else {
            None
        };
        let mirrors = self.mirrors().iter().map(|mirror| &mirror.upstream);
        weighted
            .into_iter()
            .flat_map(Weighted::all)
            .chain(self.canary().map(CompiledCanary::upstream))
            .chain(self.steps().iter().map(|step| &step.upstream))
            .chain(mirrors)
    }

    /// Returns the upstreams whose responses clients can get: no mirrors, and none with weight 0.
    pub fn serving_upstreams(&self) -> impl Iterator<Item = &Name> {
        let weighted = if let Action::Forward(weighted) = &self.action {
            Some(weighted)
        } else {
            None
        };
        weighted
            .into_iter()
            .flat_map(Weighted::upstreams)
            .chain(self.canary().map(CompiledCanary::upstream))
            .chain(self.steps().iter().map(|step| &step.upstream))
    }

    /// Replaces the names of upstreams by shared copies, which are more likely to be in the CPU
    /// cache.
    pub(crate) fn share_names(&mut self, find_shared: impl Fn(&Name) -> Option<Name>) {
        let Action::Forward(weighted) = &mut self.action else {
            return;
        };
        for name in weighted.all_mut() {
            if let Some(shared) = find_shared(name) {
                *name = shared;
            }
        }
    }
}

/// Compiles the matches of the route at `path`. A route without matches gets one for all requests.
fn compile_matches(
    spec: &Route,
    path: &str,
    violations: &mut Violations,
) -> SmallVec<CompiledMatch, 1> {
    let mut matches = SmallVec::<CompiledMatch, 1>::with_capacity(spec.matches.len().max(1));
    for (index, matcher) in spec.matches_or_any().enumerate() {
        let location = format!("{path}.match[{index}]");
        let scheme = spec.scheme(matcher);
        let compiled =
            CompiledMatch::compile(matcher, scheme, spec.raw_path, &location, violations);
        matches.extend(compiled);
    }
    matches
}

/// Hashes everything in a route that can change its responses.
fn hash_response_config(spec: &Route, policies: &RoutePolicies<'_>, config: &Config) -> u64 {
    let required: Vec<_> = policies
        .requirements
        .iter()
        .map(|required| (&required.spec.policies, required.is_partial))
        .collect();
    // A stored response records its upstream, but not its entry of `upstreams`. So weights are left
    // out only if the entries differ in nothing else.
    let has_only_weights = spec.upstreams.iter().all(|split| {
        split.respond.is_none()
            && split.when.is_none()
            && *split.request == RequestChanges::default()
            && *split.response == ResponseChanges::default()
    });
    let upstreams: Vec<_> = spec
        .upstreams
        .iter()
        .map(|split| {
            (
                &split.upstream,
                has_only_weights || split.weight > 0,
                &split.respond,
                &split.when,
                &*split.request,
                &*split.response,
            )
        })
        .collect();
    let site = spec.site.as_ref().and_then(|name| config.sites.get(name));
    let action = (
        &spec.upstream,
        upstreams,
        &spec.redirect,
        &spec.respond,
        &spec.compose,
        site.map(|entry| &*entry.spec),
    );
    let references = spec.secret_references();
    let names = references.iter().map(|secret| &secret.name);
    let revisions = secrets::revisions(names, &config.secrets);
    let json = serde_json::to_vec(&(&*spec.request, &*spec.response, action, required, revisions))
        .unwrap_or_default();
    SipHasher13::new().hash(&json)
}

impl Action {
    /// Compiles the action of the route at `path`. Returns `None` if it is invalid.
    fn compile(
        spec: &Route,
        path: &str,
        kinds: &PolicyKinds<'_>,
        violations: &mut Violations,
    ) -> Option<Self> {
        let has_upstream = spec.upstream.is_some() || !spec.upstreams.is_empty();
        let Route {
            redirect,
            respond,
            compose,
            site,
            ..
        } = spec;
        match (has_upstream, redirect, respond, compose, site) {
            (true, None, None, None, None) => Some(Self::Forward(Weighted::compile(spec))),
            (false, Some(redirect), None, None, None) => {
                let path = format!("{path}.redirect");
                let redirect =
                    CompiledRedirect::compile(redirect, spec.raw_path, &path, violations)?;
                Some(Self::Redirect(Box::new(redirect)))
            }
            (false, None, Some(respond), None, None) => {
                let is_type_added = fixed::adds_type(&spec.response);
                let fixed = CompiledResponse::compile(respond, is_type_added, path, violations)?;
                Some(Self::Respond(Box::new(fixed)))
            }
            (false, None, None, Some(compose), None) => {
                let path = format!("{path}.compose");
                let composition = Composition::compile(compose, spec, &path, kinds, violations)?;
                Some(Self::Compose(Box::new(composition)))
            }
            (false, None, None, None, Some(site)) => Some(Self::Site(Box::new(site.clone()))),
            _ => {
                let message = "must have exactly one of upstream, upstreams, redirect, respond, \
                               compose and site";
                violations.add(path.to_owned(), message.to_owned());
                None
            }
        }
    }

    /// Describes the destination.
    pub fn describe(&self) -> String {
        match self {
            Self::Forward(weighted) => weighted.describe(),
            Self::Redirect(redirect) => format!("redirect with {}", redirect.status.as_u16()),
            Self::Respond(response) => format!("respond with {}", response.status.as_u16()),
            Self::Compose(composition) => composition.describe(),
            Self::Site(name) => format!("serve the files of site {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn compile(text: &str) -> Result<CompiledRoute, Vec<Violation>> {
        let spec: Arc<Route> = Arc::new(serde_json::from_str(text).unwrap());
        let entry = Entry {
            created: Revision(1),
            changed: Revision(1),
            doc: text.as_bytes().into(),
            spec,
        };

        // The name of a policy begins with its type.
        let policies = entry.spec.policies.iter().filter_map(|name| {
            let docs = [
                ("ip", r#"{"type":"ip"}"#),
                ("api-key", r#"{"type":"api-key"}"#),
            ];
            let (_, doc) = docs
                .into_iter()
                .find(|(kind, _)| name.as_str().starts_with(kind))?;
            Some((model::Kind::Policy, name.as_str(), doc))
        });
        let config = testkit::config(&policies.collect::<Vec<_>>());
        let catalog = policies_standard::standard();
        let kinds = PolicyKinds::new(&catalog, &config);
        CompiledRoute::compile(
            &Name::new("r").unwrap(),
            &entry,
            &config.requirements,
            &kinds,
        )
    }

    #[test]
    fn requests_are_distributed_evenly_by_weight() {
        let text = r#"{"upstreams":[{"upstream":"a","weight":9},{"upstream":"b"},{"upstream":"c","weight":0}]}"#;
        let route = compile(text).unwrap();
        let Action::Forward(weighted) = &route.action else {
            panic!("not forwarded")
        };

        let picked: Vec<&str> = (0..1000)
            .map(|turn| weighted.pick(turn).unwrap().as_str())
            .collect();
        let count = |name| picked.iter().filter(|picked| **picked == name).count();
        assert!(
            (899..=901).contains(&count("a")) && count("c") == 0,
            "{}",
            count("a")
        );
        assert!(picked.chunks(20).all(|chunk| chunk.contains(&"b")));
        assert_eq!(
            route.action.describe(),
            "forward to a (weight 9), b (weight 1), c (weight 0)"
        );

        let none = compile(r#"{"upstreams":[{"upstream":"a","weight":0}]}"#).unwrap();
        let Action::Forward(weighted) = &none.action else {
            panic!("not forwarded")
        };
        assert_eq!(weighted.pick(1), None);
    }

    #[test]
    fn policies_run_in_the_order_of_the_catalog() {
        let route = compile(r#"{"upstream":"u","policies":["api-key-1","ip-2","ip-1"]}"#).unwrap();
        let names: Vec<&str> = route.policies.iter().map(Name::as_str).collect();
        assert_eq!(names, ["ip-2", "ip-1", "api-key-1"]);
    }

    #[test]
    fn all_violations_are_reported_at_once() {
        let text = r#"{"match":[{"path":{"exact":"x"}},{"path":{"exact":"/x"}}],"policies":["nope"],
            "request":{"host":"a b"},"respond":{"status":200}}"#;
        let paths: Vec<String> = compile(text)
            .unwrap_err()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        assert_eq!(
            paths,
            [
                "routes.r.match[0].path.exact",
                "routes.r.request.host",
                "routes.r.policies[0]"
            ]
        );
        assert_eq!(compile("{}").unwrap_err()[0].path, "routes.r");
        assert_eq!(
            compile(r#"{"upstream":"u","redirect":{}}"#).unwrap_err()[0].path,
            "routes.r"
        );
    }

    #[test]
    fn a_rewrite_replaces_the_prefix_of_the_selected_match() {
        let text = r#"{"upstream":"u","match":[{"path":{"prefix":"/a/"}},{"path":{"prefix":"/b/c"}}],
            "request":{"path":{"prefix":"/x"}}}"#;
        let route = compile(text).unwrap();
        let Some(NewTarget {
            path: Some(NewPath::Rewrite(rewrite)),
            ..
        }) = route.new_target()
        else {
            panic!("there is no new path")
        };
        assert_eq!(rewrite.apply("/a/1", route.prefix(0)), "/x/1");
        assert_eq!(rewrite.apply("/b/c", route.prefix(1)), "/x");
    }

    #[test]
    fn each_upstream_can_have_its_own_changes() {
        let text = r#"{"upstreams":[{"upstream":"a","weight":9},
            {"upstream":"b","request":{"headers":{"set":{"x-canary":"1"}}}}]}"#;
        let route = compile(text).unwrap();
        let Action::Forward(weighted) = &route.action else {
            panic!("not forwarded")
        };
        for (index, name) in weighted.upstreams().enumerate() {
            let is_changed = route
                .split_changes(index)
                .is_some_and(|split| !split.request.is_empty());
            assert_eq!(is_changed, name.as_str() == "b");
        }
        let plain = compile(r#"{"upstreams":[{"upstream":"a"},{"upstream":"b"}]}"#).unwrap();
        assert!(plain.split_changes(0).is_none());
    }
}
