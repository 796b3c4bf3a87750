//! Refuses listeners that would take the host of a team
//! (docs/reference/gateway-api.md#hosts-of-teams).
//!
//! A listener is *foreign* if its hostname covers a host on which a team has requests, unless its
//! namespace is the platform's, or its team has that whole host. A wildcard is foreign even if a
//! more specific listener hides the host, because that listener can be deleted at any time.
//!
//! A foreign listener that is already accepted stays, so that neither an upgrade nor a new team
//! causes an outage. The status of its Gateway shows that. The served config does not: it has the
//! hostnames of listeners but not their Gateways, and any namespace can name any Gateway or Secret.

use model::{HostPattern, Name, Objects, Owner, Team, registry::GatewayApi, team::HostPrefixes};

use crate::{context::Context, listener::Listener, objects::Body, status::ConditionError};

/// Refuses the foreign listeners that are not accepted yet, and gives the accepted ones a warning.
/// Call this before conflicts are settled, so that a refused listener wins none.
pub(crate) fn refuse_foreign_listeners(context: &mut Context<'_>, listeners: &mut [Listener]) {
    let owners = HostOwners::new(context);
    for listener in listeners {
        if listener.node_listener.is_none() {
            continue;
        }
        let Some(host) = owners.find_foreign_host(listener) else {
            continue;
        };

        let reason = format!(
            "a team has requests for {host}, and the namespace {} does not own that whole host. \
             Set a hostname that does not cover it, attach the routes to a Gateway of the \
             platform, or have the namespace added to gateway_api.platform_namespaces of the \
             registry {}",
            listener.gateway.namespace, context.registry
        );
        if was_accepted(context, listener) {
            listener.warning = format!("accepted only because it was accepted before: {reason}");
        } else {
            listener.node_listener = None;
            listener.refusal = Some(ConditionError::new("HostnameNotPermitted", reason));
        }
    }
}

/// True if the listener's Gateway already holds its protocol and hostname.
fn was_accepted(context: &mut Context<'_>, listener: &Listener) -> bool {
    let body = context.get(&listener.gateway).map(|object| &object.body);
    let Some(Body::Gateway(gateway)) = body else {
        return false;
    };
    gateway.accepted_claims.contains(&listener.spec.claim())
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
