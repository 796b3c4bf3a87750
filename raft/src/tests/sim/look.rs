//! Checks the state of all nodes during the run, and at the end that all nodes agree.

use std::time::Duration;

use model::{NodeId, Revision, config::StoredObject};

use super::{
    guards::is_revert,
    history::{Answer, ClientRequest, Write},
    run::{Simulation, contents},
};
use crate::{Fault, Role, state::State};

/// How long a healed cluster may take until all nodes agree.
const SETTLE_MS: u64 = 120_000;

impl Simulation {
    /// Checks all nodes every 20 milliseconds.
    pub(super) async fn watch(&self) {
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            self.check_nodes();
        }
    }

    fn check_nodes(&self) {
        for (id, process) in self.group.running() {
            // On a full disk, consensus must end.
            if let Some(why) = &*process.consensus.fatal().borrow()
                && !process.mount.has_refused()
            {
                self.group
                    .violate(format!("consensus has ended on node {id}: {why}"));
            }

            let status = process.consensus.status();
            if status.role == Role::Leader {
                let leader = *self
                    .leaders
                    .borrow_mut()
                    .entry(status.term)
                    .or_insert_with(|| {
                        self.group
                            .log(format!("node {id} leads term {}", status.term));
                        id
                    });
                if leader != id {
                    self.group.violate(format!(
                        "term {} has two leaders, {leader} and {id}",
                        status.term
                    ));
                }
            }

            // No fault of these runs may lose an acknowledged entry.
            if process.consensus.fault(id) == Some(Fault::RolledBack) {
                self.group.violate(format!(
                    "node {id} has lost entries that it had acknowledged"
                ));
            }

            let state = process.consensus.state();
            self.check_state(id, &state);
            self.check_guards(process.id, &state);
            let revision = process.consensus.config().borrow().revision;
            let before = self.newest.borrow_mut().insert(id, revision);
            match before {
                Some(before) if before == revision => continue,
                Some(before) if before > revision => {
                    self.group.violate(format!(
                        "node {id} went from revision {before} back to {revision}"
                    ));
                }
                _ => {}
            }

            let (revision, contents) = contents(&process.consensus);
            if let Err(wrong) = self.history.borrow_mut().record(revision, &contents) {
                self.group.violate(format!("node {id}: {wrong}"));
            }
        }
    }

    /// Checks that all nodes have the same state after the same log entry, including the history.
    fn check_state(&self, id: NodeId, state: &State) {
        let Some(applied) = state.applied.as_ref().map(|applied| applied.index) else {
            return;
        };
        if self.applied.borrow_mut().insert(id, applied) == Some(applied) {
            return;
        }
        if !self.states.borrow_mut().record(applied, state) {
            self.group.violate(format!(
                "node {id} has another state than others after entry {applied}"
            ));
        }
    }

    /// Adds the reverts of open changes to the recorded requests, and checks that every
    /// change has its event.
    pub(super) fn explain_reverts(&self) {
        let Some((_, process)) = self.group.running().pop() else {
            return;
        };
        let past = process.consensus.past();
        for revision in (past.history.since().0 + 1..=past.config.revision.0).map(Revision) {
            let Some(event) = past.history.event_of(revision) else {
                self.group
                    .violate(format!("revision {revision} has no event"));
                continue;
            };
            if !is_revert(event) {
                continue;
            }

            let changes = match past.changes_of(revision) {
                Ok(changes) => changes,
                Err(error) => return self.group.violate(format!("revision {revision}: {error}")),
            };
            let text = |stored: StoredObject| String::from_utf8_lossy(&stored.doc).into_owned();
            let ops = changes
                .into_iter()
                .map(|change| (change.name.to_string(), change.after.map(text)));
            let write = Write {
                ops: ops.collect(),
                ..Write::default()
            };
            let answer = Answer::Done(revision);
            let revert = ClientRequest {
                from_ms: 0,
                to_ms: u64::MAX,
                write: Some(write),
                answer,
            };
            self.history.borrow_mut().requests.push(revert);
        }
    }

    fn agree(&self) -> bool {
        let running = self.group.running();
        let revisions = running
            .iter()
            .map(|(_, process)| process.consensus.config().borrow().revision);
        let mut revisions: Vec<Revision> = revisions.collect();
        revisions.dedup();
        let is_confirmed = running
            .iter()
            .all(|(_, process)| process.consensus.past().history.unconfirmed().is_none());
        self.group.has_final_voters() && is_confirmed && revisions.len() == 1
    }

    pub(super) async fn settle(&self) {
        let until = self.group.now() + SETTLE_MS;
        while !self.agree() {
            self.group.update_members().await;
            self.group.remove_lost().await;
            self.group.end_removed();
            self.group.announce_starts().await;
            if self.group.now() > until {
                let states = self.group.running();
                let states = states
                    .iter()
                    .map(|(id, process)| (id.0, process.consensus.status()));
                let states: Vec<_> = states.collect();
                return self.group.violate(format!(
                    "the nodes don't agree two minutes after the last fault: {states:?}"
                ));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.check_nodes();
        self.group.log("all agree");
    }
}
