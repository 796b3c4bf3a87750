//! The authorization phase, which runs a route's policies on a request.
//!
//! [`Flow::authorize`] builds the [`Exchange`], which is the request as policies see it.
//! [`run_policies`] calls each policy, and [`decide`] drives a policy that has to wait. The result
//! goes back to [`Flow::serve`].

use std::{borrow::Cow, cell::Cell, future::poll_fn, ptr, time::Duration};

use base::clock::Timestamp;
use gateway_core::{
    client::{client_address::ClientAddress, upload::Content},
    message::{
        body::ResponseBody, buffered::BufferError, matcher::Head, reason::Reason, refusal::Refusal,
    },
    support::timer::{self, Deadlines},
};
use gateway_routes::{Action, CompiledConfig, Matched};
use http::{Method, Response, request::Parts};
use model::{Code, Name};
use policy::{
    CompiledPolicy, Exchange, Stage, Verdict,
    caller::{Caller, HiddenCredentials},
    facts::RequestCopy,
    host::{GroupedPolicy, Resume, RoutedRequest},
    notes::{AcceptedIds, RefusalCause},
};
use upstream::retry::ClientMethod;

use super::{
    Flow, Rejection, RequestTarget, Start, background::RouteChain, client_body::Ending,
    decoded_size, owned_streams::CallerId, switches::LAST_STAGE_IN_MAINTENANCE,
};

/// The timeout for each wait of a policy.
const POLICY_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How many times one policy may wait or request the body, per request.
const WAITS_MAX: usize = 16;

/// The result of running a route's policies.
#[derive(Default)]
pub(super) struct Authorized {
    /// The response of a policy that answers the request.
    pub(super) response: Option<Box<Response<ResponseBody>>>,
    /// The query if a policy has changed it. The inner value is `None` if the policy has removed
    /// it.
    pub(super) changed_query: Option<Option<String>>,
    /// The path to forward, if a policy has rewritten it.
    pub(super) new_path: Option<String>,
    /// The caller, for the expressions of a composition.
    pub(super) caller: Option<Box<Caller<'static>>>,
    /// The credentials that policies have removed, for session affinity.
    pub(super) hidden: HiddenCredentials,
}

impl Authorized {
    /// Takes the changes of the policies out of an exchange. `query` is the client's query.
    #[inline]
    fn take_from(exchange: &mut Exchange<'_>, action: &Action, query: Option<&str>) -> Self {
        let mut authorized = Self {
            changed_query: changed_query(exchange.query.take(), query),
            new_path: exchange.new_path.take(),
            ..Self::default()
        };
        if let Some(caller) = &mut exchange.caller {
            if matches!(action, Action::Compose(_)) {
                authorized.caller = Some(Box::new(caller.detached()));
            }
            authorized.hidden = std::mem::take(&mut caller.hidden);
        }
        authorized
    }
}

impl Flow<'_> {
    /// Runs the policies of the route, until one answers or refuses the request. If the upstreams
    /// have conditions, stores the candidates in the extensions of `head`.
    pub(super) async fn authorize(
        &mut self,
        head: &mut Parts,
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
        client: &ClientAddress,
        start: Start,
    ) -> Result<Authorized, Rejection> {
        let route = matched.route;
        self.client = client.single();

        // With this, a policy can run the rest of the chain itself, as a background request.
        let remaining = RouteChain {
            services: self.services,
            connection: self.connection,
            compiled: self.compiled,
            matched,
            target,
            version: head.version,
            received: start.received,
            variant: Cell::new(self.variant),
        };
        let path = matched.path_for_policies(&target.path);
        let request = RoutedRequest {
            route: &route.name,
            method: &head.method,
            host: &target.host,
            path: &path,
            pattern: &route.matches[matched.index].path,
            query: target.query,
            headers: &mut head.headers,
            body: &mut self.upload,
            arrival: self.connection.arrival(),
            id: self.id,
            client: client.clone(),
            certificate: self
                .connection
                .certificate_for(&target.host, &self.compiled.certificates),
        };
        let mut exchange = Exchange::new(
            self.services.environment(self.compiled),
            request,
            &mut self.hooks,
        );
        exchange.remaining = &remaining;
        if let Some(caller) = start.caller {
            exchange.caller = Some(*caller);
        }
        exchange.received = remaining.received.as_deref();

        let is_in_maintenance = start.is_in_maintenance;
        // The iterator is large, so the future below only borrows it.
        let mut policies = policies_to_run(self.compiled, matched, start.after.as_ref(), &exchange)
            .filter(move |policy| {
                !is_in_maintenance
                    || policy.is_none_or(|policy| policy.stage <= LAST_STAGE_IN_MAINTENANCE)
            });
        let deadlines = &self.services.deadlines;
        let outcome = run_policies(
            deadlines,
            &mut policies,
            &mut exchange,
            |policy, decided, exchange| {
                record_decision(&mut self.ending, self.compiled, policy.name(), decided);
                if let Ok(Verdict::Wait(_) | Verdict::ReadBody(_) | Verdict::ReadBodyThen(..)) =
                    decided
                {
                    // The client may leave during the wait.
                    record_consumer(&mut self.ending, self.compiled, exchange, None);
                }
                if let Some(request) = &mut self.first_request {
                    request.note_decision(policy, exchange);
                }
            },
        )
        .await;

        self.variant = remaining.variant.get();
        record_chain(
            &mut self.ending,
            self.compiled,
            &mut exchange,
            outcome.as_ref().err(),
        );
        if let Some(facts) = route.expression_facts() {
            exchange.enter_route();
            self.request = Some(Box::new(RequestCopy::new(&exchange.view(), facts)));
        }

        // `Ok(None)` means that all policies have passed the request on.
        let mut outcome = outcome.map_err(|refused| Rejection::Refusal(refused.refusal));
        if let Some(conditions) = route.conditions()
            && matches!(outcome, Ok(None))
            && !is_in_maintenance
        {
            // Boxing keeps this rare step out of the future of every request.
            match Box::pin(self.services.find_candidates(conditions, &mut exchange)).await {
                Ok(candidates) => {
                    head.extensions.insert(candidates);
                }
                Err(rejection) => outcome = Err(rejection),
            }
        }

        // The response hooks need the caller even if the request is refused.
        let mut authorized = Authorized::take_from(&mut exchange, &route.action, target.query);
        self.caller = exchange.caller.take().map(CallerId::from);
        if let Some(method) = exchange.new_method.take() {
            replace_method(head, method);
        }
        authorized.response = outcome?;
        Ok(authorized)
    }

    /// Attributes a refusal or failure of the request to the policy that ran last, or whose hook
    /// did.
    #[cold]
    pub(super) fn blame_running_policy(&mut self) {
        let Some(matched) = self.matched else { return };
        for name in matched.policies() {
            if let Some(policy) = self.compiled.policies.get(name)
                && policy_id(policy) == self.hooks.running
            {
                self.ending.record.summary.set_policy(name);
                return;
            }
        }
    }
}

/// Sets the method that a policy has chosen, and keeps the client's method for the retry rules.
pub(super) fn replace_method(head: &mut Parts, method: Method) {
    let client_method = std::mem::replace(&mut head.method, method);
    head.extensions.insert(ClientMethod(client_method));
}

/// Identifies a policy within its compiled config by its address, which is stable while the request
/// holds the compiled config. A clone of the name would contend on its reference count.
fn policy_id(policy: &GroupedPolicy) -> usize {
    ptr::from_ref(policy).addr()
}

/// Records a result of a policy, and how long the policy has waited for it.
#[inline]
fn record_decision(
    ending: &mut Ending,
    compiled: &CompiledConfig,
    policy: &Name,
    decided: &Result<Verdict, Refusal>,
) {
    if let Some(began) = ending.wait_began.take() {
        let waited = timer::refresh().saturating_duration_since(began);
        ending.record.summary.add_wait(policy, waited);
    }

    // Only the result of the last policy counts.
    ending.denial = None;
    match decided {
        Ok(Verdict::Deny(reason, _)) => ending.denial = Some(*reason),
        Ok(Verdict::Wait(_)) => {
            // A cache waits for the target, so that time is not attributed to the policy.
            if let Some(waiting) = compiled.policies.get(policy)
                && waiting.stage != Stage::Cache
            {
                ending.wait_began = Some(timer::last());
            }
        }
        _ => {}
    }
}

/// Records the results of a policy chain: the refusal, the caller, the log fields and the cost.
#[inline]
fn record_chain(
    ending: &mut Ending,
    compiled: &CompiledConfig,
    exchange: &mut Exchange<'_>,
    refused: Option<&Refused<'_>>,
) {
    if let Some(policy) = refused.and_then(|refused| refused.policy) {
        ending.record.summary.set_policy(policy);
        if let Some(RefusalCause(cause)) = exchange.hooks.notes.get::<RefusalCause>() {
            ending.record.summary.set_cause(cause);
        }
    }
    if let Some(caller) = &exchange.caller
        && let Some(policy) = &caller.found_by
        && let Some(details) = &mut ending.record.details
    {
        details.auth = Some(policy.clone());
    }

    ending
        .record
        .take_policy_fields(&mut exchange.hooks.log_fields);
    ending.cost = exchange.hooks.cost().cloned();
    if let Some(AcceptedIds(ids)) = exchange.hooks.notes.get::<AcceptedIds>() {
        for id in ids {
            ending.record.summary.add_id(id);
        }
    }

    let verified = exchange.verified_consumer.filter(|_| refused.is_some());
    record_consumer(ending, compiled, exchange, verified);
}

/// Records the caller's consumer, or else `verified`, with its groups in the config. The groups of
/// a token are left out, because the config would not bound their combinations.
#[inline]
fn record_consumer(
    ending: &mut Ending,
    compiled: &CompiledConfig,
    exchange: &Exchange<'_>,
    verified: Option<&Name>,
) {
    let summary = &mut ending.record.summary;
    let caller = exchange.caller.as_ref();
    let identified = caller.and_then(|caller| caller.consumer.as_ref());
    let Some(consumer) = identified.or(verified) else {
        summary.clear_consumer();
        return;
    };

    summary.set_consumer(consumer);
    // A caller borrows the groups of its consumer, unless a token has added some.
    if identified.is_some()
        && let Some(Cow::Borrowed(groups)) = caller.map(|caller| &caller.groups)
    {
        summary.set_groups(groups);
    } else if let Some(entry) = compiled.config.consumers.get(consumer) {
        summary.set_groups(&entry.spec.groups);
    }
}

/// Returns a request's policies in order, or only the ones after `after`. A route added by the
/// gateway itself can inherit the early limits of another route. An item is `None` if the compiled
/// config lacks the policy.
fn policies_to_run<'p>(
    compiled: &'p CompiledConfig,
    matched: Matched<'p>,
    after: Option<&Name>,
    exchange: &Exchange<'_>,
) -> impl Iterator<Item = Option<&'p GroupedPolicy>> + use<'p> {
    let limiting_route = compiled.limiting_route(&Head {
        method: exchange.method,
        host: exchange.host,
        path: exchange.path,
        query: exchange.query.as_deref(),
        headers: &*exchange.headers,
        arrival: exchange.arrival,
    });
    let inherited_limits = limiting_route
        .into_iter()
        .flat_map(Matched::policies)
        // A team must not be able to block the logins and token requests of the platform.
        .filter(move |name| compiled.config.owner(name.as_str()).team().is_none())
        .filter_map(move |name| compiled.policies.get(name))
        .filter(|policy| policy.stage == Stage::EarlyLimit)
        .map(|policy| Some(&**policy));

    let skipped = match after {
        Some(after) => matched.policies().take_while(|name| *name != after).count() + 1,
        None => 0,
    };
    let route_policies = matched
        .policies()
        .skip(skipped)
        .map(move |name| compiled.policies.get(name).map(|policy| &**policy));
    inherited_limits.chain(route_policies)
}

/// Returns the query if policies have changed it. The inner value is `None` if they have removed
/// it.
pub(super) fn changed_query(
    query: Option<Cow<'_, str>>,
    before: Option<&str>,
) -> Option<Option<String>> {
    // Only a changed query is owned.
    match query {
        Some(Cow::Owned(query)) => Some(Some(query)),
        None if before.is_some() => Some(None),
        _ => None,
    }
}

/// A refused request.
pub(crate) struct Refused<'p> {
    /// The policy that has refused the request. `None` if a policy is missing.
    pub(super) policy: Option<&'p Name>,
    pub(crate) refusal: Refusal,
}

impl Refused<'_> {
    fn missing_policy() -> Self {
        let text = "The gateway can't serve this route. Try again later.";
        Self {
            policy: None,
            refusal: Refusal::new(Code::Unavailable, Reason::Internal, text),
        }
    }
}

/// Runs policies on a request until one answers or refuses it. Returns the response of the policy
/// that answers. `observe` sees each result of a policy, before shadow mode applies to it.
pub(crate) async fn run_policies<'p, 'e>(
    deadlines: &Deadlines,
    policies: impl Iterator<Item = Option<&'p GroupedPolicy>>,
    exchange: &mut Exchange<'e>,
    mut observe: impl FnMut(&CompiledPolicy, &Result<Verdict, Refusal>, &mut Exchange<'e>),
) -> Result<Option<Box<Response<ResponseBody>>>, Refused<'p>> {
    for policy in policies {
        // Fail closed: a route is never served without all its policies.
        let grouped = policy.ok_or_else(Refused::missing_policy)?;
        exchange.hooks.running = policy_id(grouped);

        let policy = grouped.for_groups(exchange.groups());
        let policy_name = || policy.name().as_str();
        let snapshot = policy.snapshot(exchange);
        let hidden_caller = policy.enter(exchange);
        let mut step = |exchange: &mut Exchange<'e>, resume: Option<Resume>| {
            let decided = match resume {
                Some(resume) => resume(exchange),
                None => policy.inner().request(exchange),
            };
            observe(policy, &decided, exchange);
            policy.conclude(decided, exchange)
        };

        // Most policies decide at once. Only a policy that waits needs a boxed future.
        let decided = match panics::with_label("policy", policy_name, || step(exchange, None)) {
            Ok(Verdict::Pass) => Ok(None),
            Ok(Verdict::Respond(response) | Verdict::Deny(_, response)) => Ok(Some(response)),
            Ok(wait) => {
                // Earlier limits get no refund once a policy does work for the request. A limit
                // that only waits for other nodes does no such work.
                let is_waiting_limit =
                    policy.declaration().refunds_earlier_limits && matches!(wait, Verdict::Wait(_));
                if !is_waiting_limit {
                    exchange.hooks.settle_charges();
                }
                let mut deciding = Box::pin(decide(deadlines, exchange, wait, step));
                poll_fn(|cx| {
                    panics::with_label("policy", policy_name, || deciding.as_mut().poll(cx))
                })
                .await
            }
            Err(refusal) => Err(refusal),
        };
        if let Some(caller) = hidden_caller {
            exchange.caller = Some(*caller);
        }
        if let Some(snapshot) = snapshot {
            snapshot.note_changes(policy.declaration(), exchange);
        }

        let response = decided.map_err(|refusal| Refused {
            policy: Some(policy.name()),
            refusal,
        })?;
        if response.is_some() {
            return Ok(response);
        }
    }
    Ok(None)
}

/// Drives a policy until it decides, performing each operation that it waits for. Returns the
/// response if the policy answers the request. After each wait, `step` runs the policy's
/// continuation ([`Resume`]), or calls the policy again if there is none.
pub(super) async fn decide<'e>(
    deadlines: &Deadlines,
    exchange: &mut Exchange<'e>,
    mut verdict: Verdict,
    mut step: impl FnMut(&mut Exchange<'e>, Option<Resume>) -> Result<Verdict, Refusal>,
) -> Result<Option<Box<Response<ResponseBody>>>, Refusal> {
    for _ in 0..WAITS_MAX {
        let resume = match verdict {
            Verdict::Pass => return Ok(None),
            Verdict::Respond(response) | Verdict::Deny(_, response) => return Ok(Some(response)),
            Verdict::Wait(waiting) => match deadlines.within(POLICY_WAIT_TIMEOUT, waiting).await {
                Some(resume) => Some(resume),
                None => break,
            },
            Verdict::ReadBody(bytes_max) => {
                read_body(exchange, bytes_max).await?;
                None
            }
            Verdict::ReadBodyThen(bytes_max, resume) => {
                read_body(exchange, bytes_max).await?;
                Some(resume)
            }
        };
        exchange.resumed_at = Some(Timestamp::now());
        verdict = step(exchange, resume)?;
    }

    // A wait has timed out, or the policy has waited too often.
    let text = "The request could not be checked in time. Try again later.";
    Err(Refusal::new(Code::Timeout, Reason::PolicyTimeout, text))
}

/// Buffers up to `bytes_max` bytes of the request body for a policy.
async fn read_body(exchange: &mut Exchange<'_>, bytes_max: usize) -> Result<(), Refusal> {
    let announced_bytes = exchange.content_length().unwrap_or(0);
    let Some(body) = exchange.body else {
        return Ok(());
    };
    if !matches!(body.content(bytes_max), Content::Whole(_)) {
        // Unauthenticated clients may send their bodies slowly, so they get only a part of the
        // memory.
        let memory = exchange
            .memory
            .reserve_for(exchange.client.single(), exchange.caller.is_some());
        let read = body.read(bytes_max, memory).await;

        if read == Err(BufferError::NoMemory) && exchange.client.single().is_some() {
            let known_bytes = announced_bytes.max(body.beginning().len() as u64);
            let share = exchange.memory.bytes_per_network() as u64;
            if known_bytes.min(bytes_max as u64) > share {
                return Err(exceeds_share(share));
            }
        }
        read.map_err(|error| unreadable(error, body.progress().exceeded()))?;
    }
    decoded_size::check(body, exchange.headers, bytes_max).await
}

/// Returns the refusal for a body that exceeds its network's share of the memory by itself. A 503
/// would make the client retry in vain.
fn exceeds_share(bytes_max: u64) -> Refusal {
    let mut refusal = Refusal::body_too_large(bytes_max);
    let hint = " That is a quarter of the gateway's setting `body_memory`.";
    refusal.detail.to_mut().push_str(hint);
    refusal
}

/// Returns the refusal for an unreadable request body. `exceeded` is the size limit that the body
/// exceeded, if any.
pub(super) fn unreadable(error: BufferError, exceeded: Option<u64>) -> Refusal {
    match (error, exceeded) {
        (_, Some(bytes_max)) => Refusal::body_too_large(bytes_max),
        (BufferError::NoMemory, None) => Refusal::no_memory("to read the request's body"),
        (_, None) => Refusal::new(Code::Invalid, Reason::Invalid, "The body is incomplete."),
    }
}
