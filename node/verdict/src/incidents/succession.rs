//! Finds the cause of an incident again, after a later revision has overwritten an edit of the
//! blamed one. That later revision is the *replacement*, and is often a revert.
//!
//! Only the responses that the replacement or a newer revision has served count as evidence. The
//! earlier errors say nothing about these revisions, even if their requests end much later.

use std::sync::Arc;

use base::clock::Timestamp;
use model::Revision;
use traffic::{Harm, Measurement, NONE, Regression, Responses, SLICE};

use super::{
    Incident, Incidents, Observer, RouteGroup,
    causes::{Case, Exclusions},
    changes::RecentChange,
    group::{NOISE_Z_SCORE, served_since, share},
};
use crate::{Change, has_enough_slices};

/// So many bad responses above the usual ones and their noise show that a harm goes on.
const EXCESS_MIN: f64 = 3.0;

/// What an incident knows about the revisions since its first cause.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The first revision that was blamed.
    first: Option<Revision>,
    /// The newest revision that has been compared with the blamed one.
    compared: Option<Revision>,
    /// Set until the harm is seen to go on. So an incident that ends before that keeps it.
    replacement: Option<Replacement>,
    /// The revisions that have only undone a blamed one.
    reverts: Vec<Revision>,
}

/// The first revision that has overwritten an edit of the blamed one.
#[derive(Debug)]
struct Replacement {
    revision: Revision,
    /// The start of the first whole slice after it.
    from: Timestamp,
    /// The edits of the blamed revision that it has left.
    remainder: Option<Change>,
}

impl Incidents {
    /// Ends the open incidents of a group that have a replacement, before it gets a new one.
    pub(super) fn end_replaced(&mut self, group: &RouteGroup) {
        for incident in &mut self.0 {
            if let Some(replacement) = &incident.succession.replacement
                && incident.shares_route(group)
            {
                incident.regression.ended_at.get_or_insert(replacement.from);
            }
        }
    }

    /// True if a revision has only undone the cause of an incident. It is never blamed, because its
    /// own revert would bring that cause back.
    pub(super) fn is_revert(&self, revision: Revision) -> bool {
        self.0.iter().any(|incident| incident.is_revert(revision))
    }

    /// Returns the traffic of a group's earlier incidents that says nothing about a change.
    pub(super) fn find_exclusions(&self, recent: &RecentChange, group: &RouteGroup) -> Exclusions {
        let mut exclusions = Exclusions {
            times: self.ended_times(group),
            before: None,
        };
        // An incident that has lasted until the change shows what a revert would lead back to.
        let changed_at = Timestamp::from_secs(recent.at_s);
        exclusions.times.retain(|times| times.end < changed_at);

        // That is not so if its cause had already been replaced.
        for incident in &self.0 {
            if let Some(replacement) = &incident.succession.replacement
                && replacement.revision < recent.change.revision
                && incident.shares_route(group)
            {
                let times = incident.excluded_until(replacement.from);
                exclusions.times.push(times);
                exclusions.before = exclusions.before.max(Some(replacement.revision));
            }
        }
        exclusions
    }
}

impl Incident {
    /// True if the incident blames a revision that has no replacement.
    pub(super) fn has_cause_in_effect(&self) -> bool {
        self.change.is_some() && self.succession.replacement.is_none()
    }

    /// True if this revision has only undone a cause of the incident.
    pub(super) fn is_revert(&self, revision: Revision) -> bool {
        self.succession.reverts.contains(&revision)
    }

    /// Looks for the replacement among the new revisions. Returns `true` if there is one.
    pub(super) fn find_replacement(&mut self, case: &Case<'_, impl Observer>) -> bool {
        let succession = &mut self.succession;
        let Some(blamed) = &self.change else {
            return false;
        };
        succession.first.get_or_insert(blamed.revision);

        let compared = succession.compared.unwrap_or(blamed.revision);
        for change in case.changes_from(compared.next()).into_iter().rev() {
            succession.compared = Some(change.revision);
            if change.is_revert_of(std::slice::from_ref(blamed)) {
                succession.reverts.push(change.revision);
            }
            if succession.replacement.is_none() && change.overwrites(blamed) {
                let slice_s = SLICE.as_secs();
                let slice = case.time_of(change.revision).as_secs() / slice_s;
                succession.replacement = Some(Replacement {
                    revision: change.revision,
                    from: Timestamp::from_secs((slice + 1) * slice_s),
                    remainder: blamed.remainder(&[change]),
                });
            }
        }
        succession.replacement.is_some()
    }

    /// Blames a revision that was found by its time, so later revisions may have overwritten it.
    pub(super) fn blame(&mut self, change: Arc<Change>) {
        self.change = Some(change);
        self.succession.compared = None;
    }

    /// Ends the incident if the replacement has helped. If the harm goes on, finds its new cause.
    pub(super) fn judge_replacement(&mut self, case: &Case<'_, impl Observer>, series: &Responses) {
        let Some(Replacement { revision, from, .. }) = self.succession.replacement else {
            return;
        };
        let now = Timestamp::from_secs(case.now_s);
        self.regression.end_if_repaired(series, from, now);

        let harm = self.harm();
        let later = served_since(&harm.select(series).since(from), revision);
        // Errors that fade, as while targets return, are over by the newest slice.
        let goes_on = has_enough_slices(from.as_secs(), case.now_s)
            && shows_harm(&later, harm)
            && self.exceeds_strays(&later, now)
            && share(&later.last(1), harm) > harm.usual.midpoint(share(&later, harm));
        if !self.is_open() || !goes_on {
            return;
        }

        let mut present = Regression::from_change(harm.clone(), &later, from);
        present.update(series, now);
        let Some(route) = case.find_failing_route(&self.group, &present) else {
            return;
        };
        let cause = self.find_present_cause(case, &route, &present, &later, series);

        // The requests of the routes no longer go to this receiver, which gets its own incident.
        if cause.is_none() && route != NONE && self.group.receivers.contains(&route) {
            self.regression.ended_at = Some(from);
            return;
        }
        let is_new = |cause: &Arc<Change>| !self.blames(cause.revision);
        if cause.as_ref().is_some_and(is_new) {
            self.regression = present;
            self.dependency = None;
        }
        self.change = cause;
        self.succession.replacement = None;
        if let [only] = self.group.routes.clone().as_slice() {
            self.check_canary(case.observer.config(), only);
        }
    }

    /// Returns the cause of the `present` regression, whose failures are on `route`. That is still
    /// the blamed revision, if its remaining edits explain them. Otherwise it is the newest
    /// revision that is in effect, is no revert, and has come before the harm in `later`.
    fn find_present_cause(
        &self,
        case: &Case<'_, impl Observer>,
        route: &str,
        present: &Regression,
        later: &Responses,
        series: &Responses,
    ) -> Option<Arc<Change>> {
        let changes = case.changes_from(self.succession.first?);
        let explains = |change: &Change, route: &str| {
            let remainder = change.remainder(&changes);
            remainder.is_some_and(|rest| case.can_blame(&rest, route, present, series))
        };

        let remainder = self.succession.replacement.as_ref()?.remainder.as_ref();
        let is_same_failure = present.harm.failure == self.harm().failure;
        if is_same_failure && remainder.is_some_and(|rest| explains(rest, route)) {
            return self.change.clone();
        }

        let mut edits: Vec<Arc<Change>> = Vec::new();
        for change in changes.iter().rev() {
            if !change.is_revert_of(&edits) {
                edits.push(change.clone());
            }
        }
        edits.into_iter().rfind(|change| {
            let revision = change.revision;
            let sides = Measurement::around(later, case.time_of(revision), revision.0);
            let has_failed_before =
                sides.is_some_and(|sides| shows_harm(&sides.before, &present.harm));
            // An edit that replaces one wrong host by another moves no request.
            let mut routes = self.group.all_routes();
            !has_failed_before && routes.any(|route| explains(change, route))
        })
    }
}

/// True if clearly more of these responses than usual have the symptom of a harm.
fn shows_harm(responses: &Responses, harm: &Harm) -> bool {
    let sum = responses.sum();
    let bad = sum.bad(harm.symptom);
    let usual = harm.usual * (bad + sum.good(harm.symptom)) as f64;
    let noise = NOISE_Z_SCORE * (usual * (1.0 - harm.usual)).sqrt();
    bad as f64 >= usual + noise + EXCESS_MIN
}
