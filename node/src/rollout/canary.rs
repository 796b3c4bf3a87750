//! The traffic of canaries: each node counts its own, and any node can add it up.

pub(super) mod lead;

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Config, Name, Objects, Route,
    api::CanaryStatus,
    rollout::{Canaries, CanaryProgress, CanaryState},
    route::Canary,
};
use serde::{Deserialize, Serialize};

use super::{
    ANSWER_TIMEOUT, Rollouts,
    counter::{Counter, Responses, counts, next_slice_s},
};
use crate::{
    cluster::{member::Member, questions::Question},
    node::Node,
    traffic::Traffic,
};

/// Returns each route that has a canary, with its progress.
fn all_canaries(config: &Config) -> impl Iterator<Item = (&Name, CanaryProgress)> {
    let routes = config.routes.iter();
    routes.filter_map(|(name, route)| {
        Some((name, config.canaries.progress(name, route.spec.canary.as_deref()?)))
    })
}

fn running_canaries(config: &Config) -> impl Iterator<Item = (&Name, CanaryProgress)> {
    all_canaries(config).filter(|(_, progress)| progress.state() == CanaryState::Running)
}

/// The counters of the running canaries on this node.
#[derive(Default)]
pub(super) struct StepCounters {
    /// The parts of the config for which the counters were started.
    followed: (Objects<Route>, Canaries),
    counters: BTreeMap<Name, StepCounter>,
}

struct StepCounter {
    progress: CanaryProgress,
    from_s: u64,
    stable: Counter,
    canary: Counter,
}

impl StepCounters {
    /// Starts a counter for each step that begins with this config.
    pub(super) fn follow(&mut self, config: &Config, traffic: &Traffic) {
        if self.followed.0.ptr_eq(&config.routes) && self.followed.1 == config.canaries {
            return;
        }
        self.followed = (config.routes.clone(), config.canaries.clone());
        let (mut old, mut now_s) = (std::mem::take(&mut self.counters), None);
        for (route, progress) in running_canaries(config) {
            let counter = old.remove(route).filter(|old| old.progress == progress).unwrap_or_else(|| {
                let now_s = *now_s.get_or_insert_with(|| traffic.update_history());
                let (stable, canary) = traffic.history().canary_series(route.as_str()).unwrap_or_default();
                let (stable, canary) = (Counter::start(&stable, now_s), Counter::start(&canary, now_s));
                StepCounter { progress, from_s: next_slice_s(now_s), stable, canary }
            });
            self.counters.insert(route.clone(), counter);
        }
    }

    fn read(&mut self, traffic: &Traffic) -> BTreeMap<Name, NodeStep> {
        let now_s = traffic.update_history();
        let steps = self.counters.iter_mut().filter_map(|(route, step)| {
            let (stable, canary) = traffic.history().canary_series(route.as_str()).unwrap_or_default();
            let (stable, canary) = (step.stable.read(&stable, now_s), step.canary.read(&canary, now_s));
            let has_requests = stable.total.requests > 0 || canary.total.requests > 0;
            let traffic = StepTraffic { from_s: step.from_s, stable, canary };
            let CanaryProgress { spec, version, .. } = &step.progress;
            has_requests.then(|| (route.clone(), NodeStep { spec: spec.clone(), version: *version, traffic }))
        });
        steps.collect()
    }
}

/// The traffic in the current step of a canary.
#[derive(Default, Serialize, Deserialize)]
struct StepTraffic {
    /// The start of the first whole slice of the step.
    from_s: u64,
    stable: Responses,
    canary: Responses,
}

/// The step in which one node is.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeStep {
    spec: Canary,
    version: u64,
    traffic: StepTraffic,
}

/// Asks a node for the traffic of its running canaries.
#[derive(Serialize, Deserialize)]
pub(super) struct GetCanaryTraffic;

impl Question for GetCanaryTraffic {
    const NAME: &'static str = "canary_traffic";
    type Answer = BTreeMap<Name, NodeStep>;
}

pub(super) async fn respond(
    (rollouts, node): (Arc<Rollouts>, Arc<Node>),
    _: GetCanaryTraffic,
) -> Result<BTreeMap<Name, NodeStep>, String> {
    let reading = node.traffic.run_blocking(move |traffic| rollouts.local.lock().steps.read(traffic));
    reading.await.map_err(|error| error.to_string())
}

/// Returns the traffic of each running canary of `config`, from the nodes that are in the same step.
async fn collect(member: &Member, config: &Config) -> BTreeMap<Name, (CanaryProgress, StepTraffic)> {
    let running =
        running_canaries(config).map(|(route, progress)| (route.clone(), (progress, StepTraffic::default())));
    let mut sums: BTreeMap<_, _> = running.collect();
    if sums.is_empty() {
        return sums;
    }
    let answers = member.ask_within(&GetCanaryTraffic, ANSWER_TIMEOUT).await.answers;
    for (route, step) in answers.into_values().flatten() {
        if let Some((progress, sum)) = sums.get_mut(&route)
            && (&progress.spec, progress.version) == (&step.spec, step.version)
        {
            // A node that restarts begins later, and must not delay the verdict of the others.
            sum.from_s =
                if sum.from_s == 0 { step.traffic.from_s } else { sum.from_s.min(step.traffic.from_s) };
            sum.stable.merge(&step.traffic.stable);
            sum.canary.merge(&step.traffic.canary);
        }
    }
    sums
}

/// Returns the progress that follows this one, with the traffic of the step that ends.
fn end_step(progress: &CanaryProgress, traffic: Option<&StepTraffic>) -> CanaryProgress {
    let ended = traffic.map(|traffic| (counts(traffic.stable.total), counts(traffic.canary.total)));
    let (stable, canary) = ended.unwrap_or((progress.stable, progress.canary));
    CanaryProgress { version: progress.version + 1, stable, canary, ..progress.clone() }
}

/// Returns the next version of a route's progress, for the caller to change and propose. It has the
/// traffic of the current step. `None` if the route has no canary.
pub(crate) async fn next_step(member: &Member, config: &Config, route: &Name) -> Option<CanaryProgress> {
    let progress = config.canaries.progress(route, config.routes.get(route)?.spec.canary.as_deref()?);
    Some(end_step(&progress, collect(member, config).await.get(route).map(|(_, traffic)| traffic)))
}

/// Describes all canaries, with the traffic of the nodes that answer.
pub(crate) async fn canary_statuses(member: &Member) -> Vec<CanaryStatus> {
    let config = member.consensus.config().borrow().clone();
    let running = collect(member, &config).await;
    let status = |(route, progress): (&Name, CanaryProgress)| {
        end_step(&progress, running.get(route).map(|(_, traffic)| traffic)).status(route)
    };
    all_canaries(&config).map(status).collect()
}
