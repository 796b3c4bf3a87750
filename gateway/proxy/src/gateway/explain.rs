//! Dry-runs the policies of a route on a request, and explains their decisions. Nothing is counted
//! or sent to targets.

mod switches;

use std::{borrow::Cow, iter, mem, pin::Pin, time::Duration};

use base::{address_set::AddressSet, cidr::Cidr};
use bytes::Bytes;
use gateway_core::{
    client::{client_address::ClientAddress, upload::Upload},
    message::{error::ErrorResponse, reading::Reading, reason::Reason, refusal::Refusal},
    support::{
        memory::Memory,
        timer::{self, Deadlines},
    },
};
use gateway_routes::{
    CompiledConfig, Matched, explain::ParsedRequest, protected_headers::DropReason,
};
use http::{HeaderMap, HeaderValue, Request};
use model::{
    Kind, Name, Visibility,
    api::{ExplainRequest, ExplainedCaller, ExplainedPolicy, Explanation, PolicyResult},
    cluster::Role,
    credential,
    route::Scheme,
};
use policy::{
    CompiledPolicy, Declaration, Exchange, Explain, Purpose, Stage, Verdict,
    caller::{Caller, CallerFact},
    host::{Compiler, Environment, GroupedPolicy, HookQueue, RoutedRequest, take_private_cookies},
    outbound::{Outbound, Outcome},
    remaining_chain::{BackgroundRequest, Effect, RemainingChain},
};
use tokio::{runtime::Handle, time::Instant};
use traffic::Variant;

use crate::{proxy::authorize::run_policies, settings::Settings};

/// The total timeout for all policies of a route.
const POLICIES_TIMEOUT: Duration = Duration::from_secs(2);
/// The simulated peer address. It is the client address unless `X-Forwarded-For` is set.
const PEER: [u8; 4] = [127, 0, 0, 1];

/// Explains which route matches a request, why the others do not, and what the route's policies
/// decide. Must run on a thread that may block.
pub(super) fn explain(
    compiled: &CompiledConfig,
    settings: &Settings,
    request: &ExplainRequest,
    role: Role,
    visibility: &Visibility,
) -> Explanation {
    let mut explanation = compiled.explain_for(request, role, visibility);
    let is_route_visible = explanation
        .route
        .as_ref()
        .is_some_and(|name| visibility.includes(name.as_str()));
    if is_route_visible && explanation.tcp_route.is_none() && explanation.refused.is_none() {
        explain_policies(compiled, settings, request, &mut explanation);
    }
    switches::explain(compiled, settings, request, visibility, &mut explanation);

    // About a policy of the platform, a team learns only the decision.
    for policy in &mut explanation.policies {
        if !visibility.includes(policy.name.as_str()) {
            policy.why = None;
            policy.caller = None;
        }
    }

    if !role.may_see_values() {
        let reasons = explanation
            .policies
            .iter_mut()
            .filter_map(|policy| policy.why.as_mut());
        for why in reasons {
            *why = credential::hide_in_urls(why);
        }
    }
    explanation
}

/// Adds the dropped headers, the decisions of the policies, and the choice of a canary.
fn explain_policies(
    compiled: &CompiledConfig,
    settings: &Settings,
    request: &ExplainRequest,
    explanation: &mut Explanation,
) {
    let Ok(mut parsed) = ParsedRequest::read(request, &compiled.limits) else {
        return;
    };
    let mut hooks = HookQueue::default();
    if let Some(cookies) = take_private_cookies(&mut parsed.headers, &compiled.private_cookies) {
        hooks.notes.insert(cookies);
    }
    compiled
        .protected_headers
        .clean_simulated(&mut parsed.headers);
    let Ok((matched, path)) = compiled.find(&parsed.head(), &parsed.path, &mut Reading::default())
    else {
        return;
    };
    // Paths that a policy type serves itself are not dry-run.
    if compiled.catalog.has_path(&path) {
        return;
    }

    if let Some(scope) = compiled.preflight_scope(&parsed.head(), matched) {
        hooks.notes.insert(scope);
    }

    let path = matched.path_for_policies(&path).into_owned();
    for name in compiled.drop_set_headers(matched, &mut parsed.headers) {
        explanation.add_dropped_header(name.as_str(), DropReason::SetByConfig.describe());
    }
    if !settings.limits.underscores_in_headers {
        for name in compiled.drop_punctuated(matched, &parsed.method, &mut parsed.headers) {
            explanation.add_dropped_header(name.as_str(), DropReason::Punctuation.describe());
        }
    }

    let route = matched.route;
    let is_redirected =
        route.https_redirect && parsed.arrival.scheme(&parsed.headers) == Scheme::Http;
    let canary = if is_redirected { None } else { route.canary() };
    if explanation.policies.is_empty() && canary.is_none() {
        return;
    }

    let dry_run = PolicyDryRun {
        compiled,
        settings,
        body: &request.body,
        deadline: Instant::now() + POLICIES_TIMEOUT,
    };
    let running = dry_run.run(&parsed, &path, matched, hooks, &mut explanation.policies);
    let variant = Handle::current().block_on(running);
    if let Some(canary) = canary {
        explanation.action = Some(canary.describe(compiled, variant, &route.action.describe()));
    }
}

/// Returns the client of a request with these headers. The simulated peer counts as a trusted
/// proxy, so that `X-Forwarded-For` can set the client.
fn simulated_client(settings: &Settings, headers: &HeaderMap) -> ClientAddress {
    let mut proxies = settings.options.trusted_proxies.clone();
    proxies.extend("127.0.0.0/8".parse::<Cidr>().ok());
    ClientAddress::behind(PEER.into(), headers, &AddressSet::from_iter(proxies))
}

/// Runs the policies of one request.
struct PolicyDryRun<'p> {
    compiled: &'p CompiledConfig,
    settings: &'p Settings,
    body: &'p str,
    deadline: Instant,
}

/// The parts of a request that policies change.
struct RequestSnapshot<'a> {
    headers: HeaderMap,
    query: Option<Cow<'a, str>>,
    caller: Option<Caller<'a>>,
}

impl<'a> RequestSnapshot<'a> {
    fn copy(exchange: &Exchange<'a>) -> Self {
        Self {
            headers: exchange.headers.clone(),
            query: exchange.query.clone(),
            caller: exchange.caller.clone(),
        }
    }

    /// Exchanges the snapshot with the state of the request. A second call undoes this.
    fn swap(&mut self, exchange: &mut Exchange<'a>) {
        mem::swap(&mut self.headers, exchange.headers);
        mem::swap(&mut self.query, &mut exchange.query);
        mem::swap(&mut self.caller, &mut exchange.caller);
    }
}

/// An `Outbound` that never sends a request.
struct NullOutbound;

impl Outbound for NullOutbound {
    fn send(&self, _: &Name, _: Request<Bytes>) -> Pin<Box<dyn Future<Output = Outcome>>> {
        Box::pin(async { Err(Reason::NoTarget) })
    }
}

/// A chain that shows the declarations of a request's policies, and runs nothing.
struct DeclaredChain<'p> {
    compiled: &'p CompiledConfig,
    matched: Matched<'p>,
}

impl RemainingChain for DeclaredChain<'_> {
    fn effect(&self, _: &Name, _: &Exchange<'_>) -> Effect {
        Effect::default()
    }

    fn for_each_declaration(&self, visit: &mut dyn FnMut(&Declaration)) {
        for declaration in self.compiled.declarations(self.matched) {
            visit(declaration);
        }
    }

    fn has_login(&self) -> bool {
        false
    }

    fn run(&self, _: BackgroundRequest) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async {})
    }
}

impl PolicyDryRun<'_> {
    /// Runs the policies in their order until one ends the request. Returns the version that
    /// would get the request, if the route has a canary.
    async fn run(
        &self,
        request: &ParsedRequest,
        path: &str,
        matched: Matched<'_>,
        mut hooks: HookQueue,
        policies: &mut [ExplainedPolicy],
    ) -> Variant {
        let mut headers = request.headers.clone();
        let id = HeaderValue::from_static("explain");
        let memory = Memory::new(self.settings.limits.body_memory);
        let mut body =
            (!self.body.is_empty()).then(|| Upload::from_bytes(self.body.to_owned().into()));

        let routed = RoutedRequest {
            route: &matched.route.name,
            method: &request.method,
            host: &request.host,
            path,
            pattern: &matched.route.matches[matched.index].path,
            query: request.query.as_deref(),
            client: simulated_client(self.settings, &headers),
            headers: &mut headers,
            body: &mut body,
            arrival: request.arrival,
            id: &id,
            certificate: None,
        };
        let environment = Environment {
            directory: self.compiled,
            outbound: &NullOutbound,
            freshness: &self.settings.freshness,
            rates: &self.settings.rate_limits,
            memory: &memory,
        };
        let remaining = DeclaredChain {
            compiled: self.compiled,
            matched,
        };
        let mut exchange = Exchange::new(environment, routed, &mut hooks);
        exchange.remaining = &remaining;

        self.check_all(policies, &mut exchange).await;
        match matched.route.canary() {
            Some(canary) => canary.choose_for(self.compiled, &exchange),
            None => Variant::None,
        }
    }

    /// Records the decision of each policy, or why the policy did not run.
    async fn check_all(&self, policies: &mut [ExplainedPolicy], exchange: &mut Exchange<'_>) {
        let mut unchecked: Vec<Name> = Vec::new();
        let mut has_ended = false;
        for policy in policies {
            if has_ended {
                policy.result = PolicyResult::NotReached;
                continue;
            }
            let compiled = self.compiled.policies.get(&policy.name);
            let is_ban = compiled.is_some_and(|policy| policy.declaration().failures.is_some());
            let explain = if is_ban || self.compiled.is_closed(Kind::Policy, &policy.name) {
                Some(Explain::Run)
            } else {
                self.compiled
                    .catalog
                    .get(&policy.kind)
                    .map(|kind| kind.explain)
            };
            match explain {
                Some(Explain::Run) => self.check(policy, exchange).await,
                Some(Explain::Unable(why)) => policy.why = Some(why.to_owned()),
                Some(Explain::Skip) | None => continue,
            }

            match policy.result {
                PolicyResult::NotChecked => unchecked.push(policy.name.clone()),
                PolicyResult::Refuses | PolicyResult::Answers => has_ended = true,
                _ => {}
            }

            // A policy that was not checked might have identified the caller.
            if let Some(first) = unchecked.first()
                && is_refused_for_caller(policy)
            {
                let why = policy.why.get_or_insert_default();
                why.push_str(&format!(
                    ". `{first}` was not checked, and may find another caller"
                ));
            }
        }
    }

    /// Runs one policy, and records its decision.
    async fn check<'e>(&self, explained: &mut ExplainedPolicy, exchange: &mut Exchange<'e>) {
        let Some(policy) = self.compile(&explained.name) else {
            return;
        };
        let mut before = RequestSnapshot::copy(exchange);
        // A policy in shadow mode objects, but lets the request pass.
        let mut objection = None;
        let observe = |policy: &CompiledPolicy,
                       decided: &Result<Verdict, Refusal>,
                       exchange: &mut Exchange<'e>| {
            objection = match decided {
                // The policy has not decided yet.
                Ok(Verdict::Wait(_) | Verdict::ReadBody(_) | Verdict::ReadBodyThen(..)) => return,
                Ok(Verdict::Pass | Verdict::Respond(_)) => None,
                Ok(Verdict::Deny(reason, _)) | Err(Refusal { reason, .. }) => Some(*reason),
            };
            // The policy explains the request as it was before the policy's own changes.
            before.swap(exchange);
            explained.why = explain_decision(policy, exchange, decided.as_ref().err());
            before.swap(exchange);
        };

        // Nothing ticks these deadlines. They only need the present time, so that none has passed.
        timer::refresh();
        let deadlines = Deadlines::default();
        let running = run_policies(&deadlines, iter::once(Some(&policy)), exchange, observe);
        let Ok(outcome) = tokio::time::timeout_at(self.deadline, running).await else {
            // Undo the changes of the policy that timed out.
            before.swap(exchange);
            let why = match policy.stage {
                Stage::Authenticate => "the identity provider has not answered within 2 s",
                _ => "the check has taken more than 2 s",
            };
            explained.why = Some(why.to_owned());
            return;
        };

        match (outcome, objection) {
            (Ok(None), None) => {
                let caller = exchange.caller.as_ref().map(describe_caller);
                let is_new = caller != before.caller.as_ref().map(describe_caller);
                explained.result = PolicyResult::Passes;
                explained.caller = if is_new { caller } else { None };
            }
            (Ok(None), Some(reason)) => {
                explained.result = PolicyResult::WouldRefuse;
                explained.reason = Some(reason.as_str().to_owned());
            }
            (Ok(Some(response)), reason) => {
                explained.result = PolicyResult::Answers;
                explained.reason = reason.map(|reason| reason.as_str().to_owned());
                explained.status = Some(response.status().as_u16());
            }
            (Err(refused), _) => record_refusal(explained, refused.refusal),
        }
    }

    /// Compiles a separate instance of a policy, so that the live counters are not affected.
    fn compile(&self, name: &Name) -> Option<GroupedPolicy> {
        let config = self.compiled.config();
        let compiler = Compiler {
            purpose: Purpose::Explain,
            ..self.compiled.compiler(config)
        };
        let spec = &config.policies.get(name)?.spec;
        if self.compiled.is_closed(Kind::Policy, name) {
            return Some(GroupedPolicy::closed(name, spec, compiler));
        }
        GroupedPolicy::build(name, spec, None, compiler).ok()
    }
}

/// True if the policy has objected for a reason that depends on who the caller is.
fn is_refused_for_caller(policy: &ExplainedPolicy) -> bool {
    let reason = policy.reason.as_deref();
    reason == Some(Reason::RuleDenied.as_str()) || reason == Some(Reason::ScopeMissing.as_str())
}

fn record_refusal(explained: &mut ExplainedPolicy, refusal: Refusal) {
    explained.result = PolicyResult::Refuses;
    explained.reason = Some(refusal.reason.as_str().to_owned());
    explained
        .why
        .get_or_insert_with(|| refusal.detail.to_string());
    let error = ErrorResponse::refusal(refusal.code, refusal.reason, refusal.detail, refusal.form);
    explained.status = Some(error.status.as_u16());
}

/// Returns a sentence about a policy's decision, or else the text of its refusal.
fn explain_decision(
    policy: &CompiledPolicy,
    exchange: &Exchange<'_>,
    refusal: Option<&Refusal>,
) -> Option<String> {
    let why = match refusal.map(|refusal| refusal.reason) {
        Some(Reason::Isolated) => Some(
            "this node was removed, or it is isolated and the policy has `on_partition: deny`"
                .to_owned(),
        ),
        // The refusal itself says why.
        Some(Reason::OriginDenied) => None,
        refused => policy.inner().explain(exchange, refused),
    };
    why.or_else(|| Some(refusal?.detail.to_string()))
}

fn describe_caller(caller: &Caller<'_>) -> ExplainedCaller {
    let text = |fact| Some(caller.fact(fact)?.to_text()?.into_owned());
    ExplainedCaller {
        consumer: caller.consumer.clone(),
        groups: caller.groups.to_vec(),
        key: caller.key.as_ref().and_then(|id| id.parse().ok()),
        issuer: text(CallerFact::Issuer),
        subject: text(CallerFact::Subject),
    }
}
