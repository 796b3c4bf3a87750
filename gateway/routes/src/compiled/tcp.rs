//! The TCP routes of a compiled config, and route selection for a connection.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use ahash::RandomState;
use gateway_core::{
    observe::metrics::Count,
    support::Map,
    tls::certificates::{Certificates, EXACT, Specificity},
};
use imbl::OrdMap;
use model::{
    Name, Owner,
    controller::{KubernetesOrigin, OriginRank},
    route,
    tcp_route::PROXY_TLS,
};
use upstream::compiled::stats::ByWorker;

use super::{route::Weighted, router::Router};

/// A compiled TCP route. It refers to its upstreams by name.
#[derive(Debug)]
pub struct CompiledTcpRoute {
    /// The name of the route in the config.
    pub name: Name,
    /// The route as configured.
    pub spec: Arc<model::TcpRoute>,
    /// The team that has its namespace in Kubernetes.
    pub(crate) team: Option<Name>,
    /// The upstreams that get the connections.
    pub to: Weighted,
    /// State that is kept when the compiled config changes.
    pub state: Arc<TcpState>,
}

impl CompiledTcpRoute {
    /// Compiles a TCP route. It keeps the state of `old`, the earlier route with the same name.
    pub(crate) fn compile(
        name: &Name,
        entry: &model::Entry<model::TcpRoute>,
        old: Option<&Self>,
    ) -> Self {
        let upstreams = entry.spec.weighted_upstreams();
        Self {
            name: name.clone(),
            spec: entry.spec.clone(),
            team: None,
            to: Weighted::new(upstreams.map(|(name, weight)| (Some(name), weight.into()))),
            state: old.map_or_else(Arc::default, |old| old.state.clone()),
        }
    }

    /// Returns the rank among routes for the same host. The lowest wins, so routes from Kubernetes
    /// come last.
    pub fn rank(&self) -> (Option<OriginRank<'_>>, &Name) {
        (
            self.spec.kubernetes.as_deref().map(KubernetesOrigin::rank),
            &self.name,
        )
    }

    /// False if the host belongs to a listener of a Gateway to which the route is not attached.
    pub fn is_attached(&self, host: &str) -> bool {
        self.spec
            .kubernetes
            .as_ref()
            .is_none_or(|origin| origin.is_attached(route::Listener::ProxyTls, host))
    }

    /// False if the route is from Kubernetes, and a connection to the host can carry the requests
    /// of another owner.
    pub fn may_take(&self, host: &str, router: &Router) -> bool {
        let owner = Owner::from_team(self.team.as_ref());
        self.spec.kubernetes.is_none() || router.has_whole_host(owner, host)
    }
}

/// The runtime state of a TCP route. It survives config changes as long as the route's name exists.
#[derive(Debug, Default)]
pub struct TcpState {
    /// Open connections. Counted only if the route limits them.
    open: AtomicU32,
    /// The counters of its connections, for metrics.
    pub stats: ByWorker<TcpRouteCounts>,
}

/// The counters of one worker for a TCP route. The alignment avoids false sharing.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct TcpRouteCounts {
    /// Accepted connections.
    pub connections: Count,
    /// Open connections.
    pub open: Count,
    /// Bytes from clients.
    pub bytes_in: Count,
    /// Bytes from targets.
    pub bytes_out: Count,
}

/// Counts an open connection of a TCP route until this guard is dropped.
#[derive(Debug)]
pub struct ConnectionSlot(Arc<TcpState>);

impl ConnectionSlot {
    /// Counts a connection. Returns `None` if the limit is reached.
    pub fn acquire(state: &Arc<TcpState>, max: u32) -> Option<Self> {
        let increment = |open| (open < max).then_some(open + 1);
        state.open.try_update(Relaxed, Relaxed, increment).ok()?;
        Some(Self(state.clone()))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// All TCP routes of a compiled config. Clones share their data.
#[derive(Clone)]
pub struct TcpRoutes {
    by_name: OrdMap<Name, Arc<CompiledTcpRoute>>,
    listeners: OrdMap<Box<str>, Listener>,
    hasher: RandomState,
}

/// The TCP routes of one listener, by host.
#[derive(Debug, Clone)]
pub struct Listener {
    /// The routes in the order of their rank, by [`host_key`]. No list is empty.
    by_host: Map<Box<str>, Vec<Arc<CompiledTcpRoute>>>,
}

/// The key of the routes for all hosts.
const ANY_HOST_KEY: &str = "";
/// The specificity of the routes for all hosts, which is the lowest.
const CATCH_ALL: Specificity = 0;

/// Returns the key of a host pattern. `*.example` becomes `.example`, and `*` becomes
/// [`ANY_HOST_KEY`].
fn host_key(pattern: &str) -> &str {
    pattern.strip_prefix('*').unwrap_or(pattern)
}

impl TcpRoutes {
    pub(crate) fn new(hasher: RandomState) -> Self {
        Self {
            by_name: OrdMap::new(),
            listeners: OrdMap::new(),
            hasher,
        }
    }

    pub(crate) fn get(&self, name: &Name) -> Option<&Arc<CompiledTcpRoute>> {
        self.by_name.get(name)
    }

    /// Returns the TCP routes of all listeners.
    pub fn all(&self) -> impl Iterator<Item = &Arc<CompiledTcpRoute>> {
        self.by_name.values()
    }

    /// Adds a route. Replaces the one with the same name.
    pub(crate) fn insert(&mut self, route: &Arc<CompiledTcpRoute>) {
        self.remove(&route.name);
        for name in route.spec.listener_names() {
            let mut listener = self.listeners.remove(name).unwrap_or_else(|| Listener {
                by_host: Map::with_hasher(self.hasher.clone()),
            });
            for key in route.spec.host_patterns().map(host_key) {
                let mut routes = listener.by_host.remove(key).unwrap_or_default();
                let index = routes.partition_point(|other| other.rank() < route.rank());
                routes.insert(index, route.clone());
                listener.by_host.insert(key.into(), routes);
            }
            self.listeners.insert(name.into(), listener);
        }
        self.by_name.insert(route.name.clone(), route.clone());
    }

    /// Removes the route with this name.
    pub(crate) fn remove(&mut self, name: &Name) {
        let Some(route) = self.by_name.remove(name) else {
            return;
        };
        for listener_name in route.spec.listener_names() {
            let Some(mut listener) = self.listeners.remove(listener_name) else {
                continue;
            };
            for key in route.spec.host_patterns().map(host_key) {
                let mut routes = listener.by_host.remove(key).unwrap_or_default();
                routes.retain(|other| other.name != *name);
                if !routes.is_empty() {
                    listener.by_host.insert(key.into(), routes);
                }
            }
            if !listener.by_host.is_empty() {
                self.listeners.insert(listener_name.into(), listener);
            }
        }
    }

    /// Returns the routes of this listener, or `None` if it has none.
    pub fn for_listener(&self, listener: &str) -> Option<&Listener> {
        self.listeners.get(listener)
    }

    /// Returns the TCP route for a connection to the TLS listener, or `None` if the gateway must
    /// terminate TLS itself. The first of these rules that applies decides:
    ///
    /// 1. A route from Kubernetes loses if `gwctl` has set a certificate for the host, and an HTTP
    ///    route that is at least as specific.
    /// 2. The route wins if no certificate matches.
    /// 3. Between the route and the certificate, the more specific host pattern wins.
    /// 4. An object from `gwctl` wins against one from Kubernetes.
    /// 5. The route wins, unless it is a catch-all route.
    pub fn for_tls(
        &self,
        host: Option<&str>,
        certificates: &Certificates,
        router: &Router,
    ) -> Option<&Arc<CompiledTcpRoute>> {
        let may_take = |route: &CompiledTcpRoute| route.may_take(host.unwrap_or_default(), router);
        let (route, specificity) = self.for_listener(PROXY_TLS)?.best_match(host, may_take)?;
        let is_generated = route.spec.kubernetes.is_some();
        let is_served_by_user = |host: &str| {
            certificates.has_user_managed_for(host) && router.has_platform_route(host, specificity)
        };
        if is_generated && host.is_some_and(is_served_by_user) {
            return None;
        }

        let route_wins = match certificates.best_match(host) {
            None => true,
            Some(certificate) if certificate.specificity != specificity => {
                certificate.specificity < specificity
            }
            Some(certificate) if certificate.is_generated != is_generated => {
                certificate.is_generated
            }
            Some(_) => specificity > CATCH_ALL,
        };
        route_wins.then_some(route)
    }
}

impl Listener {
    /// True if the gateway must read the ClientHello to select a route.
    pub fn reads_hello(&self) -> bool {
        // The server name matters if there is any entry besides the catch-all.
        match self.any() {
            Some(_) => self.by_host.len() > 1,
            None => !self.by_host.is_empty(),
        }
    }

    /// Returns the route for this server name (SNI), or for a client that sends none.
    pub fn for_host(&self, host: Option<&str>) -> Option<&Arc<CompiledTcpRoute>> {
        // Only the TLS listener has routes from Kubernetes, so no host prefix applies here.
        self.best_match(host, |_| true).map(|(route, _)| route)
    }

    /// Returns the catch-all route.
    pub fn any(&self) -> Option<&Arc<CompiledTcpRoute>> {
        self.by_host.get(ANY_HOST_KEY)?.first()
    }

    /// Returns the route with the most specific pattern for this host, and how specific the pattern
    /// is.
    fn best_match(
        &self,
        host: Option<&str>,
        may_take: impl Fn(&CompiledTcpRoute) -> bool,
    ) -> Option<(&Arc<CompiledTcpRoute>, Specificity)> {
        // A host with a leading dot must not be taken for the key of a wildcard.
        let host = host
            .filter(|host| !host.starts_with('.'))
            .unwrap_or(ANY_HOST_KEY);
        let exact = (!host.is_empty()).then_some((host, EXACT));
        // The specificity of a wildcard is the length of its suffix after the dot.
        let wildcards = host
            .match_indices('.')
            .map(|(dot, _)| (&host[dot..], host.len() - dot - 1));
        let keys = exact
            .into_iter()
            .chain(wildcards)
            .chain([(ANY_HOST_KEY, CATCH_ALL)]);

        for (key, specificity) in keys {
            if let Some(routes) = self.by_host.get(key)
                && let Some(route) = routes
                    .iter()
                    .find(|route| route.is_attached(host) && may_take(route))
            {
                return Some((route, specificity));
            }
        }
        None
    }
}

/// Normalises a host name: lower case, without a final dot.
pub fn normalise_host(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use gateway_core::tls::tickets::Tickets;
    use model::Revision;
    use proptest::prelude::*;

    use super::*;

    fn compiled(name: &str, spec: &str) -> Arc<CompiledTcpRoute> {
        let spec = Arc::new(serde_json::from_str(spec).unwrap());
        let entry = model::Entry {
            created: Revision(1),
            changed: Revision(1),
            doc: Arc::from([]),
            spec,
        };
        Arc::new(CompiledTcpRoute::compile(
            &Name::new(name).unwrap(),
            &entry,
            None,
        ))
    }

    fn routes(all: &[(&str, &str)]) -> TcpRoutes {
        let mut routes = TcpRoutes::new(RandomState::new());
        for (name, spec) in all {
            routes.insert(&compiled(name, spec));
        }
        routes
    }

    fn route_for<'r>(routes: &'r TcpRoutes, on: &str, host: Option<&str>) -> Option<&'r str> {
        Some(routes.for_listener(on)?.for_host(host)?.name.as_str())
    }

    #[test]
    fn more_specific_hosts_have_precedence() {
        let routes = routes(&[
            ("exact", r#"{"hosts":["a.b.example"],"upstream":"u"}"#),
            ("near", r#"{"hosts":["*.b.example"],"upstream":"u"}"#),
            ("far", r#"{"hosts":["*.example"],"upstream":"u"}"#),
            ("rest", r#"{"listeners":["proxy-tls"],"upstream":"u"}"#),
        ]);
        for (host, name) in [
            (Some("a.b.example"), "exact"),
            (Some("x.b.example"), "near"),
            (Some("x.y.b.example"), "near"),
            (Some("b.example"), "far"),
            (Some("example"), "rest"),
            (Some(".example"), "rest"),
            (Some("example.org"), "rest"),
            (None, "rest"),
        ] {
            assert_eq!(route_for(&routes, PROXY_TLS, host), Some(name), "{host:?}");
        }
        assert_eq!(route_for(&routes, "other", None), None);
        assert_eq!(normalise_host("A.Example."), "a.example");
    }

    #[test]
    fn removing_a_route_does_not_affect_others() {
        let mut all = routes(&[(
            "one",
            r#"{"hosts":["a.example","*.a.example"],"upstream":"u"}"#,
        )]);
        let two = compiled(
            "two",
            r#"{"hosts":["a.example"],"listeners":["proxy-tls","x"],"upstream":"u"}"#,
        );
        all.insert(&two);
        all.insert(&compiled("one", r#"{"listeners":["y"],"upstream":"u"}"#));
        assert_eq!(route_for(&all, PROXY_TLS, Some("a.example")), Some("two"));
        assert_eq!(route_for(&all, PROXY_TLS, Some("b.a.example")), None);
        assert_eq!(
            (
                route_for(&all, "y", None),
                route_for(&all, "x", Some("a.example"))
            ),
            (Some("one"), Some("two"))
        );
        assert!(
            !all.for_listener("y").unwrap().reads_hello()
                && all.for_listener("x").unwrap().reads_hello()
        );

        for name in ["one", "two"] {
            all.remove(&Name::new(name).unwrap());
        }
        assert!(all.listeners.is_empty() && all.by_name.is_empty());
    }

    #[test]
    fn a_route_from_gwctl_wins_and_then_the_age_in_kubernetes() {
        let generated = |created_s: u64| {
            let listeners = serde_json::json!([
                {"listener": "proxy-tls", "attached": true},
                {"listener": "proxy-tls", "hostname": "b.example"},
            ]);
            let origin = serde_json::json!({
                "kind": "TLSRoute",
                "name": "a/b",
                "created_s": created_s,
                "rule": 0,
                "listeners": listeners,
            });
            serde_json::json!({"hosts": ["*.example"], "upstream": "u", "kubernetes": origin})
                .to_string()
        };
        let new = generated(9);
        let old = generated(5);
        let own = r#"{"hosts":["*.example"],"upstream":"u"}"#;
        let mut all = routes(&[
            ("k8s.p.old", old.as_str()),
            ("own", own),
            ("k8s.p.new", new.as_str()),
        ]);
        for name in ["own", "k8s.p.old", "k8s.p.new"] {
            assert_eq!(route_for(&all, PROXY_TLS, Some("a.example")), Some(name));
            assert_eq!(
                route_for(&all, PROXY_TLS, Some("b.example")).is_some(),
                name == "own"
            );
            all.remove(&Name::new(name).unwrap());
        }
    }

    #[test]
    fn closed_connections_no_longer_count() {
        let state = Arc::<TcpState>::default();
        let two = [
            ConnectionSlot::acquire(&state, 2),
            ConnectionSlot::acquire(&state, 2),
        ];
        assert!(two.iter().all(Option::is_some) && ConnectionSlot::acquire(&state, 2).is_none());
        drop(two);
        assert!(ConnectionSlot::acquire(&state, 1).is_some());
    }

    #[test]
    fn without_certificates_a_route_for_all_hosts_applies() {
        let certificates = Certificates::new(Tickets::off(), RandomState::new());
        let all = routes(&[
            ("db", r#"{"hosts":["db.example"],"upstream":"u"}"#),
            ("rest", r#"{"listeners":["proxy-tls"],"upstream":"u"}"#),
        ]);
        let router = Router::new(RandomState::new());
        let of = |host| {
            all.for_tls(host, &certificates, &router)
                .map(|route| route.name.as_str())
        };
        assert_eq!(
            (of(Some("db.example")), of(Some("x")), of(None)),
            (Some("db"), Some("rest"), Some("rest"))
        );
    }

    proptest! {
        /// The maps must agree with a search through all patterns.
        #[test]
        fn the_maps_agree_with_a_search_through_all_patterns(
            patterns in prop::collection::btree_set("(\\*\\.)?[ab](\\.[ab]){0,3}", 1..12),
            host in "[ab](\\.[ab]){0,4}",
        ) {
            let patterns: Vec<_> = patterns.into_iter().collect();
            let mut all = TcpRoutes::new(RandomState::new());
            for (at, pattern) in patterns.iter().enumerate() {
                all.insert(&compiled(
                    &format!("r{at}"),
                    &format!(r#"{{"hosts":["{pattern}"],"upstream":"u"}}"#),
                ));
            }
            let takes = |pattern: &&String| match pattern.strip_prefix('*') {
                Some(suffix) => host.len() > suffix.len() && host.ends_with(suffix),
                None => **pattern == host,
            };
            let best = patterns
                .iter()
                .filter(takes)
                .max_by_key(|p| (!p.starts_with('*'), p.len()));
            let best =
                best.map(|best| format!("r{}", patterns.iter().position(|p| p == best).unwrap()));
            prop_assert_eq!(route_for(&all, PROXY_TLS, Some(&host)), best.as_deref());
        }
    }
}
