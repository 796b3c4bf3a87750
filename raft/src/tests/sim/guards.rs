//! Guarded changes: leaders end their phases at random. The checks cover what each process serves,
//! and the verdicts.

use std::collections::BTreeMap;

use model::{
    Owner, Revision,
    cluster::ClusterChange,
    event::{Action, Event},
    rollout::{Guard, GuardReport, Reason, Verdict},
    usage::NodeProcess,
};

use super::{
    client::REVOCATION,
    history::Contents,
    run::{Simulation, choose, objects},
    runtime::{below, ms, percent},
};
use crate::{
    PendingChange, Role,
    state::{
        State,
        history::{History, Past, Unconfirmed},
    },
};

/// The request in the event of every revert.
pub(super) const REVERT: &str = "POST /v1/revert";
const GUARDED: &str = "guarded";
const GUARDED_AND_WAITS: &str = "guarded, and must be confirmed";

/// What the processes have shown so far.
#[derive(Default)]
pub(super) struct Observed {
    /// The last applied entry at which each process was checked.
    checked: BTreeMap<NodeProcess, Option<u64>>,
    /// The process that has served each change in its first phase.
    first: BTreeMap<Revision, NodeProcess>,
    verdicts: BTreeMap<Revision, GuardReport>,
}

/// Returns the message of a write. It tells the checks what the client has asked for.
pub(super) fn message_for(is_guarded: bool, waits: bool) -> &'static str {
    match (is_guarded, waits) {
        (false, _) => "",
        (true, false) => GUARDED,
        (true, true) => GUARDED_AND_WAITS,
    }
}

pub(super) fn is_revert(event: &Event) -> bool {
    event.action.request == REVERT
}

/// Returns the events of the clients' changes of upstreams, with their revisions.
fn changes(history: &History) -> impl Iterator<Item = (Revision, &Event)> {
    let all = history
        .events()
        .filter_map(|event| Some((event.revision?, &**event)));
    all.filter(move |(revision, event)| history.can_undo(*revision) && !is_revert(event))
}

impl Simulation {
    /// Returns a guard, with or without a first node.
    pub(super) fn some_guard(&self) -> Guard {
        let first = choose(self.group.running()).filter(|_| percent(60));
        Guard {
            duration_ms: 10_000,
            first_node: first.map(|(_, process)| process.id),
            moves: Vec::new(),
        }
    }

    fn some_report(&self) -> GuardReport {
        let (verdict, reason) = match below(3) {
            0 => (Verdict::Reverted, Some(Reason::Errors)),
            1 => (Verdict::Passed, None),
            _ => (Verdict::Undecided, None),
        };
        GuardReport {
            verdict,
            reason,
            message: format!("verdict {}", self.next_value()),
            rows: Vec::new(),
        }
    }

    /// Ends phases at random, on any process that believes that it leads.
    pub(super) async fn judge(&self) {
        loop {
            tokio::time::sleep(ms(100, 2_000)).await;
            let mut leaders = self.group.running();
            leaders.retain(|(_, process)| process.consensus.status().role == Role::Leader);
            let Some((id, process)) = choose(leaders) else {
                continue;
            };
            let Some(PendingChange { change: open, .. }) = process.consensus.unconfirmed() else {
                continue;
            };
            if open.guard.is_none() {
                continue;
            }

            // The change may move on before the decision is proposed.
            tokio::time::sleep(ms(0, 300)).await;
            let revision = open.revision;
            if open.first_node().is_some() && percent(65) {
                let action = Action::of_cluster("", String::new());
                let ended = process
                    .consensus
                    .decide(ClusterChange::ServeOnAllNodes { revision }, action)
                    .await;
                self.group.log(format!(
                    "node {id} ends the first phase of {revision}: {ended:?}"
                ));
            } else {
                let report = self.some_report();
                let verdict = report.verdict;
                let ended = process.consensus.end_guard(revision, report).await;
                self.group.log(format!(
                    "node {id} judges {revision} as {verdict:?}: {ended:?}"
                ));
            }
        }
    }

    /// Checks what a process serves, and the verdicts that it has.
    pub(super) fn check_guards(&self, process: NodeProcess, state: &State) {
        let applied = state.applied.as_ref().map(|applied| applied.index);
        if self.guards.borrow_mut().checked.insert(process, applied) == Some(applied) {
            return;
        }
        let past = state.past();
        let checked = self
            .check_served(process, &past)
            .and_then(|()| self.check_verdicts(&past.history));
        if let Err(wrong) = checked {
            self.group.violate(format!(
                "{process:?} at revision {}: {wrong}",
                past.config.revision
            ));
        }
    }

    fn check_served(&self, process: NodeProcess, past: &Past) -> Result<(), String> {
        let config = past.served_by(Some(process));
        let served = objects(&config);
        let applied = objects(&past.config);
        let on_one_node = past
            .history
            .unconfirmed()
            .filter(|open| open.first_node().is_some());
        if let Some(Unconfirmed { revision, .. }) = on_one_node
            && served == applied
        {
            let first = *self
                .guards
                .borrow_mut()
                .first
                .entry(*revision)
                .or_insert(process);
            if first != process {
                return Err(format!(
                    "{first:?} has also served {revision} in its first phase"
                ));
            }
        }

        let held_back = on_one_node
            .filter(|open| open.first_node() != Some(process))
            .map(|open| open.revision);
        if (config.revision, config.held_back) != (past.config.revision, held_back) {
            return Err(format!(
                "serves revision {} without {:?}",
                config.revision, config.held_back
            ));
        }

        let Some(held_back) = held_back else {
            return if served == applied {
                Ok(())
            } else {
                Err(format!("serves {served:?}"))
            };
        };

        let is_later_revocation = |(name, (changed, _)): &(String, (Revision, String))| {
            name.starts_with(REVOCATION) && *changed > held_back
        };
        let (later, old): (Contents, Contents) = served.into_iter().partition(is_later_revocation);
        if later
            != applied
                .into_iter()
                .filter(is_later_revocation)
                .collect::<Contents>()
        {
            return Err(format!("of the later revocations, serves {later:?}"));
        }

        // The replay of all requests checks that this was the config before the change.
        self.history
            .borrow_mut()
            .record(Revision(held_back.0 - 1), &old)
    }

    /// Checks that exactly the ended guards have a verdict, and that it is the same everywhere.
    fn check_verdicts(&self, history: &History) -> Result<(), String> {
        let watched = history
            .unconfirmed()
            .filter(|open| open.guard.is_some())
            .map(|open| open.revision);
        let mut observed = self.guards.borrow_mut();
        for (revision, event) in changes(history) {
            let report = event.action.guard.as_deref();
            let has_ended = event.action.message.starts_with(GUARDED) && watched != Some(revision);
            if report.is_some() != has_ended {
                return Err(format!(
                    "{watched:?} is watched, and the history has {event:?}"
                ));
            }

            let Some(report) = report else { continue };
            let known = observed
                .verdicts
                .entry(revision)
                .or_insert_with(|| report.clone());
            if *known != *report {
                return Err(format!(
                    "revision {revision} has two verdicts: {known:?} and {report:?}"
                ));
            }
        }
        Ok(())
    }

    /// At the end of a run, checks that each verdict matches the changes to the config.
    pub(super) fn check_effects_of_verdicts(&self) {
        let Some((_, process)) = self.group.running().pop() else {
            return;
        };
        let past = process.consensus.past();
        for (revision, event) in changes(&past.history) {
            let Some(report) = &event.action.guard else {
                continue;
            };
            // Only revocations can come between a change and its revert.
            let next = past
                .events_after(Owner::Platform, revision, usize::MAX)
                .into_iter()
                .next();
            let revert = next
                .filter(|next| is_revert(next))
                .and_then(|next| next.revision);
            let is_undone = |at| {
                past.between(Owner::Platform, Revision(revision.0 - 1), at)
                    .is_ok_and(|rest| rest.is_empty())
            };
            let fits = match report.verdict {
                Verdict::Reverted => revert.is_some_and(is_undone),
                Verdict::Undecided if event.action.message == GUARDED_AND_WAITS => {
                    revert.is_none_or(is_undone)
                }
                Verdict::Undecided | Verdict::Passed | Verdict::Confirmed => revert.is_none(),
            };
            if !fits {
                self.group.violate(format!(
                    "revision {revision} has {report:?}, but its revert is {revert:?}"
                ));
            }
        }

        let verdicts: Vec<_> = changes(&past.history)
            .filter_map(|(_, event)| event.action.guard.as_ref())
            .collect();
        // Older decisions may belong to changes that the history has dropped.
        let oldest = changes(&past.history)
            .last()
            .map_or(0, |(_, event)| event.number);
        for event in past
            .history
            .events()
            .take_while(|event| event.number > oldest)
        {
            if event
                .action
                .guard
                .as_ref()
                .is_some_and(|report| !verdicts.contains(&report))
            {
                self.group
                    .violate(format!("a second verdict was applied: {event:?}"));
            }
        }
    }
}
