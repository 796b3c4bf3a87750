//! Refuses listeners that would take the host of a team
//! (docs/reference/gateway-api.md#hosts-of-teams).
//!
//! A listener is *foreign* if its hostname covers a host on which a team has requests, unless its
//! namespace is the platform's, or its team has that whole host. A wildcard is foreign even if a
//! more specific listener hides the host, because that listener can be deleted at any time.
//!
//! A foreign listener stays if its namespace already holds the hostname (see [`Holders`]), so that
//! neither an upgrade nor a new team causes an outage.

use model::{HostPattern, Name, Objects, Owner, Team, registry::GatewayApi, team::HostPrefixes};

use crate::{context::Context, holders::Holders, listener::Listener, status::ConditionError};

/// Refuses the foreign listeners that are not served yet, and gives the served ones a warning.
/// `previous` has the listeners of the last translation. Call this before conflicts are settled, so
/// that a refused listener wins none.
pub(crate) fn refuse_foreign_listeners(
    context: &mut Context<'_>,
    listeners: &mut [Listener],
    previous: &[Listener],
) {
    let owners = HostOwners::new(context);
    let mut permitted: Vec<&Listener> = Vec::new();
    let mut foreign = Vec::new();
    for listener in listeners {
        if listener.node_listener.is_none() {
            continue;
        }
        match owners.find_foreign_host(listener) {
            Some(host) => foreign.push((listener, host)),
            None => permitted.push(listener),
        }
    }
    if foreign.is_empty() {
        return;
    }

    let holders = Holders::new(context, previous);
    for (listener, host) in foreign {
        let reason = format!(
            "a team has requests for {host}, and the namespace {} does not own that whole host. \
             Set a hostname that does not cover it, attach the routes to a Gateway of the \
             platform, or have the namespace added to gateway_api.platform_namespaces of the \
             registry {}",
            listener.gateway.namespace, context.registry
        );
        if holders.includes(context, listener, &permitted) {
            listener.warning = format!("accepted only because it was served before: {reason}");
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
