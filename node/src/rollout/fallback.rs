//! The check before each automatic rollback: the targets to which clients would return must still
//! work. They may have had no requests for a while, so their traffic does not show that.
//!
//! The check can't replay the requests of clients, which may have side effects. So a broken target
//! passes if it passes its health check. If the new targets fail the check too, the check proves
//! nothing, and an accepted connection is enough. The targets of an unchanged route are checked
//! only if recent requests show that the change has taken traffic from that route.
//!
//! An *obstacle* is a reason not to roll back. A *move* is a set of routes among which the change
//! has rerouted requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use gateway_proxy::{DefaultCheck, Gateway, MatchedNames, RecentRequest};
use model::{
    Config, Dependencies, Kind, Name, Objects, Owner, PolicyCatalog, Revision, Route, Upstream,
    rollout::ResponseCounts,
};
use verdict::Rows;

use super::counts;
use crate::{
    cluster::member::Member,
    node::{Node, questions::GetRecentRequests},
};

/// How long the leader waits for the recent requests of other nodes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The upstreams to check, each with the check that applies if it has no health check.
type Checks = BTreeMap<Name, DefaultCheck>;

/// The upstreams that clients would leave in a rollback, or those to which they would return.
struct Version {
    upstreams: Objects<Upstream>,
    checks: Checks,
}

/// Returns why the canary of a route must not be aborted, as the end of a sentence.
pub(crate) async fn find_obstacle_to_abort(node: &Node, route: &Name) -> Option<String> {
    let config = node.config.borrow().clone();
    let route = &config.routes.get(route)?.spec;
    let version = |upstream: &Name| Version {
        upstreams: config.upstreams.clone(),
        checks: Checks::from([(upstream.clone(), http_check(route, upstream))]),
    };
    let stable = version(route.upstream.as_ref()?);
    let canary = version(&route.canary.as_ref()?.upstream);
    find_obstacle(node, stable, canary).await
}

/// Returns why the open change must not be reverted, as the end of a sentence. `rows` is the
/// traffic that its guard has seen.
pub(super) async fn find_obstacle_to_revert(
    node: &Node,
    member: &Member,
    rows: Option<&Rows>,
) -> Option<String> {
    let dead_routes = rows.map(dead_routes).unwrap_or_default();
    let past = member.consensus.past();
    let open = past.history.unconfirmed()?;
    let old = past
        .at(Owner::Platform, Revision(open.revision.0 - 1))
        .ok()?;
    let moves = match &open.guard {
        Some(guard) => Some(guard.moves.clone()),
        None => Box::pin(find_moves(node, member, old.clone(), past.config.clone())).await,
    };

    let catalog = node.catalog.clone();
    // On a blocking thread, because it reads all routes.
    let comparing = panics::spawn_blocking(move || {
        let moves = moves.as_deref();
        let destination = |from: &Config, to: &Config| {
            let revert = Revert {
                now: from,
                old: to,
                moves,
            };
            Version {
                upstreams: to.upstreams.clone(),
                checks: revert.checks(&catalog, &dead_routes),
            }
        };
        let old_version = destination(&past.config, &old);
        // With the configs swapped, the same comparison finds the upstreams that clients would
        // leave.
        let new_version = destination(&old, &past.config);
        (old_version, new_version)
    });
    let (old_version, new_version) = comparing.await.ok()?;

    let obstacle = find_obstacle(node, old_version, new_version).await?;
    Some(format!("in the old config, {obstacle}"))
}

/// Returns the routes that a revert can't harm, because they fail with and without the change.
fn dead_routes(rows: &Rows) -> Vec<String> {
    let mut dead = Vec::new();
    for (row, measurement) in rows.values() {
        if stays_dead(&counts(&measurement.before), &counts(&measurement.after)) {
            dead.extend_from_slice(&row.routes);
        }
    }
    dead
}

/// True if most requests failed before the change, and none has succeeded since.
fn stays_dead(before: &ResponseCounts, after: &ResponseCounts) -> bool {
    before.errors > before.requests / 2 && after.errors + after.client_errors == after.requests
}

/// Returns the pairs of routes between which a change has moved recent requests, if there are any.
async fn find_moves(
    node: &Node,
    member: &Member,
    old: Config,
    current: Config,
) -> Option<Vec<Vec<String>>> {
    let names = MatchedNames::new(&[&old, &current]);
    let answers = member
        .ask_within(&GetRecentRequests(names), ANSWER_TIMEOUT)
        .await
        .answers;
    let requests: Vec<RecentRequest> = answers.into_values().flatten().collect();
    let plan = node.with_gateway(Gateway::plan).ok()?;
    let routing = panics::spawn_blocking(move || plan.reroutes(&old, &current, &requests));

    let mut moves: Vec<Vec<String>> = Vec::new();
    for reroute in routing.await.ok()? {
        let routes = reroute.from.iter().chain(&reroute.to);
        moves.push(routes.map(Name::to_string).collect());
    }
    (!moves.is_empty()).then_some(moves)
}

/// Returns why clients can't return from `new` to `old`, as the end of a sentence.
async fn find_obstacle(node: &Node, mut old: Version, new: Version) -> Option<String> {
    let mut name = find_down(node, &old).await?;

    // Some working servers refuse `GET /`. If the new version fails the check too, only require
    // that the old version accepts connections.
    if find_down(node, &new).await.is_some() {
        for check in old.checks.values_mut() {
            *check = DefaultCheck::Tcp;
        }
        name = find_down(node, &old).await?;
    }
    Some(format!("the targets of upstream {name} are down"))
}

/// Runs the checks of a version, and returns an upstream whose targets are down.
async fn find_down(node: &Node, version: &Version) -> Option<Name> {
    let checking = node.with_gateway(|gateway| {
        gateway.find_down_upstream(version.upstreams.clone(), version.checks.clone())
    });
    checking.ok()?.await
}

/// The step from the current config back to the old one.
struct Revert<'r> {
    now: &'r Config,
    old: &'r Config,
    /// The sets of routes among which the change has moved requests, if they are known.
    moves: Option<&'r [Vec<String>]>,
}

impl Revert<'_> {
    /// Returns the upstreams to check: each upstream that would get more requests of a route, or
    /// get other targets. The revert can't make things worse for other upstreams, or for the `dead`
    /// routes.
    fn checks(&self, catalog: &dyn PolicyCatalog, dead: &[String]) -> Checks {
        let mut used_now = Dependencies::new(self.now, catalog);
        let mut used_before = Dependencies::new(self.old, catalog);
        let mut checks = Checks::new();

        for kind in [Kind::Route, Kind::TcpRoute] {
            for name in self.old.names(kind) {
                let http_route = match kind {
                    Kind::Route => self.old.routes.get(&name),
                    _ => None,
                };
                let is_dead = dead.iter().any(|route| route == name.as_str());
                if http_route.is_some() && (is_dead || self.was_deleted_while_idle(&name)) {
                    continue;
                }

                let is_displaced = http_route.is_some() && self.is_displaced(&name);
                let current = shares(self.now, &mut used_now, kind, &name);
                for (upstream, share) in shares(self.old, &mut used_before, kind, &name) {
                    let gets_more = is_displaced
                        || current
                            .get(&upstream)
                            .is_none_or(|current_share| share > *current_share);
                    if gets_more || !self.has_same_targets(&upstream) {
                        let check = match http_route {
                            Some(route) => http_check(&route.spec, &upstream),
                            None => DefaultCheck::Tcp,
                        };
                        checks.entry(upstream).or_insert(check);
                    }
                }
            }
        }
        checks
    }

    /// Returns the routes with which a route has exchanged requests, including itself.
    fn moved_with(&self, route: &Name) -> Option<&Vec<String>> {
        self.moves?
            .iter()
            .find(|routes| routes.iter().any(|moved| moved == route.as_str()))
    }

    /// True if the change has deleted the route, and no recent request has moved because of that.
    fn was_deleted_while_idle(&self, route: &Name) -> bool {
        !self.now.routes.contains_key(route)
            && self.moves.is_some()
            && self.moved_with(route).is_none()
    }

    /// True if a new route has taken requests from this route.
    fn is_displaced(&self, route: &Name) -> bool {
        let is_new =
            |name: &str| self.now.routes.get(name).is_some() && self.old.routes.get(name).is_none();
        self.moved_with(route)
            .is_some_and(|routes| routes.iter().any(|name| is_new(name)))
    }

    /// True if an upstream reaches the same targets in the same way in both configs.
    fn has_same_targets(&self, upstream: &Name) -> bool {
        let Some(now) = self.now.upstreams.get(upstream) else {
            return false;
        };
        let Some(old) = self.old.upstreams.get(upstream) else {
            return false;
        };

        now.spec.targets == old.spec.targets
            && now.spec.tls == old.spec.tls
            && now.spec.protocol == old.spec.protocol
            && now.spec.health.active == old.spec.health.active
    }
}

/// Returns the upstreams that get requests of an HTTP or TCP route, each with its share up to 1.
fn shares(
    config: &Config,
    dependencies: &mut Dependencies<'_>,
    kind: Kind,
    name: &Name,
) -> BTreeMap<Name, f64> {
    let weights = weights(config, kind, name);
    let total: f64 = weights.iter().map(|(_, weight)| f64::from(*weight)).sum();
    let mut shares = BTreeMap::new();
    for (upstream, weight) in weights.iter().filter(|(_, weight)| *weight > 0) {
        *shares.entry(Name::clone(upstream)).or_insert(0.0) += f64::from(*weight) / total;
    }

    // Policies and steps may call their upstreams for each request.
    let weighted: BTreeSet<&Name> = weights.iter().map(|(upstream, _)| *upstream).collect();
    for (used_kind, used) in dependencies.used_by(kind, name) {
        if used_kind == Kind::Upstream && !weighted.contains(&used) {
            shares.insert(used, 1.0);
        }
    }
    shares
}

/// Returns the upstreams among which an HTTP or TCP route divides its traffic, with their weights.
fn weights<'c>(config: &'c Config, kind: Kind, name: &Name) -> Vec<(&'c Name, u16)> {
    if kind == Kind::TcpRoute {
        return config
            .tcp_routes
            .get(name)
            .into_iter()
            .flat_map(|route| route.spec.weighted_upstreams())
            .collect();
    }

    let Some(route) = config.routes.get(name).map(|entry| &entry.spec) else {
        return Vec::new();
    };
    if let Some(stable) = &route.upstream
        && let Some(canary) = &route.canary
    {
        let percent = u16::from(config.canaries.percent(name, canary));
        return vec![
            (stable, 100_u16.saturating_sub(percent)),
            (&canary.upstream, percent),
        ];
    }
    route
        .upstreams
        .iter()
        .filter_map(|split| Some((split.upstream.as_ref()?, split.weight)))
        .collect()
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

#[cfg(test)]
mod tests {
    use model::{Op, document};
    use serde_json::{Value, json};

    use super::*;

    fn put(kind: Kind, name: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(spec),
        }
    }

    fn upstream(name: &str, address: &str) -> Op {
        put(
            Kind::Upstream,
            name,
            &json!({"targets": [{"address": address}]}),
        )
    }

    /// Returns the upstreams that are checked before `change` is reverted to a config with
    /// `object`.
    fn checked(object: Op, change: Op, moves: Option<&[Vec<String>]>) -> String {
        let login = put(
            Kind::Policy,
            "login",
            &json!({"type": "forward-auth", "upstream": "b"}),
        );
        let old = Config::default().with_ops(&[
            upstream("a", "a:80"),
            upstream("b", "b:80"),
            login,
            object,
        ]);
        let now = old.with_ops(&[change]);
        assert!(old.unreadable.is_empty() && now.unreadable.is_empty());

        let checks = Revert {
            now: &now,
            old: &old,
            moves,
        }
        .checks(&policies_standard::standard(), &["dead".to_owned()]);
        checks.keys().map(Name::as_str).collect()
    }

    #[test]
    fn only_the_upstreams_to_which_clients_would_return_are_checked() {
        let route = |spec: Value| put(Kind::Route, "r", &spec);
        let to = |name: &str| route(json!({"upstream": name}));
        let tcp = |name: &str| put(Kind::TcpRoute, "r", &json!({"upstream": name}));
        let split = |a: u16, b: u16| {
            route(json!({
                "upstreams": [{"upstream": "a", "weight": a}, {"upstream": "b", "weight": b}],
            }))
        };
        let with_login = || route(json!({"upstream": "a", "policies": ["login"]}));
        let all_on_canary =
            || route(json!({"upstream": "a", "canary": {"upstream": "b", "steps": [100]}}));

        for (case, object, change, expected) in [
            ("new targets", to("a"), upstream("a", "new:80"), "a"),
            ("an unused upstream", to("a"), upstream("b", "new:80"), ""),
            ("another upstream", to("a"), to("b"), "a"),
            ("a TCP route", tcp("a"), tcp("b"), "a"),
            ("new weights", split(9, 1), split(1, 9), "a"),
            ("no weight", split(0, 1), to("b"), ""),
            ("a new policy", to("a"), with_login(), ""),
            ("a removed policy", with_login(), to("a"), "b"),
            ("a new canary", to("a"), all_on_canary(), "a"),
            ("a finished canary", all_on_canary(), to("b"), ""),
        ] {
            assert_eq!(checked(object, change, None), expected, "{case}");
        }
    }

    #[test]
    fn a_route_that_fails_with_and_without_the_change_is_not_checked() {
        let of_ten = |errors: u64, client_errors: u64| ResponseCounts {
            requests: 10,
            errors,
            client_errors,
            redirects: 0,
            slow: 0,
            seconds: 0,
        };
        assert!(stays_dead(&of_ten(9, 0), &of_ten(1, 9)));
        assert!(!stays_dead(&of_ten(9, 0), &of_ten(9, 0)));
        assert!(!stays_dead(&of_ten(1, 0), &of_ten(10, 0)));

        let route = put(Kind::Route, "dead", &json!({"upstream": "a"}));
        assert_eq!(checked(route, upstream("a", "new:80"), None), "");
    }

    #[test]
    fn a_deleted_or_displaced_route_is_checked_unless_it_has_lost_no_requests() {
        let old = || put(Kind::Route, "old", &json!({"upstream": "a"}));
        let add = || put(Kind::Route, "new", &json!({"upstream": "b"}));
        let delete = || Op::Delete {
            kind: Kind::Route,
            name: Name::new("old").unwrap(),
        };
        let moves = [vec!["old".to_owned(), "new".to_owned()]];

        assert_eq!(checked(old(), delete(), None), "a");
        assert_eq!(checked(old(), delete(), Some(&moves)), "a");
        assert_eq!(checked(old(), delete(), Some(&[])), "");
        assert_eq!(checked(old(), add(), Some(&moves)), "a");
        assert_eq!(checked(old(), add(), Some(&[])), "");
    }
}
