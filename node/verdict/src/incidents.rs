//! Watches the traffic of routes for `doctor`. A node that suspects a regression adds up the
//! traffic of all nodes, and judges the sum.
//!
//! - A *slice* is the interval of a few seconds in which traffic is counted.
//! - A *regression* is a rise of bad responses above their usual share, the *baseline*. Its *harm*
//!   says which symptom, failure and consumer it concerns. A worse symptom compares as smaller.
//! - A *suspect* is a route that seems to have a regression, by this node's traffic alone.
//! - An *incident* is a regression that the traffic of the whole cluster confirms.
//!
//! The rules for incidents:
//!
//! - Missing data ends no incident. A query has at most 300 routes, so larger incidents take turns.
//!   An incident waits 30 s for a silent node that had harmed requests.
//! - For 27 slices with requests, a revision is also judged as its guard would judge it, if the
//!   share rises by 10 points. That finds harm whose clients give up at once. The routes between
//!   which it has [moved](crate::Moves) requests are judged as a sum, because a new route has no
//!   baseline, and a deleted route has no requests.
//! - If a changed route seems worse, the sum of all changed routes is judged too, which finds a
//!   lockout of many quiet routes. An incident of one route stands for them only while it is open,
//!   because its team can end it.
//! - Refusals count by their share alone if they begin with a revision that has touched the
//!   refusing policy or match. Otherwise the rate of successes must fall.
//! - An incident has one cause: a problem that a check has found for its route, or else a revision
//!   that can be the cause, or else the node or upstream with the failures. A team's consumers,
//!   groups and keys explain only the refusals on its own routes.
//! - An incident describes the present failure. A worse symptom replaces it, and so do refusals
//!   that leave neither errors nor successes. If only the failure changes, its cause is searched
//!   again.
//! - Once a later revision has reverted or overwritten the blamed one, a few successes end an
//!   incident. If the harm goes on, it blames the newest revision in effect that can be the cause,
//!   or else none. The revert of a blamed revision is never blamed.
//! - An incident ends with successes, with `gwctl doctor --accept`, or when its bad responses are
//!   gone. If these return while it is listed, it opens again. Time alone ends none: after an hour,
//!   clients are still locked out.
//!
//! Each node watches its own traffic with a low threshold, and asks the others only about suspects
//! and moves. So a healthy cluster sends almost nothing, and incidents need no quorum. A restart of
//! all nodes forgets them. A small rise on a quiet route, such as 5 % of one request a second, is
//! left to alerts for the error budget and `traffic --compare`.

mod causes;
mod changes;
mod group;
mod incident;
mod measure;
mod succession;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{DerefMut, Range},
};

use base::clock::Timestamp;
use model::{Config, Name, NodeId, PolicyCatalog, Revision, Visibility, event::Event};
use traffic::{History, NONE, OTHERS, Regression, Responses, SLICE, Symptom};

use self::{causes::Case, changes::RecentChange};
pub use self::{changes::Analyses, group::RouteGroup, incident::Incident};
use crate::{Change, Moves, bans::without_banned_address, has_enough_slices};

/// The maximum number of routes that are judged at once, and of incidents.
pub const ROUTES_MAX: usize = 300;
/// How long an incident is listed after its end, in seconds.
pub const LISTED_S: u64 = 15 * 60;
/// How long an incident waits for a silent node that had harmed requests, in seconds. The node may
/// be permanently lost.
const SILENCE_MAX_S: u64 = 30;
/// A regression directly follows an incident if at most this many slices lie between them.
const REPAIR_GAP_SLICES: u32 = 3;
/// A regression that harms less than this share of the requests is mild.
const MILD_SHARE: f64 = 0.5;

/// The recent responses on one node, by route.
pub type NodeTraffic = BTreeMap<String, Responses>;
/// The recent responses on all nodes that have answered.
type ClusterTraffic = BTreeMap<NodeId, NodeTraffic>;

/// What a node knows without asking other nodes.
pub trait Observer {
    /// Returns the current config.
    fn config(&self) -> &Config;

    /// Returns the types of its policies.
    fn catalog(&self) -> &dyn PolicyCatalog;

    /// Locks the responses of this node.
    fn traffic(&self) -> impl DerefMut<Target = History>;

    /// Returns the events of the audit log, the newest first.
    fn events(&self) -> impl Iterator<Item = &Event>;

    /// Returns what a revision has changed, or `None` if the history no longer has it.
    fn change(&self, revision: Revision) -> Option<Change>;

    /// Returns the moves of a revision, among the requests that this node has had since then.
    fn moves(&self, revision: Revision) -> Moves;

    /// True if the targets of an upstream have changed after a revision, as by service discovery.
    fn have_targets_changed(&self, upstream: &Name, revision: Revision) -> bool;
}

/// What a node wants to judge in one slice.
pub struct Survey {
    /// The routes whose traffic it needs from all nodes. The traffic of other routes is unknown.
    pub asked: BTreeSet<String>,
    suspects: Vec<String>,
    /// The newest first.
    changes: Vec<RecentChange>,
}

impl Survey {
    /// Selects the `watched` routes, the suspects, and the routes of recent changes. Returns `None`
    /// if there are none.
    pub fn new(
        observer: &impl Observer,
        analyses: &mut Analyses,
        watched: BTreeSet<String>,
        now_s: u64,
    ) -> Option<Self> {
        // Requests without a route only matter as part of a move. `OTHERS` is a sum of many routes.
        let suspects: Vec<String> = observer
            .traffic()
            .suspects(Timestamp::from_secs(now_s))
            .filter(|route| ![NONE, OTHERS].contains(route))
            .map(str::to_owned)
            .collect();
        let changes = analyses.recent_changes(observer, now_s);

        let mut asked = watched;
        let groups = changes
            .iter()
            .flat_map(|recent| recent.groups.iter().chain(&recent.all));
        let changed_routes = groups.flat_map(RouteGroup::all_routes);
        for route in suspects.iter().chain(changed_routes) {
            if asked.len() < ROUTES_MAX {
                asked.insert(route.clone());
            }
        }
        (!asked.is_empty()).then_some(Self {
            asked,
            suspects,
            changes,
        })
    }
}

/// The current and the recently ended incidents that a node has seen.
#[derive(Debug, Default)]
pub struct Incidents(pub Vec<Incident>);

impl Incidents {
    /// Returns the incidents that have not ended.
    pub fn open(&self) -> impl Iterator<Item = &Incident> {
        self.0.iter().filter(|incident| incident.is_open())
    }

    /// Ends the open incidents of a route, unless one of them has a hidden route.
    /// Returns `true` if any has ended.
    pub fn accept(&mut self, route: &str, visibility: &Visibility, now_s: u64) -> bool {
        let has_route = |incident: &Incident| incident.group.routes.iter().any(|own| own == route);
        let is_shared = self
            .open()
            .filter(|incident| has_route(incident))
            .flat_map(|incident| &incident.group.routes)
            .any(|name| !visibility.includes(name));
        if is_shared {
            return false;
        }

        let mut had_incident = false;
        for incident in &mut self.0 {
            if incident.is_open() && has_route(incident) {
                incident.is_accepted = true;
                incident.regression.ended_at = Some(Timestamp::from_secs(now_s));
                had_incident = true;
            }
        }
        had_incident
    }

    /// Returns the watched incidents whose traffic is known. Missing traffic would look like a
    /// recovery.
    fn measurable(
        &mut self,
        asked: &BTreeSet<String>,
        nodes: &ClusterTraffic,
        now_s: u64,
    ) -> impl Iterator<Item = &mut Incident> {
        self.0.iter_mut().filter(move |incident| {
            let have_answered = incident
                .harmed_nodes
                .iter()
                .all(|id| nodes.contains_key(id));
            let was_asked = incident
                .group
                .all_routes()
                .all(|route| asked.contains(route));
            let has_waited = now_s >= incident.measured_s + SILENCE_MAX_S;
            incident.is_watched() && was_asked && (have_answered || has_waited)
        })
    }

    /// Returns the routes of the incidents that are open, or can open again. If they don't fit into
    /// one query, the incidents take turns.
    pub fn watched(&self) -> BTreeSet<String> {
        let incidents = self.0.iter().filter(|incident| incident.is_watched());
        let mut incidents: Vec<&Incident> = incidents.collect();
        incidents.sort_by_key(|incident| incident.measured_s);

        let mut watched = BTreeSet::<String>::new();
        for Incident { group, .. } in incidents {
            let added = group.all_routes().filter(|route| !watched.contains(*route));
            if watched.len() + added.count() <= ROUTES_MAX {
                watched.extend(group.all_routes().cloned());
            }
        }
        watched
    }

    /// Returns the suspects that can't get an incident, because [`ROUTES_MAX`] is reached.
    pub fn find_unjudged(&self, survey: &Survey) -> BTreeSet<String> {
        let is_full = self.open().count() >= ROUTES_MAX;
        let reported: BTreeSet<&String> = self
            .open()
            .flat_map(|incident| &incident.group.routes)
            .collect();
        survey
            .suspects
            .iter()
            .filter(|route| !reported.contains(route))
            .filter(|route| is_full || !survey.asked.contains(*route))
            .cloned()
            .collect()
    }

    /// Updates the incidents, and opens new ones. `nodes` has the traffic of the survey's routes,
    /// from all nodes that have answered.
    pub fn judge(
        &mut self,
        observer: &impl Observer,
        survey: &Survey,
        nodes: &BTreeMap<NodeId, NodeTraffic>,
        now_s: u64,
    ) {
        let case = Case {
            observer,
            survey,
            nodes,
            now_s,
        };
        for incident in self.measurable(&survey.asked, nodes, now_s) {
            incident.update(&case);
        }

        for route in &survey.suspects {
            self.judge_route(route, &case);
        }
        for recent in &survey.changes {
            for group in recent.groups.iter().chain(&recent.all) {
                self.judge_group(recent, group, &case);
            }
        }

        for incident in self.measurable(&survey.asked, nodes, now_s) {
            // An incident that this slice has opened is already measured.
            if incident.is_open() && incident.measured_s != now_s {
                incident.measure(nodes, now_s);
            }
            incident.measured_s = now_s;
        }
        self.forget_deleted_routes(observer.config());
    }

    /// Opens an incident if the route has a new regression that is not intended.
    fn judge_route(&mut self, route: &str, case: &Case<'_, impl Observer>) {
        let group = RouteGroup::without_receivers(vec![route.to_owned()]);
        let config = case.observer.config();
        let series = without_banned_address(config, group.add_up(case.nodes.values()));
        let Some(regression) = self.find_regression(&group, &series, case.now_s) else {
            return;
        };

        // Don't blame a change that has repaired a worse incident: a revert would bring that back.
        let change = if self.is_repair(&group, &regression) {
            None
        } else {
            case.find_change(route, &regression, &series)
                .filter(|change| !self.is_revert(change.revision))
        };

        let harm = &regression.harm;
        let spec = config.routes.get(route).map(|route| &route.spec);
        let is_problem = match harm.symptom {
            // Scanners also add refusals, but they don't begin with a change of the refusing rule.
            _ if harm.may_be_added => change.as_ref().is_some_and(|change| {
                change.touches_refusal(config, case.observer.catalog(), route, &harm.failure)
            }),
            Symptom::Redirects => {
                // Redirects only count after a change, and not on a redirect route.
                change.is_some() && spec.is_none_or(|spec| spec.redirect.is_none())
            }
            // Small consumers use up their quotas all the time.
            _ if harm.is_minor => change.is_some(),
            // A maintenance page answers 503 on purpose.
            _ => regression.has_baseline || spec.is_none_or(|spec| spec.respond.is_none()),
        };
        if !is_problem {
            return;
        }

        self.end_replaced(&group);
        // The new incident replaces milder ones, and those that it has displaced.
        self.0.retain(|incident| {
            let is_replaced =
                incident.is_open_for(&group, harm) && incident.group.routes == group.routes;
            !is_replaced
        });

        let mut incident = Incident::new(group, regression, change, case.nodes, case.now_s);
        incident.check_canary(config, route);
        self.0.push(incident);
    }

    /// True if the regression is mild, and has directly followed a worse incident.
    fn is_repair(&self, group: &RouteGroup, regression: &Regression) -> bool {
        let Regression { harm, since, .. } = regression;
        let follows_worse = self.0.iter().any(|incident| {
            let ended_at = incident.regression.ended_at;
            incident.shares_route(group)
                && incident.harm().symptom < harm.symptom
                && ended_at.is_some_and(|end| end + REPAIR_GAP_SLICES * SLICE >= *since)
        });
        follows_worse && (harm.symptom == Symptom::Slow || harm.share < MILD_SHARE)
    }

    /// Opens an incident if a change has harmed one of its groups of routes.
    fn judge_group(
        &mut self,
        recent: &RecentChange,
        group: &RouteGroup,
        case: &Case<'_, impl Observer>,
    ) {
        let revision = recent.change.revision;
        let has_incident = self
            .0
            .iter()
            .any(|incident| incident.blames(revision) && incident.stands_for_change());
        if has_incident || self.is_revert(revision) || self.has_later_incident(recent, group) {
            return;
        }

        let is_sum = recent.all.as_ref() == Some(group);
        let group = self.narrow_group(group, revision, &case.survey.asked);
        if group.routes.is_empty() {
            return;
        }
        let exclusions = self.find_exclusions(recent, &group);
        let Some(harm) = case.find_caused_harm(recent, &group, &exclusions) else {
            return;
        };

        let is_lockout = harm.symptom == Symptom::ClientErrors && harm.consumer.is_none();
        if (is_sum && !is_lockout) || self.open().count() >= ROUTES_MAX {
            return;
        }
        let series = group.add_up(case.nodes.values());
        let regression = Regression::from_change(harm, &series, Timestamp::from_secs(recent.at_s));

        self.end_replaced(&group);
        // It replaces the incidents of its routes that had the same symptom, but no cause.
        self.0.retain(|incident| {
            let is_same = incident.harm().symptom == regression.harm.symptom;
            !(is_same && incident.is_open_for(&group, &regression.harm))
        });
        let change = Some(recent.change.clone());
        let mut incident = Incident::new(group, regression, change, case.nodes, case.now_s);
        if let [route] = incident.group.routes.clone().as_slice() {
            incident.check_canary(case.observer.config(), route);
        }
        self.0.push(incident);
    }

    /// True if a later revision has harmed an end of the group's moves, after there was time to
    /// judge them. The sum has the later harm with that route, and lacks successes without it.
    fn has_later_incident(&self, recent: &RecentChange, group: &RouteGroup) -> bool {
        let Change {
            revision, moves, ..
        } = &*recent.change;
        let is_end_of_move = |route: &String| {
            group.all_routes().any(|own| own == route)
                && (moves.is_source(route) || moves.is_receiver(route))
        };

        self.0.iter().any(|incident| {
            let blamed = incident.change.as_ref();
            blamed.is_some_and(|blamed| blamed.revision > *revision)
                && has_enough_slices(recent.at_s, incident.regression.since.as_secs())
                && incident.group.all_routes().any(is_end_of_move)
        })
    }

    /// Returns the group without the routes whose open incident blames a revision in effect, or
    /// that have had one by this or a later revision. Moved requests can end at a route that
    /// already fails, so that stays.
    fn narrow_group(
        &self,
        group: &RouteGroup,
        revision: Revision,
        asked: &BTreeSet<String>,
    ) -> RouteGroup {
        let mut group = group.clone();
        for incident in &self.0 {
            let is_unreported = |route: &String| !incident.group.routes.contains(route);
            let blamed = incident.change.as_ref().map(|change| change.revision);
            if (incident.is_open() && incident.has_cause_in_effect()) || blamed >= Some(revision) {
                group.routes.retain(is_unreported);
            }
            if incident.blames(revision) {
                group.receivers.retain(is_unreported);
            }
        }

        // A group must fit into one query, or its incident could never end.
        group.routes.retain(|route| asked.contains(route));
        group.receivers.retain(|route| asked.contains(route));
        group
    }

    /// Returns a new regression in the traffic of a group. It must be worse than the group's open
    /// incidents, or have displaced them.
    fn find_regression(
        &self,
        group: &RouteGroup,
        series: &Responses,
        now_s: u64,
    ) -> Option<Regression> {
        let excluded = self.ended_times(group);
        let regression = Regression::find(series, Timestamp::from_secs(now_s), &excluded)?;

        let is_new = self
            .0
            .iter()
            .filter(|incident| incident.is_open_for(group, &regression.harm))
            .all(|incident| {
                regression.harm.symptom < incident.harm().symptom
                    || (regression.harm.symptom > incident.harm().symptom
                        && incident.regression.is_displaced(series))
            });
        (is_new && self.open().count() < ROUTES_MAX).then_some(regression)
    }

    /// Returns the times of the group's ended incidents, which belong to no baseline.
    fn ended_times(&self, group: &RouteGroup) -> Vec<Range<Timestamp>> {
        self.0
            .iter()
            .filter(|incident| incident.shares_route(group))
            .filter_map(|incident| Some(incident.excluded_until(incident.regression.ended_at?)))
            .collect()
    }

    /// Forgets the open incidents whose routes were deleted since.
    fn forget_deleted_routes(&mut self, config: &Config) {
        self.0.retain(|incident| {
            let RouteGroup { routes, receivers } = &incident.group;
            let has_route = routes
                .iter()
                .any(|route| config.routes.get(route.as_str()).is_some());
            // With receivers, the deletion of the routes may itself be the cause of the incident.
            !incident.is_open() || has_route || !receivers.is_empty()
        });
    }

    /// Forgets incidents some time after their end.
    pub fn expire(&mut self, now_s: u64) {
        self.0.retain(|incident| {
            let ended_at = incident.regression.ended_at;
            ended_at.is_none_or(|ended_at| now_s < ended_at.as_secs() + LISTED_S)
        });
    }
}
