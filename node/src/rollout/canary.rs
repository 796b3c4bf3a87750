//! Judges canaries: moves them to their next step, or lets them fail.

use std::collections::BTreeMap;

use base::clock::{self, Timestamp};
use model::{
    Config, Name,
    api::{CanaryStatus, FoundProblem, ProblemKind},
    cluster::ClusterChange,
    event::Action,
    rollout::{CanaryProgress, CanaryState, REQUESTS_MIN},
};
use tokio::time::Instant;
use traffic::{Doubt, Measurement, Variant};

use super::{
    Finding, counts, explain, fallback::find_obstacle_to_abort, is_over, measurements::Reports,
    without_own_harm,
};
use crate::{blame::describe_symptom, cluster::member::Member, doctor::percent, node::Node};

/// A step that lasts this many times its `every` is a problem.
const OVERDUE_FACTOR: u32 = 3;

/// Returns each route that has a canary, with its progress.
fn all(config: &Config) -> impl Iterator<Item = (&Name, CanaryProgress)> {
    let routes = config.routes.iter();
    routes.filter_map(|(name, route)| {
        Some((
            name,
            config
                .canaries
                .progress(name, route.spec.canary.as_deref()?),
        ))
    })
}

pub(super) fn running(config: &Config) -> impl Iterator<Item = (&Name, CanaryProgress)> {
    all(config).filter(|(_, progress)| progress.state() == CanaryState::Running)
}

/// The step of each running canary, and when this leader first saw it.
#[derive(Default)]
pub(super) struct StepWatches(BTreeMap<Name, (CanaryProgress, Instant)>);

/// What becomes of a step.
#[derive(Debug, PartialEq)]
enum Decision {
    /// It continues, and may wait for something besides its time.
    Hold(Option<String>),
    /// The next progress, and the end of a sentence.
    Move(Box<CanaryProgress>, String),
}

impl StepWatches {
    pub(super) fn follow(&mut self, config: &Config) {
        let mut old = std::mem::take(&mut self.0);
        for (route, progress) in running(config) {
            let known = old.remove(route).filter(|(known, _)| *known == progress);
            self.0
                .insert(route.clone(), known.unwrap_or((progress, Instant::now())));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Judges the newest traffic of each canary, and commits the decisions.
    pub(super) async fn advance(
        &self,
        node: &Node,
        member: &Member,
        reports: &Reports,
        now_s: u64,
    ) -> BTreeMap<Name, Finding> {
        let is_blocked = member.consensus.unconfirmed().is_some()
            || member.consensus.cluster().borrow().freeze.is_some();
        let mut findings = BTreeMap::new();
        for (route, (progress, began)) in &self.0 {
            let measurement = reports.step(route, progress);
            let is_due = is_over(*began, progress.spec.every, measurement.from_s, now_s);
            let note = match judge(progress, &measurement, is_due, now_s) {
                Decision::Hold(note) => note,
                Decision::Move(next, _) if next.failure.is_none() && is_blocked => {
                    Some("the config is frozen, or a change is open".to_owned())
                }
                Decision::Move(next, _)
                    if next.failure.is_some()
                        && let Some(down) = find_obstacle_to_abort(node, route).await =>
                {
                    Some(format!(
                        "it is worse than the stable version was, but {down}"
                    ))
                }
                Decision::Move(next, detail) => {
                    commit(member, route, next, &detail).await;
                    continue;
                }
            };
            let left_ms = clock::millis(progress.spec.every.saturating_sub(began.elapsed()));
            findings.insert(
                route.clone(),
                Finding {
                    left_ms,
                    note,
                    worse: Vec::new(),
                },
            );
        }
        findings
    }

    /// Returns a problem for each step that has waited too long.
    pub(super) fn find_overdue(&self, findings: &BTreeMap<Name, Finding>) -> Vec<FoundProblem> {
        let overdue = self.0.iter().filter(|(_, (progress, began))| {
            began.elapsed() >= progress.spec.every * OVERDUE_FACTOR
        });
        let describe = |(route, (progress, _)): (&Name, &(CanaryProgress, Instant))| {
            let upstream = &progress.spec.upstream;
            let at = progress.percent();
            let note = findings.get(route)?.note.as_ref()?;
            let what = format!("the canary {upstream} of route {route} stays at {at} %: {note}");
            let next =
                format!("gwctl rollout status. Then `gwctl rollout promote {route}` or `abort`");
            let problem = FoundProblem::new(
                ProblemKind::CanaryWaits,
                route,
                what,
                "stay on their version",
                next,
            );
            Some(FoundProblem {
                routes: vec![route.clone()],
                ..problem
            })
        };
        overdue.filter_map(describe).collect()
    }
}

async fn commit(member: &Member, route: &Name, progress: Box<CanaryProgress>, detail: &str) {
    let message = format!(
        "the canary {} of route {route} {detail}",
        progress.spec.upstream
    );
    let verb = if progress.failure.is_some() {
        "abort"
    } else {
        "promote"
    };
    let action = Action::of_cluster(
        &format!("POST /v1/rollouts/{route}/{verb}"),
        message.clone(),
    );
    match member
        .consensus
        .decide(
            ClusterChange::SetCanary {
                route: route.clone(),
                progress,
            },
            action,
        )
        .await
    {
        Ok(()) => tracing::info!(target: "audit", "{message}"),
        Err(error) => tracing::debug!(%error, "a canary is judged again"),
    }
}

/// `is_due` says that the time of the step is over.
fn judge(
    progress: &CanaryProgress,
    measurement: &Measurement,
    is_due: bool,
    now_s: u64,
) -> Decision {
    let at = progress.percent();
    let canary = measurement.after.of_side(Variant::Canary);
    let mut harms = measurement.judge_canary(at == 100, Some(Timestamp::from_secs(now_s)));
    if is_due && canary.sum().requests() >= REQUESTS_MIN {
        harms.extend(measurement.judge_canary(at == 100, None));
    }

    let next = end_step(progress, measurement);
    let is_own = |doubt: &Doubt| matches!(doubt, Doubt::OneClient(_));
    let worst = harms
        .iter()
        .min_by_key(|harm| harm.doubt.as_ref().map(is_own));
    let note = match worst {
        None => None,
        Some(harm) => {
            let (reason, symptom) = describe_symptom(harm.symptom);
            let share = percent(harm.share);
            let usual = percent(harm.usual);
            let comparison = format!("it had {share} {symptom}, and the stable version {usual}");
            let Some(doubt) = &harm.doubt else {
                let failed = CanaryProgress {
                    failure: Some(reason),
                    ..next
                };
                return Decision::Move(
                    Box::new(failed),
                    format!("has failed at {at} %: {comparison}"),
                );
            };

            let note = format!(
                "{comparison}, but {}",
                explain(doubt, "the stable version does")
            );
            if !is_own(doubt) {
                return Decision::Hold(Some(note));
            }
            Some(note)
        }
    };
    let tested = without_own_harm(&canary, harms.iter());
    let requests = tested.sum().requests();
    if requests < REQUESTS_MIN {
        let all = measurement.after.sum().requests();
        let hint = if requests == 0 && all >= REQUESTS_MIN {
            ". Its `by` may have too few different values"
        } else {
            ""
        };
        let waits = format!(
            "the canary needs {REQUESTS_MIN} requests, and has had {requests} of the route's \
             {all}{hint}"
        );
        return Decision::Hold(note.or(Some(waits)));
    }

    // An outage of both versions says nothing good about the canary. The last slice shows an outage
    // that is too new for the judge.
    if [1, 27]
        .into_iter()
        .any(|slices| tested.last(slices).is_failing())
    {
        return Decision::Hold(Some("most requests to the canary fail".to_owned()));
    }
    if !is_due {
        return Decision::Hold(note);
    }

    let next = CanaryProgress {
        step: next.step + 1,
        ..next
    };
    let stable = next.stable;
    let canary = next.canary;
    let result = if at == 100 {
        "has passed".to_owned()
    } else {
        format!("goes to {} %", next.percent())
    };
    let detail = format!(
        "{result}: it had {} errors in {} requests, and the stable version {} in {}",
        canary.errors, canary.requests, stable.errors, stable.requests
    );
    Decision::Move(Box::new(next), detail)
}

/// Returns the progress that follows this one, with the traffic of the step that ends. In the last
/// step, the stable side keeps its counts of the step before.
fn end_step(progress: &CanaryProgress, measurement: &Measurement) -> CanaryProgress {
    let mut next = CanaryProgress {
        version: progress.version + 1,
        ..progress.clone()
    };
    if progress.state() == CanaryState::Running {
        next.canary = counts(&measurement.after.of_side(Variant::Canary));
        if progress.percent() < 100 {
            next.stable = counts(&measurement.after.of_side(Variant::Stable));
        }
    }
    next
}

/// Returns the next version of a route's progress, for the caller to change and propose. It has the
/// traffic of the current step. `None` if the route has no canary.
pub(crate) async fn next_step(
    member: &Member,
    config: &Config,
    route: &Name,
) -> Option<CanaryProgress> {
    let progress = config
        .canaries
        .progress(route, config.routes.get(route)?.spec.canary.as_deref()?);
    Some(end_step(
        &progress,
        &Reports::collect(member).await.step(route, &progress),
    ))
}

/// Describes all canaries.
pub(super) fn describe_all(config: &Config, reports: &Reports) -> Vec<CanaryStatus> {
    let status = |(route, progress): (&Name, CanaryProgress)| {
        let status = end_step(&progress, &reports.step(route, &progress)).status(route);
        let finding = reports.findings().and_then(|found| found.steps.get(route));
        let left_ms = finding.map_or(clock::millis(progress.spec.every), |finding| {
            finding.left_ms
        });
        match status.state {
            CanaryState::Running => CanaryStatus {
                left_ms: Some(left_ms),
                note: finding.and_then(|one| one.note.clone()),
                ..status
            },
            _ => status,
        }
    };
    all(config).map(status).collect()
}
