//! Reads the earlier versions of objects from the history.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use base::clock::Timestamp;
use gateway_proxy::Gateway;
use model::{Kind, Name, Revision, config::StoredObject};
use raft::Past;
use serde::de::DeserializeOwned;

use crate::doctor::CheckContext;

/// The versions that a revision has replaced.
type Replaced = BTreeMap<(Kind, Name), StoredObject>;

/// A change of an object that already existed.
pub(super) struct Edit<T> {
    pub(super) revision: Revision,
    pub(super) age: Duration,
    pub(super) before: T,
    pub(super) after: T,
}

/// The edits since the start of this process. For older ones, the process doesn't know whether the
/// failing part has worked afterwards.
pub(super) struct EditLog {
    past: Past,
    started_ms: u64,
    now_ms: u64,
    /// The revisions that have been read. One can have edited thousands of routes.
    replaced: RefCell<BTreeMap<Revision, Replaced>>,
}

impl EditLog {
    pub(super) fn new(context: &CheckContext<'_>) -> Self {
        // Without a gateway, all revisions count as older than the start, so none is blamed.
        let started_s = context
            .node
            .with_gateway(Gateway::started_at)
            .map_or(u64::MAX, Timestamp::as_secs);
        Self {
            past: context.cluster.consensus.past(),
            started_ms: started_s.saturating_mul(1_000),
            now_ms: context.now_ms,
            replaced: RefCell::default(),
        }
    }

    /// Returns the edits of an object that are at most `age_max` old, the newest first.
    pub(super) fn edits<T: DeserializeOwned>(
        &self,
        kind: Kind,
        name: &Name,
        age_max: Duration,
    ) -> Vec<Edit<T>> {
        let mut edits = Vec::new();
        let Some(mut version) = self.past.config.get(kind, name) else {
            return edits;
        };
        while let Some(age) = self.age(version.changed)
            && age <= age_max
            && let Some(previous) = self.version_before(version.changed, kind, name)
            && previous.changed < version.changed
            && let Ok(before) = serde_json::from_slice(&previous.doc)
            && let Ok(after) = serde_json::from_slice(&version.doc)
        {
            edits.push(Edit {
                revision: version.changed,
                age,
                before,
                after,
            });
            version = previous;
        }
        edits
    }

    /// Returns the age of a revision, or `None` if the revision can't be a culprit.
    fn age(&self, revision: Revision) -> Option<Duration> {
        let event = self.past.history.event_of(revision)?;
        // The advice for a culprit is to revert it, which is refused for the revision of a
        // controller.
        if event.is_by_controller() || event.at_ms < self.started_ms {
            return None;
        }
        let age_ms = self.now_ms.saturating_sub(event.at_ms);
        Some(Duration::from_millis(age_ms))
    }

    /// Returns the version of an object before the revision. Returns `None` if the revision has
    /// created the object, or the history no longer has it.
    fn version_before(&self, revision: Revision, kind: Kind, name: &Name) -> Option<StoredObject> {
        let mut replaced = self.replaced.borrow_mut();
        let versions = replaced.entry(revision).or_insert_with(|| {
            let changes = self.past.changes_of(revision).unwrap_or_default();
            changes
                .into_iter()
                .filter_map(|change| Some(((change.kind, change.name), change.before?)))
                .collect()
        });
        versions.get(&(kind, name.clone())).cloned()
    }
}
