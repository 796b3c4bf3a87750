//! On the leader: watches the guarded change, and ends its phases.

use std::{sync::Arc, time::Duration};

use base::clock;
use model::{
    Code, Revision,
    cluster::ClusterChange,
    duration,
    event::Action,
    rollout::{Guard, GuardReport, REQUESTS_MIN, Reason, Verdict},
    usage::NodeProcess,
};
use raft::Error;
use tokio::time::Instant;
use traffic::{Rise, judge_change};

use super::{ChangeTraffic, GetGuardState, NodeReport};
use crate::{
    cluster::{member::Member, questions::Answers},
    doctor::percent,
    rollout::{ANSWER_TIMEOUT, INTERVAL, Rollouts, counted_until_s, describe, is_over},
};

/// A change is reverted if its first node does not answer for this time.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long a change without any traffic waits for silent nodes, which may have had requests.
const IDLE_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of routes in a sentence.
const NAMED_MAX: usize = 3;

/// A phase of a guard, as one leader watches it.
struct PhaseWatch {
    revision: Revision,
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

/// Judges the guarded change while this node is the leader. A new leader begins the phase again.
pub(crate) async fn lead_guards(rollouts: Arc<Rollouts>, member: Arc<Member>) {
    member.while_leader(|| INTERVAL, |watch| round(&rollouts, &member, watch)).await;
}

async fn round(rollouts: &Rollouts, member: &Member, old: Option<PhaseWatch>) -> Option<PhaseWatch> {
    let watch = PhaseWatch::current(member, old);
    rollouts.local.lock().phase_end =
        watch.as_ref().map(|watch| (watch.revision, watch.began + watch.duration()));
    let mut watch = watch?;
    match Box::pin(watch.advance(member)).await {
        // A person was faster, or the next tick tries again.
        Ok(())
        | Err(
            Error::NoQuorum
            | Error::TimedOut(_)
            | Error::Conflict { .. }
            | Error::Refused { code: Code::Conflict, .. },
        ) => {}
        Err(error) => {
            tracing::error!(revision = %watch.revision, %error, "a guard can't end. Run `gwctl confirm` and correct the config")
        }
    }
    Some(watch)
}

impl PhaseWatch {
    /// Returns the watch of the current phase, which is `old` unless the phase is new.
    fn current(member: &Member, old: Option<Self>) -> Option<Self> {
        let (open, _) = member.consensus.unconfirmed()?;
        let (revision, guard, now) = (open.revision, open.guard?, Instant::now());
        let old = old.filter(|old| old.revision == revision && old.guard == guard);
        Some(old.unwrap_or(Self { revision, guard, began: now, heard: now }))
    }

    fn duration(&self) -> Duration {
        Duration::from_millis(self.guard.duration_ms).min(duration::MAX)
    }

    /// Judges the newest traffic, and commits the decision if there is one.
    async fn advance(&mut self, member: &Member) -> Result<(), Error> {
        let (revision, now_s) = (self.revision, counted_until_s());
        let reports = member.ask_within(&GetGuardState(revision), ANSWER_TIMEOUT).await;
        let traffic = ChangeTraffic::add_up(&reports.answers);
        let rises = traffic.as_ref().map(|traffic| find_rises(traffic, now_s)).unwrap_or_default();
        let fault = self.guard.first_node.and_then(|first| {
            let fault = self.find_fault(member, first, reports.answers.get(&first.node))?;
            Some(format!("node {}, which went first, {fault}", member.name_of(first.node)))
        });
        let decision = match (rises.first().zip(traffic.as_ref()), fault) {
            (Some(((index, rise), traffic)), _) => Some(revert_for(&traffic.rows[index].routes, rise)),
            (None, Some(fault)) => Some(Decision::End(Verdict::Reverted, Some(Reason::Node), fault)),
            (None, None) => self.decide_by_time(&reports, traffic.as_ref(), now_s),
        };
        match decision {
            None => Ok(()),
            Some(Decision::ServeOnAllNodes) => {
                let message =
                    format!("revision {revision} has passed on its first node, and all nodes serve it");
                tracing::info!(target: "audit", "{message}");
                let action = Action::of_cluster("POST /v1/confirm", message);
                member.consensus.decide(ClusterChange::ServeOnAllNodes { revision }, action).await
            }
            Some(Decision::End(verdict, reason, detail)) => {
                let message = sentence(member, revision, verdict, &detail);
                let worse: Vec<usize> = rises.iter().map(|(index, _)| *index).collect();
                let rows = traffic.unwrap_or_default().list(&worse);
                member
                    .consensus
                    .end_guard(revision, GuardReport { verdict, reason, message: message.clone(), rows })
                    .await?;
                tracing::info!(target: "audit", "{message}");
                Ok(())
            }
        }
    }

    /// Returns what is wrong with the first node, as the end of a sentence.
    fn find_fault(
        &mut self,
        member: &Member,
        first: NodeProcess,
        report: Option<&NodeReport>,
    ) -> Option<String> {
        let is_serving = member.consensus.cluster().borrow().serving().any(|id| id == first.node);
        match report {
            Some(report) if report.process != first => Some("has restarted".to_owned()),
            Some(report) => {
                self.heard = Instant::now();
                report.fault.as_ref().map(|fault| fault.chars().take(100).collect())
            }
            None if !is_serving => Some("has stopped or left the cluster".to_owned()),
            None => (self.heard.elapsed() >= SILENCE_MAX).then(|| "has not answered for 5s".to_owned()),
        }
    }

    /// Ends a phase in which traffic is not worse.
    fn decide_by_time(
        &self,
        reports: &Answers<NodeReport>,
        traffic: Option<&ChangeTraffic>,
        now_s: u64,
    ) -> Option<Decision> {
        let is_over =
            is_over(self.began, self.duration(), traffic.map_or(0, |traffic| traffic.from_s), now_s);
        if let Some(first) = self.guard.first_node {
            let is_tested = reports.answers.get(&first.node).is_some_and(|report| report.is_serving);
            return (is_over && is_tested).then_some(Decision::ServeOnAllNodes);
        }
        let undecided = |why: &str| Some(Decision::End(Verdict::Undecided, None, why.to_owned()));
        let is_complete = reports.answers.values().all(|report| report.is_serving)
            && (reports.silent.is_empty() || self.began.elapsed() >= IDLE_WAIT);
        let is_tested = |row: &super::RowTraffic| {
            u64::from(row.baseline.total().requests.min(row.after.total.requests)) >= REQUESTS_MIN
        };
        match traffic {
            Some(traffic) if traffic.rows.is_empty() && is_complete => {
                undecided("its routes had no requests in the last 5 minutes")
            }
            _ if !is_over => None,
            Some(traffic) if traffic.rows.values().any(is_tested) => {
                Some(Decision::End(Verdict::Passed, None, "traffic was not worse".to_owned()))
            }
            _ => undecided("none of its routes had 100 requests both before and after the change"),
        }
    }
}

/// Returns the rows that are worse by their index, the worst first.
fn find_rises(traffic: &ChangeTraffic, now_s: u64) -> Vec<(usize, Rise)> {
    let rises = traffic.rows.iter().filter_map(|(index, row)| {
        Some((*index, judge_change(&row.baseline, &row.after.recent, traffic.from_s, now_s)?))
    });
    let mut rises: Vec<(usize, Rise)> = rises.collect();
    rises.sort_by(|(_, one), (_, other)| {
        one.symptom.cmp(&other.symptom).then(other.share.total_cmp(&one.share))
    });
    rises
}

fn revert_for(routes: &[String], rise: &Rise) -> Decision {
    let (reason, symptom) = describe(rise.symptom);
    let more = if routes.len() > NAMED_MAX { " and others" } else { "" };
    let routes = routes[..routes.len().min(NAMED_MAX)].join(", ");
    let detail =
        format!("{symptom} of {routes}{more} rose from {} to {}", percent(rise.usual), percent(rise.share));
    Decision::End(Verdict::Reverted, Some(reason), detail)
}

fn sentence(member: &Member, revision: Revision, verdict: Verdict, detail: &str) -> String {
    let made_ms = member.consensus.past().history.event_of(revision).map_or(u64::MAX, |event| event.at_ms);
    let age =
        duration::format(Duration::from_secs((clock::unix_ms().saturating_sub(made_ms) / 1_000).max(1)));
    match verdict {
        Verdict::Reverted => format!("revision {revision} was reverted after {age}: {detail}"),
        Verdict::Undecided => format!("revision {revision} stays undecided: {detail}"),
        Verdict::Passed | Verdict::Confirmed => {
            format!("revision {revision} has passed after {age}: {detail}")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::NodeId;

    use super::*;

    const FIRST: NodeProcess = NodeProcess { node: NodeId(1), at_ms: 1 };

    fn watch(first_node: Option<NodeProcess>) -> PhaseWatch {
        let (guard, now) = (Guard { duration_ms: 60_000, first_node, moves: Vec::new() }, Instant::now());
        PhaseWatch { revision: Revision(42), guard, began: now, heard: now }
    }

    fn reports(is_serving: bool) -> Answers<NodeReport> {
        let report = NodeReport { process: FIRST, is_serving, fault: None, traffic: None, left_ms: None };
        Answers { answers: BTreeMap::from([(FIRST.node, report)]), silent: Vec::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_on_all_nodes_is_undecided_at_once() {
        let (idle, one_node, all_nodes) = (ChangeTraffic::default(), watch(Some(FIRST)), watch(None));
        let decide = |watch: &PhaseWatch, is_serving, traffic| {
            watch.decide_by_time(&reports(is_serving), traffic, 100)
        };
        assert!(matches!(decide(&all_nodes, true, Some(&idle)), Some(Decision::End(Verdict::Undecided, ..))));
        assert_eq!(decide(&all_nodes, false, Some(&idle)), None, "the node may have had requests");
        assert_eq!(decide(&all_nodes, true, None), None, "a restarted node knows no earlier requests");
        assert_eq!(decide(&one_node, true, Some(&idle)), None);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(decide(&one_node, false, None), None, "no node has tried the change");
        assert_eq!(decide(&one_node, true, Some(&idle)), Some(Decision::ServeOnAllNodes));
    }
}
