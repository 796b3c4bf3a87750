//! Gives the data plane its config. That is the committed config, except while another node serves a
//! change first.

use std::{ops::Range, sync::Arc, time::Duration};

use base::clock;
use model::{Config, Revision, rollout::Verdict, usage::NodeProcess};
use raft::Past;
use traffic::SLICE_S;

use super::{Rollouts, counter::RECENT_S, guard::ChangeCounters, rows};
use crate::node::{Node, Phase};

/// How often a first node checks itself.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A first node gives up if a worker is stuck for this time.
const STALL_MAX: Duration = Duration::from_secs(5);
/// A first node gives up if no quorum has confirmed its config for this time.
const LEASE_MAX: Duration = Duration::from_secs(10);
/// The number of reverted changes that baselines leave out.
const REVERTED_MAX: usize = 16;

/// Publishes a config for the data plane after each change, and starts the counters of rollouts before.
pub(crate) async fn serve(rollouts: Arc<Rollouts>, node: Arc<Node>) {
    let (mut past, mut reverted_s) = (rollouts.past.clone(), Vec::new());
    loop {
        let now = past.borrow_and_update().clone();
        let first = own_first_phase(&rollouts, &node, &now);
        let config = if now.history.unconfirmed().is_some_and(|open| open.first_node().is_some()) {
            let now = now.clone();
            // On a blocking thread, because it parses the old version of each changed object.
            let putting_back = panics::spawn_blocking(move || now.served_by(first.map(|(_, me)| me)));
            let Ok(config) = putting_back.await else { return };
            config
        } else {
            now.config.clone()
        };
        count_change(&rollouts, &node, now, &config, &mut reverted_s).await;
        rollouts.local.lock().steps.follow(&config, &node.traffic);
        rollouts.served.send_replace(Arc::new(config));
        let failure = async {
            let Some((revision, _)) = first else { return std::future::pending().await };
            (revision, wait_for_fault(&node).await)
        };
        tokio::select! {
            changed = past.changed() => if changed.is_err() { return },
            (revision, fault) = failure => {
                tracing::warn!(%revision, "this node serves the old config again, because it {fault}");
                rollouts.local.lock().fault = Some((revision, fault));
            }
        }
    }
}

/// Returns the open change and this process, if this process is its first node and has not failed.
fn own_first_phase(rollouts: &Rollouts, node: &Node, past: &Past) -> Option<(Revision, NodeProcess)> {
    let open = past.history.unconfirmed()?;
    let me = open
        .first_node()
        .filter(|first| node.member.get().is_some_and(|member| member.process() == *first))?;
    let has_failed =
        rollouts.local.lock().fault.as_ref().is_some_and(|(revision, _)| *revision == open.revision);
    (!has_failed).then_some((open.revision, me))
}

/// Waits until this node is unfit to go first, and returns the end of a sentence that begins with its name.
async fn wait_for_fault(node: &Node) -> String {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let state = node
            .with_gateway(|gateway| (gateway.installed().borrow().error.is_some(), gateway.longest_stall()));
        let fault = match state {
            Ok((true, _)) => "can't install the config",
            Ok((_, stall)) if stall >= STALL_MAX => "has a stuck worker",
            Ok(_) if node.lease.age().is_some_and(|age| age >= LEASE_MAX) => "had no quorum for 10s",
            Ok(_) if node.phase() != Phase::Draining => continue,
            Ok(_) | Err(_) => "is shutting down",
        };
        return fault.to_owned();
    }
}

/// Takes the baseline if the data plane is about to get a guarded change, and drops it when the guard ends.
/// `reverted_s` has the times in which this node served changes that were reverted.
async fn count_change(
    rollouts: &Rollouts,
    node: &Arc<Node>,
    past: Past,
    next: &Config,
    reverted_s: &mut Vec<Range<u64>>,
) {
    let open = past.history.unconfirmed().and_then(|open| Some((open.revision, open.guard.clone()?)));
    let ended =
        rollouts.local.lock().change.take_if(|old| Some(old.revision) != open.as_ref().map(|open| open.0));
    if let Some(ended) = ended {
        let report = past.history.event_of(ended.revision).and_then(|event| event.action.guard.as_ref());
        if report.is_some_and(|report| report.verdict == Verdict::Reverted) {
            // The harm would hide the harm of the next attempt.
            let now_s = clock::unix_s();
            reverted_s
                .push(ended.from_s.saturating_sub(SLICE_S).max(now_s.saturating_sub(RECENT_S))..now_s + 1);
            reverted_s.drain(..reverted_s.len().saturating_sub(REVERTED_MAX));
        }
    }
    let Some((revision, guard)) = open else { return };
    if includes(next, revision) && !includes(&rollouts.served.borrow(), revision) {
        let (node, ignored_s) = (node.clone(), reverted_s.clone());
        let starting = panics::spawn_blocking(move || {
            let rows = rows::find(&past, &node.catalog, revision, &guard.moves);
            ChangeCounters::start(revision, rows, &node.traffic, &ignored_s)
        });
        let counters = starting.await.ok();
        rollouts.local.lock().change = counters;
    }
}

/// True if a served config has the changes of this revision.
pub(super) fn includes(config: &Config, revision: Revision) -> bool {
    config.revision >= revision && config.held_back != Some(revision)
}
