//! Policy `forward-auth`: delegates the decision to an external auth service.

mod auth_request;
mod cache;
mod spec;

use std::{sync::Arc, time::Duration};

use expression::{Template, Value};
use http::{HeaderName, HeaderValue, Response, StatusCode, Uri, header};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use model::{Kind, Name, policy::Reference, route::RouteTimeout};
use panics::Operation;
use policy::{
    BuildContext, BuildResult, Declaration, Exchange, Explain, Isolation, Policy, PolicyType,
    Reason, Refusal, ResponseBody, Review, Stage, Verdict, Violations,
    credential_source::CredentialSource,
    facts,
    message::{header_map::AppendLine, headers},
    outbound::Outcome,
    support::spawn,
};

use self::{
    cache::{Decisions, RequestDigest},
    spec::Spec,
};
use crate::identity::{self, ClaimedIdentity, Identity, WithShared};

/// The maximum size of an unwanted response body that is drained, so that the connection to the
/// service can be reused.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
/// The timeout for draining such a body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct ForwardAuth {
    identity: Identity,
    service: Service,
    /// The cache of approvals, if the policy has one.
    decisions: Option<Decisions>,
}

/// A shared handle to the policy. A waiting request holds it, because the compiled config may be
/// dropped first.
#[derive(Debug)]
pub(crate) struct ForwardAuthPolicy(Arc<ForwardAuth>);

/// The external auth service.
#[derive(Debug)]
struct Service {
    upstream: Name,
    uri: Uri,
    /// The request headers to send to the service. `None` sends all.
    send: Option<Vec<HeaderName>>,
    /// The headers to set in the request to the service.
    headers: Vec<(HeaderName, Template)>,
    /// The service's response headers to copy to the forwarded request.
    take: Arc<[HeaderName]>,
    /// The service's response headers to copy to the client's response.
    client_headers: Vec<HeaderName>,
    timeout: Duration,
}

/// The service's response data for an allowed request.
#[derive(Debug)]
struct Approval {
    /// The headers of the response that `take` names.
    taken: Vec<(HeaderName, HeaderValue)>,
    identity: ClaimedIdentity,
}

impl PolicyType for ForwardAuthPolicy {
    const NAME: &'static str = "forward-auth";
    const EXAMPLE: &'static str = "{upstream: login, take: [x-auth-request-user]}";
    const STAGE: Stage = Stage::Authenticate;
    const EXPLAIN: Explain = Explain::Unable("it would call an upstream: see `gwctl route try`");
    type Spec = WithShared<Spec>;

    fn build(WithShared(spec, shared): Self::Spec, context: BuildContext<'_>) -> BuildResult {
        let mut violations = Violations::default();
        let compiled = spec.compile(&mut violations);
        let identity = shared.compile(context.name, &mut violations);
        let (service, decisions) = violations.require(compiled)?;
        Ok(Arc::new(ForwardAuthPolicy(Arc::new(ForwardAuth {
            identity,
            service,
            decisions,
        }))))
    }

    fn refuses_in(WithShared(_, shared): &Self::Spec) -> Option<Isolation> {
        shared.refuses_in()
    }

    fn review(WithShared(spec, shared): &Self::Spec, review: &mut Review) {
        spec.review(&shared.named_claims(), review);
        shared.review(review);
    }

    fn references(WithShared(spec, _): &Self::Spec) -> Vec<Reference> {
        vec![Reference::new("upstream", Kind::Upstream, &spec.upstream)]
    }
}

impl Policy for ForwardAuthPolicy {
    fn declare(&self) -> Declaration {
        let Service {
            send,
            headers: service_headers,
            take,
            client_headers,
            ..
        } = &self.0.service;
        let sent = send
            .clone()
            .unwrap_or_else(|| vec![header::AUTHORIZATION, header::COOKIE]);
        let (credentials, reads): (Vec<_>, _) =
            sent.into_iter().partition(headers::identifies_client);
        let mut declaration = self.0.identity.declare(&[]);
        declaration.identity_headers.extend(take.iter().cloned());
        Declaration {
            reads,
            variables: service_headers
                .iter()
                .flat_map(|(_, template)| template.names())
                .cloned()
                .collect(),
            credentials: credentials
                .into_iter()
                .map(CredentialSource::Header)
                .collect(),
            // The service decides which credentials it needs.
            requires_credential: false,
            delegates_authentication: true,
            hides_credential: false,
            reads_content: true,
            response_headers: client_headers.clone(),
            ..declaration
        }
    }

    fn request(&self, exchange: &mut Exchange<'_>) -> Result<Verdict, Refusal> {
        let policy = self.0.clone();
        policy.identity.check_request(exchange, &[])?;
        // With method overrides or path parameters, targets can read the request in several ways.
        // The service must approve each of them.
        let readings = auth_request::readings(exchange)?;

        // Ambiguous requests skip the cache, whose key covers only the literal method and path.
        let decisions = policy.decisions.as_ref().filter(|_| readings.len() == 1);
        let mut digest = None;
        let mut calls = Vec::new();
        for (method, path) in readings {
            let values = policy.service.header_values(exchange, &method, &path)?;
            if let Some(decisions) = decisions {
                digest = decisions.digest(exchange, &values);
                if let Some(approval) = digest.and_then(|digest| decisions.get(&digest)) {
                    return policy.accept(exchange, &approval);
                }
            }

            let mut request = policy
                .service
                .auth_request(exchange, &method, &path, values)?;
            let timeout = policy.service.timeout;
            if timeout > spec::timeout_default() {
                // The upstream must not cancel a timeout that the user has raised.
                request.extensions_mut().insert(RouteTimeout {
                    request: Some(timeout),
                    attempt: None,
                });
            }
            calls.push(exchange.outbound.send(&policy.service.upstream, request));
        }

        Ok(Verdict::wait(async move {
            let outcome = tokio::time::timeout(policy.service.timeout, call_sequentially(calls))
                .await
                .unwrap_or(Err(Reason::ResponseTimeout));
            move |exchange: &mut Exchange<'_>| policy.decide(exchange, outcome, digest)
        }))
    }
}

/// Runs the calls in order and returns the first outcome that is not an approval. If all are
/// approved, returns the first response, without its body.
async fn call_sequentially(calls: Vec<impl Future<Output = Outcome>>) -> Outcome {
    let mut first = None;
    for call in calls {
        let mut response = call.await?;
        if !response.status().is_success() {
            return Ok(response);
        }
        let body = std::mem::replace(response.body_mut(), ResponseBody::empty());
        discard(body);
        first.get_or_insert(response);
    }
    first.ok_or(Reason::AuthUnavailable)
}

/// Drains a short body, so that the connection can be reused.
fn discard(body: ResponseBody) {
    if !body.is_end_stream() {
        spawn(Operation::Background, async move {
            // A long or slow body closes the connection instead.
            let drain = Limited::new(body, DRAIN_BYTES_MAX).collect();
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
        });
    }
}

impl ForwardAuth {
    /// Applies the service's response to the request. An approval may be cached under the digest.
    fn decide(
        &self,
        exchange: &mut Exchange<'_>,
        outcome: Outcome,
        digest: Option<RequestDigest>,
    ) -> Result<Verdict, Refusal> {
        match outcome {
            Ok(response) if response.status().is_success() => {
                let approval = Arc::new(self.read_approval(&response));
                let mut is_cacheable = true;
                for (name, value) in response.headers() {
                    if self.service.client_headers.contains(name) {
                        exchange
                            .hooks
                            .add_personal_header(name.clone(), value.clone());
                        // The cache does not store the headers for the client.
                        is_cacheable = false;
                    }
                }

                if is_cacheable
                    && let Some(decisions) = &self.decisions
                    && let Some(digest) = digest
                {
                    decisions.insert(digest, approval.clone());
                }
                self.accept(exchange, &approval)
            }
            Ok(mut response) if is_denial(response.status()) => {
                let is_upgrade = false;
                headers::clean_response(response.headers_mut(), is_upgrade);
                Ok(Verdict::Deny(Reason::RuleDenied, Box::new(response)))
            }
            Ok(_) | Err(_) => {
                let text =
                    "It can't be checked now whether the request is allowed. Try again later.";
                Err(Refusal::unverifiable(Reason::AuthUnavailable, text))
            }
        }
    }

    /// Extracts the caller's data from the service's response.
    fn read_approval(&self, response: &Response<ResponseBody>) -> Approval {
        let headers = response.headers();
        let mut taken = Vec::new();
        for name in &*self.service.take {
            for value in headers.get_all(name) {
                taken.push((name.clone(), value.clone()));
            }
        }

        let claims = self
            .service
            .take
            .iter()
            .filter_map(|name| Some((name.as_str(), facts::header(headers, name.as_str())?)));
        Approval {
            taken,
            // These claims come from headers, so they have no issuer.
            identity: self.identity.read(Value::object(claims), ""),
        }
    }

    fn accept(&self, exchange: &mut Exchange<'_>, approval: &Approval) -> Result<Verdict, Refusal> {
        exchange.remove_headers(&self.service.take);
        for (name, value) in &approval.taken {
            exchange.headers.append_line(name.clone(), value.clone());
        }
        self.identity
            .accept(exchange, &approval.identity, &[])
            .map_err(identity::denied)?;
        Ok(Verdict::Pass)
    }
}

/// True if the status is a deliberate denial, such as a redirect to a login page.
fn is_denial(status: StatusCode) -> bool {
    status.is_redirection() || status.is_client_error()
}

#[cfg(test)]
mod tests;
