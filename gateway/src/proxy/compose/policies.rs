//! The policies of a step: they see each of its requests before the target gets it, and each response
//! before expressions read it.

use std::borrow::Cow;

use bytes::Bytes;
use http::{Request, Response, header};

use super::{
    failure::{Cause, StepFailure},
    send::Upstreams,
};
use crate::{
    base::timer,
    client::upload::{RequestBody, Upload},
    message::{body::ResponseBody, pattern::PathPattern, reason::Reason},
    plan::compose::PlannedStep,
    policy::{exchange::Exchange, hooks::Hooks, rest::NoRest},
    proxy::{authorize::changed_query, forward::origin_form},
};

/// What the policies of a step have done with a request.
pub(super) enum Passed {
    /// The target gets this request.
    Request(Box<Request<RequestBody>>),
    /// A policy has answered the request.
    Response(Response<ResponseBody>),
}

impl Upstreams<'_> {
    /// Runs the policies of a step on a request. They leave in `hooks` what they do with the response.
    pub(super) async fn run_policies(
        &self,
        step: &PlannedStep,
        request: Box<Request<RequestBody>>,
        hooks: &mut Hooks,
    ) -> Result<Passed, StepFailure> {
        let (mut head, body) = request.into_parts();
        let mut upload = match body {
            RequestBody::Full(Some(bytes)) => Some(Upload::from_bytes(bytes)),
            _ => None,
        };
        let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).map(str::to_owned);
        let settings = &self.services.settings;
        let mut exchange = Exchange {
            directory: self.plan,
            route: self.route,
            method: &head.method,
            new_method: None,
            new_path: None,
            host: host.as_deref().unwrap_or_default(),
            path: head.uri.path(),
            // The variables belong to the path that the client has requested.
            pattern: &PathPattern::ANY,
            query: head.uri.query().map(Cow::Borrowed),
            headers: &mut head.headers,
            body: &mut upload,
            arrival: self.connection.arrival(),
            id: self.id,
            client: self.client,
            certificate: self.connection.certificate(),
            now_us: timer::unix_us(),
            lease: &settings.lease,
            rates: &settings.rate_limits,
            attacks: &settings.attacks,
            metrics: &self.services.metrics,
            cache: &self.services.cache,
            outbound: self.services,
            rest: &NoRest,
            caller: self.caller.cloned(),
            hooks,
        };
        let policies = step.policies.iter().map(|name| self.plan.policies.get(name).map(|policy| &**policy));
        let answered = self.services.run_policies(policies, &mut exchange).await;
        if let Some(response) = answered.map_err(|refused| Cause::Policy(refused.refusal.reason))? {
            return Ok(Passed::Response(*response));
        }
        let changed_query = changed_query(exchange.query.take(), head.uri.query());
        let (new_method, new_path) = (exchange.new_method.take(), exchange.new_path.take());
        if let Some(method) = new_method {
            head.method = method;
        }
        if changed_query.is_some() || new_path.is_some() {
            let query = changed_query.unwrap_or_else(|| head.uri.query().map(str::to_owned));
            head.uri = origin_form(new_path.as_deref().unwrap_or(head.uri.path()), query.as_deref())?;
        }
        let body = upload.as_mut().map_or(RequestBody::Empty, Upload::take);
        Ok(Passed::Request(Box::new(Request::from_parts(head, body))))
    }

    /// Lets the policies of a step change a response.
    pub(super) async fn change_response(
        &self,
        response: Response<Bytes>,
        mut hooks: Hooks,
    ) -> Result<Response<Bytes>, StepFailure> {
        let received = response.body().len();
        let mut response = response.map(ResponseBody::full);
        while let Some(hook) = hooks.next(&mut response) {
            let facts = self.services.facts(self.id, None);
            let changed = self.services.change_response(hook, &mut response, &facts, self.client.single());
            match changed.await {
                Ok(()) => {}
                // The service itself reports an error, which counts as a response with this status.
                Err(fault) if matches!(fault.reason, Reason::GrpcError | Reason::SoapFault) => {
                    response = fault.response(self.id);
                }
                Err(fault) => return Err(Cause::Policy(fault.reason).into()),
            }
        }
        let (head, body) = response.into_parts();
        let body = body.content().map_err(|_| Cause::Policy(Reason::TransformFailed))?.clone();
        self.budget.spend(body.len().saturating_sub(received))?;
        Ok(Response::from_parts(head, body))
    }
}
