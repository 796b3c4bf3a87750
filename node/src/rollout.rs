//! Guards and canaries (docs/design/operations.md#guards).
//!
//! A *guard* watches the traffic after a config change, and reverts the change if it does harm. It
//! has up to two *phases*: on one node, and then on all. A *canary* moves the traffic of a route to
//! a new upstream in *steps*. Traffic is counted in *slices* of a few seconds, and by *rows*:
//! groups of routes that are judged together.
//!
//! Each node decides which config its data plane serves, and measures its own traffic. The leader
//! adds up these measurements, judges them, and commits the result.
//!
//! - An explicit guard replaces the default completely, so a command means the same in every
//!   cluster.
//! - `confirm_within` must be longer than the guard, and counts from when all nodes serve the
//!   change. So it can't end a guard early.
//! - A change that only takes access away gets no default guard, because refusals are its purpose.
//! - A guard also judges the other routes of upstreams to which the change adds load. Trouble
//!   elsewhere reverts nothing.

mod canary;
mod fallback;
mod guard;
mod measurements;
mod rows;
mod serving;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::{
    Config, Name, Revision,
    api::{CanaryStatus, OpenChange},
    rollout::ResponseCounts,
};
use parking_lot::Mutex;
use raft::Past;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use traffic::{Responses, Symptom};

use self::{
    canary::StepWatches,
    guard::PhaseWatch,
    measurements::{LocalMeasurements, Reports},
};
pub(crate) use self::{canary::next_step, fallback::warn_of_abort, serving::serve};
use crate::{
    cluster::{handle::ClusterHandle, queries::Responders},
    doctor::{Doctor, JUDGE_DELAY_MS},
    node::Node,
};

/// How often the leader judges.
const INTERVAL: Duration = Duration::from_secs(1);

/// This node's state of all rollouts.
pub(crate) struct Rollouts {
    /// The committed config, with its history.
    past: watch::Receiver<Past>,
    served: watch::Sender<Arc<Config>>,
    local: Mutex<LocalState>,
}

#[derive(Default)]
struct LocalState {
    measurements: LocalMeasurements,
    /// Why this process has stopped serving a revision as its first node.
    fault: Option<(Revision, String)>,
    /// The result of this node's last round as the leader.
    findings: Findings,
}

/// The state of the phase and of each step, as the leader sees it.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Findings {
    phase: Option<(Revision, Finding)>,
    steps: BTreeMap<Name, Finding>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Finding {
    /// The time until the phase or step may end, in milliseconds.
    left_ms: u64,
    /// Why the phase or step waits, apart from its time.
    note: Option<String>,
    /// The indexes of the rows that are worse.
    worse: Vec<usize>,
}

impl Rollouts {
    pub(crate) fn new(past: watch::Receiver<Past>) -> Self {
        let served = watch::Sender::new(Arc::new(past.borrow().served_by(None)));
        Self {
            past,
            served,
            local: Mutex::default(),
        }
    }

    /// The configs for the data plane. [`serve`] publishes them.
    pub(crate) fn served(&self) -> watch::Receiver<Arc<Config>> {
        self.served.subscribe()
    }

    /// Has the data plane install its config again, which retries the closed objects.
    pub(crate) fn reinstall(&self) {
        self.served.send_modify(|_| {});
    }
}

/// Adds the responder for the query about rollouts.
pub(crate) fn add_responders(
    responders: &mut Responders,
    rollouts: &Arc<Rollouts>,
    node: &Arc<Node>,
) {
    responders.add(&(rollouts.clone(), node.clone()), measurements::respond);
}

/// Judges the guarded change and the canaries while this node is the leader. A new leader begins
/// the time of each phase and step again.
pub(crate) async fn lead(
    (rollouts, doctor): (Arc<Rollouts>, Arc<Doctor>),
    node: Arc<Node>,
    cluster: Arc<ClusterHandle>,
) {
    // Each round's future moves its captures, so they must be references.
    let rollouts = &rollouts;
    let doctor = &doctor;
    let node = &*node;
    let cluster = &*cluster;
    let round = |(phase, mut steps): (Option<PhaseWatch>, StepWatches)| async move {
        let config = cluster.consensus.config().borrow().clone();
        let mut phase = PhaseWatch::current(cluster, phase);
        steps.follow(&config);

        let mut findings = Findings::default();
        if phase.is_some() || !steps.is_empty() {
            let now_s = counted_until_s();
            let reports = Reports::collect(cluster).await;
            if let Some(phase) = &mut phase {
                let finding = phase.advance(node, cluster, &reports, now_s).await;
                findings.phase = Some((phase.revision, finding));
            }
            findings.steps = steps.advance(node, cluster, &reports, now_s).await;
        }

        *doctor.waiting_canaries.lock() = steps.find_overdue(&findings.steps);
        rollouts.local.lock().findings = findings;
        (phase, steps)
    };
    cluster.while_leader(|| INTERVAL, round).await;
}

/// Ends the changes that nobody confirms in time, while this node is the leader.
pub(crate) async fn end_expired_changes(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let consensus = cluster.consensus.clone();
    consensus
        .end_expired_changes(|| guard::find_obstacle_to_expiry(&node, &cluster))
        .await;
}

/// Describes the open change and all canaries, with the traffic of the nodes that answer.
pub(crate) async fn status(cluster: &ClusterHandle) -> (Option<OpenChange>, Vec<CanaryStatus>) {
    let config = cluster.consensus.config().borrow().clone();
    let is_judged =
        cluster.consensus.unconfirmed().is_some() || canary::running(&config).next().is_some();
    let reports = if is_judged {
        Reports::collect(cluster).await
    } else {
        Reports::default()
    };
    (
        guard::describe(cluster, &reports),
        canary::describe_all(&config, &reports),
    )
}

/// Returns the time up to which all nodes have counted their requests, in seconds since the Unix
/// epoch.
fn counted_until_s() -> u64 {
    Timestamp::now().as_millis().saturating_sub(JUDGE_DELAY_MS) / 1_000
}

/// Returns the response counts that users see.
fn counts(responses: &Responses) -> ResponseCounts {
    let sum = responses.sum();
    ResponseCounts {
        requests: sum.requests(),
        errors: sum.bad(Symptom::Errors),
        client_errors: sum.bad(Symptom::ClientErrors),
        redirects: sum.bad(Symptom::Redirects),
        slow: sum.bad(Symptom::Slow),
        seconds: responses.seconds,
    }
}
