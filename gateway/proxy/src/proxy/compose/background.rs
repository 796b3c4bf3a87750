//! Resends a step's request in the background, on behalf of a policy of the step.

use std::{cell::RefCell, pin::Pin, rc::Rc, sync::Arc};

use gateway_core::{
    client::{client_address::ClientAddress, connection::Connection, upload::RequestBody},
    message::{error::X_REQUEST_ID, provenance::Provenance},
    observe::record::ExchangeRecord,
    support::timer,
};
use gateway_routes::{Action, CompiledRoute};
use http::{HeaderMap, HeaderName, Request};
use model::Name;
use policy::{
    Declaration, Exchange,
    remaining_chain::{BackgroundRequest, Effect, RemainingChain},
};

use super::{
    budget::Budget,
    policies::Start,
    send::{StepRequestState, Upstreams},
};
use crate::proxy::{
    forward::origin_form,
    services::{PinnedConfig, Services},
};

/// The rest of a step: its later policies, and then its upstream.
pub(super) struct StepChain<'f> {
    pub(super) upstreams: &'f Upstreams<'f>,
    pub(super) step: usize,
    /// The path of the step's request.
    pub(super) path: &'f str,
}

impl RemainingChain for StepChain<'_> {
    fn effect(&self, after: &Name, exchange: &Exchange<'_>) -> Effect {
        let step = &self.upstreams.composition.steps[self.step];
        let policies = &self.upstreams.compiled.policies;

        // The step's expressions have already run, so the request contains all their results.
        let step_effect = Effect {
            version: step.version,
            ..Effect::default()
        };
        step.policies_after(Some(after))
            .iter()
            .filter_map(|name| policies.get(name)?.effect(exchange.groups()))
            .fold(step_effect, Effect::and)
    }

    fn try_reuse(&self, provenance: &Provenance) -> bool {
        let name = &self.upstreams.composition.steps[self.step].upstream;
        for target in provenance.targets() {
            if !self.upstreams.compiled.has_target(name, target) {
                return false;
            }
            self.upstreams.provenance.borrow_mut().add(target);
        }
        true
    }

    fn for_each_declaration(&self, visit: &mut dyn FnMut(&Declaration)) {
        let Upstreams {
            compiled, route, ..
        } = self.upstreams;
        for policy in compiled.policies(route).flatten() {
            visit(policy.declaration());
        }
    }

    fn chosen_headers(&self) -> &[HeaderName] {
        &self.upstreams.composition.steps[self.step].chosen_headers
    }

    /// Steps never use upstream connections that a client has authenticated.
    fn has_login(&self) -> bool {
        false
    }

    fn run(&self, request: BackgroundRequest) -> Pin<Box<dyn Future<Output = ()>>> {
        let detached = Detached {
            services: self.upstreams.services.clone(),
            connection: self.upstreams.connection.clone(),
            compiled: self.upstreams.compiled.clone(),
            route: self.upstreams.route.clone(),
            client: self.upstreams.client.clone(),
            secret_headers: self.upstreams.secret_headers.into(),
            step: self.step,
            path: self.path.into(),
        };
        Box::pin(detached.run(request))
    }
}

/// A step's background request, detached from its client.
struct Detached {
    services: Rc<Services>,
    /// The connection of the client that caused the request.
    connection: Rc<Connection>,
    compiled: Rc<PinnedConfig>,
    route: Arc<CompiledRoute>,
    client: ClientAddress,
    secret_headers: Box<[HeaderName]>,
    step: usize,
    path: Box<str>,
}

impl Detached {
    async fn run(self, request: BackgroundRequest) {
        let Self {
            services,
            connection,
            compiled,
            route,
            client,
            secret_headers,
            step,
            path,
        } = self;
        let BackgroundRequest {
            after,
            mut headers,
            query,
            caller,
            hook,
        } = request;
        let Action::Compose(composition) = &route.action else {
            return;
        };
        let Ok(uri) = origin_form(&path, query.as_deref()) else {
            return;
        };
        let memory = services.body_memory.reserve(None);
        let Some(budget) = Budget::reserve(memory, composition.bytes_max) else {
            return;
        };

        let id = services.ids.create();
        // The request gets a new id, unless the step sets this header itself.
        let step_headers = &composition.steps[step].headers;
        if !step_headers.iter().any(|(name, _)| *name == X_REQUEST_ID) {
            headers.insert(X_REQUEST_ID, id.clone());
        }

        let mut request = Box::new(Request::new(RequestBody::Empty));
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;

        let no_headers = HeaderMap::new();
        let record = ExchangeRecord::default();
        let upstreams = Upstreams {
            services: &services,
            connection: &connection,
            compiled: &compiled,
            composition,
            route: &route,
            id: &id,
            client,
            caller: caller.as_ref(),
            // The request is already complete, so it needs nothing from the client's request.
            headers: HeaderMap::new(),
            route_label: Default::default(),
            client_headers: &no_headers,
            secret_headers: &secret_headers,
            client_body: None,
            budget,
            record: &record,
            delivery: None,
            provenance: RefCell::default(),
        };
        let mut start = Start {
            after: Some(after),
            ..Start::default()
        };
        start.hooks.on_boxed_response(hook);

        // Nobody waits for the response, so only the time limits of the route and the upstream
        // apply.
        let limit = route.timeout().request.filter(|limit| !limit.is_zero());
        let ends_at = limit.map(timer::after);
        let mut sending = StepRequestState {
            step,
            ends_at,
            record: ExchangeRecord::default(),
            span: None,
        };
        let Ok(upstream) = upstreams.upstream(step).await else {
            return;
        };
        // Ignore the result: the hook has already seen the response or the failure.
        let _ = Box::pin(upstreams.pass_policies(&upstream, request, start, &mut sending)).await;
    }
}
