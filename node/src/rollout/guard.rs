//! Judges a guarded change by its traffic, and decides whether it stays or is reverted.
//!
//! A guard has up to two *phases*: first one node serves the change, and then all nodes do. Traffic
//! is compared by *rows*, which are groups of routes. A row has *harm* if its share of bad
//! responses has risen. Harm that the change has caused reverts it at once. Otherwise a phase ends
//! when its time is over.
//!
//! The verdict is *passed* if enough requests have tested the change, and *undecided* if the change
//! stays without such evidence.

use std::{cell::LazyCell, cmp::Reverse, time::Duration};

use base::clock::{self, Timestamp};
use model::{
    Code, Revision,
    api::{OpenChange, RolloutPhase},
    cluster::ClusterChange,
    duration,
    event::Action,
    rollout::{Guard, GuardReport, GuardRow, REQUESTS_MIN, Reason, Verdict},
    usage::NodeProcess,
};
use raft::{Error, Past, PendingChange};
use tokio::time::Instant;
use traffic::{Doubt, Harm, Measurement};

use super::{
    Finding, counts, explain,
    fallback::find_obstacle_to_revert,
    has_enough_slices, is_over,
    measurements::{LISTED_MAX, Phase, Reports, Rows},
    without_single_client_harm,
};
use crate::{
    blame::{Change, describe_symptom},
    cluster::member::Member,
    doctor::percent,
    node::Node,
};

/// A change is reverted if its first node does not answer for this time.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long a change without any traffic waits for silent nodes, which may have had requests.
const IDLE_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of routes or objects that a description names.
const NAMED_MAX: usize = 3;
/// The maximum length of the fault that a first node reports.
const FAULT_CHARS_MAX: usize = 100;

/// A phase of a guard, as one leader watches it.
pub(super) struct PhaseWatch {
    pub(super) revision: Revision,
    guard: Guard,
    began_at: Instant,
    /// When the first node last answered.
    last_answer_at: Instant,
}

/// How a phase ends.
#[derive(Debug, PartialEq)]
enum Decision {
    ServeOnAllNodes,
    End {
        verdict: Verdict,
        /// Only for a revert.
        reason: Option<Reason>,
        /// The end of the message for users.
        detail: String,
    },
}

impl Decision {
    fn passed(detail: String) -> Self {
        Self::End {
            verdict: Verdict::Passed,
            reason: None,
            detail,
        }
    }

    fn undecided(detail: &str) -> Self {
        Self::End {
            verdict: Verdict::Undecided,
            reason: None,
            detail: detail.to_owned(),
        }
    }

    fn reverted(reason: Reason, detail: String) -> Self {
        Self::End {
            verdict: Verdict::Reverted,
            reason: Some(reason),
            detail,
        }
    }
}

/// The meaning of a row's harm for the change, by falling severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Meaning {
    /// The change has caused it.
    Caused,
    /// It continues, but has another cause.
    Outage,
    /// It only shows in the totals of the phase, and is over or has another cause.
    Unclear,
    /// It concerns only one client, or is intended.
    Tolerated,
}

/// The harm in one row, and how it counts for the change.
struct RowHarm {
    meaning: Meaning,
    /// The index of the row.
    index: usize,
    harm: Harm,
    /// The description for users.
    sentence: String,
}

/// Decides whether a change is the cause of harm in one row.
struct Attribution<'a> {
    node: &'a Node,
    past: &'a Past,
    /// `None` if the history no longer has the change.
    change: Option<&'a Change>,
    routes: &'a [String],
    measurement: &'a Measurement,
    /// The meaning of harm with another cause.
    unrelated: Meaning,
}

impl Attribution<'_> {
    /// Returns the meaning of the harm, and why the change is not to blame, unless it is the cause.
    fn classify(&self, harm: &Harm) -> (Meaning, Option<String>) {
        let config = &self.past.config;
        let catalog = &self.node.catalog;
        if self.any_route(|change, route| change.intends(config, catalog, route, harm)) {
            return (
                Meaning::Tolerated,
                Some("the change intends that".to_owned()),
            );
        }

        if let Some(doubt) = &harm.doubt {
            let meaning = match doubt {
                Doubt::OneClient(_) => Meaning::Tolerated,
                _ => self.unrelated,
            };
            let excuse = explain(doubt, "the nodes without the change do");
            return (meaning, Some(excuse));
        }

        let periods = [&self.measurement.before, &self.measurement.after];
        let have_targets_changed = self.any_route(|change, _| {
            change.is_excused_by_targets(self.node, self.past, harm, periods)
        });
        if have_targets_changed {
            let excuse = "the targets have changed after the revision";
            return (self.unrelated, Some(excuse.to_owned()));
        }
        if self.any_route(|change, route| change.can_cause(config, catalog, route, harm)) {
            return (Meaning::Caused, None);
        }

        // Minor harm arises without any change: consumers use up their quotas, and keys expire.
        let meaning = if harm.is_minor {
            Meaning::Tolerated
        } else {
            self.unrelated
        };
        (meaning, Some(other_cause(harm)))
    }

    /// True if the change is known, and `predicate` holds for a route of the row.
    fn any_route(&self, predicate: impl Fn(&Change, &str) -> bool) -> bool {
        self.change
            .is_some_and(|change| self.routes.iter().any(|route| predicate(change, route)))
    }
}

impl PhaseWatch {
    /// Returns the watch of the current phase, which is `old` unless the phase is new.
    pub(super) fn current(member: &Member, old: Option<Self>) -> Option<Self> {
        let open = member.consensus.unconfirmed()?.change;
        let revision = open.revision;
        let guard = open.guard?;
        let now = Instant::now();
        let old = old.filter(|old| old.revision == revision && old.guard == guard);
        Some(old.unwrap_or(Self {
            revision,
            guard,
            began_at: now,
            last_answer_at: now,
        }))
    }

    /// Judges the newest traffic, and commits the decision if there is one.
    pub(super) async fn advance(
        &mut self,
        node: &Node,
        member: &Member,
        reports: &Reports,
        now_s: u64,
    ) -> Finding {
        let phase = Phase {
            revision: self.revision,
            is_first: self.guard.first_node.is_some(),
            is_serving: true,
        };
        let rows = reports.rows(phase);
        // The control group: the nodes that don't serve the change.
        let control = reports.rows(Phase {
            is_serving: false,
            ..phase
        });

        let duration = Duration::from_millis(self.guard.duration_ms).min(duration::MAX);
        let from_s = rows
            .iter()
            .flat_map(Rows::values)
            .map(|(_, measurement)| measurement.from_s)
            .max();
        let is_judged =
            has_enough_slices(from_s.unwrap_or_default(), now_s) && !reports.has_waiting_requests();
        let is_over = is_over(self.began_at, duration, is_judged);

        // The latest traffic is always judged, and the totals (`None`) at the end of the phase.
        let times_s: &[Option<u64>] = if is_over {
            &[Some(now_s), None]
        } else {
            &[Some(now_s)]
        };
        let mut harms = match &rows {
            Some(rows) => self.find_harms(node, member, rows, control.as_ref(), times_s),
            None => Vec::new(),
        };

        let decision = if let Some(fault) = self.check_first_node(member, reports) {
            // No node serves the change any more, so this revert moves no client.
            Some(Decision::reverted(Reason::Node, fault))
        } else if let Some(worst) = harms.first_mut()
            && worst.meaning == Meaning::Caused
        {
            self.decide_by_harm(node, member, rows.as_ref(), worst)
                .await
        } else {
            self.decide_by_time(reports, rows.as_ref(), &harms, is_over)
        };

        let worse: Vec<usize> = harms.iter().map(|harm| harm.index).collect();
        if let Some(decision) = decision {
            let listed = rows_for_report(&rows.unwrap_or_default(), &worse);
            let committed = self.commit(member, decision, listed).await;
            if let Err(error) = committed
                && !is_transient(&error)
            {
                tracing::error!(
                    revision = %self.revision,
                    %error,
                    "a guard can't end. Run `gwctl confirm` and correct the config"
                );
            }
        }

        let left_ms = clock::millis(duration.saturating_sub(self.began_at.elapsed()));
        Finding {
            left_ms,
            note: harms.into_iter().next().map(|worst| worst.sentence),
            worse,
        }
    }

    /// Returns the harm of all rows, by falling severity. `control` has the rows of the nodes
    /// without the change. A time of `None` stands for the totals.
    fn find_harms(
        &self,
        node: &Node,
        member: &Member,
        rows: &Rows,
        control: Option<&Rows>,
        times_s: &[Option<u64>],
    ) -> Vec<RowHarm> {
        let past = member.consensus.past();
        // Only analyze the change if some row has harm.
        let change = LazyCell::new(|| Change::new(&past, self.revision));

        let mut harms = Vec::new();
        for (index, (row, measurement)) in rows {
            let control = control
                .and_then(|rows| rows.get(index))
                .map(|(_, measurement)| measurement);
            for now_s in times_s {
                let unrelated = match now_s {
                    Some(_) => Meaning::Outage,
                    None => Meaning::Unclear,
                };
                for harm in measurement.judge_change(control, now_s.map(Timestamp::from_secs)) {
                    let attribution = Attribution {
                        node,
                        past: &past,
                        change: change.as_ref(),
                        routes: &row.routes,
                        measurement,
                        unrelated,
                    };
                    let (meaning, excuse) = attribution.classify(&harm);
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

    /// Returns a sentence about the fault of the first node, if it has one.
    fn check_first_node(&mut self, member: &Member, reports: &Reports) -> Option<String> {
        let first = self.guard.first_node?;
        let fault = self.find_fault(member, first, reports)?;
        let name = member.name_of(first.node);
        Some(format!("node {name}, which went first, {fault}"))
    }

    /// Returns the fault of the first node, as the end of a sentence. Also records when that node
    /// has last answered.
    fn find_fault(
        &mut self,
        member: &Member,
        first: NodeProcess,
        reports: &Reports,
    ) -> Option<String> {
        let is_serving = member
            .consensus
            .cluster()
            .borrow()
            .serving()
            .any(|id| id == first.node);
        match reports.nodes.get(&first.node) {
            Some(report) if report.process != first => Some("has restarted".to_owned()),
            Some(report) => {
                self.last_answer_at = Instant::now();
                let (revision, fault) = report.fault.as_ref()?;
                (*revision == self.revision).then(|| fault.chars().take(FAULT_CHARS_MAX).collect())
            }
            None if !is_serving => Some("has stopped or left the cluster".to_owned()),
            None if self.last_answer_at.elapsed() >= SILENCE_MAX => {
                Some("has not answered for 5s".to_owned())
            }
            None => None,
        }
    }

    /// Reverts a change that has caused harm, unless the old targets are gone. That obstacle is
    /// then added to the sentence of the harm.
    async fn decide_by_harm(
        &self,
        node: &Node,
        member: &Member,
        rows: Option<&Rows>,
        worst: &mut RowHarm,
    ) -> Option<Decision> {
        if let Some(obstacle) = find_obstacle_to_revert(node, member, rows).await {
            worst.sentence = format!("{}, but {obstacle}", worst.sentence);
            // A first phase holds, because its end would bring the harm to all nodes.
            if self.guard.first_node.is_some() {
                return None;
            }
            return Some(Decision::undecided(&worst.sentence));
        }

        let (reason, _) = describe_symptom(worst.harm.symptom);
        let mut detail = worst.sentence.clone();
        if reason == Reason::ClientErrors {
            detail.push_str(". If you intend these refusals, repeat the change with `--guard off`");
        }
        Some(Decision::reverted(reason, detail))
    }

    /// Ends a phase in which the change has caused no harm.
    fn decide_by_time(
        &self,
        reports: &Reports,
        rows: Option<&Rows>,
        harms: &[RowHarm],
        is_over: bool,
    ) -> Option<Decision> {
        let serves_change = |id| {
            reports
                .nodes
                .get(id)
                .is_some_and(|report| report.serves == Some(self.revision))
        };
        if let Some(first) = &self.guard.first_node {
            // An outage hides what the change does.
            let is_held = harms.iter().any(|row| row.meaning == Meaning::Outage);
            let has_passed = is_over && serves_change(&first.node) && !is_held;
            return has_passed.then_some(Decision::ServeOnAllNodes);
        }

        let are_reports_complete = reports.nodes.keys().all(serves_change)
            && (!reports.has_silent_nodes || self.began_at.elapsed() >= IDLE_WAIT);
        // Neighbours only share an upstream with the change, so their requests don't test it.
        let mut changed_rows = rows
            .into_iter()
            .flatten()
            .filter(|(_, (row, _))| !row.is_neighbour)
            .peekable();
        if rows.is_some() && changed_rows.peek().is_none() && are_reports_complete {
            return Some(Decision::undecided("its routes have had no requests"));
        }

        let is_tested = changed_rows
            .any(|(index, (_, measurement))| has_enough_requests(*index, measurement, harms));
        if !is_over {
            return None;
        }

        Some(match harms.first() {
            // A smaller `Meaning` is more severe.
            Some(worst) if worst.meaning < Meaning::Tolerated || !is_tested => {
                Decision::undecided(&worst.sentence)
            }
            Some(worst) => Decision::passed(worst.sentence.clone()),
            None if is_tested => Decision::passed("traffic was not worse".to_owned()),
            None => Decision::undecided(
                "none of its routes had 100 requests both before and after the change",
            ),
        })
    }

    /// Proposes the decision to the cluster, and writes it to the audit log.
    async fn commit(
        &self,
        member: &Member,
        decision: Decision,
        rows: Vec<GuardRow>,
    ) -> Result<(), Error> {
        let revision = self.revision;
        let message = match decision {
            Decision::ServeOnAllNodes => {
                let message = format!(
                    "revision {revision} has passed on its first node, and all nodes serve it"
                );
                let action = Action::of_cluster("POST /v1/confirm", message.clone());
                member
                    .consensus
                    .decide(ClusterChange::ServeOnAllNodes { revision }, action)
                    .await?;
                message
            }
            Decision::End {
                verdict,
                reason,
                detail,
            } => {
                let message = describe_verdict(member, revision, verdict, &detail);
                let report = GuardReport {
                    verdict,
                    reason,
                    message: message.clone(),
                    rows,
                };
                member.consensus.end_guard(revision, report).await?;
                message
            }
        };
        tracing::info!(target: "audit", "{message}");
        Ok(())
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

/// True if a person has ended the guard first, or the next round may succeed.
fn is_transient(error: &Error) -> bool {
    match error {
        Error::NoQuorum | Error::TimedOut(_) | Error::Conflict { .. } => true,
        Error::Refused { code, .. } => *code == Code::Conflict,
        _ => false,
    }
}

/// Says that a change can't have caused this harm, as the end of a sentence.
fn other_cause(Harm { failure, .. }: &Harm) -> String {
    match (&failure.policy, &failure.upstream) {
        (Some(policy), _) => {
            format!("they come from policy {policy}, which the change does not affect")
        }
        (_, Some(upstream)) if failure.is_unreachable => {
            format!("the targets of upstream {upstream} are down")
        }
        _ => "the change can't have caused that".to_owned(),
    }
}

fn describe_harm(routes: &[String], harm: &Harm, excuse: Option<&str>) -> String {
    let more = if routes.len() > NAMED_MAX {
        " and others"
    } else {
        ""
    };
    let consumer = harm
        .consumer
        .as_ref()
        .map(|name| format!(" for consumer {name}"))
        .unwrap_or_default();
    let routes = routes[..routes.len().min(NAMED_MAX)].join(", ");
    let (_, symptom) = describe_symptom(harm.symptom);
    let usual = percent(harm.usual);
    let share = percent(harm.share);
    let rise = format!("{symptom} of {routes}{more}{consumer} rose from {usual} to {share}");
    match excuse {
        Some(excuse) => format!("{rise}, but {excuse}"),
        None => rise,
    }
}

fn describe_verdict(member: &Member, revision: Revision, verdict: Verdict, detail: &str) -> String {
    // If the history lacks the revision, the age falls back to its minimum of 1 s.
    let committed_ms = member
        .consensus
        .past()
        .history
        .event_of(revision)
        .map_or(u64::MAX, |event| event.at_ms);
    let age_s = Timestamp::now().as_millis().saturating_sub(committed_ms) / 1_000;
    let age = duration::format(Duration::from_secs(age_s.max(1)));

    match verdict {
        Verdict::Reverted => format!("revision {revision} was reverted after {age}: {detail}"),
        Verdict::Undecided => format!("revision {revision} stays undecided: {detail}"),
        Verdict::Passed | Verdict::Confirmed => {
            format!("revision {revision} has passed after {age}: {detail}")
        }
    }
}

/// Returns the rows for users: those with an index in `worse`, and then the busiest.
fn rows_for_report(rows: &Rows, worse: &[usize]) -> Vec<GuardRow> {
    let mut listed: Vec<_> = rows.iter().collect();
    listed.sort_by_cached_key(|(index, (row, measurement))| {
        let rank = worse
            .iter()
            .position(|harmed| harmed == *index)
            .unwrap_or(usize::MAX);
        let requests = measurement.before.sum().requests() + measurement.after.sum().requests();
        (rank, row.is_neighbour, Reverse(requests))
    });

    listed
        .into_iter()
        .take(LISTED_MAX)
        .map(|(_, (row, measurement))| GuardRow {
            routes: row.routes.clone(),
            before: counts(&measurement.before),
            after: counts(&measurement.after),
        })
        .collect()
}

/// Describes the open change.
pub(super) fn describe(member: &Member, reports: &Reports) -> Option<OpenChange> {
    let PendingChange {
        change: open,
        time_left,
    } = member.consensus.unconfirmed()?;
    let past = member.consensus.past();
    let revision = open.revision;
    let event = past.history.event_of(open.revision);
    let node = open.first_node().map(|first| member.name_of(first.node));
    let guard_ms = open.guard.map(|guard| guard.duration_ms);

    let judged = reports
        .findings()
        .and_then(|findings| findings.phase.clone());
    let finding = match judged {
        Some((judged_revision, finding)) if judged_revision == revision && guard_ms.is_some() => {
            finding
        }
        // The leader has not judged this change yet, or the change has no guard.
        _ => Finding {
            left_ms: guard_ms.unwrap_or(clock::millis(time_left)),
            ..Finding::default()
        },
    };

    let rows = reports
        .rows(Phase {
            revision,
            is_first: node.is_some(),
            is_serving: true,
        })
        .unwrap_or_default();
    let objects = event
        .iter()
        .flat_map(|event| &event.objects)
        .take(NAMED_MAX);
    Some(OpenChange {
        revision,
        author: open.author,
        message: event
            .map(|event| event.action.message.clone())
            .unwrap_or_default(),
        objects: objects
            .map(|object| format!("{} {}", object.kind, object.name))
            .collect(),
        phase: if node.is_some() {
            RolloutPhase::OneNode
        } else {
            RolloutPhase::AllNodes
        },
        node,
        guard_ms,
        left_ms: finding.left_ms,
        rows: rows_for_report(&rows, &finding.worse),
        note: finding.note,
    })
}
