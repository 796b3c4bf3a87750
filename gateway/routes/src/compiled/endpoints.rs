//! Routes the requests below `/.auth/NAME` to a route that names the policy `NAME`, whatever the
//! paths and methods of that route are. See [`policy::PolicyType::HAS_ROUTE_ENDPOINTS`].
//!
//! The route with the most specific host gets them, and among these the oldest. Its conditions on
//! the connection, the headers and the query hold, because they may keep clients out.
//!
//! Why no route of the policy's own, as for logins: the request needs the route's authentication,
//! and all of its requirements.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use gateway_core::message::{host, matcher::Head, path, pattern::PathPattern, reading::Reading};
use imbl::{OrdMap, OrdSet};
use model::{Name, Revision};
use policy::{Exchange, remaining_chain::QuotaStatus, split_endpoint_path};

use crate::compiled::{CompiledConfig, CompiledRoute, Matched};

/// A policy, and a host pattern. The empty pattern stands for all hosts.
type PolicyAtHost = (Name, String);

/// The routes that have endpoints, each with the revision that has created it.
#[derive(Clone, Default)]
pub(super) struct EndpointRoutes(OrdMap<PolicyAtHost, OrdSet<(Revision, Name)>>);

impl EndpointRoutes {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, route: &CompiledRoute) {
        for key in index_keys(route) {
            let routes = self.0.entry(key).or_default();
            routes.insert((route.created, route.name.clone()));
        }
    }

    pub(super) fn remove(&mut self, route: &CompiledRoute) {
        for key in index_keys(route) {
            let Some(routes) = self.0.get_mut(&key) else {
                continue;
            };
            routes.remove(&(route.created, route.name.clone()));
            if routes.is_empty() {
                self.0.remove(&key);
            }
        }
    }
}

fn index_keys(route: &CompiledRoute) -> Vec<PolicyAtHost> {
    let mut keys = Vec::new();
    for policy in route.endpoint_policies() {
        for pattern in route.hosts() {
            keys.push((policy.clone(), host::pattern(pattern)));
        }
    }
    keys
}

/// Returns the patterns that match a host, the most specific first.
pub(super) fn host_patterns(host: &str) -> Vec<String> {
    let mut patterns = vec![host.to_owned()];
    for (position, _) in host.match_indices('.') {
        if position > 0 {
            patterns.push(format!("*{}", &host[position..]));
        }
    }
    patterns.push(String::new());
    patterns
}

impl CompiledConfig {
    /// Finds the route of a request for an endpoint. Also returns the normalised path.
    pub(super) fn find_endpoint<'h>(
        &self,
        head: &Head<'_>,
        sent: &'h str,
        reading: &Reading,
    ) -> Option<(Matched<'_>, Cow<'h, str>)> {
        // Most paths are ruled out before they are normalised.
        memchr::memchr2(b'.', b'%', sent.as_bytes())?;
        let path = path::normalise(sent).ok()?;
        let (name, _) = split_endpoint_path(&path)?;
        let (policy, _) = self.config.policies.get_key_value(name)?;

        for route in self.routes_with_endpoints(policy, head.host) {
            for (index, matcher) in route.matches.iter().enumerate() {
                let with_method = Head {
                    method: matcher.methods().first().unwrap_or(head.method),
                    ..*head
                };
                if matcher.matches_other_conditions(&with_method, reading)
                    && let Some(first) = self.first_path(route, &matcher.path, head.host)
                {
                    // A requirement for the route's own paths holds too. After an error, all hold.
                    let matched = Matched::new(route, index);
                    let exemptions = |path: &str| {
                        let tested = matched.with_exemptions(head.host, path);
                        tested.unwrap_or(matched).exempt
                    };
                    let endpoint = Matched {
                        exempt: exemptions(first) & exemptions(&path),
                        is_for_endpoint: true,
                        ..matched
                    };
                    return Some((endpoint, path));
                }
            }
        }
        None
    }

    /// Returns the routes of a host that have the endpoints of a policy, in their precedence.
    fn routes_with_endpoints<'c>(
        &'c self,
        policy: &Name,
        host: &str,
    ) -> impl Iterator<Item = &'c Arc<CompiledRoute>> + use<'c> {
        let policy = policy.clone();
        host_patterns(host)
            .into_iter()
            .filter_map(move |pattern| self.endpoint_routes.0.get(&(policy.clone(), pattern)))
            .flatten()
            .filter_map(move |(_, name)| self.routes.get(name))
    }

    /// Returns the beginning of the paths that a route gets by this pattern. Returns `None` if the
    /// route is a team's, and the team owns none of these paths at the host.
    fn first_path<'c>(
        &'c self,
        route: &CompiledRoute,
        pattern: &'c PathPattern,
        host: &str,
    ) -> Option<&'c str> {
        let start = match pattern.start() {
            "" => "/",
            start => start,
        };
        // A team's route for `/` gets only the requests in the team's host prefixes.
        let team = route.team().and_then(|team| self.config.teams.get(team));
        let owned = team
            .into_iter()
            .flat_map(|entry| &entry.spec.owns)
            .filter_map(|text| text.get(text.find('/')?..))
            .filter(|prefix| prefix.starts_with(start));
        [start]
            .into_iter()
            .chain(owned)
            .find(|path| route.serves(self.router.owner_of(host, path)))
    }

    /// See [`RemainingChain::quotas`](policy::remaining_chain::RemainingChain::quotas).
    pub fn quotas(&self, policy: &Name, exchange: &Exchange<'_>) -> Vec<QuotaStatus> {
        let mut quotas = BTreeSet::new();
        for route in self.routes_with_endpoints(policy, exchange.host) {
            for grouped in self.policies(route).flatten() {
                let limit = grouped.for_groups(exchange.groups());
                quotas.extend(limit.inner().quotas(exchange, &route.name));
            }
        }

        // Routes share a quota, whose count may have grown between two of them.
        let mut quotas: Vec<QuotaStatus> = quotas.into_iter().collect();
        quotas.dedup_by(|a, b| a.name == b.name && a.route == b.route);
        quotas
    }
}
