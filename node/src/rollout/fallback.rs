//! Collects the facts for the [`WayBack`] before each automatic rollback: which old targets are
//! gone, and what the routes serve now. An *obstacle* is a reason not to roll back.
//!
//! The old targets may have had no requests for a while, so they are checked. The check can't replay
//! the requests of clients, which may have side effects. So a broken target passes if it passes its
//! health check.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use base::clock::Timestamp;
use gateway_proxy::{DefaultCheck, Gateway, MatchedNames, RecentRequest};
use model::{Config, Kind, Name, Owner, Revision, Route};
use traffic::{Measurement, Responses, Variant};
use verdict::{Evidence, RowHarm, Rows, WayBack};

use crate::{
    cluster::handle::ClusterHandle,
    doctor::{ROUTES_MAX, RecentTraffic},
    node::{Node, queries::GetRecentRequests},
};

/// How long the leader waits for the answers of other nodes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of recent slices in which the successes of a stable upstream show that it works.
pub(super) const STABLE_SLICES: usize = 2;
/// Targets that fail only some requests must fail the check this many times in a row.
const CHECKS_OF_NEW_TARGETS: usize = 3;

/// The upstreams that clients would leave in a rollback, or those to which they would return.
struct Version<'c> {
    config: &'c Config,
    /// Each upstream, with the check that applies if it has no health check.
    checks: BTreeMap<Name, DefaultCheck>,
}

impl<'c> Version<'c> {
    /// Returns the upstreams to which a way leads in `config`.
    fn new(config: &'c Config, way: &WayBack) -> Self {
        let mut checks = BTreeMap::new();
        for part in &way.returns {
            let check = match config.routes.get(&part.route) {
                Some(route) if part.kind == Kind::Route => http_check(&route.spec, &part.upstream),
                _ => DefaultCheck::Tcp,
            };
            checks.entry(part.upstream.clone()).or_insert(check);
        }
        Self { config, checks }
    }

    /// Runs the checks, and returns the upstreams whose targets are down.
    async fn find_down(&self, node: &Node) -> BTreeSet<Name> {
        let checking = node.with_gateway(|gateway| {
            gateway.find_down_upstreams(self.config.upstreams.clone(), self.checks.clone())
        });
        let Ok(checking) = checking else {
            return BTreeSet::new();
        };
        checking.await
    }

    /// Returns the upstreams of this old version that are gone.
    ///
    /// Some working servers refuse `GET /`. If the `new` version fails the check too, the check
    /// proves nothing, and an accepted connection is enough.
    async fn find_gone(mut self, node: &Node, new: &Version<'_>) -> BTreeSet<Name> {
        let down = self.find_down(node).await;
        for _ in 0..CHECKS_OF_NEW_TARGETS {
            if down.is_empty() || new.find_down(node).await.is_empty() {
                return down;
            }
        }

        self.checks = down
            .into_iter()
            .map(|name| (name, DefaultCheck::Tcp))
            .collect();
        self.find_down(node).await
    }
}

/// Returns the way from the canary of a route to its stable upstream, and the upstreams on it that
/// are gone.
async fn check_stable(node: &Node, name: &Name) -> Option<(WayBack, BTreeSet<Name>)> {
    let config = node.config.borrow().clone();
    let route = &config.routes.get(name)?.spec;
    let way_back = WayBack::of_canary(name, route.upstream.as_ref()?);
    let canary = Version::new(
        &config,
        &WayBack::of_canary(name, &route.canary.as_ref()?.upstream),
    );
    let gone = Version::new(&config, &way_back)
        .find_gone(node, &canary)
        .await;
    Some((way_back, gone))
}

/// Returns a warning for a person who aborts the canary of a route, if its stable upstream is gone.
pub(crate) async fn warn_of_abort(node: &Node, route: &Name) -> Option<String> {
    let (_, gone) = check_stable(node, route).await?;
    gone.first().map(describe_gone)
}

/// Returns why the canary of a route must not be aborted, as the end of a sentence. `measurement`
/// has the traffic of its step.
pub(super) async fn find_obstacle_to_abort(
    node: &Node,
    route: &Name,
    measurement: &Measurement,
) -> Option<String> {
    // Real requests say more than a check.
    let stable = measurement
        .after
        .last(STABLE_SLICES)
        .of_side(Variant::Stable);
    if stable.sum().successes() > 0 && !stable.is_failing() {
        return None;
    }

    let (way_back, gone) = check_stable(node, route).await?;
    let evidence = Evidence {
        traffic: &BTreeMap::from([(
            route.to_string(),
            measurement.after.of_side(Variant::Canary),
        )]),
        changed_at: Timestamp::from_secs(measurement.from_s),
        // If the stable side is gone, an abort regains nothing.
        rows: &Rows::new(),
        harms: &[],
    };
    way_back.find_obstacle(&gone, &evidence).map(describe_gone)
}

/// Returns why the open change must not be reverted, as the end of a sentence. `rows` is its
/// traffic, in which these `harms` were found.
pub(super) async fn find_obstacle_to_revert(
    node: &Node,
    cluster: &ClusterHandle,
    rows: &Rows,
    harms: &[RowHarm],
) -> Option<String> {
    let past = cluster.consensus.past();
    let revision = past.history.unconfirmed()?.revision;
    let changed_at = Timestamp::from_millis(past.history.event_of(revision)?.at_ms);
    let old = past.at(Owner::Platform, Revision(revision.0 - 1)).ok()?;
    let new = past.config;
    let [way_back, way_forth] = find_ways(node, cluster, old.clone(), new.clone()).await?;

    let gone = Version::new(&old, &way_back)
        .find_gone(node, &Version::new(&new, &way_forth))
        .await;
    if gone.is_empty() {
        return None;
    }

    let evidence = Evidence {
        traffic: &collect_traffic(cluster, &way_back).await,
        changed_at,
        rows,
        harms,
    };
    let obstacle = describe_gone(way_back.find_obstacle(&gone, &evidence)?);
    Some(format!(
        "a revert would serve fewer clients: in the old config, {obstacle}"
    ))
}

fn describe_gone(upstream: &Name) -> String {
    format!("the targets of upstream {upstream} are down")
}

/// Returns the way from the `new` config to the `old` one, and the opposite way.
async fn find_ways(
    node: &Node,
    cluster: &ClusterHandle,
    old: Config,
    new: Config,
) -> Option<[WayBack; 2]> {
    let names = MatchedNames::new(&[&old, &new]);
    let answers = cluster
        .ask_within(&GetRecentRequests(names), ANSWER_TIMEOUT)
        .await
        .answers;
    let requests: Vec<RecentRequest> = answers.into_values().flatten().collect();
    let compiled = node.with_gateway(Gateway::compiled_config).ok()?;
    let catalog = node.catalog.clone();

    // On a blocking thread, because it reads all routes.
    let comparing = panics::spawn_blocking(move || {
        let reroutes = gateway_check::reroutes(&compiled, &old, &new, &requests);
        [
            WayBack::of_change(&old, &new, &reroutes, &catalog),
            WayBack::of_change(&new, &old, &[], &catalog),
        ]
    });
    comparing.await.ok()
}

/// Adds up the recent responses of all nodes, for the routes on a way.
async fn collect_traffic(cluster: &ClusterHandle, way: &WayBack) -> BTreeMap<String, Responses> {
    let routes = way
        .returns
        .iter()
        .flat_map(|part| part.sources.iter().chain([&part.route]));
    let routes = Vec::from_iter(routes.map(Name::to_string).collect::<BTreeSet<_>>());

    let mut traffic = BTreeMap::<String, Responses>::new();
    for routes in routes.chunks(ROUTES_MAX) {
        let query = RecentTraffic(routes.iter().cloned().collect());
        let answers = cluster.ask_within(&query, ANSWER_TIMEOUT).await.answers;
        for (route, series) in answers.into_values().flatten() {
            traffic.entry(route).or_default().merge(&series);
        }
    }
    traffic
}

/// Returns a check with the host that the route sends, because a target may refuse other hosts.
fn http_check(route: &Route, upstream: &Name) -> DefaultCheck {
    if !route.forwards_to().any(|name| name == upstream) {
        return DefaultCheck::Http { host: None };
    }

    let split = route
        .upstreams
        .iter()
        .find(|split| split.upstream.as_ref() == Some(upstream));
    let rewritten_host = split
        .and_then(|split| split.request.host.as_ref())
        .or(route.request.host.as_ref());
    let exact_host = route.hosts.iter().find(|host| !host.starts_with('*'));
    DefaultCheck::Http {
        host: rewritten_host.or(exact_host).cloned(),
    }
}
