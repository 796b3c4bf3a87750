//! Judges a guarded change by its traffic.
//!
//! Traffic is compared by *rows*, which are groups of routes. A row has *harm* if its share of bad
//! responses has risen. The verdict is *passed* if enough requests have tested the change, and the
//! share of successes has not fallen. It is *undecided* if the change stays without such evidence.
//!
//! A cause comes before its effect: if targets have worked with a change, it can only break them
//! later by editing their upstream, or by sending them more requests. Threads that wait for a core
//! explain slow responses.

use std::{borrow::Cow, collections::BTreeSet};

use base::clock::Timestamp;
use model::{Config, Name, PolicyCatalog, rollout::REQUESTS_MIN};
use traffic::{Doubt, Harm, Measurement, NONE, Responses, Symptom};

use crate::{
    Change, is_ban,
    moves::counted_name,
    rows::{Row, Rows},
    wording::{describe_harm, explain, other_cause},
};

/// The excuse for harm that is the purpose of the change.
const INTENDED: &str = "the change intends that";

/// The meaning of a row's harm for the change, by falling severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Meaning {
    /// The change has caused it.
    Caused,
    /// It continues, but has another cause.
    Outage,
    /// It is over, or the evidence is too weak to act on.
    Unclear,
    /// It concerns only one client or only strangers, or is intended.
    Tolerated,
}

/// The harm in one row, and how it counts for the change.
#[derive(Debug)]
pub struct RowHarm {
    /// How the harm counts.
    pub meaning: Meaning,
    /// The index of the row.
    pub index: usize,
    /// What has become worse.
    pub harm: Harm,
    /// The description for users.
    pub sentence: String,
}

/// How a guard ends whose change has caused no harm. Each variant has the end of a sentence.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Conclusion {
    /// There is evidence that the change does no harm.
    Passed(String),
    /// There is no such evidence.
    Undecided(String),
}

/// Decides whether a change is the cause of harm.
pub struct Judge<'a> {
    /// `None` if the history no longer has the change.
    pub change: Option<&'a Change>,
    /// The config with the change.
    pub config: &'a Config,
    /// The types of its policies.
    pub catalog: &'a dyn PolicyCatalog,
    /// True for an upstream whose targets have changed after the revision, as by service discovery.
    pub have_targets_changed: &'a dyn Fn(&Name) -> bool,
}

impl Judge<'_> {
    /// Returns the harm of all rows, by falling severity. `control` has the rows of the nodes
    /// without the change. Judges the latest traffic before `now`, and the totals if the phase
    /// `is_over`.
    pub fn find_harms(
        &self,
        rows: &Rows,
        control: Option<&Rows>,
        now: Timestamp,
        is_over: bool,
    ) -> Vec<RowHarm> {
        // Each time that is judged, with the meaning of harm that has another cause.
        let mut times = vec![(Some(now), Meaning::Outage)];
        if is_over {
            times.push((None, Meaning::Unclear));
        }

        // A revert must not return the access that the change takes away on purpose.
        let locked_out = self.locked_out_consumers();

        let mut harms = Vec::new();
        for (index, (row, measurement)) in rows {
            let measurement = &self
                .without_banned_address(row, measurement, rows)
                .without_lockouts(|name| locked_out.contains(name))
                .without_busy_machines();
            let control = control
                .and_then(|rows| rows.get(index))
                .map(|(_, measurement)| measurement);
            for (time, unrelated) in &times {
                for harm in measurement.judge_change(control, *time) {
                    // Lost clients may never return, so they don't show that an outage continues.
                    let unrelated = harm.clients.map_or(*unrelated, |_| Meaning::Unclear);
                    let (meaning, excuse) = self.classify(row, measurement, &harm, unrelated);
                    let sentence = describe_harm(&row.routes, &harm, excuse.as_deref());
                    harms.push(RowHarm {
                        meaning,
                        index: *index,
                        harm,
                        sentence,
                    });
                }
            }
        }

        // The second sort is stable, so the larger share wins a tie.
        harms.sort_by(|left, right| right.harm.share.total_cmp(&left.harm.share));
        harms.sort_by_key(|row| (row.meaning, row.harm.consumer.is_some(), row.harm.symptom));
        harms
    }

    /// Returns a failure that the change has caused in its first seconds: a refusal by a policy or
    /// match that it has touched, or a failure of the requests that it has sent to other targets.
    pub(crate) fn find_first_harm(&self, row: &Row, measurement: &Measurement) -> Option<Harm> {
        let Self {
            config, catalog, ..
        } = *self;
        let locked_out = self.locked_out_consumers();
        let measurement = measurement.without_lockouts(|name| locked_out.contains(name));

        let mut harms = measurement.find_first_failures().into_iter();
        harms.find(|harm| {
            let upstream = harm.failure.upstream.as_deref();
            let upstream = upstream.filter(|_| harm.symptom != Symptom::Slow);
            self.any_route(row, |change, route| {
                change.touches_refusal(config, catalog, route, &harm.failure)
                    || upstream.is_some_and(|name| change.moves_requests_to(config, route, name))
            }) && !self.any_route(row, |change, route| change.intends(config, route, harm))
        })
    }

    /// Returns how a guard ends whose time is over, and whose change has caused none of the `harms`.
    pub(crate) fn conclude(&self, rows: &Rows, harms: &[RowHarm]) -> Conclusion {
        // Neighbours only share an upstream with the change, so their requests don't test it.
        let is_tested = rows.iter().any(|(index, (row, measurement))| {
            !row.is_neighbour && has_enough_requests(*index, measurement, harms)
        });

        let locked_out = self.locked_out_consumers();
        let rise = rows.values().find_map(|(row, measurement)| {
            let harm = measurement.find_rise()?;
            let rest = measurement.without_lockouts(|name| locked_out.contains(name));
            let unbanned = self.without_banned_address(row, measurement, rows);
            let cause = if rest.find_rise().is_none() {
                INTENDED
            } else if unbanned.find_rise().is_none() {
                "one address is banned"
            } else if rest.without_busy_machines().find_rise().is_none() {
                "the machine of a node was busy"
            } else {
                "the cause is unclear"
            };
            Some(describe_harm(&row.routes, &harm, Some(cause)))
        });

        match (harms.first(), rise) {
            (Some(worst), None) if worst.meaning == Meaning::Tolerated && is_tested => {
                Conclusion::Passed(worst.sentence.clone())
            }
            (Some(worst), _) => Conclusion::Undecided(worst.sentence.clone()),
            (None, Some(rise)) => Conclusion::Undecided(rise),
            (None, None) if is_tested => Conclusion::Passed("traffic was not worse".to_owned()),
            (None, None) => Conclusion::Undecided(
                "none of its routes had 100 requests both before and after the change".to_owned(),
            ),
        }
    }

    /// Returns the measurement of a row without the only banned address, if that was not served
    /// before the change, or if other clients are served. If the change has touched the ban, the
    /// clients of all `rows` count.
    fn without_banned_address<'m>(
        &self,
        row: &Row,
        measurement: &'m Measurement,
        rows: &Rows,
    ) -> Cow<'m, Measurement> {
        let after = &measurement.after;
        let found = after.find_only_victim(|failure| is_ban(self.config, failure));
        let Some((banned, failure)) = found else {
            return Cow::Borrowed(measurement);
        };

        let serves_others = |part: &Measurement| part.after.without(&banned).serves_any();
        let is_touched = self.any_route(row, |change, route| {
            change.touches_refusal(self.config, self.catalog, route, failure)
        });
        if !measurement.before.may_have_served(&banned)
            || serves_others(measurement)
            || (is_touched && rows.values().any(|(_, other)| serves_others(other)))
        {
            Cow::Owned(measurement.without(&banned))
        } else {
            Cow::Borrowed(measurement)
        }
    }

    fn locked_out_consumers(&self) -> BTreeSet<&str> {
        self.change
            .map(|change| change.locked_out_consumers(self.catalog))
            .unwrap_or_default()
    }

    /// Returns the meaning of the harm, and why the change is not to blame, unless it is the cause.
    /// Harm with another cause gets the meaning `unrelated`.
    fn classify(
        &self,
        row: &Row,
        measurement: &Measurement,
        harm: &Harm,
        unrelated: Meaning,
    ) -> (Meaning, Option<String>) {
        let Self {
            config, catalog, ..
        } = *self;
        if self.any_route(row, |change, route| change.intends(config, route, harm)) {
            return (Meaning::Tolerated, Some(INTENDED.to_owned()));
        }

        if let Some(doubt) = &harm.doubt {
            let meaning = match doubt {
                Doubt::OneClient(_) | Doubt::Strangers => Meaning::Tolerated,
                Doubt::Chance => Meaning::Unclear,
                _ => unrelated,
            };
            let excuse = explain(doubt, "the nodes without the change do");
            return (meaning, Some(excuse));
        }

        if harm.may_be_added && !self.is_tied_to_change(row, measurement, harm) {
            let excuse = "that may only concern new clients, such as scanners";
            return (Meaning::Unclear, Some(excuse.to_owned()));
        }
        if self.began_later(row, measurement, harm) {
            let excuse = "the first requests after the change were served";
            return (unrelated, Some(excuse.to_owned()));
        }

        let sides = [&measurement.before, &measurement.after];
        let is_excused =
            |change: &Change| change.is_excused_by_targets(harm, sides, self.have_targets_changed);
        if self.change.is_some_and(is_excused) {
            let excuse = "the targets have changed after the revision";
            return (unrelated, Some(excuse.to_owned()));
        }
        if self.any_route(row, |change, route| {
            change.can_cause(config, catalog, route, harm)
        }) {
            return (Meaning::Caused, None);
        }

        // Minor harm arises without any change: consumers use up their quotas, and keys expire.
        let meaning = if harm.is_minor {
            Meaning::Tolerated
        } else {
            unrelated
        };
        (meaning, Some(other_cause(harm)))
    }

    /// True if the gateway refuses by a policy that the change has touched, or if the harm
    /// began with the change.
    fn is_tied_to_change(&self, row: &Row, measurement: &Measurement, harm: &Harm) -> bool {
        self.any_route(row, |change, route| {
            // Scanners can begin to request unknown hosts and paths at any time.
            let is_unrouted = counted_name(route) == NONE;
            (!is_unrouted
                && change.touches_refusal(self.config, self.catalog, route, &harm.failure))
                || measurement.has_failed_at_once(change.revision.0, harm.symptom)
        })
    }

    /// True if requests fail now, but have worked with a change that could only break them at once.
    fn began_later(&self, row: &Row, measurement: &Measurement, harm: &Harm) -> bool {
        let failure = &harm.failure;
        let can_harm_later = |change: &Change, route: &str| {
            if let Some(upstream) = &failure.upstream
                && failure.policy.is_none()
            {
                change.can_harm_targets_later(self.config, route, upstream)
            } else {
                // A limit first uses up its burst, and a policy may have cached its decisions. But
                // scanners begin at any time.
                failure.status == Some(429) || !harm.may_be_added
            }
        };
        !self.any_route(row, can_harm_later)
            && self
                .change
                .is_some_and(|change| measurement.has_worked_at_first(change.revision.0, harm))
    }

    /// True if the change is known, and `predicate` holds for a route of the row.
    fn any_route(&self, row: &Row, predicate: impl Fn(&Change, &str) -> bool) -> bool {
        self.change
            .is_some_and(|change| row.routes.iter().any(|route| predicate(change, route)))
    }
}

/// True if the row at `index` had enough requests before and after the change to test it.
fn has_enough_requests(index: usize, measurement: &Measurement, harms: &[RowHarm]) -> bool {
    let row_harms = harms
        .iter()
        .filter(|row| row.index == index)
        .map(|row| &row.harm);
    let before = measurement.before.sum().requests();
    let after = without_single_client_harm(&measurement.after, row_harms)
        .sum()
        .requests();
    before.min(after) >= REQUESTS_MIN
}

/// Returns the responses, excluding each client that is the only victim of a harm.
pub fn without_single_client_harm<'h>(
    responses: &Responses,
    harms: impl Iterator<Item = &'h Harm>,
) -> Responses {
    let mut rest = responses.clone();
    for harm in harms {
        if let Some(Doubt::OneClient(client)) = &harm.doubt {
            rest = rest.without(client);
        }
    }
    rest
}
