//! Data with its durable state, and the changes in between.

use std::collections::VecDeque;

use phalanx_tests::rng::Rng;

use super::Loss;

/// Data that can be cached: the bytes of a file, or the names in a folder.
pub(super) trait Content: Clone + Default {
    /// A change of the data.
    type Change;
    /// Whether a disk may reorder changes. Changes of names keep their order, because they go
    /// through a journal.
    const CAN_REORDER: bool;

    /// Applies a change.
    fn apply(&mut self, change: &Self::Change);
    /// Returns the part of a change that an interruption leaves. `None` if the change is atomic.
    fn torn(change: &Self::Change, rng: &mut Rng) -> Option<Self::Change>;
}

/// Data, of which some changes may not be durable yet.
pub(super) struct Cached<T: Content> {
    now: T,
    durable: T,
    /// Changes that are not durable, oldest first, each with its time.
    pending: VecDeque<(u64, T::Change)>,
}

impl<T: Content> Default for Cached<T> {
    fn default() -> Self {
        Self {
            now: T::default(),
            durable: T::default(),
            pending: VecDeque::new(),
        }
    }
}

impl<T: Content> Cached<T> {
    /// The current data, as processes see it.
    pub(super) fn now(&self) -> &T {
        &self.now
    }

    /// The durable data.
    pub(super) fn durable(&self) -> &T {
        &self.durable
    }

    /// The changes that are not durable.
    pub(super) fn pending(&self) -> impl Iterator<Item = &T::Change> {
        self.pending.iter().map(|(_, change)| change)
    }

    /// Applies a change, which is not durable yet.
    pub(super) fn change(&mut self, time: u64, change: T::Change) {
        self.now.apply(&change);
        self.pending.push_back((time, change));
    }

    /// Makes all changes up to this time durable.
    pub(super) fn sync(&mut self, until: u64) {
        while let Some((_, change)) = self.pending.pop_front_if(|(time, _)| *time <= until) {
            self.durable.apply(&change);
        }
    }

    /// Discards changes up to this time after a failed sync: processes still see them, but no later
    /// sync makes them durable.
    pub(super) fn discard(&mut self, until: u64) {
        while self
            .pending
            .pop_front_if(|(time, _)| *time <= until)
            .is_some()
        {}
    }

    /// Simulates a power loss: only durable data remains, and the changes that `loss` keeps.
    pub(super) fn lose(&mut self, loss: Loss, rng: &mut Rng) {
        let changes = std::mem::take(&mut self.pending);
        let kept = match loss {
            Loss::All => 0,
            Loss::Tail(_) | Loss::Any(_) => rng.below(changes.len() as u64 + 1),
        };
        for (place, (_, change)) in (0..).zip(&changes) {
            let is_kept = match loss {
                Loss::All => false,
                Loss::Any(_) if T::CAN_REORDER => rng.percent(50),
                Loss::Tail(_) | Loss::Any(_) => place < kept,
            };
            let is_torn = match loss {
                Loss::All => false,
                Loss::Any(_) if T::CAN_REORDER => rng.percent(50),
                Loss::Tail(_) | Loss::Any(_) => place == kept && rng.percent(50),
            };
            match is_kept {
                true => self.durable.apply(change),
                false if is_torn => {
                    if let Some(part) = T::torn(change, rng) {
                        self.durable.apply(&part);
                    }
                }
                false => {}
            }
        }
        self.now = self.durable.clone();
    }
}
