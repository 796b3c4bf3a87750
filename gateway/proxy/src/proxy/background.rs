//! Runs the rest of a route in the background on behalf of a policy, without a client.

use std::{borrow::Cow, cell::Cell, pin::Pin, rc::Rc, sync::Arc};

use gateway_core::{
    client::connection::Connection,
    message::{matcher::Head, pattern::Address, provenance::Provenance},
};
use gateway_routes::{CompiledRoute, Matched, required::RequirementSet};
use http::{Method, Request, Version};
use http_body_util::BodyExt;
use model::Name;
use policy::{
    Declaration, Exchange, ReceivedRequest,
    remaining_chain::{BackgroundRequest, Effect, QuotaStatus, RemainingChain},
};
use traffic::Variant;

use super::{
    Flow, RequestTarget, ResponseForm, Start,
    client_body::Ending,
    forward::origin_form,
    services::{PinnedConfig, Services},
};

/// The remaining policies and the action of the matched route.
pub(super) struct RouteChain<'f> {
    pub(super) services: &'f Rc<Services>,
    pub(super) connection: &'f Rc<Connection>,
    pub(super) compiled: &'f Rc<PinnedConfig>,
    pub(super) matched: Matched<'f>,
    pub(super) target: &'f RequestTarget<'f>,
    /// The version of HTTP that the client speaks.
    pub(super) version: Version,
    pub(super) received: Option<Rc<ReceivedRequest>>,
    /// Whether the request goes to the stable upstream or to the canary. It is fixed when a policy
    /// first asks for the chain's effect, so that the response comes from the variant that this
    /// policy expects.
    pub(super) variant: Cell<Variant>,
}

impl RouteChain<'_> {
    /// Returns the effect of the route's action. The canary changes `Effect::version`, so that
    /// caches keep its responses apart.
    fn action_effect(&self, exchange: &Exchange<'_>) -> Effect {
        let route = self.matched.route;
        let stable = Effect {
            version: self.matched.version(&self.target.path),
            dependence: route.dependence(),
        };
        let Some(canary) = route.canary() else {
            return stable;
        };
        if self.variant.get() == Variant::None {
            self.variant.set(canary.choose_for(self.compiled, exchange));
        }
        match self.variant.get() {
            Variant::Canary => stable.and(Effect {
                version: canary.upstream_hash,
                ..Effect::default()
            }),
            _ => stable,
        }
    }
}

impl RemainingChain for RouteChain<'_> {
    fn effect(&self, after: &Name, exchange: &Exchange<'_>) -> Effect {
        let route = self.matched.route;
        let groups = exchange.groups();
        let later = self
            .matched
            .policies()
            .skip_while(|name| *name != after)
            .skip(1);
        let step_policies = route.steps().iter().flat_map(|step| &step.policies);
        later
            .chain(step_policies)
            .filter_map(|name| self.compiled.policies.get(name)?.effect(groups))
            .fold(self.action_effect(exchange), Effect::and)
    }

    fn try_reuse(&self, provenance: &Provenance) -> bool {
        let route = self.matched.route;
        provenance.targets().all(|target| {
            route
                .serving_upstreams()
                .any(|name| self.compiled.has_target(name, target))
        })
    }

    fn for_each_declaration(&self, visit: &mut dyn FnMut(&Declaration)) {
        for declaration in self.compiled.declarations(self.matched) {
            visit(declaration);
        }
    }

    fn body_bytes_max(&self, groups: &[Name]) -> Option<u64> {
        self.matched
            .policies()
            .filter_map(|name| self.compiled.policies.get(name))
            .filter_map(|policy| policy.for_groups(groups).declaration().body_bytes_max)
            .min()
    }

    fn owns(&self, address: &Address, head: &Head<'_>) -> bool {
        self.compiled
            .router
            .is_owner(self.matched.route, address, head)
            && !self.matched.evades_requirement(head.host, &address.paths)
    }

    fn is_for_endpoint(&self) -> bool {
        self.matched.is_for_endpoint
    }

    fn quotas(&self, policy: &Name, exchange: &Exchange<'_>) -> Vec<QuotaStatus> {
        self.compiled.quotas(policy, exchange)
    }

    fn has_login(&self) -> bool {
        !self.connection.logins.is_empty()
    }

    fn run(&self, request: BackgroundRequest) -> Pin<Box<dyn Future<Output = ()>>> {
        let Matched {
            route,
            index,
            exempt,
            is_respelled,
            is_for_endpoint,
        } = self.matched;
        let detached = Detached {
            services: self.services.clone(),
            connection: self.connection.clone(),
            compiled: self.compiled.clone(),
            route: route.clone(),
            index,
            exempt,
            is_respelled,
            is_for_endpoint,
            target: RequestTarget {
                authority: self.target.authority.clone(),
                host: self.target.host.clone(),
                path: Cow::Owned(self.target.path.clone().into_owned()),
                // The query comes from the `BackgroundRequest`.
                query: None,
            },
            version: self.version,
            received: self.received.clone(),
            variant: self.variant.get(),
        };
        Box::pin(detached.run(request))
    }
}

/// A background request, detached from its client.
struct Detached {
    services: Rc<Services>,
    /// The connection of the client that caused the request. Targets get its address.
    connection: Rc<Connection>,
    compiled: Rc<PinnedConfig>,
    route: Arc<CompiledRoute>,
    index: usize,
    exempt: RequirementSet,
    is_respelled: bool,
    is_for_endpoint: bool,
    target: RequestTarget<'static>,
    version: Version,
    received: Option<Rc<ReceivedRequest>>,
    variant: Variant,
}

impl Detached {
    async fn run(self, request: BackgroundRequest) {
        let Self {
            services,
            connection,
            compiled,
            route,
            index,
            exempt,
            is_respelled,
            is_for_endpoint,
            target,
            version,
            received,
            variant,
        } = self;
        let BackgroundRequest {
            after,
            headers,
            query,
            caller,
            hook,
        } = request;
        let target = RequestTarget {
            query: query.as_deref(),
            ..target
        };
        let Ok(uri) = origin_form(&target.path, target.query) else {
            return;
        };

        let (mut head, ()) = Request::new(()).into_parts();
        head.method = Method::GET;
        head.uri = uri;
        head.version = version;
        head.headers = headers;

        let id = services.ids.create();
        let ending = Ending::without_client(&services, &connection);
        let mut flow = Flow::new(&services, &connection, &compiled, &id, ending);
        flow.variant = variant;
        flow.hooks.share_response();
        flow.hooks.on_boxed_response(hook);

        let start = Start {
            after: Some(after),
            caller: caller.map(Box::new),
            received,
            ..Start::default()
        };
        let matched = Matched {
            route: &route,
            index,
            exempt,
            is_respelled,
            is_for_endpoint,
        };
        let outcome = flow.serve(Box::new(head), matched, &target, start).await;

        let form = ResponseForm {
            is_websocket: false,
            is_http2_head: false,
        };
        let response = flow.run_hooks(outcome, &form).await;
        let mut body = flow.finish(response, &form).into_body();
        // Drain the body, because the exchange counts as a request in flight until the body ends.
        while let Some(Ok(_)) = body.frame().await {}
    }
}
