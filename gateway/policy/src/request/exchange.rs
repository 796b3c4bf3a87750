//! The request as policies see it, and their decisions.

use std::{
    borrow::Cow,
    pin::Pin,
    sync::{Arc, LazyLock},
    time::Duration,
};

use base::{budget::Permit, clock::Timestamp};
use gateway_core::{
    client::{
        client_address::ClientAddress,
        forged,
        upload::{Content, Upload},
    },
    message::{
        body::ResponseBody, matcher::Arrival, pattern::PathPattern, reason::Reason,
        refusal::Refusal,
    },
    support::{freshness::ConfigFreshness, memory::Memory, rate_limits::RateLimits},
    tls::client::ClientCertificate,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use model::Name;

use crate::{
    Hooks, caller::Caller, directory::ScopedDirectory, notes::PrivateCookies, outbound::Outbound,
    remaining_chain::RemainingChain, stats::PolicyStats,
};

/// The header with the consumer's name for the target. If a client sends it, the header is removed,
/// also under its aliases.
pub const CONSUMER_HEADER: &str = "x-consumer";

/// A request after it was routed and before it is forwarded.
///
/// `headers` are the headers that will be forwarded. Hop-by-hop headers, `X-Forwarded-*` and
/// identity headers of the client were already removed.
pub struct Exchange<'a> {
    /// The API keys, consumers and groups of the running policy's owner.
    pub directory: ScopedDirectory<'a>,
    /// The name of the route.
    pub route: &'a Name,
    /// The method.
    pub method: &'a Method,
    /// If set, replaces the method when the request is forwarded.
    pub new_method: Option<Method>,
    /// If set, replaces the path when the request is forwarded, overriding the route's rewrite.
    pub new_path: Option<String>,
    /// The normalized host.
    pub host: &'a str,
    /// The normalized path.
    pub path: &'a str,
    /// The path pattern of the route that the request has matched.
    pub(crate) pattern: &'a PathPattern,
    /// The query as it will be forwarded, without the `?`.
    pub query: Option<Cow<'a, str>>,
    /// The headers as they will be forwarded.
    pub headers: &'a mut HeaderMap,
    /// The request as the client has sent it, if a policy of the route
    /// [needs that](crate::PolicyType::READS_RECEIVED_REQUEST). Always `None` in steps.
    pub received: Option<&'a ReceivedRequest>,
    /// The body, if the request has one.
    pub body: &'a mut Option<Upload>,
    /// The listener and connection by which the request arrived.
    pub arrival: Arrival,
    /// The id of the request.
    pub id: &'a HeaderValue,
    /// The client's address: the address of the connection, or the address that trusted proxies
    /// report.
    pub client: ClientAddress,
    /// The client's certificate, signed by an authority that the listener trusts.
    pub certificate: Option<&'a ClientCertificate>,
    /// The time at which the first policy began.
    pub now: Timestamp,
    /// When the last wait of any policy ended. `None` if none has waited. A
    /// client can make the wait for its body last for minutes.
    pub resumed_at: Option<Timestamp>,
    /// When a majority last confirmed that the served config is the newest.
    pub freshness: &'a ConfigFreshness,
    /// The counters of rate limits.
    pub rates: &'a Arc<RateLimits>,
    /// The memory budget for request bodies, and for trees that are built from them.
    pub memory: &'a Arc<Memory>,
    /// Sends requests of the gateway itself.
    pub outbound: &'a dyn Outbound,
    /// The rest of the policy chain, and the route's action.
    pub remaining: &'a dyn RemainingChain,
    /// The caller, once a policy has identified it.
    pub caller: Option<Caller<'a>>,
    /// The consumer whose credential a policy has verified, even if it then refuses the request.
    /// Only logs and statistics read it. Never set it from a claim that anybody can forge.
    pub verified_consumer: Option<&'a Name>,
    /// The response hooks, and resources that are held until the exchange ends.
    pub hooks: &'a mut Hooks,
    /// The body as JSON, once a policy has [loaded](Self::load_body) it.
    pub(super) parsed_body: Option<Box<ParsedBody>>,
    /// How the chain counts the decision of the running policy.
    pub(crate) counting: Counting,
}

/// The counters that get the decision of the running policy.
#[derive(Default)]
pub(crate) enum Counting {
    /// The counters of the running policy.
    #[default]
    Own,
    /// The counters of the policy to which the running policy has delegated.
    Delegate(Name, Arc<PolicyStats>),
    /// See [`Exchange::exempt_decision`].
    Exempt,
}

/// The result of parsing a request body.
pub(super) struct ParsedBody {
    /// The bytes that were parsed. A policy may have replaced the body since.
    pub(super) bytes: bytes::Bytes,
    pub(super) json: Result<expression::Value, expression::InvalidJson>,
    pub(super) _memory: Permit,
}

/// The head of a request before the gateway has changed it. It may have forged identity headers, so
/// it must never decide who the caller is.
#[derive(Debug)]
pub struct ReceivedRequest {
    /// All headers except the hop-by-hop headers.
    pub headers: HeaderMap,
    /// The query, without the `?`.
    pub query: Option<Box<str>>,
}

impl<'a> Exchange<'a> {
    /// Exempts the running policy's decision from its counters and from shadow mode. This is for
    /// requests that the policy does not judge now, such as those for its own routes.
    pub fn exempt_decision(&mut self) {
        self.counting = Counting::Exempt;
    }

    /// Checks that this node can know of revocations. Call this before you accept a credential.
    ///
    /// # Errors
    /// A 503 if this node was removed, or if no quorum has confirmed its config within `max_age`.
    pub fn check_freshness(&self, max_age: Option<Duration>) -> Result<(), Refusal> {
        if !self.freshness.is_stale(max_age) {
            return Ok(());
        }
        let text = "Credentials can't be checked at the moment. Try again later.";
        Err(Refusal::unverifiable(Reason::Isolated, text))
    }

    /// Records the caller that this policy has identified, and sends the consumer's name to the
    /// target.
    pub fn set_caller(&mut self, mut caller: Caller<'a>, policy: &Name) {
        caller
            .found_by
            .get_or_insert_with(|| policy.as_str().into());
        if let Some(consumer) = &caller.consumer
            && let Ok(value) = base::header_value::from_text(consumer.as_str())
        {
            let name = const { HeaderName::from_static(CONSUMER_HEADER) };
            self.headers.insert(name, value);
        }
        self.caller = Some(caller);
    }

    /// True if this policy is the first that has identified the caller.
    pub fn is_identified_by(&self, policy: &Name) -> bool {
        self.caller
            .as_ref()
            .is_some_and(|caller| caller.found_by.as_deref() == Some(policy.as_str()))
    }

    /// Removes these headers in every spelling, and trailers with these names. A policy calls this
    /// for each header that it may set, so that the target never gets a client-supplied value.
    /// The gateway then adds no value of its own to these headers.
    pub fn remove_headers(&mut self, names: &[HeaderName]) {
        self.hooks.overrides.include(names);
        if let Some(caller) = &mut self.caller {
            caller.hidden.forget(names);
        }
        forged::remove(self.headers, self.body.as_ref(), names);
    }

    /// Returns the headers together with the credentials that policies have
    /// [hidden](Caller::hidden).
    pub fn headers_with_credentials(&self) -> Cow<'_, HeaderMap> {
        match &self.caller {
            Some(caller) => caller.hidden.restore_headers(self.headers),
            None => Cow::Borrowed(self.headers),
        }
    }

    /// Returns the [private cookies](crate::PolicyType::PRIVATE_COOKIES) of the request, as a
    /// `Cookie` header. They must never reach an expression, a log or another server.
    pub fn private_cookies(&self) -> &HeaderMap {
        static NONE: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);
        match self.hooks.notes.get::<PrivateCookies>() {
            Some(PrivateCookies(cookies)) => cookies,
            None => LazyLock::force(&NONE),
        }
    }

    /// Returns the query together with the credentials that policies have [hidden](Caller::hidden).
    pub fn query_with_credentials(&self) -> Option<Cow<'_, str>> {
        match &self.caller {
            Some(caller) => caller.hidden.restore_query(self.query.as_deref()),
            None => self.query.as_deref().map(Cow::Borrowed),
        }
    }

    /// The groups of the caller. Empty as long as the caller is not known.
    pub fn groups(&self) -> &[Name] {
        self.caller.as_ref().map_or(&[], |caller| &*caller.groups)
    }

    /// Returns the request body if it has at most `bytes_max` bytes and a policy has buffered it
    /// with [`Verdict::ReadBody`].
    pub fn body_content(&self, bytes_max: usize) -> Content {
        match &*self.body {
            Some(body) => body.content(bytes_max),
            None => Content::Whole(bytes::Bytes::new()),
        }
    }
}

/// The decision of a policy, unless it is a [`Refusal`].
pub enum Verdict {
    /// The request continues with the next policy, and is then forwarded.
    Pass,
    /// The policy answers the request with this response.
    Respond(Box<Response<ResponseBody>>),
    /// The policy refuses the request with a response of its own, such as a redirect to a login
    /// page. It counts as a refusal with this reason, and shadow mode applies.
    Deny(Reason, Box<Response<ResponseBody>>),
    /// The policy waits for something, and then decides. See [`Verdict::wait`].
    Wait(Wait),
    /// The policy needs the request body. It is called again once up to this many bytes are
    /// buffered: see [`Exchange::body_content`]. Later policies and the target get the same bytes.
    ReadBody(usize),
    /// Like `ReadBody`, but resumes with this callback instead of calling the policy again.
    ReadBodyThen(usize, Resume),
}

/// A future whose output is the next decision of the policy.
pub(crate) type Wait = Pin<Box<dyn Future<Output = Resume>>>;

/// Decides about a request after a policy has waited.
pub type Resume = Box<dyn FnOnce(&mut Exchange<'_>) -> Result<Verdict, Refusal>>;

impl Verdict {
    /// Waits for a future that yields a closure. The closure gets the exchange, and decides about
    /// the request. The future can't borrow the exchange, so it owns its input.
    ///
    /// A wait may take 60 seconds. After that, the client gets 504.
    ///
    /// # Example
    ///
    /// This function asks an upstream for the consumer's plan, and forwards the plan in a header:
    ///
    /// ```
    /// use bytes::Bytes;
    /// use http::{HeaderName, HeaderValue, Request};
    /// use model::{Code, Name};
    /// use policy::{Exchange, Permit, Reason, Refusal, Verdict, outbound::Outcome};
    ///
    /// const PLAN: HeaderName = HeaderName::from_static("x-plan");
    /// const PLAN_BYTES_MAX: usize = 256;
    ///
    /// fn request(upstream: &Name, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
    ///     exchange.remove_headers(&[PLAN]);
    ///     let consumer = exchange.caller.as_ref().and_then(|caller| caller.consumer.as_ref());
    ///     let Some(consumer) = consumer else { return Ok(Verdict::Pass) };
    ///     let query = Request::get(format!("/plans/{consumer}")).body(Bytes::new());
    ///     let sent = exchange.outbound.send(upstream, query.map_err(|_| unavailable())?);
    ///     let memory = exchange.memory.reserve(exchange.client.single());
    ///     Ok(Verdict::wait(async move {
    ///         let plan = read_plan(sent.await, memory).await;
    ///         move |exchange: &mut Exchange<'_>| {
    ///             exchange.headers.insert(PLAN, plan.ok_or_else(unavailable)?);
    ///             Ok(Verdict::Pass)
    ///         }
    ///     }))
    /// }
    ///
    /// async fn read_plan(outcome: Outcome, memory: Permit) -> Option<HeaderValue> {
    ///     let response = outcome.ok().filter(|response| response.status().is_success())?;
    ///     let body = response.into_body().read(PLAN_BYTES_MAX, memory).await;
    ///     HeaderValue::from_bytes(body.content().ok()?.trim_ascii()).ok()
    /// }
    ///
    /// fn unavailable() -> Refusal {
    ///     let detail = "The plan can't be checked now.";
    ///     Refusal::new(Code::Unavailable, Reason::AuthUnavailable, detail)
    /// }
    /// ```
    pub fn wait<F, R>(future: F) -> Self
    where
        F: Future<Output = R> + 'static,
        R: FnOnce(&mut Exchange<'_>) -> Result<Self, Refusal> + 'static,
    {
        Self::Wait(Box::pin(async move { Box::new(future.await) as Resume }))
    }

    /// Buffers the body up to the given size, and then resumes with the callback.
    pub fn read_body(
        bytes_max: usize,
        resume: impl FnOnce(&mut Exchange<'_>) -> Result<Self, Refusal> + 'static,
    ) -> Self {
        Self::ReadBodyThen(bytes_max, Box::new(resume))
    }

    /// Answers the request with this response.
    pub fn respond(response: Response<ResponseBody>) -> Self {
        Self::Respond(Box::new(response))
    }
}
