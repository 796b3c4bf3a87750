//! Watches the traffic of routes. A node that suspects a regression adds up the traffic of all
//! nodes, and judges the sum.

mod describe;
mod outliers;
mod steps;
#[cfg(test)]
mod tests;

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use model::{Config, Dependencies, NodeId, api::FoundProblem};
use raft::Past;
use serde::{Deserialize, Serialize};
use traffic::{Harm, NONE, OTHERS, Regression, Responses, SLICE, Symptom};

pub(crate) use self::describe::percent;
pub(super) use self::outliers::find_outliers;
use super::Doctor;
use crate::{
    blame::Change,
    cluster::{member::Member, questions::Question},
    node::Node,
    traffic::Traffic,
};

/// The maximum number of routes that are judged at once, and of incidents.
const ROUTES_MAX: usize = 300;
/// Time limit for the nodes to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an incident waits for a silent node that had harmed requests, in seconds. The node may
/// be permanently lost.
const SILENCE_MAX_S: u64 = 30;
/// How long an incident is listed after its end, in seconds.
pub(super) const LISTED_S: u64 = 15 * 60;
/// The maximum time from a revision to its effect on a busy route, in seconds. A rate limit first
/// uses up its burst.
const DELAY_MAX_S: u64 = 120;
/// How long the judge can need to find a regression, in seconds.
const DETECTION_MAX_S: u64 = 90;
/// The maximum number of recent revisions that are examined.
const REVISIONS_MAX: usize = 64;

/// Asks a node for the recent traffic of routes.
#[derive(Serialize, Deserialize)]
pub(super) struct RecentTraffic(BTreeSet<String>);

impl Question for RecentTraffic {
    const NAME: &'static str = "recent_traffic";
    type Answer = BTreeMap<String, Responses>;
}

pub(super) async fn respond(
    traffic: Arc<Traffic>,
    asked: RecentTraffic,
) -> Result<BTreeMap<String, Responses>, String> {
    let history = traffic.history();
    let routes = asked.0.into_iter().take(ROUTES_MAX);
    Ok(routes
        .filter_map(|route| history.series(&route).map(|series| (route, series)))
        .collect())
}

/// Tells a node that the present traffic of a route is as it should be. The answer says whether the
/// node had an open incident.
#[derive(Serialize, Deserialize)]
pub(crate) struct Accept(pub(crate) String);

impl Question for Accept {
    const NAME: &'static str = "accept_traffic";
    type Answer = bool;
}

pub(super) async fn accept(
    (doctor, node): (Arc<Doctor>, Arc<Node>),
    Accept(route): Accept,
) -> Result<bool, String> {
    let mut incidents = doctor.incidents.lock();
    let mut had_incident = false;
    for incident in incidents
        .0
        .iter_mut()
        .filter(|incident| incident.row.routes.contains(&route))
    {
        incident.is_accepted |= incident.regression.ended_at.is_none();
        had_incident |= incident.regression.ended_at.is_none();
        incident
            .regression
            .ended_at
            .get_or_insert(Timestamp::from_secs(Timestamp::now().as_secs()));
    }

    if had_incident {
        node.traffic.history().accept(&route);
    }
    Ok(had_incident)
}

/// The recent traffic of some routes on all nodes that have answered.
struct ClusterTraffic {
    /// The routes in the query. The traffic of other routes is unknown.
    asked: BTreeSet<String>,
    nodes: BTreeMap<NodeId, BTreeMap<String, Responses>>,
}

/// Routes whose traffic is judged as a sum.
#[derive(Debug, Clone)]
struct Row {
    routes: Vec<String>,
    /// Routes to which a change may have moved the requests of `routes`. Only their client errors
    /// count.
    receivers: Vec<String>,
}

impl Row {
    fn all_routes(&self) -> impl Iterator<Item = &String> {
        self.routes.iter().chain(&self.receivers)
    }

    fn add_up<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a BTreeMap<String, Responses>>,
    ) -> Responses {
        let mut sum = Responses::default();
        for node in nodes {
            self.routes
                .iter()
                .filter_map(|route| node.get(route))
                .for_each(|series| sum.merge(series));
            self.receivers
                .iter()
                .filter_map(|route| node.get(route))
                .for_each(|series| sum.merge(&series.with_symptom(Symptom::ClientErrors)));
        }
        sum
    }
}

/// A regression, with the evidence about its cause.
#[derive(Debug)]
struct Incident {
    row: Row,
    regression: Regression,
    /// The usual share of the row's routes, if the regression also counts the 4xx of receivers.
    own_usual: Option<f64>,
    /// The upstream that is slow too, if the regression has another symptom.
    slow_upstream: Option<Arc<str>>,
    /// What the config says about the policy and the consumer of the failure.
    details: String,
    /// True if the failures come from the route's canary.
    is_of_canary: bool,
    /// True if a person has ended the incident. It is not listed, because it has not recovered.
    is_accepted: bool,
    /// The harmed requests per second above the baseline, in the last minute of the regression.
    harmed_per_s: f64,
    /// The nodes that had harmed requests at `measured_s`.
    harmed_nodes: Vec<NodeId>,
    measured_s: u64,
    /// The name of the node, if the other nodes serve the routes well.
    only_node: Option<String>,
    /// The targets that have the symptom, if the other targets of the upstream work well.
    only_targets: Vec<String>,
    change: Option<Arc<Change>>,
    /// The problem that explains the regression, such as targets that are down.
    dependency: Option<FoundProblem>,
}

/// The current and the recently ended incidents that this node has seen.
#[derive(Debug, Default)]
pub(super) struct Incidents(Vec<Incident>);

/// What a node has collected to judge its suspects.
pub(super) struct Evidence {
    suspects: Vec<String>,
    /// The recent changes with their time and their routes, the newest first.
    changes: Vec<(u64, Arc<Change>, Vec<String>)>,
    traffic: ClusterTraffic,
}

/// Collects the traffic of the `watched` routes and of the suspects. Returns `None` if there are
/// none.
pub(super) async fn collect(
    node: &Node,
    member: &Member,
    watched: BTreeSet<String>,
    now_s: u64,
) -> Option<Evidence> {
    let mut suspects: Vec<String> = node
        .traffic
        .history()
        .suspects(Timestamp::from_secs(now_s))
        .map(str::to_owned)
        .collect();
    let changes = if suspects.is_empty() {
        Vec::new()
    } else {
        recent_changes(node, &member.consensus.past(), now_s)
    };

    // Requests without a route are only of interest if they have just lost it.
    suspects.retain(|route| {
        route != OTHERS && (route != NONE || changes.iter().any(|one| one.1.moves_requests()))
    });
    if suspects.is_empty() && watched.is_empty() {
        return None;
    }

    let mut asked = watched;
    for route in suspects
        .iter()
        .chain(changes.iter().flat_map(|(.., routes)| routes))
    {
        if asked.len() < ROUTES_MAX {
            asked.insert(route.clone());
        }
    }

    let question = RecentTraffic(asked);
    let nodes = member.ask_within(&question, ANSWER_TIMEOUT).await.answers;
    Some(Evidence {
        suspects,
        changes,
        traffic: ClusterTraffic {
            asked: question.0,
            nodes,
        },
    })
}

/// Returns the newest revisions, each with its time in seconds since the Unix epoch. Those of
/// controllers are counted separately, so that they hide no other revision.
fn revisions(past: &Past) -> impl Iterator<Item = (u64, model::Revision)> {
    let mut counts = [0_usize; 2];
    past.history.events().filter_map(move |event| {
        let revision = event.revision?;
        let count = &mut counts[usize::from(event.is_by_controller())];
        *count += 1;
        (*count <= REVISIONS_MAX).then_some((event.at_ms / 1_000, revision))
    })
}

/// Returns the recent changes of routes that have requests.
fn recent_changes(node: &Node, past: &Past, now_s: u64) -> Vec<(u64, Arc<Change>, Vec<String>)> {
    let from_s = now_s.saturating_sub(DELAY_MAX_S + DETECTION_MAX_S);
    let used = LazyCell::new(|| {
        let active: Vec<String> = node
            .traffic
            .history()
            .routes(Timestamp::from_secs(from_s))
            .map(str::to_owned)
            .collect();
        let mut dependencies = Dependencies::new(&past.config, &node.catalog);
        active
            .into_iter()
            .map(|route| (dependencies.objects_of(&route), route))
            .collect::<Vec<_>>()
    });
    let change = |(at_s, revision)| {
        let change = Change::new(past, revision)?;
        let routes = used
            .iter()
            .filter(|(objects, _)| change.is_among(objects))
            .map(|(_, route)| route.clone());
        let routes: Vec<String> = routes.collect();
        (!routes.is_empty()).then(|| (at_s, Arc::new(change), routes))
    };
    revisions(past)
        .take_while(|(at_s, _)| *at_s >= from_s)
        .filter_map(change)
        .collect()
}

/// True if hardly any of the harmed clients were served between a revision and the regression.
fn is_just_before(at_s: u64, regression: &Regression, series: &Responses) -> bool {
    let changed_at = Timestamp::from_secs(at_s);
    let since = regression.since;
    let series = regression.harm.select(series);
    // On a quiet route, the series reaches back to older revisions.
    let is_known = at_s + DELAY_MAX_S >= since.as_secs()
        || series
            .first_slice_at()
            .is_some_and(|first| first <= changed_at);
    changed_at <= since + SLICE
        && is_known
        && series.during(changed_at + SLICE..since).sum().requests() < 10
}

/// Returns the newest revision that has come just before the regression of a route, and can have
/// caused it.
fn find_change(
    node: &Node,
    past: &Past,
    route: &str,
    regression: &Regression,
    series: &Responses,
) -> Option<Change> {
    let Regression { harm, since, .. } = regression;
    let is_limit = harm.failure.policy.is_some() && harm.failure.status == Some(429);
    let timely = revisions(past).filter(|(at_s, _)| {
        is_just_before(*at_s, regression, series)
            || (is_limit && (*at_s..=at_s + DELAY_MAX_S).contains(&since.as_secs()))
    });
    let baseline = series.during(Timestamp::EPOCH..*since - SLICE);
    let mut changes = timely.filter_map(|(_, revision)| Change::new(past, revision));
    changes.find(|change| {
        // The revert would delete a route that has served its clients.
        !(is_limit && change.has_created(route))
            && change.can_cause(&past.config, &node.catalog, route, harm)
            && !change.is_excused_by_targets(node, past, harm, [&baseline, series])
    })
}

impl Incidents {
    fn open(&self) -> impl Iterator<Item = &Incident> {
        self.0
            .iter()
            .filter(|incident| incident.regression.ended_at.is_none())
    }

    /// Returns the open incidents whose traffic is known. Missing traffic would look like a
    /// recovery.
    fn measurable(
        &mut self,
        traffic: &ClusterTraffic,
        now_s: u64,
    ) -> impl Iterator<Item = &mut Incident> {
        self.0.iter_mut().filter(move |incident| {
            let have_answered = incident
                .harmed_nodes
                .iter()
                .all(|id| traffic.nodes.contains_key(id));
            incident.regression.ended_at.is_none()
                && incident
                    .row
                    .all_routes()
                    .all(|route| traffic.asked.contains(route))
                && (have_answered || now_s >= incident.measured_s + SILENCE_MAX_S)
        })
    }

    /// Returns the routes of the open incidents. If they don't fit into one query, the incidents
    /// take turns.
    pub(super) fn watched(&self) -> BTreeSet<String> {
        let mut open: Vec<&Incident> = self.open().collect();
        open.sort_by_key(|incident| incident.measured_s);
        let mut watched = BTreeSet::<String>::new();
        for Incident { row, .. } in open {
            if watched.len()
                + row
                    .all_routes()
                    .filter(|route| !watched.contains(*route))
                    .count()
                <= ROUTES_MAX
            {
                watched.extend(row.all_routes().cloned());
            }
        }
        watched
    }

    /// Updates the open incidents, and opens new ones.
    pub(super) fn judge(&mut self, evidence: &Evidence, node: &Node, member: &Member, now_s: u64) {
        let Evidence {
            suspects,
            changes,
            traffic,
        } = evidence;
        let past = member.consensus.past();
        for incident in self.measurable(traffic, now_s) {
            let regression = &mut incident.regression;
            regression.update(
                &incident.row.add_up(traffic.nodes.values()),
                Timestamp::from_secs(now_s),
            );
            // The other consumers still form a good baseline.
            for route in incident
                .row
                .routes
                .iter()
                .filter(|_| regression.harm.consumer.is_none())
            {
                let end = regression.ended_at.unwrap_or(Timestamp::from_secs(now_s));
                let times = regression.since - SLICE..end;
                node.traffic.history().exclude(route, times);
            }
        }

        for route in suspects.iter().filter(|route| *route != NONE) {
            self.judge_route(route, traffic, node, &past, now_s);
        }
        for (at_s, change, routes) in changes {
            self.judge_change((*at_s, change, routes), evidence, now_s);
        }

        let cluster = member.consensus.cluster().borrow().clone();
        for incident in self.measurable(traffic, now_s) {
            let only_node = incident.measure(traffic, now_s);
            incident.only_node =
                only_node.and_then(|id| Some(cluster.nodes.get(&id)?.name.to_string()));
        }
        self.find_upstreams_of_steps(|route| steps::called_upstreams(&past.config, route));
    }

    fn judge_route(
        &mut self,
        route: &str,
        traffic: &ClusterTraffic,
        node: &Node,
        past: &Past,
        now_s: u64,
    ) {
        let row = Row {
            routes: vec![route.to_owned()],
            receivers: Vec::new(),
        };
        let Some((regression, series)) = self.find(&row, traffic, now_s) else {
            return;
        };

        // The revert of a repair would lead back to a worse incident.
        let harm = &regression.harm;
        let since = regression.since;
        let follows_worse = self
            .0
            .iter()
            .filter(|known| known.shares_route(&row))
            .any(|known| {
                known.harm().symptom < harm.symptom
                    && known
                        .regression
                        .ended_at
                        .is_some_and(|end| end + 3 * SLICE >= since)
            });
        let is_repair = follows_worse && (harm.symptom == Symptom::Slow || harm.share < 0.5);
        let change = find_change(node, past, route, &regression, &series).filter(|_| !is_repair);
        let spec = past.config.routes.get(route).map(|route| &route.spec);
        let is_problem = match harm.symptom {
            Symptom::Redirects => {
                change.is_some() && spec.is_none_or(|spec| spec.redirect.is_none())
            }
            // Small consumers use up their quotas all the time.
            _ if harm.is_minor => change.is_some(),
            // A maintenance page answers 503 on purpose.
            _ => regression.has_baseline || spec.is_none_or(|spec| spec.respond.is_none()),
        };
        if is_problem {
            self.0
                .retain(|known| !known.is_open_for(&row, harm) || known.row.routes != row.routes);
            let details = describe::details(&past.config, &node.catalog, harm, now_s);
            let canary = spec.and_then(|spec| Some(spec.canary.as_ref()?.upstream.as_str()));
            let is_of_canary = canary.is_some() && canary == harm.failure.upstream.as_deref();
            self.0.push(Incident {
                details,
                is_of_canary,
                ..Incident::new(row, regression, change.map(Arc::new))
            });
        }
    }

    /// Judges the routes of a change together. This finds requests that have lost their route, and
    /// a lockout of many quiet routes.
    fn judge_change(
        &mut self,
        (at_s, change, routes): (u64, &Arc<Change>, &[String]),
        evidence: &Evidence,
        now_s: u64,
    ) {
        if self.0.iter().any(|known| {
            known
                .change
                .as_ref()
                .is_some_and(|own| own.revision == change.revision)
        }) {
            return;
        }

        let Evidence {
            suspects, traffic, ..
        } = evidence;
        // A row must fit into one query, or its incident could never end.
        let is_free = |route: &&String| {
            traffic.asked.contains(*route)
                && !self
                    .open()
                    .any(|incident| incident.row.routes.contains(route))
        };
        let receivers = suspects
            .iter()
            .filter(is_free)
            .filter(|route| !routes.contains(*route));
        let receivers = receivers
            .filter(|_| change.moves_requests())
            .cloned()
            .collect();
        let row = Row {
            routes: routes.iter().filter(is_free).cloned().collect(),
            receivers,
        };
        if row.all_routes().count() > 1
            && let Some((regression, series)) = self.find(&row, traffic, now_s)
            && regression.harm.symptom == Symptom::ClientErrors
            && regression.harm.consumer.is_none()
            && is_just_before(at_s, &regression, &series)
        {
            // The steady 4xx of the receivers often come from scanners.
            let own = Row {
                routes: row.routes.clone(),
                receivers: Vec::new(),
            }
            .add_up(traffic.nodes.values());
            let own = own.during(Timestamp::EPOCH..regression.since - SLICE).sum();
            let own_usual = own.bad(Symptom::ClientErrors) as f64 / own.requests().max(1) as f64;
            let own_usual = (!row.receivers.is_empty()).then_some(own_usual);
            self.0.push(Incident {
                own_usual,
                ..Incident::new(row, regression, Some(change.clone()))
            });
        }
    }

    /// Returns a new regression of a row, and the row's traffic. It must be worse than the row's
    /// open incidents.
    fn find(
        &self,
        row: &Row,
        traffic: &ClusterTraffic,
        now_s: u64,
    ) -> Option<(Regression, Responses)> {
        // Ended regressions are no part of a baseline. The slice before one can have its first
        // failures.
        let times = |known: &Regression| Some(known.since - SLICE..known.ended_at?);
        let related = self.0.iter().filter(|known| known.shares_route(row));
        let earlier: Vec<Range<Timestamp>> = related
            .filter_map(|known| times(&known.regression))
            .collect();
        let series = row.add_up(traffic.nodes.values());
        let regression = Regression::find(&series, Timestamp::from_secs(now_s), &earlier)?;
        let mut open = self
            .0
            .iter()
            .filter(|known| known.is_open_for(row, &regression.harm));
        let is_worse = open.all(|known| regression.harm.symptom < known.regression.harm.symptom);
        (is_worse && self.open().count() < ROUTES_MAX).then_some((regression, series))
    }

    /// Forgets incidents some time after their end, and those whose routes were deleted since.
    pub(super) fn expire(&mut self, config: &Config, now_s: u64) {
        self.0.retain(
            |Incident {
                 row, regression, ..
             }| match regression.ended_at {
                Some(ended_at) => now_s < ended_at.as_secs() + LISTED_S,
                None => {
                    !row.receivers.is_empty()
                        || row
                            .routes
                            .iter()
                            .any(|route| config.routes.get(route.as_str()).is_some())
                }
            },
        );
    }
}

impl Incident {
    fn new(row: Row, regression: Regression, change: Option<Arc<Change>>) -> Self {
        Self {
            row,
            regression,
            change,
            own_usual: None,
            slow_upstream: None,
            details: String::new(),
            is_of_canary: false,
            is_accepted: false,
            harmed_per_s: 0.0,
            harmed_nodes: Vec::new(),
            measured_s: 0,
            only_node: None,
            only_targets: Vec::new(),
            dependency: None,
        }
    }

    fn harm(&self) -> &Harm {
        &self.regression.harm
    }

    fn shares_route(&self, row: &Row) -> bool {
        self.row
            .routes
            .iter()
            .any(|route| row.routes.contains(route))
    }

    /// True if the incident is open, and includes the clients of this harm.
    fn is_open_for(&self, row: &Row, harm: &Harm) -> bool {
        let consumer = &self.harm().consumer;
        self.regression.ended_at.is_none()
            && self.shares_route(row)
            && (consumer.is_none() || *consumer == harm.consumer)
    }

    /// Updates the rate of harmed requests. Returns the node that has nearly all of them, if the
    /// other nodes have enough requests to tell.
    fn measure(&mut self, traffic: &ClusterTraffic, now_s: u64) -> Option<NodeId> {
        let harm = &self.regression.harm;
        let now = Timestamp::from_secs(now_s);
        let from = self.regression.since.max(now - Duration::from_secs(60));
        let recent = harm
            .select(&self.row.add_up(traffic.nodes.values()))
            .during(from..now);
        let all = recent.sum();
        let symptom = harm.symptom;
        let usual_bad = harm.usual * (all.bad(symptom) + all.good(symptom)) as f64;
        let seconds = now.since(from).as_secs().max(1);
        self.harmed_per_s = (all.bad(symptom) as f64 - usual_bad).max(0.0) / seconds as f64;

        let slow = recent.with_symptom(Symptom::Slow);
        let slowest = slow
            .failures()
            .max_by_key(|(_, count)| *count)
            .filter(|(failure, _)| failure.policy.is_none());
        let is_slow_too =
            symptom != Symptom::Slow && all.bad(Symptom::Slow) > all.good(Symptom::Slow);
        self.slow_upstream = slowest
            .filter(|_| is_slow_too)
            .and_then(|(failure, _)| failure.upstream.clone());

        let of_node = |node| {
            harm.select(&self.row.add_up([node]))
                .during(from..now)
                .sum()
        };
        let sums: Vec<_> = traffic
            .nodes
            .iter()
            .map(|(id, node)| (*id, of_node(node)))
            .collect();
        self.harmed_nodes = sums
            .iter()
            .filter(|(_, sum)| sum.bad(symptom) > 0)
            .map(|(id, _)| *id)
            .collect();
        self.measured_s = now_s;

        let (id, own) = sums.into_iter().max_by_key(|(_, sum)| sum.bad(symptom))?;
        let expected = (all.requests() - own.requests()) * own.bad(symptom) / own.requests().max(1);
        (expected >= 20 && (all.bad(symptom) - own.bad(symptom)) * 10 <= expected).then_some(id)
    }
}
