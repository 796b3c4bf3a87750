//! The policies of a step: they see each of its requests before the target gets it, and each
//! response before expressions read it.

use std::{borrow::Cow, pin::pin, sync::Arc};

use bytes::Bytes;
use gateway_core::{
    client::upload::{RequestBody, Upload},
    message::{
        body::{BodyStream, ResponseBody, Unframed},
        changed_body, grpc, host,
        pattern::PathPattern,
        provenance::Provenance,
        reason::Reason,
    },
    support::timer::CoarseInstant,
};
use http::{Request, Response, header};
use model::Name;
use policy::{
    Exchange, ResponseFacts, ResponseStatus, StatusHistory,
    caller::Caller,
    host::{HookQueue, RoutedRequest},
};
use upstream::compiled::CompiledUpstream;

use super::{
    background::StepChain,
    failure::{Cause, StepFailure},
    send::{StepRequestState, Upstreams},
};
use crate::proxy::{
    authorize::{changed_query, replace_method, run_policies},
    forward::origin_form,
};

/// A request's starting point in its step's policy chain.
#[derive(Default)]
pub(super) struct Start {
    /// The policy after which to resume, or `None` to start with the first policy.
    pub(super) after: Option<Name>,
    /// The hooks of earlier policies.
    pub(super) hooks: HookQueue,
}

/// The result of running the policies of a step on a request.
enum PolicyOutcome {
    /// The target gets this request.
    Request(Box<Request<RequestBody>>),
    /// A policy has answered the request.
    Response(Box<Response<ResponseBody>>),
}

/// A response, or why there is none.
type Outcome = Result<Response<ResponseBody>, StepFailure>;

impl Upstreams<'_> {
    /// Sends a request through its step's policies, and returns the response after their hooks.
    pub(super) async fn pass_policies(
        &self,
        upstream: &Arc<CompiledUpstream>,
        request: Box<Request<RequestBody>>,
        mut start: Start,
        sending: &mut StepRequestState,
    ) -> Result<Response<Bytes>, StepFailure> {
        let ends_at = sending.ends_at;
        let secrets = &mut start.hooks.secrets;
        *secrets = self.composition.steps[sending.step].secrets.clone();
        secrets.headers.extend_from_slice(self.secret_headers);

        // A cache can wait for another request's response, which has a different deadline.
        let running = self.run_policies(sending.step, request, &mut start);
        let policy_outcome = self.with_deadline(ends_at, running).await;
        let is_from_policy = matches!(policy_outcome, Ok(PolicyOutcome::Response(_)));
        let (outcome, received_bytes) = match policy_outcome {
            Ok(PolicyOutcome::Response(response)) => (Ok(*response), 0),
            Ok(PolicyOutcome::Request(request)) => {
                match self.receive(upstream, request, sending).await {
                    Ok(mut response) => {
                        start.hooks.secrets.remove_from_urls(response.headers_mut());
                        let received_bytes = response.body().len();
                        (Ok(response.map(ResponseBody::full)), received_bytes)
                    }
                    Err(failure) => (Err(failure), 0),
                }
            }
            Err(failure) => (Err(failure), 0),
        };

        let changing = self.change_response(outcome, start.hooks, is_from_policy);
        let response = self.with_deadline(ends_at, changing).await;
        // Hooks may have replaced the body, so the final body is counted instead of the received
        // one.
        self.budget.release(received_bytes);

        let (head, body) = response?.into_parts();
        let body = match body.content().ok().cloned() {
            Some(content) => {
                self.budget.spend(content.len())?;
                content
            }
            None => self.with_deadline(ends_at, self.budget.read(body)).await?,
        };
        Ok(Response::from_parts(head, body))
    }

    /// Runs `work`, and fails with a timeout if it is not complete at `ends_at`.
    async fn with_deadline<T>(
        &self,
        ends_at: Option<CoarseInstant>,
        work: impl Future<Output = Result<T, StepFailure>>,
    ) -> Result<T, StepFailure> {
        let done = self.services.deadlines.until(ends_at, pin!(work)).await;
        done.unwrap_or_else(|| Err(Cause::Gateway(Reason::RequestTimeout).into()))
    }

    /// Sends a request to a target and buffers the whole response, so that a cache can also replace
    /// a truncated one.
    async fn receive(
        &self,
        upstream: &Arc<CompiledUpstream>,
        request: Box<Request<RequestBody>>,
        sending: &mut StepRequestState,
    ) -> Result<Response<Bytes>, StepFailure> {
        let (mut head, mut body) = self.forward(upstream, request, sending).await?.into_parts();
        head.extensions.insert(Provenance::from(body.fingerprint()));
        if body.ends_with_connection() {
            head.extensions.insert(Unframed);
        }
        let (body, trailers) = self.budget.read_with_trailers(body).await?;
        grpc::copy_status(&trailers, &mut head.headers);
        Ok(Response::from_parts(head, body))
    }

    /// Runs the policies of a step on a request. They register hooks for the response.
    async fn run_policies(
        &self,
        step: usize,
        request: Box<Request<RequestBody>>,
        start: &mut Start,
    ) -> Result<PolicyOutcome, StepFailure> {
        let (mut head, body) = request.into_parts();
        let mut upload = match body {
            RequestBody::Full(Some(bytes)) => Some(Upload::from_bytes(bytes)),
            _ => None,
        };

        // The ETag may come from an earlier step with a `transform`.
        changed_body::restore_if_match(&mut head.headers);
        let host = head
            .headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok())
            .and_then(host::canonical)
            .map(Cow::into_owned);
        let remaining = StepChain {
            upstreams: self,
            step,
            path: head.uri.path(),
        };
        let request = RoutedRequest {
            route: &self.route.name,
            method: &head.method,
            host: host.as_deref().unwrap_or_default(),
            path: head.uri.path(),
            // Path variables belong to the client's path, so the step's path has none.
            pattern: &PathPattern::ANY,
            query: head.uri.query(),
            headers: &mut head.headers,
            body: &mut upload,
            arrival: self.connection.arrival(),
            id: self.id,
            client: self.client.clone(),
            certificate: self.connection.certificate(),
        };
        let mut exchange = Exchange::new(
            self.services.environment(self.compiled),
            request,
            &mut start.hooks,
        );

        // The hidden credentials belong to the client's request, not to the step's request.
        let caller = self.caller.map(|caller| Caller {
            hidden: Default::default(),
            ..caller.clone()
        });
        exchange.remaining = &remaining;
        exchange.caller = caller;

        let names = self.composition.steps[step].policies_after(start.after.as_ref());
        let policies = names
            .iter()
            .map(|name| self.compiled.policies.get(name).map(|policy| &**policy));
        let deadlines = &self.services.deadlines;
        let answered = run_policies(deadlines, policies, &mut exchange, |_, _, _| ()).await;
        if let Some(response) = answered.map_err(|refused| Cause::Policy(refused.refusal.reason))? {
            return Ok(PolicyOutcome::Response(response));
        }

        let changed_query = changed_query(exchange.query.take(), head.uri.query());
        let new_method = exchange.new_method.take();
        let new_path = exchange.new_path.take();
        if start.hooks.needs_whole_body(None) {
            changed_body::remove_byte_range(&mut head.headers);
        }
        if let Some(method) = new_method {
            replace_method(&mut head, method);
        }
        if changed_query.is_some() || new_path.is_some() {
            let query = changed_query.unwrap_or_else(|| head.uri.query().map(str::to_owned));
            let path = new_path.as_deref().unwrap_or(head.uri.path());
            head.uri = origin_form(path, query.as_deref())?;
        }

        let body = upload.as_mut().map_or(RequestBody::Empty, Upload::take);
        let request = Request::from_parts(head, body);
        Ok(PolicyOutcome::Request(Box::new(request)))
    }

    /// Lets the policies of a step change a response. They see a failure as a response with the
    /// status that the client would get, which a cache can replace by a stale one.
    async fn change_response(
        &self,
        outcome: Outcome,
        mut hooks: HookQueue,
        mut is_from_policy: bool,
    ) -> Outcome {
        let mut response;
        let mut failure = None;
        // The error code that hooks see. It can be set without `failure`, for a target's own error.
        let mut problem = None;
        match outcome {
            Ok(received) => response = received,
            Err(failed) => {
                response = failure_response(&failed);
                problem = Some(failed.logged_reason());
                failure = Some(failed);
            }
        }

        let mut statuses = StatusHistory::default();
        while let Some(hook) = hooks.next(&mut response) {
            let is_failure = matches!(
                failure,
                Some(StepFailure {
                    cause: Cause::Gateway(_),
                    ..
                })
            );
            let reason = failure.as_ref().map(StepFailure::reason);
            let facts = ResponseFacts {
                reason,
                replaced: statuses.record(ResponseStatus::new(&response, reason)),
                is_from_policy,
                is_failure,
                ..self.services.facts(self.id, problem)
            };
            let client = (self.client.single(), self.caller.is_some());
            let changing = self
                .services
                .change_response(hook, &mut response, &facts, client);
            match changing.await {
                Ok(()) if facts.has_recovered.get() => {
                    failure = None;
                    problem = None;
                    is_from_policy = true;
                }
                Ok(()) => {}
                // The service itself reports an error, which counts as a response with this status.
                Err(error) if error.reason.is_reported_by_target() => {
                    response = error.response(self.id);
                    problem = error.problem();
                }
                Err(error) => {
                    let failed = StepFailure::from(Cause::Policy(error.reason));
                    response = failure_response(&failed);
                    problem = Some(failed.logged_reason());
                    failure = Some(failed);
                }
            }
        }
        failure.map_or(Ok(response), Err)
    }
}

/// Returns the empty response that hooks see in place of a failure.
fn failure_response(failure: &StepFailure) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = failure.client_status();
    response
}
