//! One run of the simulation: clients send requests while faults happen. At the end all faults are
//! healed and the history is checked.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use model::{Config, NodeId, Revision};

use super::{
    disk::Liar,
    fuse::Counts,
    group::Group,
    guards::Observed,
    history::{Answer, Contents, History},
    runtime::{below, seed},
    seeds::read_number,
    states::States,
};
use crate::{Consensus, Settings};

const CLIENTS: usize = 4;
/// With several judges, verdicts race with each other, and a deposed leader doesn't block them all.
const JUDGES: usize = 2;

/// A bug that the simulation adds on purpose, to test that it is found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plant {
    Nothing,
    /// The disks of all nodes report writes as durable that are not.
    Disk(Liar),
    /// Reads don't wait for the leader's confirmation.
    StaleRead,
    /// Clients get success answers for writes that failed.
    LostAcknowledgement,
}

/// The result of a run.
pub(super) struct RunResult {
    pub(super) violations: Vec<String>,
    pub(super) trace: Vec<String>,
    pub(super) blown: Counts,
    pub(super) acknowledged: usize,
}

pub(super) struct Simulation {
    pub(super) group: Group,
    pub(super) history: RefCell<History>,
    pub(super) leaders: RefCell<BTreeMap<u64, NodeId>>,
    pub(super) newest: RefCell<BTreeMap<NodeId, Revision>>,
    /// The last applied entry of each node.
    pub(super) applied: RefCell<BTreeMap<NodeId, u64>>,
    pub(super) states: RefCell<States>,
    pub(super) guards: RefCell<Observed>,
    pub(super) values: Cell<u64>,
    pub(super) over: Cell<bool>,
    pub(super) plant: Plant,
}

pub(super) fn contents(consensus: &Consensus) -> (Revision, Contents) {
    let config = consensus.config();
    let config = config.borrow();
    (config.revision, objects(&config))
}

/// Returns the upstreams and the revocations of a config.
pub(super) fn objects(config: &Config) -> Contents {
    let upstreams = config
        .upstreams
        .iter()
        .map(|(name, entry)| (name, entry.changed, &entry.doc));
    let revocations = config
        .revocations
        .iter()
        .map(|(name, entry)| (name, entry.changed, &entry.doc));
    let objects = upstreams.chain(revocations);
    objects
        .map(|(name, changed, doc)| {
            (
                name.to_string(),
                (changed, String::from_utf8_lossy(doc).into_owned()),
            )
        })
        .collect()
}

/// Returns a random item, or `None` if there is none.
pub(super) fn choose<T>(items: Vec<T>) -> Option<T> {
    let chosen = usize::try_from(below(items.len().max(1) as u64)).unwrap_or_default();
    items.into_iter().nth(chosen)
}

impl Simulation {
    pub(super) fn new(plant: Plant) -> Self {
        let settings = Settings {
            snapshot_after_entries: 10 + below(60),
            log_kept_entries: below(20),
            // In some runs, the limits in bytes come first.
            snapshot_after_bytes: 1_024 << below(6),
            log_kept_bytes: below(4_096),
            promote_after: Duration::from_secs(1),
            ..Settings::default()
        };
        Self {
            group: Group::new(settings),
            history: RefCell::default(),
            leaders: RefCell::default(),
            newest: RefCell::default(),
            applied: RefCell::default(),
            states: RefCell::default(),
            guards: RefCell::default(),
            values: Cell::new(0),
            over: Cell::new(false),
            plant,
        }
    }

    pub(super) fn random_node(&self) -> Option<Consensus> {
        choose(self.group.running()).map(|(_, process)| process.consensus)
    }

    async fn run(&self, nodes: u64) {
        self.group
            .voters_max
            .set(Some(if below(3) == 0 { 5 } else { 3 }));
        self.group.zones.set(1 + below(3));
        self.group.form().await;
        Box::pin(
            self.group
                .grow(usize::try_from(nodes).expect("a number of nodes")),
        )
        .await;
        if let Plant::Disk(liar) = self.plant {
            for member in self.group.members.borrow().values() {
                member.disk.lie(liar);
            }
        }

        let clients = futures::future::join_all((0..CLIENTS).map(|_| self.client()));
        let judges = futures::future::join_all((0..JUDGES).map(|_| self.judge()));
        let busy = async {
            self.faults().await;
            self.heal();
        };
        let end = async {
            tokio::join!(busy, clients);
            self.settle().await;
        };
        tokio::select! {
            biased;
            () = end => {}
            () = self.restarts() => {}
            () = self.watch() => {}
            _ = judges => {}
        }
        self.explain_reverts();
        self.check_effects_of_verdicts();
        for contradiction in self.history.borrow().check() {
            self.group.violate(contradiction);
        }
    }
}

pub(super) fn simulate(number: u64, plant: Plant) -> RunResult {
    seed(number);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true);
    // Without this, tokio wakes waiting tasks in an order that doesn't depend on the seed.
    #[cfg(tokio_unstable)]
    runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&number.to_be_bytes()));

    let runtime = runtime.build().expect("a runtime");
    runtime.block_on(async {
        let simulation = Simulation::new(plant);
        let nodes = [1, 3, 3, 5, 6][usize::try_from(below(5)).unwrap_or_default()];
        // Large clusters take too long for every test run.
        let nodes = read_number("PHALANX_NODES").unwrap_or(nodes);
        Box::pin(simulation.run(nodes)).await;

        let group = &simulation.group;
        group.net.close();
        let mut blown = Counts::new();
        for member in group.members.borrow().values() {
            for (step, count) in member.disk.blown() {
                *blown.entry(step).or_default() += count;
            }
        }

        let trace = group.trace();
        let history = simulation.history.borrow();
        let acknowledged = history
            .requests
            .iter()
            .filter(|request| matches!(request.answer, Answer::Done(_)))
            .count();
        RunResult {
            violations: group.violations(),
            trace,
            blown,
            acknowledged,
        }
    })
}
