//! The open change: the cluster may still revert it, because it has a guard or waits for a
//! confirmation.
//!
//! A *guard* watches the traffic after the change, and gives a verdict. A guarded change may have a
//! *first phase*, in which only one node serves it.

use model::{
    Kind, Name, Revision, Route,
    event::{Action, Event},
    rollout::{Guard, GuardReport, Verdict},
    usage::NodeProcess,
};
use serde::{Deserialize, Serialize};

use super::{History, HistoryKey};
use crate::state::types::Request;

/// A change of the config that the cluster may still revert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unconfirmed {
    /// The revision that the change produced.
    pub revision: Revision,
    /// The author of the change.
    pub author: String,
    /// When the change was proposed, or when its first phase ended, in milliseconds since the Unix
    /// epoch.
    pub at_ms: u64,
    /// The time from `at_ms` in which a person must confirm the change, in milliseconds.
    pub within_ms: Option<u64>,
    /// The guard, until it has a verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<Guard>,
}

impl Unconfirmed {
    /// Returns the open change if the request that has made `revision` has a guard or needs a
    /// confirmation.
    pub(crate) fn new(revision: Revision, request: &Request) -> Option<Self> {
        let Request {
            author,
            at_ms,
            confirm_within_ms: within_ms,
            guard,
            ..
        } = request;
        (within_ms.is_some() || guard.is_some()).then(|| Self {
            revision,
            author: author.clone(),
            at_ms: *at_ms,
            within_ms: *within_ms,
            guard: guard.clone(),
        })
    }

    /// The only process that serves the change, or `None` if all nodes serve it.
    pub fn first_node(&self) -> Option<NodeProcess> {
        self.guard.as_ref()?.first_node
    }

    /// True if a confirmation or revert of `revision` with this action applies to this change. A
    /// guard has only one verdict.
    pub(crate) fn can_be_ended_by(&self, revision: Revision, action: Option<&Action>) -> bool {
        let is_verdict = action.is_some_and(|action| action.guard.is_some());
        let is_repeated_verdict = is_verdict && self.guard.is_none();
        self.revision == revision && !is_repeated_verdict
    }

    /// True if the change still waits for a person after this confirmation by its guard.
    pub(crate) fn stays_open_after(&self, confirmation: &Request) -> bool {
        self.within_ms.is_some()
            && guard_report(confirmation).is_some_and(|report| report.verdict == Verdict::Undecided)
    }
}

fn guard_report(request: &Request) -> Option<&GuardReport> {
    request.action.as_ref()?.guard.as_deref()
}

impl History {
    /// The open change.
    pub fn unconfirmed(&self) -> Option<&Unconfirmed> {
        self.head.unconfirmed.as_ref()
    }

    /// If a change of this route is on one node first: its revision, and the route that other nodes
    /// serve.
    pub(crate) fn held_back_route(&self, name: &Name) -> Option<(Revision, Route)> {
        let revision = self
            .unconfirmed()
            .filter(|open| open.first_node().is_some())?
            .revision;
        let old = self
            .old
            .get(&(revision, Kind::Route, name.clone()))?
            .as_ref()?;
        Some((revision, serde_json::from_slice(&old.doc).ok()?))
    }

    /// Sets or clears the open change.
    pub(crate) fn set_unconfirmed(
        &mut self,
        unconfirmed: Option<Unconfirmed>,
        touched: &mut Vec<HistoryKey>,
    ) {
        if self.head.unconfirmed != unconfirmed {
            self.head.unconfirmed = unconfirmed;
            touched.push(HistoryKey::Head);
        }
    }

    /// Ends the first phase of the open change.
    pub(crate) fn serve_on_all_nodes(&mut self, at_ms: u64, touched: &mut Vec<HistoryKey>) {
        let Some(mut open) = self.unconfirmed().cloned() else {
            return;
        };

        open.at_ms = at_ms;
        if let Some(guard) = &mut open.guard {
            guard.first_node = None;
        }
        self.set_unconfirmed(Some(open), touched);
    }

    /// Applies the confirmation or the revert of the open change. If its guard has no verdict yet,
    /// the report comes from the request, or else from `by_person`.
    pub(crate) fn close(
        &mut self,
        request: &Request,
        by_person: fn(&str, Revision) -> GuardReport,
        touched: &mut Vec<HistoryKey>,
    ) {
        let Some(open) = self.unconfirmed().cloned() else {
            return;
        };
        if open.guard.is_some()
            && let Some(event) = self.event_of(open.revision)
        {
            let report = match guard_report(request) {
                Some(report) => report.clone(),
                None => by_person(&request.author, open.revision),
            };
            // Attach the report to the event of the change. That changes the event's size.
            let mut event = Event::clone(event);
            self.subtract_size(&event);
            event.action.guard = Some(Box::new(report));
            touched.push(HistoryKey::Event(event.number));
            self.insert_event(event);
        }

        let still_open = open.stays_open_after(request).then_some(Unconfirmed {
            guard: None,
            ..open
        });
        self.set_unconfirmed(still_open, touched);
    }
}
