//! Decides which recent revision has caused a harm.

use std::{ops::Range, sync::Arc};

use base::clock::Timestamp;
use model::Revision;
use traffic::{Harm, Measurement, Regression, Responses, SLICE};

use super::{
    ClusterTraffic, Observer, RouteGroup, Survey,
    changes::{DELAY_MAX_S, RecentChange, revisions},
    group::{add_up, baseline, served_since, share},
};
use crate::{Change, Judge, Meaning, Row, Rows, bans::is_ban_of_new_client, has_enough_slices};

/// This many requests between a revision and a regression show that the revision has worked.
const SERVED_MIN: u64 = 10;
/// A smaller rise of a share is only reported as a regression, which must last longer.
const RISE_MIN: f64 = 0.1;
/// How often the clients of moved requests are assumed to try, at most.
const ATTEMPTS_MAX: f64 = 5.0;
/// The numbers of slices before a regression in which an outage may already have begun.
const EARLIER_SLICES: [usize; 3] = [1, 4, usize::MAX];

/// True if hardly any of the harmed clients were served between a revision and the regression.
pub(super) fn is_just_before(at_s: u64, regression: &Regression, series: &Responses) -> bool {
    let changed_at = Timestamp::from_secs(at_s);
    let since = regression.since;
    let series = regression.harm.select(series);
    // An older revision only counts if the series reaches back to it, as on a quiet route. The same
    // holds for harm that may be a scanner, which is still there when the gap has been forgotten.
    let is_recent = at_s + DELAY_MAX_S >= since.as_secs() && !regression.harm.may_be_added;
    let is_gap_known = is_recent
        || series
            .first_slice_at()
            .is_some_and(|first| first <= changed_at);
    changed_at <= since + SLICE
        && is_gap_known
        && series.during(changed_at + SLICE..since).sum().requests() < SERVED_MIN
}

/// True if a revision at this time can have begun the regression.
fn is_timely(at_s: u64, regression: &Regression, series: &Responses) -> bool {
    // A new rate limit serves requests until its burst is used up, so its effect may come later.
    let is_delayed = regression.harm.failure.is_rate_limited()
        && (at_s..=at_s + DELAY_MAX_S).contains(&regression.since.as_secs());
    is_delayed || is_just_before(at_s, regression, series)
}

/// The traffic of earlier incidents, which does not count when a change is judged.
pub(super) struct Exclusions {
    /// The times that are no part of the baseline.
    pub(super) times: Vec<Range<Timestamp>>,
    /// The late responses of the configs before this revision are no effect of the change.
    pub(super) before: Option<Revision>,
}

/// All evidence of one slice.
pub(super) struct Case<'a, O> {
    pub(super) observer: &'a O,
    pub(super) survey: &'a Survey,
    pub(super) nodes: &'a ClusterTraffic,
    pub(super) now_s: u64,
}

impl<O: Observer> Case<'_, O> {
    /// Returns the newest revision that has come just before the regression of a route, and can
    /// have caused it.
    pub(super) fn find_change(
        &self,
        route: &str,
        regression: &Regression,
        series: &Responses,
    ) -> Option<Arc<Change>> {
        let config = self.observer.config();
        revisions(self.observer.events())
            .filter(|(at_s, _)| is_timely(*at_s, regression, series))
            .filter(|(at_s, _)| {
                !is_ban_of_new_client(config, regression, series, Timestamp::from_secs(*at_s))
            })
            .filter_map(|(_, revision)| self.change(revision))
            .filter(|change| !self.is_quick_revert(change, regression, series))
            .filter(|change| self.has_added_failures(change, route, regression, series))
            .find(|change| self.can_blame(change, route, regression, series))
    }

    /// True if a change has come in the first seconds of a regression, and has only undone the
    /// revisions just before it.
    fn is_quick_revert(
        &self,
        change: &Change,
        regression: &Regression,
        series: &Responses,
    ) -> bool {
        let earlier: Vec<Arc<Change>> = revisions(self.observer.events())
            .filter(|(_, revision)| *revision < change.revision)
            .take_while(|(at_s, _)| is_just_before(*at_s, regression, series))
            .filter_map(|(_, revision)| self.change(revision))
            .collect();
        self.time_of(change.revision) >= regression.since && change.is_revert_of(&earlier)
    }

    /// False if a change has only moved the bad responses of a regression to their route, or only
    /// good responses away from it.
    fn has_added_failures(
        &self,
        change: &Change,
        route: &str,
        regression: &Regression,
        series: &Responses,
    ) -> bool {
        let moves = &change.moves;
        if !moves.is_receiver(route) {
            return !moves.is_source(route);
        }

        let harm = &regression.harm;
        let excess = |series: &Responses| {
            let series = harm.select(series);
            let before = series.during(Timestamp::EPOCH..regression.since);
            let shares = EARLIER_SLICES.map(|slices| share(&before.last(slices), harm));
            let usual = shares.into_iter().fold(0.0, f64::max);
            let after = series.since(regression.since);
            let sum = after.sum();
            (share(&after, harm) - usual) * (sum.bad(harm.symptom) + sum.good(harm.symptom)) as f64
        };
        let sets = moves.connected();
        let sets = sets
            .iter()
            .filter(|set| set.iter().any(|other| other == route));
        excess(&self.add_up(sets.flatten())) * 2.0 >= excess(series)
    }

    /// Returns the harm that a change has caused in a group, as its guard would judge it. The
    /// shares count all requests of the group.
    pub(super) fn find_caused_harm(
        &self,
        recent: &RecentChange,
        group: &RouteGroup,
        exclusions: &Exclusions,
    ) -> Option<Harm> {
        let change = &*recent.change;
        let changed_at = Timestamp::from_secs(recent.at_s);
        let series = group.add_up(self.nodes.values());
        let mut measurement = Measurement::around(&series, changed_at, change.revision.0)?;
        if !has_enough_slices(measurement.from_s, self.now_s) {
            return None;
        }
        for times in &exclusions.times {
            measurement.exclude_from_baseline(times);
        }
        if let Some(revision) = exclusions.before {
            measurement.after = served_since(&measurement.after, revision);
        }

        // The sum shows the harm, but only the route that has it shows the cause.
        let harm = self.judge(change, group.all_routes().cloned().collect(), &measurement)?;
        let route = self.find_worst_route(group, &harm, changed_at)?;
        let harm = self.judge(change, vec![route.clone()], &measurement)?;

        // Targets fail the moved requests of an unchanged receiver, and not all of its own.
        let own_requests = self
            .add_up(&group.routes)
            .during(Timestamp::EPOCH..changed_at);
        let moved_share = own_requests.sum().requests() as f64
            / measurement.before.sum().requests().max(1) as f64;
        let exceeds_moves = group.receivers.contains(route)
            && harm.failure.upstream.is_some()
            && harm.share - harm.usual > moved_share * ATTEMPTS_MAX;
        let harm = measurement.among_all_requests(harm);
        let is_caused = !exceeds_moves
            && !self.is_from_later_change(recent, route, &harm, &series)
            && !self.is_overwritten(change, route, &harm);
        is_caused.then_some(harm)
    }

    /// True if later revisions have overwritten all edits of a change that can cause this harm.
    fn is_overwritten(&self, change: &Change, route: &str, harm: &Harm) -> bool {
        let observer = self.observer;
        let later = self.changes_from(change.revision.next());
        let can_cause =
            |rest: Change| rest.can_cause(observer.config(), observer.catalog(), route, harm);
        later.iter().any(|later| later.overwrites(change))
            && !change.remainder(&later).is_some_and(can_cause)
    }

    /// Returns the harm that a change has caused, if the measured requests belong to `routes`.
    fn judge(
        &self,
        change: &Change,
        routes: Vec<String>,
        measurement: &Measurement,
    ) -> Option<Harm> {
        let observer = self.observer;
        let judge = Judge {
            change: Some(change),
            config: observer.config(),
            catalog: observer.catalog(),
            have_targets_changed: &|upstream| {
                observer.have_targets_changed(upstream, change.revision)
            },
        };
        let row = Row {
            routes,
            is_neighbour: false,
        };

        let first_harm = judge.find_first_harm(&row, measurement);
        let rows = Rows::from([(0, (row, measurement.clone()))]);
        let harms = judge.find_harms(&rows, None, Timestamp::from_secs(self.now_s), true);
        let caused = harms
            .into_iter()
            .filter(|row| row.meaning == Meaning::Caused);
        let mut harms = caused.map(|row| row.harm);
        let large = harms.find(|harm| harm.share - harm.usual >= RISE_MIN);
        large.or(first_harm)
    }

    /// Returns the route of a group that has most of the additional bad responses.
    fn find_worst_route<'g>(
        &self,
        group: &'g RouteGroup,
        harm: &Harm,
        changed_at: Timestamp,
    ) -> Option<&'g String> {
        let seconds = self.now_s.saturating_sub(changed_at.as_secs());
        let excesses = group.all_routes().map(|route| {
            let series = self.add_up([route]);
            let before = series.during(Timestamp::EPOCH..changed_at - SLICE);
            let after = series.since(changed_at - SLICE);
            (route, harm.excess(&before, &after, seconds))
        });
        let (route, _) = excesses.max_by(|(_, left), (_, right)| left.total_cmp(right))?;
        Some(route)
    }

    /// True if the harm has only begun with a later change, which can cause it.
    fn is_from_later_change(
        &self,
        recent: &RecentChange,
        route: &str,
        harm: &Harm,
        series: &Responses,
    ) -> bool {
        let observer = self.observer;
        let series = harm.select(series);
        let has_worked = |times: Range<Timestamp>| {
            let responses = series.during(times);
            responses.sum().requests() >= SERVED_MIN
                && share(&responses, harm) * 2.0 < harm.usual + harm.share
        };
        let has_begun_at = |at: Timestamp| {
            has_worked(Timestamp::from_secs(recent.at_s)..at - SLICE)
                && !has_worked(at..at + 2 * SLICE)
        };
        revisions(observer.events())
            .take_while(|(_, revision)| *revision > recent.change.revision)
            .filter(|(at_s, _)| has_begun_at(Timestamp::from_secs(*at_s)))
            .filter_map(|(_, revision)| self.change(revision))
            .any(|later| later.can_cause(observer.config(), observer.catalog(), route, harm))
    }

    /// Returns the route of a group that has most responses with the failure of a regression.
    pub(super) fn find_failing_route(
        &self,
        group: &RouteGroup,
        regression: &Regression,
    ) -> Option<String> {
        let count = |route: &String| {
            let series = self.add_up([route]).since(regression.since);
            series
                .failures()
                .filter(|(failure, _)| **failure == regression.harm.failure)
                .map(|(_, count)| u64::from(count))
                .sum::<u64>()
        };
        group.all_routes().max_by_key(|route| count(route)).cloned()
    }

    /// Returns the changes of this revision and the later ones, the newest first.
    pub(super) fn changes_from(&self, first: Revision) -> Vec<Arc<Change>> {
        revisions(self.observer.events())
            .take_while(|(_, revision)| *revision >= first)
            .filter_map(|(_, revision)| self.change(revision))
            .collect()
    }

    /// Returns the time of a revision, or the epoch if the audit log no longer has it.
    pub(super) fn time_of(&self, revision: Revision) -> Timestamp {
        let mut events = self.observer.events();
        let event = events.find(|event| event.revision == Some(revision));
        Timestamp::from_millis(event.map_or(0, |event| event.at_ms))
    }

    /// True if a revision after this one has moved requests to any of these receivers.
    pub(super) fn has_later_move(&self, revision: Revision, receivers: &[String]) -> bool {
        let changes = self.survey.changes.iter().map(|recent| &recent.change);
        let mut later = changes.filter(|change| change.revision > revision);
        later.any(|change| {
            receivers
                .iter()
                .any(|route| change.moves.is_receiver(route))
        })
    }

    /// Sums the responses of these routes on all nodes.
    fn add_up<'r>(&self, routes: impl IntoIterator<Item = &'r String>) -> Responses {
        add_up(routes.into_iter().map(String::as_str), self.nodes.values())
    }

    /// Returns the change of a revision. Only a recent change has its moves.
    fn change(&self, revision: Revision) -> Option<Arc<Change>> {
        let mut recent = self.survey.changes.iter().map(|recent| &recent.change);
        let known = recent.find(|change| change.revision == revision).cloned();
        known.or_else(|| self.observer.change(revision).map(Arc::new))
    }

    /// True if a change can have caused the regression on this route.
    pub(super) fn can_blame(
        &self,
        change: &Change,
        route: &str,
        regression: &Regression,
        series: &Responses,
    ) -> bool {
        let observer = self.observer;
        let harm = &regression.harm;
        // Reverting this change would delete a route that has served its clients.
        let is_new_limited_route = harm.failure.is_rate_limited() && change.has_created(route);

        let before = baseline(series, regression);
        !is_new_limited_route
            && change.can_cause(observer.config(), observer.catalog(), route, harm)
            && !change.is_excused_by_targets(harm, [&before, series], |upstream| {
                observer.have_targets_changed(upstream, change.revision)
            })
    }
}
