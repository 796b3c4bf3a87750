//! Guards and canaries (docs/adr/0119).
//!
//! Each node decides which config its data plane serves, and counts the responses since a guarded change
//! or a step of a canary began. The leader adds up these counts, judges them, and commits the result.

mod canary;
mod counter;
mod guard;
mod rows;
mod serving;

use std::{sync::Arc, time::Duration};

use base::clock;
use model::{Config, Revision, rollout::Reason};
use parking_lot::Mutex;
use raft::Past;
use tokio::{sync::watch, time::Instant};
use traffic::{SLICE_S, Symptom};

use self::{canary::StepCounters, guard::ChangeCounters};
pub(crate) use self::{
    canary::{canary_statuses, lead::lead_canaries, next_step},
    guard::{lead::lead_guards, open_change},
    serving::serve,
};
use crate::{cluster::questions::Responders, doctor::JUDGE_DELAY_MS, node::Node};

/// How often the leader judges.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the nodes to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The judge needs three whole slices, so no phase or step ends before them.
const JUDGED_MIN_S: u64 = 3 * SLICE_S;
/// The maximum time for which a phase or step waits for these slices. A clock may have been set back.
const OVERTIME_MAX: Duration = Duration::from_secs(30);

/// The rollouts as this process takes part in them.
pub(crate) struct Rollouts {
    past: watch::Receiver<Past>,
    served: watch::Sender<Arc<Config>>,
    local: Mutex<LocalState>,
}

#[derive(Default)]
struct LocalState {
    /// `None` if this process has not seen a guarded change begin.
    change: Option<ChangeCounters>,
    steps: StepCounters,
    /// Why this process has stopped serving a revision as its first node.
    fault: Option<(Revision, String)>,
    /// On the leader: when the phase of this revision ends.
    phase_end: Option<(Revision, Instant)>,
}

impl Rollouts {
    pub(crate) fn new(past: watch::Receiver<Past>) -> Self {
        let served = watch::Sender::new(Arc::new(past.borrow().served_by(None)));
        Self { past, served, local: Mutex::default() }
    }

    /// The configs for the data plane. [`serve`] publishes them.
    pub(crate) fn served(&self) -> watch::Receiver<Arc<Config>> {
        self.served.subscribe()
    }
}

/// Adds the responders for the questions about rollouts.
pub(crate) fn add_responders(responders: &mut Responders, rollouts: &Arc<Rollouts>, node: &Arc<Node>) {
    let handles = (rollouts.clone(), node.clone());
    responders.add(&handles, guard::respond);
    responders.add(&handles, canary::respond);
}

/// Returns the time up to which all nodes have counted their requests, in Unix seconds.
fn counted_until_s() -> u64 {
    clock::unix_ms().saturating_sub(JUDGE_DELAY_MS) / 1_000
}

/// True if a phase or step has lasted for `duration`, and the slices from `from_s` to `now_s` were enough
/// to judge it.
fn is_over(began: Instant, duration: Duration, from_s: u64, now_s: u64) -> bool {
    let is_judged = now_s >= from_s.saturating_add(JUDGED_MIN_S);
    began.elapsed() >= if is_judged { duration } else { duration + OVERTIME_MAX }
}

/// Returns the reason for a symptom, and its name in sentences.
fn describe(symptom: Symptom) -> (Reason, &'static str) {
    match symptom {
        Symptom::Errors => (Reason::Errors, "errors"),
        Symptom::ClientErrors => (Reason::ClientErrors, "client errors"),
        Symptom::Slow => (Reason::Slow, "slow responses"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_short_phase_lasts_until_three_whole_slices_were_judged() {
        let (began, duration) = (Instant::now(), Duration::from_secs(10));
        assert!(!is_over(began, duration, 3, 12));
        tokio::time::advance(duration).await;
        assert!(is_over(began, duration, 3, 12) && !is_over(began, duration, 3, 11));
        tokio::time::advance(OVERTIME_MAX).await;
        assert!(is_over(began, duration, u64::MAX, 0));
    }
}
