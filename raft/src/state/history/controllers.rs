//! The revisions by controllers. They have limits of their own, so that a busy controller pushes no
//! other change out of the history, and no other event out of the audit log.

use imbl::OrdMap;
use model::Revision;

use super::{CHANGES_MAX, History, HistoryKey, OLD_BYTES_MAX};

/// The revisions by controllers that the history has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Revisions {
    /// The size of the event and the old versions of each revision.
    sizes: OrdMap<Revision, u64>,
    bytes: u64,
}

impl Revisions {
    pub(super) fn contains(&self, revision: Revision) -> bool {
        self.sizes.contains_key(&revision)
    }

    pub(super) fn count(&self) -> usize {
        self.sizes.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a revision, or adds to its size.
    pub(super) fn add(&mut self, revision: Revision, bytes: u64) {
        *self.sizes.entry(revision).or_default() += bytes;
        self.bytes += bytes;
    }

    /// Removes and returns the oldest revision if a limit is exceeded. The newest always stays.
    fn pop_excess(&mut self) -> Option<Revision> {
        let has_excess =
            self.count() > CHANGES_MAX || (self.bytes > OLD_BYTES_MAX && self.count() > 1);
        if !has_excess {
            return None;
        }

        let (revision, bytes) = self.sizes.get_min().copied()?;
        self.sizes.remove(&revision);
        self.bytes -= bytes;
        Some(revision)
    }
}

impl History {
    /// Drops the oldest revisions by controllers, with their events, until the others are within
    /// the limits.
    pub(super) fn drop_controller_revisions(&mut self, touched: &mut Vec<HistoryKey>) {
        while let Some(revision) = self.by_controllers.pop_excess() {
            self.drop_old_versions(revision, touched);
            if let Some(number) = self.event_of.remove(&revision) {
                self.events.remove(&number);
                touched.push(HistoryKey::Event(number));
            }
        }
    }
}
