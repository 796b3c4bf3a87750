//! Judges the guarded change, and ends its phases.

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
use raft::{Error, PendingChange};
use tokio::time::Instant;
use traffic::{Doubt, Harm};

use super::{
    Finding, counts, explain,
    fallback::find_obstacle_to_revert,
    is_over,
    measurements::{LISTED_MAX, Phase, Reports, Rows},
    without_own_harm,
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
/// The maximum number of routes in a sentence.
const NAMED_MAX: usize = 3;

/// A phase of a guard, as one leader watches it.
pub(super) struct PhaseWatch {
    pub(super) revision: Revision,
    guard: Guard,
    began: Instant,
    /// When the first node last answered.
    heard: Instant,
}

/// How a phase ends.
#[derive(Debug, PartialEq)]
enum Decision {
    ServeOnAllNodes,
    /// The verdict, the reason for a revert, and the end of the sentence.
    End(Verdict, Option<Reason>, String),
}

/// What the harm of a row means for the change. The most serious meaning comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Meaning {
    /// The change has caused it.
    Caused,
    /// It continues, but has another cause.
    Outage,
    /// The totals have it, but it is over or has another cause.
    Unclear,
    /// It concerns only one client, or is intended.
    Tolerated,
}

struct RowHarm {
    meaning: Meaning,
    index: usize,
    harm: Harm,
    sentence: String,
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
            began: now,
            heard: now,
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
        let is_over = is_over(self.began, duration, from_s.unwrap_or_default(), now_s);
        let times_s = [Some(now_s), None];
        let times_s = &times_s[..=usize::from(is_over)];
        let harms = rows
            .as_ref()
            .map(|rows| self.find_harms(node, member, rows, control.as_ref(), times_s));
        let mut harms = harms.unwrap_or_default();
        let fault = self.guard.first_node.and_then(|first| {
            let fault = self.find_fault(member, first, reports)?;
            Some(format!(
                "node {}, which went first, {fault}",
                member.name_of(first.node)
            ))
        });
        let decision = match (
            harms
                .first_mut()
                .filter(|worst| worst.meaning == Meaning::Caused),
            fault,
        ) {
            // No node serves the change any more, so this revert moves no client.
            (_, Some(fault)) => Some(Decision::End(Verdict::Reverted, Some(Reason::Node), fault)),
            (Some(worst), None) => {
                self.decide_by_harm(node, member, rows.as_ref(), worst)
                    .await
            }
            (None, None) => self.decide_by_time(reports, rows.as_ref(), &harms, is_over),
        };
        let worse: Vec<usize> = harms.iter().map(|one| one.index).collect();
        if let Some(decision) = decision {
            match self
                .commit(member, decision, list(&rows.unwrap_or_default(), &worse))
                .await
            {
                // A person was faster, or the next round tries again.
                Ok(()) | Err(Error::NoQuorum | Error::TimedOut(_) | Error::Conflict { .. }) => {}
                Err(Error::Refused {
                    code: Code::Conflict,
                    ..
                }) => {}
                Err(error) => {
                    tracing::error!(
                        revision = %self.revision,
                        %error,
                        "a guard can't end. Run `gwctl confirm` and correct the config"
                    );
                }
            }
        }

        let left_ms = clock::millis(duration.saturating_sub(self.began.elapsed()));
        Finding {
            left_ms,
            note: harms.into_iter().next().map(|worst| worst.sentence),
            worse,
        }
    }

    /// Returns the harm of all rows, the most serious first. `control` has the rows of the nodes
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
        let change = LazyCell::new(|| Change::new(&past, self.revision));
        let mut found = Vec::new();
        for ((index, (row, measurement)), now_s) in rows
            .iter()
            .flat_map(|row| times_s.iter().map(move |now_s| (row, *now_s)))
        {
            let control = control
                .and_then(|rows| rows.get(index))
                .map(|(_, measurement)| measurement);
            let sides = [&measurement.before, &measurement.after];
            for harm in measurement.judge_change(control, now_s.map(Timestamp::from_secs)) {
                let any_route = |test: &dyn Fn(&Change, &str) -> bool| {
                    change
                        .iter()
                        .any(|change| row.routes.iter().any(|route| test(change, route)))
                };
                let other = if now_s.is_some() {
                    Meaning::Outage
                } else {
                    Meaning::Unclear
                };
                let (meaning, excuse) = match &harm.doubt {
                    _ if any_route(&|change, route| {
                        change.intends(&past.config, &node.catalog, route, &harm)
                    }) =>
                    {
                        (Meaning::Tolerated, "the change intends that".to_owned())
                    }
                    Some(doubt @ Doubt::OneClient(_)) => (Meaning::Tolerated, explain(doubt, "")),
                    Some(doubt) => (other, explain(doubt, "the nodes without the change do")),
                    None if any_route(&|change, _| {
                        change.is_excused_by_targets(node, &past, &harm, sides)
                    }) =>
                    {
                        (
                            other,
                            "the targets have changed after the revision".to_owned(),
                        )
                    }
                    None if any_route(&|change, route| {
                        change.can_cause(&past.config, &node.catalog, route, &harm)
                    }) =>
                    {
                        (Meaning::Caused, String::new())
                    }
                    // Consumers use up their quotas, and keys expire.
                    None => (
                        if harm.is_minor {
                            Meaning::Tolerated
                        } else {
                            other
                        },
                        other_cause(&harm),
                    ),
                };
                let sentence = describe_harm(&row.routes, &harm, &excuse);
                found.push(RowHarm {
                    meaning,
                    index: *index,
                    harm,
                    sentence,
                });
            }
        }

        found.sort_by(|one, other| other.harm.share.total_cmp(&one.harm.share));
        found.sort_by_key(|one| (one.meaning, one.harm.consumer.is_some(), one.harm.symptom));
        found
    }

    /// Returns the fault of the first node, as the end of a sentence.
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
                self.heard = Instant::now();
                let fault = report
                    .fault
                    .as_ref()
                    .filter(|(revision, _)| *revision == self.revision);
                fault.map(|(_, fault)| fault.chars().take(100).collect())
            }
            None if !is_serving => Some("has stopped or left the cluster".to_owned()),
            None => {
                (self.heard.elapsed() >= SILENCE_MAX).then(|| "has not answered for 5s".to_owned())
            }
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
            let is_on_all_nodes = self.guard.first_node.is_none();
            return is_on_all_nodes
                .then(|| Decision::End(Verdict::Undecided, None, worst.sentence.clone()));
        }

        let (reason, _) = describe_symptom(worst.harm.symptom);
        let mut detail = worst.sentence.clone();
        if reason == Reason::ClientErrors {
            detail.push_str(". If you intend these refusals, repeat the change with `--guard off`");
        }
        Some(Decision::End(Verdict::Reverted, Some(reason), detail))
    }

    /// Ends a phase in which the change has caused no harm.
    fn decide_by_time(
        &self,
        reports: &Reports,
        rows: Option<&Rows>,
        harms: &[RowHarm],
        is_over: bool,
    ) -> Option<Decision> {
        let serves = |id| {
            reports
                .nodes
                .get(id)
                .is_some_and(|report| report.serves == Some(self.revision))
        };
        if let Some(first) = &self.guard.first_node {
            // An outage hides what the change does.
            let is_held = harms.iter().any(|one| one.meaning == Meaning::Outage);
            return (is_over && serves(&first.node) && !is_held)
                .then_some(Decision::ServeOnAllNodes);
        }

        let undecided = |why: &str| Some(Decision::End(Verdict::Undecided, None, why.to_owned()));
        let is_complete = reports.nodes.keys().all(serves)
            && (!reports.has_silent_nodes || self.began.elapsed() >= IDLE_WAIT);
        let mut own_rows = rows
            .into_iter()
            .flatten()
            .filter(|(_, (row, _))| !row.is_neighbour)
            .peekable();
        if rows.is_some() && own_rows.peek().is_none() && is_complete {
            return undecided("its routes have had no requests");
        }

        let is_tested = own_rows.any(|(index, (_, measurement))| {
            let own_harms = harms
                .iter()
                .filter(|one| one.index == *index)
                .map(|one| &one.harm);
            measurement.before.sum().requests().min(
                without_own_harm(&measurement.after, own_harms)
                    .sum()
                    .requests(),
            ) >= REQUESTS_MIN
        });
        let passed = |detail: String| Some(Decision::End(Verdict::Passed, None, detail));
        match harms.first() {
            _ if !is_over => None,
            Some(worst) if worst.meaning < Meaning::Tolerated || !is_tested => {
                undecided(&worst.sentence)
            }
            Some(worst) => passed(worst.sentence.clone()),
            None if is_tested => passed("traffic was not worse".to_owned()),
            None => {
                undecided("none of its routes had 100 requests both before and after the change")
            }
        }
    }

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
            Decision::End(verdict, reason, detail) => {
                let message = sentence(member, revision, verdict, &detail);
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

fn describe_harm(routes: &[String], harm: &Harm, excuse: &str) -> String {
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
    let symptom = describe_symptom(harm.symptom).1;
    let usual = percent(harm.usual);
    let share = percent(harm.share);
    let but = if excuse.is_empty() { "" } else { ", but " };
    format!("{symptom} of {routes}{more}{consumer} rose from {usual} to {share}{but}{excuse}")
}

fn sentence(member: &Member, revision: Revision, verdict: Verdict, detail: &str) -> String {
    let made_ms = member
        .consensus
        .past()
        .history
        .event_of(revision)
        .map_or(u64::MAX, |event| event.at_ms);
    let age = duration::format(Duration::from_secs(
        (Timestamp::now().as_millis().saturating_sub(made_ms) / 1_000).max(1),
    ));
    match verdict {
        Verdict::Reverted => format!("revision {revision} was reverted after {age}: {detail}"),
        Verdict::Undecided => format!("revision {revision} stays undecided: {detail}"),
        Verdict::Passed | Verdict::Confirmed => {
            format!("revision {revision} has passed after {age}: {detail}")
        }
    }
}

/// Returns the rows for users: those with an index in `worse`, and then the busiest.
fn list(rows: &Rows, worse: &[usize]) -> Vec<GuardRow> {
    let mut listed: Vec<_> = rows.iter().collect();
    listed.sort_by_cached_key(|(index, (row, measurement))| {
        let rank = worse
            .iter()
            .position(|one| one == *index)
            .unwrap_or(usize::MAX);
        (
            rank,
            row.is_neighbour,
            Reverse(measurement.before.sum().requests() + measurement.after.sum().requests()),
        )
    });

    let rows = listed
        .into_iter()
        .take(LISTED_MAX)
        .map(|(_, (row, measurement))| GuardRow {
            routes: row.routes.clone(),
            before: counts(&measurement.before),
            after: counts(&measurement.after),
        });
    rows.collect()
}

/// Describes the open change.
pub(super) fn describe(member: &Member, reports: &Reports) -> Option<OpenChange> {
    let PendingChange {
        change: open,
        time_left: left,
    } = member.consensus.unconfirmed()?;
    let past = member.consensus.past();
    let revision = open.revision;
    let event = past.history.event_of(open.revision);
    let node = open.first_node().map(|first| member.name_of(first.node));
    let guard_ms = open.guard.map(|guard| guard.duration_ms);
    let found = reports.findings().and_then(|found| found.phase.clone());
    let unjudged = Finding {
        left_ms: guard_ms.unwrap_or(clock::millis(left)),
        ..Finding::default()
    };
    let finding = found
        .filter(|(own, _)| *own == revision && guard_ms.is_some())
        .map_or(unjudged, |(_, one)| one);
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
        rows: list(&rows, &finding.worse),
        note: finding.note,
    })
}
