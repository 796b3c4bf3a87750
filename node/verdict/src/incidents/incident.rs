//! Follows one incident to its end.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::{Config, NodeId, Revision, api::FoundProblem};
use traffic::{Harm, Regression, Responses, SLICE};

use super::{
    Observer, RouteGroup,
    causes::Case,
    group::{NOISE_Z_SCORE, add_up},
    succession::Succession,
};
use crate::{Change, NodeTraffic};

/// The time in which bad responses are counted, to see whether they go on.
const COUNTED: Duration = Duration::from_secs(30);
/// Bad responses are gone if there are none for this time after the last count that had some.
const QUIET_MIN: Duration = Duration::from_secs(90);
/// On a quiet route, they must be missing for as long as this many slices with them have taken.
const QUIET_SLICES: usize = 10;
/// Receivers also have requests that were never moved. Bad responses below this share of the
/// routes' earlier requests are taken to be such.
const STRAY_SHARE: f64 = 0.05;

/// A regression, with the evidence about its cause.
#[derive(Debug)]
pub struct Incident {
    /// The routes whose sum has the regression.
    pub group: RouteGroup,
    /// The harm, and its time.
    pub regression: Regression,
    /// The revision that is blamed for the regression.
    pub change: Option<Arc<Change>>,
    /// The usual share of the group's routes, if the regression also counts unrouted requests.
    pub own_usual: Option<f64>,
    /// The upstream that is slow too, if the regression has another symptom.
    pub slow_upstream: Option<Arc<str>>,
    /// True if the failures come from the route's canary.
    pub is_from_canary: bool,
    /// True if a person has ended the incident. It is not listed, because it has not recovered.
    pub is_accepted: bool,
    /// The harmed requests per second above the baseline, in the last minute of the regression.
    pub harmed_per_s: f64,
    /// The node with the harm, if the other nodes serve the routes well.
    pub only_node_id: Option<NodeId>,

    // The doctor fills in the next four fields.
    /// The name of the node in `only_node_id`.
    pub only_node: Option<String>,
    /// The targets that have the symptom, if the other targets of the upstream work well.
    pub only_targets: Vec<String>,
    /// Details from the config, for each policy that has been the source of the failure.
    pub details: BTreeMap<Arc<str>, String>,
    /// The problem that explains the regression, such as targets that are down.
    pub dependency: Option<FoundProblem>,

    /// The nodes that had harmed requests at `measured_s`.
    pub(super) harmed_nodes: Vec<NodeId>,
    /// When the incident was last measured, in seconds since the Unix epoch.
    pub(super) measured_s: u64,
    /// The most bad responses that the receivers can have in [`COUNTED`] without the incident.
    stray_bad: f64,
    /// The last time at which there were more bad responses than that.
    harmed_at: Timestamp,
    /// True if the incident has ended without successes. Its clients may only pause.
    is_gone: bool,
    /// The start of the first regression. A new cause begins a new one.
    began_at: Timestamp,
    /// The revisions since the first cause.
    pub(super) succession: Succession,
}

impl Incident {
    /// Opens an incident. `nodes` has the traffic in which the regression was found.
    pub fn new(
        group: RouteGroup,
        regression: Regression,
        change: Option<Arc<Change>>,
        nodes: &BTreeMap<NodeId, NodeTraffic>,
        now_s: u64,
    ) -> Self {
        let mut incident = Self {
            stray_bad: estimate_stray_bad(&group, &regression, nodes),
            own_usual: group.own_usual_share(nodes, &regression),
            began_at: regression.since,
            group,
            regression,
            change,
            slow_upstream: None,
            is_from_canary: false,
            is_accepted: false,
            harmed_per_s: 0.0,
            only_node_id: None,
            only_node: None,
            only_targets: Vec::new(),
            details: BTreeMap::new(),
            dependency: None,
            harmed_nodes: Vec::new(),
            measured_s: now_s,
            harmed_at: Timestamp::from_secs(now_s),
            is_gone: false,
            succession: Succession::default(),
        };
        incident.measure(nodes, now_s);
        incident
    }

    /// Returns the harm of the regression.
    pub fn harm(&self) -> &Harm {
        &self.regression.harm
    }

    /// True if the incident has not ended.
    pub fn is_open(&self) -> bool {
        self.regression.ended_at.is_none()
    }

    /// True if this revision is the cause.
    pub fn blames(&self, revision: Revision) -> bool {
        self.change
            .as_ref()
            .is_some_and(|change| change.revision == revision)
    }

    /// Returns the routes of the group, and the routes whose requests the blamed change has sent
    /// there by editing or deleting them. Their team must learn of the harm too.
    pub fn harmed_routes(&self) -> Vec<&str> {
        let mut routes: Vec<&str> = self.group.routes.iter().map(String::as_str).collect();
        if let Some(change) = &self.change {
            for route in &self.group.routes {
                let sources = change.moves.sources_of(route);
                routes.extend(sources.filter(|source| change.has_changed_route(source)));
            }
        }
        routes
    }

    /// True if the incident is open, or can open again.
    pub(super) fn is_watched(&self) -> bool {
        self.is_open() || self.is_gone
    }

    /// True if the routes of the blamed change need not be judged together. The end of one route's
    /// incident says nothing about the others, which may have other owners.
    pub(super) fn stands_for_change(&self) -> bool {
        self.is_open() || self.group.all_routes().count() > 1
    }

    pub(super) fn shares_route(&self, group: &RouteGroup) -> bool {
        self.group
            .routes
            .iter()
            .any(|route| group.routes.contains(route))
    }

    /// True if the incident is open, and includes the clients of this harm.
    pub(super) fn is_open_for(&self, group: &RouteGroup, harm: &Harm) -> bool {
        let consumer = &self.harm().consumer;
        self.is_open()
            && self.shares_route(group)
            && (consumer.is_none() || *consumer == harm.consumer)
    }

    /// Records whether the failures come from the canary of this route.
    pub(super) fn check_canary(&mut self, config: &Config, route: &str) {
        let spec = config.routes.get(route).map(|route| &route.spec);
        let canary = spec.and_then(|spec| Some(spec.canary.as_ref()?.upstream.as_str()));
        self.is_from_canary = canary.is_some() && canary == self.harm().failure.upstream.as_deref();
    }

    /// Updates the regression, its end and its cause.
    pub(super) fn update(&mut self, case: &Case<'_, impl Observer>) {
        // The bad responses of the receivers now belong to the later move.
        let change = self.change.as_ref().filter(|_| self.is_gone);
        if change.is_some_and(|change| case.has_later_move(change.revision, &self.group.receivers))
        {
            self.is_gone = false;
            return;
        }

        let now = Timestamp::from_secs(case.now_s);
        let earlier = self.harm().failure.clone();
        let series = self.group.add_up(case.nodes.values());
        self.regression.update(&series, now);
        let is_replaced = self.find_replacement(case);
        if self.is_open() {
            self.judge_replacement(case, &series);
        }
        self.end_if_gone(&series, now);
        self.exclude_from_baselines(case.observer, now);

        // The upstream is not compared, because that of a composed route is only a guess.
        let failure = &self.harm().failure;
        let is_same = failure.status == earlier.status
            && failure.reason == earlier.reason
            && failure.policy == earlier.policy;
        if !is_same && !is_replaced && self.is_open() {
            self.explain_new_failure(case, &series);
        }
    }

    /// True if the last responses before `now` have more bad ones than the receivers can have by
    /// themselves.
    pub(super) fn exceeds_strays(&self, responses: &Responses, now: Timestamp) -> bool {
        count_bad(self.harm(), responses, now) > self.stray_bad
    }

    /// Ends an open incident whose clients have left. The usual bad responses of the receivers,
    /// such as those to scanners, don't keep it open.
    fn end_if_gone(&mut self, series: &Responses, now: Timestamp) {
        if self.exceeds_strays(series, now) {
            self.harmed_at = now;
        }

        let harm = self.harm();
        let until_quiet = series.during(Timestamp::EPOCH..self.harmed_at);
        let bad_slices = harm.select(&until_quiet).with_symptom(harm.symptom);
        let quiet = Duration::from_secs(bad_slices.last(QUIET_SLICES).seconds).max(QUIET_MIN);
        self.is_gone = self.is_open() && now >= self.harmed_at + quiet;
        if self.is_gone {
            self.regression.ended_at = Some(self.harmed_at);
        }
    }

    /// Returns the time of the incident until `end`, which belongs to no baseline. It includes the
    /// preceding slice, which can contain the first failures.
    pub(super) fn excluded_until(&self, end: Timestamp) -> Range<Timestamp> {
        self.began_at - SLICE..end
    }

    fn exclude_from_baselines(&self, observer: &impl Observer, now: Timestamp) {
        let regression = &self.regression;
        // The other consumers still form a good baseline.
        if regression.harm.consumer.is_some() {
            return;
        }
        for route in &self.group.routes {
            let times = self.excluded_until(regression.ended_at.unwrap_or(now));
            observer.traffic().exclude(route, times);
        }
    }

    /// Finds the cause again, after another failure with the same symptom has replaced the first.
    fn explain_new_failure(&mut self, case: &Case<'_, impl Observer>, series: &Responses) {
        // A problem that still exists is found again.
        self.dependency = None;
        // An incident of several routes only exists as the harm of its revision.
        if self.group.all_routes().count() > 1 {
            return;
        }
        let Some(route) = self.group.routes.first().cloned() else {
            return;
        };

        let mut latest = self.regression.clone();
        latest.since = latest.failure_since(series).unwrap_or(latest.since);
        if let Some(change) = case.find_change(&route, &latest, series)
            && !self.is_revert(change.revision)
        {
            self.blame(change);
        }
        self.check_canary(case.observer.config(), &route);
    }
}

/// Returns how many bad responses the receivers of a group can have in [`COUNTED`] by themselves.
fn estimate_stray_bad(
    group: &RouteGroup,
    regression: &Regression,
    nodes: &BTreeMap<NodeId, NodeTraffic>,
) -> f64 {
    if group.receivers.is_empty() {
        return 0.0;
    }
    let [routes, receivers] = [&group.routes, &group.receivers]
        .map(|names| add_up(names.iter().map(String::as_str), nodes.values()));
    let end = regression.since - SLICE;
    let usual = count_bad(&regression.harm, &receivers, end);
    let earlier = regression.harm.select(&routes).during(end - COUNTED..end);
    let strays = (earlier.sum().requests() as f64 * STRAY_SHARE).max(1.0);
    usual + strays.max(NOISE_Z_SCORE * usual.sqrt())
}

/// Counts the bad responses of a harm in the time [`COUNTED`] before `end`.
fn count_bad(harm: &Harm, series: &Responses, end: Timestamp) -> f64 {
    let counted = harm.select(series).during(end - COUNTED..end);
    counted.sum().bad(harm.symptom) as f64
}
