//! Runs the health checks of all upstreams. One worker does it for the whole node, and nodes can
//! share the work.

use std::{
    cell::Cell,
    collections::{HashMap, HashSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use gateway_core::support::timer::{self, CoarseInstant};

use super::{checked_target::CheckedTarget, checks::Checks, probe};
use crate::{
    client::{Client, Destination},
    compiled::CompiledUpstream,
};

/// How often due checks are started.
const INTERVAL: Duration = Duration::from_millis(50);
/// The interval while no upstream has health checks.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the list of targets is updated.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of checks that run at the same time.
const RUNNING_MAX: usize = 256;

/// The targets with health checks.
#[derive(Default)]
struct CheckedTargets {
    by_id: HashMap<u64, Rc<CheckedTarget>>,
    /// The ids of targets by digest, which identifies a target in results of other nodes.
    by_digest: HashMap<u64, u64>,
}

/// Checks the targets of the upstreams that `checked_upstreams` returns, until this future is
/// dropped.
pub async fn run(
    client: Rc<Client>,
    checks: Arc<Checks>,
    checked_upstreams: impl Fn() -> Vec<Arc<CompiledUpstream>>,
) {
    let mut targets = CheckedTargets::default();
    let in_flight = Rc::new(Cell::new(0));
    let _running_guard = checks.mark_running();
    let mut listed_at = CoarseInstant::ZERO;
    loop {
        let interval = if targets.by_id.is_empty() {
            IDLE_INTERVAL
        } else {
            INTERVAL
        };
        tokio::time::sleep(interval).await;
        timer::refresh();

        let now = timer::now();
        if targets.by_id.is_empty() || now.since(listed_at) >= LIST_INTERVAL {
            listed_at = now;
            targets.sync_with(&checked_upstreams(), !checks.nodes().is_alone());
        }
        while let Some((from, result)) = checks.next_received() {
            if let Some(checked) = targets.find_by_digest(result.target) {
                checked.receive(from, result.is_healthy);
            }
        }

        let nodes = checks.nodes();
        for checked in targets.by_id.values() {
            if in_flight.get() >= RUNNING_MAX {
                break;
            }
            if !checked.begin(&nodes) {
                continue;
            }
            in_flight.set(in_flight.get() + 1);

            let client = client.clone();
            let checked = checked.clone();
            let checks = checks.clone();
            let in_flight = in_flight.clone();
            tokio::task::spawn_local(async move {
                if let Ok(Some(result)) = panics::catch_future(check(&client, &checked)).await {
                    checked.apply(&checks, result);
                }
                checked.end();
                in_flight.set(in_flight.get() - 1);
            });
        }
    }
}

impl CheckedTargets {
    fn find_by_digest(&self, digest: u64) -> Option<&Rc<CheckedTarget>> {
        self.by_id.get(self.by_digest.get(&digest)?)
    }

    /// Updates the list from the upstreams of the current config. `is_shared` is true if other
    /// nodes take part in the checks.
    fn sync_with(&mut self, upstreams: &[Arc<CompiledUpstream>], is_shared: bool) {
        let mut current = HashSet::new();
        for upstream in upstreams {
            let Some(active) = &upstream.spec.health.active else {
                continue;
            };
            for (index, endpoint) in upstream.endpoints.all().iter().enumerate() {
                let id = endpoint.state.id;
                current.insert(id);
                let checked = self.by_id.entry(id).or_insert_with(|| {
                    Rc::new(CheckedTarget::new(upstream, index, active, is_shared))
                });
                checked.follow(upstream, index, active);
                self.by_digest.insert(checked.digest(), id);
            }
        }

        for (_, removed) in self.by_id.extract_if(|id, _| !current.contains(id)) {
            removed.reset();
        }
        // A target gets a new digest when its settings change, which leaves the old entry stale.
        self.by_digest.retain(|digest, id| {
            let checked = self.by_id.get(&*id);
            checked.is_some_and(|checked| checked.digest() == *digest)
        });
    }
}

/// Checks a target. Returns `None` if the result does not count.
async fn check(
    client: &Rc<Client>,
    checked: &CheckedTarget,
) -> Option<Result<(), probe::CheckFailure>> {
    let (upstream, index) = checked.upstream();
    let active = upstream.spec.health.active.as_ref()?;
    let target = upstream.endpoints.all().get(index)?;
    let to = Destination {
        client,
        upstream: &upstream,
        target,
    };
    let result = probe::run(to, active).await;
    timer::refresh();

    let result = result?;
    let stats = client.stats(&upstream);
    stats.checks.add(1);
    if result.is_err() {
        stats.checks_failed.add(1);
    }
    // The upstream may have left the config in the meantime.
    checked.is_current(&upstream).then_some(result)
}
