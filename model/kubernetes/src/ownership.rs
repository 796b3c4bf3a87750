//! Refuses listeners that would take the host of a team
//! (docs/reference/gateway-api.md#hosts-of-teams).
//!
//! A listener is *foreign* if its hostname covers a host on which a team has requests, unless its
//! namespace is the platform's, or its team has that whole host. A wildcard is foreign even if a
//! more specific listener hides the host, because that listener can be deleted at any time.
//!
//! A foreign listener that is already served stays, so that neither an upgrade nor a new team
//! causes an outage. The served config shows that, so each leader decides alike.

use std::collections::{BTreeSet, HashMap};

use model::{
    HostPattern, Name, Objects, Owner, Team, registry::GatewayApi, route::Listener as NodeListener,
    team::HostPrefixes,
};

use crate::{
    certificate,
    context::Context,
    key::{GATEWAY_GROUP, ObjectKey, ResourceKind},
    listener::Listener,
    objects::Body,
    status::ConditionError,
};

/// Refuses the foreign listeners that are not served yet, and gives the served ones a warning.
/// Call this before conflicts are settled, so that a refused listener wins none.
pub(crate) fn refuse_foreign_listeners(context: &mut Context<'_>, listeners: &mut [Listener]) {
    let owners = HostOwners::new(context);
    let mut foreign = Vec::new();
    for (index, listener) in listeners.iter().enumerate() {
        if listener.node_listener.is_some()
            && let Some(host) = owners.find_foreign_host(listener)
        {
            foreign.push((index, host));
        }
    }
    if foreign.is_empty() {
        return;
    }

    let served = ServedListeners::new(context);
    for (index, host) in foreign {
        let listener = &listeners[index];
        // Any route can name a second Gateway. So if the owner's listener for the same port and
        // hostname seems to be served too, the owner's is the real one.
        let stays = served.contains(context, listener)
            && !listeners.iter().any(|rival| {
                rival.node_listener == listener.node_listener
                    && rival.spec.hostname == listener.spec.hostname
                    && owners.is_of_owner(rival)
                    && served.contains(context, rival)
            });

        let reason = format!(
            "a team has requests for {host}, and the namespace {} does not own that whole host. \
             Set a hostname that does not cover it, attach the routes to a Gateway of the \
             platform, or have the namespace added to gateway_api.platform_namespaces of the \
             registry {}",
            listener.gateway.namespace, context.registry
        );
        let listener = &mut listeners[index];
        if stays {
            listener.warning =
                format!("accepted only while it serves a route or certificate: {reason}");
        } else {
            listener.node_listener = None;
            listener.refusal = Some(ConditionError::new("HostnameNotPermitted", reason));
        }
    }
}

/// Decides which namespaces may listen for a host.
struct HostOwners<'c> {
    registry: &'c Name,
    settings: &'c GatewayApi,
    teams: Objects<Team>,
    host_prefixes: HostPrefixes,
}

impl<'c> HostOwners<'c> {
    fn new(context: &Context<'c>) -> Self {
        let teams = context.checker.teams();
        Self {
            registry: context.registry,
            settings: context.settings,
            host_prefixes: HostPrefixes::new(&teams),
            teams,
        }
    }

    /// Returns the host or wildcard that makes a listener foreign, or `None` if it is not foreign.
    fn find_foreign_host(&self, listener: &Listener) -> Option<String> {
        let namespace = &listener.gateway.namespace;
        if self.settings.is_platform_namespace(namespace) {
            return None;
        }

        let team = self.team_of(namespace);
        let hostname = HostPattern::new(&listener.spec.hostname);
        self.teams
            .values()
            .flat_map(|entry| entry.spec.host_prefixes())
            .filter_map(|host_prefix| hostname.intersection(host_prefix.host))
            .find(|host| !self.has_whole_host(team, host))
            .map(str::to_owned)
    }

    /// True if the listener is the platform's, or if its team owns all hosts that it covers.
    fn is_of_owner(&self, listener: &Listener) -> bool {
        let namespace = &listener.gateway.namespace;
        if self.settings.is_platform_namespace(namespace) {
            return true;
        }
        self.has_whole_host(self.team_of(namespace), &listener.spec.hostname)
            && self.find_foreign_host(listener).is_none()
    }

    fn team_of(&self, namespace: &str) -> Option<&Name> {
        let mut teams = self.teams.iter();
        let (name, _) =
            teams.find(|(_, entry)| entry.spec.has_namespace(self.registry.as_str(), namespace))?;
        Some(name)
    }

    /// True if there is a team, and it has all requests for a host.
    fn has_whole_host(&self, team: Option<&Name>, host: &str) -> bool {
        team.is_some_and(|team| {
            let owner = Owner::Team(team.as_str());
            self.host_prefixes.has_whole_host(owner, host)
        })
    }
}

/// Recognizes the listeners that the served config uses.
///
/// A served route records the port and hostname of its listeners, but not their Gateways. The
/// routes of its namespace name these. Any such route counts, so that a route can be renamed.
struct ServedListeners {
    /// The kinds and namespaces of the served routes, by the port and hostname of their listeners.
    scopes: HashMap<(NodeListener, String), BTreeSet<ObjectKey>>,
}

impl ServedListeners {
    fn new(context: &Context<'_>) -> Self {
        let served = &context.gaps.served;
        let routes = served.routes.iter();
        let routes = routes.map(|(name, entry)| (name, entry.spec.kubernetes.as_deref()));
        let tcp_routes = served.tcp_routes.iter();
        let tcp_routes = tcp_routes.map(|(name, entry)| (name, entry.spec.kubernetes.as_deref()));

        let mut scopes: HashMap<_, BTreeSet<ObjectKey>> = HashMap::new();
        for (name, origin) in routes.chain(tcp_routes) {
            if name.controller() == Some(context.registry.as_str())
                && let Some(origin) = origin
                && let Some(route) = ObjectKey::from_origin(origin)
            {
                for entry in origin.listeners.iter().filter(|entry| entry.attached) {
                    let claim = (entry.listener, entry.hostname.clone().unwrap_or_default());
                    let scope = ObjectKey::from_parts(route.kind, &route.namespace, "");
                    scopes.entry(claim).or_default().insert(scope);
                }
            }
        }
        Self { scopes }
    }

    /// True if the listener serves a certificate or a route.
    fn contains(&self, context: &mut Context<'_>, listener: &Listener) -> bool {
        let Some(node_listener) = listener.node_listener else {
            return false;
        };
        if certificate::is_served(context, listener) {
            return true;
        }

        let claim = (node_listener, listener.spec.hostname.clone());
        let is_passthrough = listener.spec.protocol == "TLS";
        for scope in self.scopes.get(&claim).into_iter().flatten() {
            let fits_protocol = (scope.kind == ResourceKind::TlsRoute) == is_passthrough;
            if fits_protocol && has_route_for(context, scope, listener) {
                return true;
            }
        }
        false
    }
}

/// True if a route of this kind and namespace names the listener in its `parentRefs`.
fn has_route_for(context: &mut Context<'_>, scope: &ObjectKey, listener: &Listener) -> bool {
    for (route, object) in context.list(scope.kind, &scope.namespace) {
        let Body::Route(spec) = &object.body else {
            continue;
        };
        for parent in &spec.parent_refs {
            if parent.is_to(GATEWAY_GROUP, "Gateway")
                && parent.key(ResourceKind::Gateway, route) == listener.gateway
                && parent.selects_listener(&listener.spec.name, listener.spec.port)
            {
                return true;
            }
        }
    }
    false
}
