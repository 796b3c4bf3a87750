//! On the leader: moves canaries to their next step, or lets them fail.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Name,
    cluster::ClusterChange,
    event::Action,
    rollout::{CanaryProgress, REQUESTS_MIN},
};
use tokio::time::Instant;
use traffic::{Symptom, judge_canary, judge_canary_totals};

use super::{StepTraffic, collect, end_step};
use crate::{
    cluster::member::Member,
    doctor::{percent, until_next_slice},
    rollout::{counted_until_s, describe, is_over},
};

/// When this leader first saw the current step of each canary.
type Starts = BTreeMap<Name, (CanaryProgress, Instant)>;

/// Judges the canaries after each slice while this node is the leader. A new leader begins the time of
/// each step again.
pub(crate) async fn lead_canaries(member: Arc<Member>) {
    member.while_leader(until_next_slice, |starts| advance(&member, starts)).await;
}

async fn advance(member: &Member, mut starts: Starts) -> Starts {
    let (config, now_s) = (member.consensus.config().borrow().clone(), counted_until_s());
    let running = collect(member, &config).await;
    starts.retain(|route, (started, _)| running.get(route).is_some_and(|(progress, _)| progress == started));
    let can_advance =
        member.consensus.unconfirmed().is_none() && member.consensus.cluster().borrow().freeze.is_none();
    for (route, (progress, traffic)) in running {
        let (_, began) = *starts.entry(route.clone()).or_insert_with(|| (progress.clone(), Instant::now()));
        let is_due = can_advance && is_over(began, progress.spec.every, traffic.from_s, now_s);
        let Some((progress, verb, detail)) = judge(&progress, &traffic, is_due, now_s) else { continue };
        let message = format!("the canary {} of route {route} {detail}", progress.spec.upstream);
        let action = Action::of_cluster(&format!("POST /v1/rollouts/{route}/{verb}"), message.clone());
        match member
            .consensus
            .decide(ClusterChange::SetCanary { route, progress: Box::new(progress) }, action)
            .await
        {
            Ok(()) => tracing::info!(target: "audit", "{message}"),
            Err(error) => tracing::debug!(%error, "a canary is judged again"),
        }
    }
    starts
}

/// Returns the next progress if the step ends, with the action and the end of a sentence. `is_due` says
/// that its time is over.
fn judge(
    progress: &CanaryProgress,
    traffic: &StepTraffic,
    is_due: bool,
    now_s: u64,
) -> Option<(CanaryProgress, &'static str, String)> {
    let StepTraffic { from_s, stable, canary } = traffic;
    let is_complete = is_due && u64::from(canary.total.requests) >= REQUESTS_MIN;
    let recent = [stable, canary].map(|side| side.recent.sum(&(0..u64::MAX)));
    // A few requests in each period prove nothing, but those of the whole step can.
    let is_quiet = recent.iter().any(|side| u64::from(side.requests) < REQUESTS_MIN);
    let rise = judge_canary(&stable.recent, &canary.recent, *from_s, now_s)
        .or_else(|| judge_canary_totals(stable.total, canary.total).filter(|_| is_complete && is_quiet));
    let next = end_step(progress, Some(traffic));
    if let Some(rise) = rise {
        let ((reason, symptom), at) = (describe(rise.symptom), progress.percent());
        let (share, usual) = (percent(rise.share), percent(rise.usual));
        let detail =
            format!("has failed at {at} %: it had {share} {symptom}, and the stable version {usual}");
        return Some((CanaryProgress { failure: Some(reason), ..next }, "abort", detail));
    }
    // An outage of both versions says nothing good about the canary.
    let is_down = recent[1].bad(Symptom::Errors) > recent[1].requests / 2;
    (is_complete && !is_down).then(|| {
        let next = CanaryProgress { step: next.step + 1, ..next };
        let (to, stable, canary) = (next.percent(), next.stable, next.canary);
        let detail = format!(
            "goes to {to} %: it had {} errors in {} requests, and the stable version {} in {}",
            canary.errors, canary.requests, stable.errors, stable.requests
        );
        (next, "promote", detail)
    })
}

#[cfg(test)]
mod tests {
    use model::rollout::Reason;
    use serde_json::json;

    use super::*;
    use crate::rollout::counter::Responses;

    #[test]
    fn a_quiet_step_needs_its_time_and_100_good_requests() {
        let progress = CanaryProgress::start(&serde_json::from_value(json!({"upstream": "v2"})).unwrap());
        let next = |requests, errors, is_due| {
            let responses = |requests, errors| Responses {
                total: [requests, errors, 0, 0, 0].into(),
                ..Responses::default()
            };
            let traffic =
                StepTraffic { from_s: 3, stable: responses(2_000, 0), canary: responses(requests, errors) };
            judge(&progress, &traffic, is_due, 90_000).map(|(next, ..)| (next.percent(), next.failure))
        };
        assert_eq!((next(99, 0, true), next(100, 0, false)), (None, None));
        assert_eq!(next(100, 0, true), Some((25, None)));
        assert_eq!(next(100, 50, true), Some((0, Some(Reason::Errors))));
    }

    #[test]
    fn an_outage_of_both_versions_holds_the_step() {
        let progress = CanaryProgress::start(&serde_json::from_value(json!({"upstream": "v2"})).unwrap());
        let down = || Responses {
            total: [200, 200, 0, 0, 0].into(),
            recent: serde_json::from_value(json!({"3": [200, 200, 0, 0, 0]})).unwrap(),
        };
        let traffic = StepTraffic { from_s: 3, stable: down(), canary: down() };
        assert_eq!(judge(&progress, &traffic, true, 30), None);
    }
}
