//! Tracks the upstreams that must be compiled again, so that no search through all upstreams is
//! needed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use base::clock::Timestamp;
use model::Name;

use super::{Source, Sources, WatchedSource};

/// A due time that has always passed.
const IMMEDIATELY_MS: u64 = 0;

/// The use of a source by one version of an upstream. While it exists, a change of the source marks
/// the upstream as outdated.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) entry: Arc<WatchedSource>,
    upstream: Name,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut users = self.entry.users.lock();
        let Some(count) = users.get_mut(&self.upstream) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            users.remove(&self.upstream);
        }
    }
}

impl Sources {
    /// Subscribes an upstream to a source. Read the answer afterwards, so that no change is lost.
    pub(crate) fn subscribe(&self, source: Source, upstream: &Name) -> Subscription {
        let entry = self.watch(source);
        *entry.users.lock().entry(upstream.clone()).or_default() += 1;
        Subscription {
            entry,
            upstream: upstream.clone(),
        }
    }

    /// Marks these upstreams as outdated, and notifies the receivers of [`Self::changes`].
    pub(crate) fn mark_outdated(&self, upstreams: impl IntoIterator<Item = Name>) {
        let due_now = upstreams
            .into_iter()
            .map(|upstream| (IMMEDIATELY_MS, upstream));
        self.outdated.lock().extend(due_now);
        self.changed.send_replace(());
    }

    /// Marks an upstream as outdated from a later time on, in milliseconds since the Unix epoch.
    pub fn mark_outdated_at(&self, due_ms: u64, upstream: &Name) {
        self.outdated.lock().insert((due_ms, upstream.clone()));
    }

    /// Returns the time until the next upstream is outdated, or `None` if none is marked.
    pub fn next_outdated_in(&self) -> Option<Duration> {
        let (due_ms, _) = *self.outdated.lock().first()?;
        let remaining_ms = due_ms.saturating_sub(Timestamp::now().as_millis());
        Some(Duration::from_millis(remaining_ms))
    }

    /// Returns the upstreams that have become outdated since the last call.
    pub fn take_outdated(&self) -> BTreeSet<Name> {
        let mut outdated = self.outdated.lock();
        let now_ms = Timestamp::now().as_millis();
        let mut upstreams = BTreeSet::new();
        while outdated
            .first()
            .is_some_and(|(due_ms, _)| *due_ms <= now_ms)
        {
            upstreams.extend(outdated.pop_first().map(|(_, upstream)| upstream));
        }
        upstreams
    }
}
