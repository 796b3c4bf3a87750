//! The state shared by the requests of the kernel and the test that injects faults.

use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use fuser::Errno;

use super::{Counters, tree::Tree};

/// The injected faults.
#[derive(Default)]
pub(super) struct Faults {
    pub(super) fsync_delay: Duration,
    pub(super) fsync_error: Option<Errno>,
    pub(super) ignores_fsync: bool,
}

/// The state of a disk.
pub(super) struct State {
    pub(super) tree: Tree,
    pub(super) faults: Faults,
    pub(super) counters: Counters,
}

/// The shared state of a disk.
pub(super) struct Shared {
    state: Mutex<State>,
    /// Notifies waiting syncs when the faults change.
    changed: Condvar,
}

impl Shared {
    pub(super) fn new(tree: Tree) -> Self {
        let state = State {
            tree,
            faults: Faults::default(),
            counters: Counters::default(),
        };
        Self {
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the faults.
    pub(super) fn set_faults(&self, set: impl FnOnce(&mut Faults)) {
        set(&mut self.lock().faults);
        self.changed.notify_all();
    }

    /// Writes as many of these bytes as there is space for, and returns their number.
    pub(super) fn write(&self, number: u64, at: usize, bytes: &[u8]) -> Result<usize, Errno> {
        let mut state = self.lock();
        state.counters.writes += 1;
        let written = state.tree.write(number, at, bytes);
        state.counters.full += u64::from(written.is_err());
        written
    }

    /// Counts a sync. Returns the time up to which it makes changes durable.
    pub(super) fn begin_sync(&self) -> u64 {
        let mut state = self.lock();
        state.counters.fsyncs += 1;
        state.tree.time()
    }

    /// Completes a sync, after the configured delay.
    pub(super) fn sync(&self, number: u64, until: u64) -> Result<(), Errno> {
        let begun = Instant::now();
        let slow = |state: &mut State| begun.elapsed() < state.faults.fsync_delay;
        let mut state = self.lock();
        while slow(&mut state) {
            let left = state.faults.fsync_delay.saturating_sub(begun.elapsed());
            state = self
                .changed
                .wait_timeout(state, left)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }

        match state.faults.fsync_error {
            Some(error) => {
                state.counters.failed_fsyncs += 1;
                state.tree.fail_sync(number, until);
                Err(error)
            }
            None if state.faults.ignores_fsync => Ok(()),
            None => {
                state.tree.sync(number, until);
                Ok(())
            }
        }
    }
}
